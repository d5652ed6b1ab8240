//! Pulls images.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::try_join_all;
use shoal_image::content::ContentPin;
use shoal_image::oci::platform::Platform;
use shoal_image::reference::Reference;
use shoal_image::store::packed::PulledImage;
use shoal_image::{Damage, Depth, ProgressStream};
use shoal_kit::blocking;
use shoal_model::ProgressMessage;
use shoal_proto::error::Failure;

use crate::endpoint::Role;
use crate::find::{New, Resolution, find, refusal};
use crate::layers::Stage;
use crate::operation::Operation;
use crate::progress::{Bar, Reporter, stream};
use crate::registry::{PullRequest, Shared};
use crate::verify::{describe_damage, find_damage};

/// Starts a pull. Waits for the registry's answer for the first image, so that a wrong name becomes
/// an error of the request.
pub(crate) async fn pull(
    shared: Arc<Shared>,
    request: PullRequest,
) -> Result<ProgressStream, Failure> {
    let reference = parse(&request.name, &request.tag)?;
    let operation = if request.peers.is_empty() {
        let (domain, path) = (reference.domain(), reference.path());
        Operation::new(shared, domain, path, request.credentials, true).await?
    } else {
        Operation::with_peers(shared, &reference, &request.peers)?
    };
    let wanted = request.platform;
    let platform = wanted.clone().unwrap_or_default().or_host();

    let references = if request.all_tags {
        all_tags(&operation, &reference.repository()).await?
    } else {
        vec![reference.or_latest()]
    };
    let Some(first) = references.first() else {
        return Err(Failure::not_found("the repository has no tags"));
    };
    let damage = damage_of(&operation.shared, &references).await?;
    let found = find(&operation, first, &platform).await?;
    Ok(stream(move |reporter| async move {
        for one in damage {
            let line = format!("WARNING: {}", describe_damage(&one));
            reporter.line(ProgressMessage::status(line)).await;
        }
        let mut found = Some(found);
        for reference in references {
            let found = match found.take() {
                Some(found) => found,
                None => find(&operation, &reference, &platform).await?,
            };
            if let Resolution::New(new) = &found {
                operation.shared.offers.begin(&reference, || new.contents());
            }
            let reference = if request.is_for_task {
                reference.for_lookup()
            } else {
                reference
            };
            take(
                &operation,
                &reference,
                found,
                request.is_for_task,
                &reporter,
            )
            .await?;
            if let Some(wanted) = &wanted {
                warn(&operation, &reference, wanted, &reporter).await;
            }
        }
        Ok(())
    }))
}

/// Looks for changed or missing files of the images that this node has under these references. The pull
/// then loads the parts that could not be restored.
async fn damage_of(shared: &Shared, references: &[Reference]) -> Result<Vec<Damage>, Failure> {
    let mut damage = Vec::new();
    let mut seen = BTreeSet::new();
    for reference in references {
        if let Ok(image) = shared.images.id_of(&reference.to_string()) {
            damage.extend(find_damage(shared, image, Depth::Quick, &mut seen).await?);
        }
    }
    Ok(damage)
}

/// Combines the name and the tag of a request. `tag` can also be a digest.
pub(crate) fn parse(name: &str, tag: &str) -> Result<Reference, Failure> {
    let text = match tag {
        "" => name.to_owned(),
        digest if digest.contains(':') => format!("{name}@{digest}"),
        tag => {
            let reference = parse(name, "")?;
            let reference = reference
                .with_tag(tag)
                .map_err(|error| Failure::invalid(error.to_string()))?;
            return Ok(reference);
        }
    };
    Reference::parse(&text).map_err(|error| Failure::invalid(error.to_string()))
}

async fn all_tags(operation: &Operation, name: &Reference) -> Result<Vec<Reference>, Failure> {
    let mut last = None;
    for (_, repository) in operation.resolvers(name) {
        match repository.tags().await {
            Ok(tags) => {
                let tags = tags
                    .iter()
                    .filter_map(|tag| name.clone().with_tag(tag).ok());
                return Ok(tags.collect());
            }
            Err(error) => last = Some(error),
        }
    }
    Err(refusal(name, last))
}

/// Downloads an image and adds it to the store.
async fn take(
    operation: &Operation,
    reference: &Reference,
    found: Resolution,
    is_for_tasks: bool,
    reporter: &Reporter,
) -> Result<(), Failure> {
    let shown = match (reference.digest(), reference.tag()) {
        (Some(digest), _) => digest.to_string(),
        (None, tag) => tag.unwrap_or("latest").to_owned(),
    };
    let begin = ProgressMessage::status(format!("Pulling from {}", reference.path()));
    reporter
        .line(ProgressMessage {
            id: Some(shown),
            ..begin
        })
        .await;

    let (digest, is_same) = match found {
        Resolution::Own(_) => {
            operation.shared.images.tell_transfer("pull", reference);
            let warning = "WARNING: the registry cannot be reached: keeping the image that was \
                           built or loaded here";
            reporter.line(ProgressMessage::status(warning)).await;
            let line = format!("Status: Image is up to date for {}", reference.familiar());
            reporter.line(ProgressMessage::status(line)).await;
            return Ok(());
        }
        Resolution::Current(digest) => {
            add_name(operation, reference).await?;
            if !is_for_tasks {
                operation.shared.images.keep_for_user(reference).await?;
            }
            (digest, true)
        }
        Resolution::New(new) => {
            let digest = new.target.digest;
            let image_of_name = || {
                let image = operation.shared.images.resolve(&reference.familiar());
                image.ok().map(|image| image.id)
            };
            let before = image_of_name();
            download(operation, reference, *new, is_for_tasks, reporter).await?;
            // The name may have meant this image already, with another manifest or none.
            (digest, before.is_some() && before == image_of_name())
        }
    };
    let status = match is_same {
        true => "Image is up to date for",
        false => "Downloaded newer image for",
    };
    operation.shared.images.tell_transfer("pull", reference);
    let lines = [
        format!("Digest: {digest}"),
        format!("Status: {status} {}", reference.familiar()),
    ];
    for line in lines {
        reporter.line(ProgressMessage::status(line)).await;
    }
    Ok(())
}

/// Adds the name with tag and digest to an image that is already here.
async fn add_name(operation: &Operation, reference: &Reference) -> Result<(), Failure> {
    if reference.tag().is_none() || reference.digest().is_none() {
        return Ok(());
    }
    let images = operation.shared.images.clone();
    let reference = reference.clone();
    let add = move || {
        let id = images.resolve(&reference.familiar())?.id;
        images.add_reference(&reference, &id)
    };
    blocking::try_run(add).await
}

/// Warns if a registry without an image for the wanted platform has sent another one.
async fn warn(
    operation: &Operation,
    reference: &Reference,
    wanted: &Platform,
    reporter: &Reporter,
) {
    let Ok(image) = operation.shared.images.inspect(&reference.familiar()) else {
        return;
    };
    let actual = Platform {
        os: image.os,
        architecture: image.architecture,
        variant: image.variant,
        ..Platform::default()
    };
    if !wanted.fits(&actual) {
        let line = format!(
            "WARNING: image with reference {} was found but does not match the specified platform: \
             wanted {wanted}, actual: {actual}",
            reference.familiar()
        );
        reporter.line(ProgressMessage::status(line)).await;
    }
}

async fn download(
    operation: &Operation,
    reference: &Reference,
    new: New,
    is_for_tasks: bool,
    reporter: &Reporter,
) -> Result<(), Failure> {
    let shared = &operation.shared;
    for (descriptor, unpacked) in &new.layers {
        let is_here = shared
            .layers
            .present(&descriptor.digest, unpacked)
            .is_some();
        let status = if is_here {
            "Already exists"
        } else {
            "Pulling fs layer"
        };
        reporter.status(&descriptor.digest.short(), status);
    }

    let numbered = new.layers.iter().enumerate();
    let fetched = numbered.map(|(position, (descriptor, unpacked))| {
        let mut bar = Bar::new(reporter, &descriptor.digest.short());
        let mut was_here = true;
        let sources = operation.sources_of_layer(&new.sources, position);
        let transfer = &operation.downloads;
        async move {
            let report = |stage: &Stage| {
                was_here = false;
                show(&mut bar, stage, descriptor.size);
            };
            let layer = shared
                .layers
                .fetch(&sources, descriptor, unpacked, transfer, report)
                .await?;
            if !was_here {
                bar.status("Pull complete");
            }
            Ok::<_, Failure>(layer)
        }
    });
    let mut content: Vec<ContentPin> = Vec::new();
    let mut layers = Vec::new();
    for layer in try_join_all(fetched).await? {
        let (unpacked, packed) = layer.take();
        layers.extend(unpacked);
        content.extend(packed);
    }

    // An earlier check would miss a sent image that arrives during this pull.
    if let Some(server) = new.sources.first() {
        let proof = crate::proof::demand(&shared.images, server, reference, &new.layers);
        proof.await.map_err(|error| error.into_failure())?;
    }

    let mut names = vec![reference.clone().with_digest(new.target.digest)];
    // A tag with a digest may mean another image by now, so the image gets both together.
    if reference.tag().is_some() {
        names.push(reference.clone());
    }
    let images = shared.images.clone();
    let is_from_registry = operation.repository()?.endpoint().role == Role::Registry;
    let digest = new.target.digest;
    blocking::try_run(move || {
        content.push(images.content().put(&new.target.bytes)?);
        for manifest in &new.manifests {
            content.push(images.content().put(&manifest.bytes)?);
        }
        images.add_pulled(PulledImage {
            names,
            target: new.target.digest,
            config: new.config,
            layers,
            content,
            is_from_registry,
            is_for_tasks,
        })
    })
    .await?;

    if !new.signatures.is_empty() {
        shared.images.add_signatures(digest, new.signatures).await?;
    }
    Ok(())
}

/// Shows the progress of a layer with the words of dockerd.
fn show(bar: &mut Bar, stage: &Stage, total: u64) {
    match stage {
        Stage::Downloading { current, total } => bar.show("Downloading", *current, *total),
        Stage::Verifying => bar.status("Verifying Checksum"),
        Stage::Extracting => {
            bar.status("Download complete");
            bar.show("Extracting", total, total);
        }
        Stage::Waiting | Stage::Done | Stage::Failed(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_tags_are_combined_as_clients_send_them() {
        let digest = "sha256:2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824";
        let by_digest = format!("app@{digest}");
        for (name, tag, expected) in [
            ("app", "1", "app:1"),
            ("app:2", "", "app:2"),
            ("app", "", "app"),
            ("reg.test:5000/a/b", "x", "reg.test:5000/a/b:x"),
            ("app", digest, by_digest.as_str()),
        ] {
            assert_eq!(parse(name, tag).unwrap().familiar(), expected);
        }
        assert!(parse("App", "1").is_err());
        assert!(parse("app", "a b").is_err());
    }
}
