//! Settles the digest in the image of a new or updated service. No other module writes a digest into a spec.
//!
//! ## Design notes
//! A client asks for the digest of a tag without naming a service, and then creates or updates the service. The
//! first answer considers the service that got the tag last. An update decides again for its own service.

pub(super) mod stack;

use std::sync::Arc;

use shoal_engine::Engine;
use shoal_manager::ManagerHandle;
use shoal_manager_core::cluster::tags::{Deployed, Question, source_in};
use shoal_node::control::NodeControl;
use shoal_proto::error::Failure;
use shoal_proto::object::Service;
use shoal_proto::object::image::ImageDescriptor;
use shoal_proto::spec::{DigestSource, Platform, ServiceSpec};

use crate::policy::services::login_of;
use crate::tags::{Answer, Found, Scope, look_up, tag_and_digest};

/// Gives a spec its final digest and the origin of that digest. Returns a warning for the user. `answer` is the one
/// from which the client has made the image; `service` is `None` for a new service.
pub(super) async fn settle(
    manager: &ManagerHandle,
    answer: Option<Answer>,
    spec: &mut ServiceSpec,
    service: Option<&Service>,
) -> Result<Option<String>, Failure> {
    let image = &spec.task.container.image;
    match answer {
        Some(Answer::Fixed { .. }) => spec.digest_source = DigestSource::Fixed,
        Some(Answer::Cluster(question, mut found)) => {
            let own = service.and_then(|one| Deployed::of(&manager.local(), one, &question.tag));
            // The answer may be left from a failed command, and be older than the last build.
            let is_forced = service.is_some_and(|service| is_forced(&service.spec, spec));
            if own.is_some_and(|own| own.digest != found.image.digest || own.is_lost || is_forced) {
                *found = manager
                    .resolve_tag(&question, None, service)
                    .await?
                    .unwrap_or_default();
                pin(spec, &found.image);
            }
            spec.digest_source = found.source;
            return found.obstacle.map_or(Ok(found.warning), Err);
        }
        None if image.contains('@') => {
            let known = service.and_then(|service| source_in(service, image));
            spec.digest_source = known.unwrap_or(DigestSource::Fixed);
            if let Some(service) = service.filter(|service| is_forced(&service.spec, spec)) {
                return resolve_again(manager, spec, service).await;
            }
        }
        None => {}
    }
    Ok(None)
}

/// Returns whether an update is forced, and names no other image. Clients that do not know the counter reset it.
fn is_forced(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    new.task.force_update > old.task.force_update
        && new.task.container.image == old.task.container.image
}

/// Gives a spec the present image of its tag, if the cluster's tag has supplied its digest. A forced update also serves
/// as a restart, so it only warns if that image is gone.
async fn resolve_again(
    manager: &ManagerHandle,
    spec: &mut ServiceSpec,
    service: &Service,
) -> Result<Option<String>, Failure> {
    let image = &service.spec.task.container.image;
    let Some((tag, digest)) = tag_and_digest(image) else {
        return Ok(None);
    };
    let store = manager.local();
    let question = Question::without_registry(tag);
    let name = &question.tag.familiar;
    let keeping = |reason: &str| {
        format!("keeping the service's image, because {reason}: use --image {name} for a newer one")
    };
    match spec.digest_source {
        DigestSource::Fixed => return Ok(None),
        // A manager remembers the digests that it has supplied for its own images.
        DigestSource::Unknown if !store.is_own_image(image) => {
            let search = manager.find_tag(image).await;
            if !search.has_own_image() {
                return Ok((!search.is_complete).then(|| keeping("a manager does not answer")));
            }
        }
        DigestSource::Unknown | DigestSource::ClusterTag => {}
    }

    let found = manager.resolve_tag(&question, None, Some(service)).await?;
    if found.is_none() && store.nodes().len() > 1 {
        return Ok(Some(keeping("its tag cannot be resolved for all nodes")));
    }
    let found = found.unwrap_or_default();
    pin(spec, &found.image);
    spec.digest_source = match found.image.digest.is_empty() {
        true => DigestSource::Unknown,
        false => DigestSource::ClusterTag,
    };
    let news = (found.image.digest != digest)
        .then(|| format!("deploying the image that has the tag {name} now"));
    Ok(found.warning.or(news))
}

/// Gives a spec the present digest of its tag, so that nodes run the image that was checked.
pub(super) async fn require(
    engine: &Engine,
    node: &dyn NodeControl,
    spec: &mut ServiceSpec,
) -> Result<(), Failure> {
    let image = &spec.task.container.image;
    let found = match look_up(engine, node, image, login_of(spec), Scope::Registry).await? {
        // A single node packs its own image only on demand.
        Found::WithoutDigest => look_up(engine, node, image, login_of(spec), Scope::Build).await?,
        found => found,
    };

    let chosen_platforms = spec.task.placement.platforms.clone();
    pin(spec, &found.image());
    if !chosen_platforms.is_empty() {
        Arc::make_mut(&mut spec.task).placement.platforms = chosen_platforms;
    }
    spec.digest_source = match found {
        Found::Registry(_) => DigestSource::Fixed,
        Found::Cluster(_, found) => found.source,
        Found::WithoutDigest => DigestSource::Unknown,
    };
    Ok(())
}

/// Replaces the digest and the platforms of a spec, as the command lines would have written them.
fn pin(spec: &mut ServiceSpec, found: &ImageDescriptor) {
    if spec.task.container.image.split('@').nth(1) == Some(&found.digest) {
        return;
    }

    let task = Arc::make_mut(&mut spec.task);
    let image = &mut task.container.image;
    image.truncate(image.find('@').unwrap_or(image.len()));
    if !found.digest.is_empty() {
        *image = format!("{image}@{}", found.digest);
    }
    let platforms = found.platforms.iter().map(|platform| Platform {
        os: platform.os.clone(),
        // `arm` fits all nodes, because they report names such as `armv7l`.
        architecture: match platform.architecture.as_str() {
            "arm" => String::new(),
            name => name.to_owned(),
        },
    });
    task.placement.platforms = platforms.collect();
}
