//! Exports into the images of this node, and to registries.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use futures::StreamExt;
use shoal_image::reference::Reference;
use shoal_image::{AddedImage, BuiltImage};
use shoal_proto::error::Failure;
use shoal_registry::PushRequest;

use super::epoch::limit_times;
use super::options::ImageOptions;
use super::steps::Steps;
use super::{BuildResult, ExportRequest, Target, config, flag};
use crate::operation::source::image::credentials;
use crate::tree::blocking;
use crate::{BuildError, Job, Services, Tree};

/// Whether the client wants the image in a registry, too.
#[derive(Debug, Default)]
struct Push {
    is_wanted: bool,
    is_by_digest: bool,
    /// Whether the registry may lack valid TLS.
    is_insecure: bool,
}

impl Push {
    fn parse(request: &ExportRequest, names: &[Reference]) -> Result<Self, BuildError> {
        let push = Self {
            is_wanted: flag(request, "push", false)?,
            is_by_digest: flag(request, "push-by-digest", false)?,
            is_insecure: flag(request, "registry.insecure", false)?,
        };
        if push.is_wanted && names.is_empty() {
            return Err(BuildError::invalid(
                "an image needs a name to be pushed: choose one with --tag",
            ));
        }
        Ok(push)
    }
}

/// Makes an image for each platform. Its layers stay as long as the trees live.
pub(super) async fn prepare(
    services: &Arc<Services>,
    targets: &[Target],
    limits_times: bool,
) -> Result<(Vec<BuiltImage>, Vec<Tree>), BuildError> {
    let targets = targets.to_vec();
    let own = Arc::clone(services);
    let prepare = move || {
        let mut images = Vec::new();
        let mut trees = Vec::new();
        for mut target in targets {
            target.tree = target.tree.into_layers(&own.images)?;
            if let Some(epoch) = config::epoch(&target).filter(|_| limits_times) {
                target.tree = limit_times(&own.images, &own.digests, &target.tree, epoch)?;
            }
            images.push(config::image(&target)?);
            trees.push(target.tree);
        }
        Ok((images, trees))
    };
    blocking(prepare).await
}

/// Adds the result to the images of this node, and pushes it if the client asks for it.
pub(super) async fn export(
    services: &Arc<Services>,
    job: &Arc<Job>,
    request: &ExportRequest,
    result: &BuildResult,
) -> Result<BTreeMap<String, String>, BuildError> {
    let options = ImageOptions::parse(request, result)?;
    let push = Push::parse(request, &options.names)?;
    let steps = Steps::begin(&job.progress, request.number, "exporting to image");
    let exported = write(services, job, &options, &push, result, &steps).await;
    steps.end(&exported);
    exported
}

async fn write(
    services: &Arc<Services>,
    job: &Arc<Job>,
    options: &ImageOptions,
    push: &Push,
    result: &BuildResult,
    steps: &Steps,
) -> Result<BTreeMap<String, String>, BuildError> {
    let part = steps.part("exporting layers");
    let (images, trees) = prepare(services, &result.targets, options.limits_times).await?;
    // An index for the default provenance alone would put the image at risk: `garbage-collect --delete-untagged` of
    // registry 2 deletes the manifests of an index.
    let has_several = images.len() > 1;
    let pushes_several = push.is_wanted && has_several;
    let with_inline = pushes_several || push.is_wanted && options.annotates_index();
    let mut images = options.describe(images, &result.targets, with_inline)?;
    for warning in &images.warnings {
        steps.warn(warning);
    }
    part.end();

    let store = services.images.clone();
    let names = if push.is_by_digest {
        Vec::new()
    } else {
        options.names.clone()
    };
    if push.is_by_digest || options.is_canonical {
        images.packing.repositories.clone_from(&options.names);
    } else if options.names.is_empty() {
        images
            .packing
            .repositories
            .extend(options.dangling_name.clone());
    }
    let needs_digest = !images.packing.repositories.is_empty();
    let is_packed = push.is_wanted || images.needs_packing || needs_digest;
    let add = move || {
        let packing = is_packed.then_some(&images.packing);
        Ok(store.add_built(images.images, names, packing)?)
    };
    let (added, content) = blocking(add).await?;
    let content = content.map(Arc::new);
    drop(trees);
    steps.part(format!("writing image {}", added.id)).end();
    let mut response = response(&added, &options.given_names)?;
    if pushes_several || has_several && !options.names.is_empty() {
        // `--iidfile` then has the digest of the index, which scripts sign and deploy. The ID stands for one platform
        // only, and builds that differ in another one share it.
        response.remove(shoal_buildkit::IMAGE_ID);
    }
    let target = added.manifest.as_ref().map(|manifest| manifest.digest);
    for name in &options.names {
        if !push.is_by_digest {
            steps.part(format!("naming to {name}")).end();
        }
        if push.is_wanted {
            let digest = target.filter(|_| push.is_by_digest);
            let request = PushRequest {
                digest,
                content: content.clone(),
                is_insecure: push.is_insecure,
                ..PushRequest::default()
            };
            send(services, job, name, request, steps).await?;
        }
    }
    Ok(response)
}

/// Returns what the client gets to know of an image. `names` are as the client gave them.
pub(super) fn response(
    image: &AddedImage,
    names: &str,
) -> Result<BTreeMap<String, String>, BuildError> {
    let target = image.manifest.as_ref().map(|manifest| manifest.digest);
    let digest = target.unwrap_or(image.id).to_string();
    let mut response = BTreeMap::from([
        (shoal_buildkit::IMAGE_ID.to_owned(), image.id.to_string()),
        (shoal_buildkit::IMAGE_DIGEST.to_owned(), digest),
    ]);
    if let Some(manifest) = &image.manifest {
        let text = serde_json::to_vec(manifest).map_err(|error| Failure::internal(&error))?;
        let text = base64::engine::general_purpose::STANDARD.encode(text);
        response.insert("containerimage.descriptor".to_owned(), text);
    }
    if !names.is_empty() {
        response.insert("image.name".to_owned(), names.to_owned());
    }
    Ok(response)
}

/// Pushes the image under a name, or only under its digest.
async fn send(
    services: &Arc<Services>,
    job: &Arc<Job>,
    name: &Reference,
    mut request: PushRequest,
    steps: &Steps,
) -> Result<(), BuildError> {
    let part = steps.part(format!("pushing {name}"));
    request.name = name.name();
    request.credentials = credentials(services, job, name.domain()).await;
    if request.digest.is_none() {
        name.tag().unwrap_or("latest").clone_into(&mut request.tag);
    }
    let mut messages = services.registry.push(request).await?;
    while let Some(message) = messages.next().await {
        if let Some(error) = message.error {
            let text = format!("cannot push {name}: {error}");
            return Err(Failure::unavailable(text).into());
        }
    }
    part.end();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_named_images_can_be_pushed() {
        let request = |push: &str| ExportRequest {
            attributes: [("push".to_owned(), push.to_owned())].into(),
            ..ExportRequest::default()
        };
        let name = Reference::parse("app:1").unwrap();
        assert!(Push::parse(&request(""), &[name]).unwrap().is_wanted);
        for (push, word) in [("true", "--tag"), ("maybe", "maybe")] {
            let refused = Push::parse(&request(push), &[]).unwrap_err();
            assert!(refused.failure.message.contains(word), "{refused}");
        }
    }
}
