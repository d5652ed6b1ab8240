//! Gives the services of a stack the images that `docker stack deploy` would give them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use shoal_api_types::{self as model, ResolveImage};
use shoal_engine::Engine;
use shoal_engine::image::reference::Reference;
use shoal_engine::registry::Credentials;
use shoal_manager::ManagerHandle;
use shoal_node::control::NodeControl;
use shoal_proto::error::Failure;
use shoal_proto::object::Service;
use shoal_proto::object::stack::StackService;
use shoal_proto::spec::ServiceSpec;

use super::{pin, settle};
use crate::tags::{self, Found, Scope};

/// Docker's label with the image as the file names it.
pub const IMAGE_LABEL: &str = "com.docker.stack.image";
/// Number of images that are looked up at the same time.
const PARALLEL_LOOKUPS: usize = 16;

/// A question about a tag. Services with the same question share the answer, and so get the same image.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Lookup {
    image: String,
    login: String,
    scope: Scope,
}

/// Writes the image as Docker's client does. Returns `None` if the image needs no lookup.
pub fn prepare(
    spec: &mut ServiceSpec,
    known: Option<&ServiceSpec>,
    given: &model::StackService,
    policy: ResolveImage,
) -> Option<Lookup> {
    let task = Arc::make_mut(&mut spec.task);
    let written = task.container.image.clone();
    let unchanged = known.filter(|known| known.labels.get(IMAGE_LABEL) == Some(&written));
    // The leader refuses an invalid name.
    let reference = Reference::parse(&written).ok()?.or_latest();
    task.container.image = reference.familiar();
    spec.labels.insert(IMAGE_LABEL.to_owned(), written);

    let is_wanted = match policy {
        ResolveImage::Always => true,
        ResolveImage::Changed => unchanged.is_none(),
        ResolveImage::Never => false,
    };
    let has_digest = reference.digest().is_some();
    if (is_wanted || given.is_built) && !has_digest {
        let login = match given.lookup_auth.as_str() {
            "" => given.registry_auth.as_str(),
            login => login,
        };
        return Some(Lookup {
            image: reference.familiar(),
            login: login.to_owned(),
            scope: match (given.is_built, policy) {
                (false, _) => Scope::Registry,
                (true, ResolveImage::Never) => Scope::Cluster,
                (true, _) => Scope::Build,
            },
        });
    }

    // A digest in the file wins over an image that `service update` has set.
    let kept = unchanged
        .filter(|known| !has_digest || known.task.container.image == task.container.image)?;
    task.container.image.clone_from(&kept.task.container.image);
    if task.placement.platforms.is_empty() && task.container.image.contains('@') {
        task.placement
            .platforms
            .clone_from(&kept.task.placement.platforms);
    }
    None
}

async fn ask(engine: &Engine, node: &dyn NodeControl, lookup: &Lookup) -> Result<Found, Failure> {
    let login = Credentials::from_header(&lookup.login);
    tags::look_up(engine, node, &lookup.image, login, lookup.scope).await
}

/// Returns whether the tag still means the image with which an imported service has ended. A first digest would
/// change its template, and so run it again.
async fn keeps_imported_image(
    manager: &ManagerHandle,
    present: Option<&Service>,
    spec: &ServiceSpec,
) -> bool {
    let image = &spec.task.container.image;
    let Some(present) = present.filter(|one| one.spec.task.container.image == *image) else {
        return false;
    };
    let store = manager.local();
    let has_ended = present.job.is_imported
        || (store.notable_tasks(present.id))
            .any(|task| task.status.is_imported && task.spec.container.image == *image);
    let Some(tag) = Reference::parse(image).ok().filter(|_| has_ended) else {
        return false;
    };

    let latest = manager.find_tag(&tag.to_string()).await.latest();
    latest.is_some_and(|tag| tag.is_own && tag.given_at.is_none_or(|at| at <= present.image_since))
}

/// Settles the digests, and returns the warnings.
pub(crate) async fn resolve(
    engine: &Engine,
    node: &dyn NodeControl,
    manager: &ManagerHandle,
    services: &mut [StackService],
    lookups: &[Option<Lookup>],
) -> Result<Vec<String>, Failure> {
    let questions = Vec::from_iter(BTreeSet::from_iter(lookups.iter().flatten()));
    let mut answers = BTreeMap::new();
    for group in questions.chunks(PARALLEL_LOOKUPS) {
        let asking = Vec::from_iter(group.iter().map(|lookup| ask(engine, node, lookup)));
        let found = join_all(asking).await;
        answers.extend(group.iter().copied().zip(found));
    }

    let store = manager.local();
    let mut warnings = BTreeSet::new();
    for (index, service) in services.iter_mut().enumerate() {
        let spec = &mut service.spec;
        let chosen_platforms = spec.task.placement.platforms.clone();
        let lookup = lookups.get(index).and_then(Option::as_ref);
        let present = store.service_by_name(&spec.name).map(|found| &**found);
        if lookup.is_some() && keeps_imported_image(manager, present, spec).await {
            continue;
        }

        let answer = match lookup.and_then(|lookup| answers.get(lookup)) {
            Some(Ok(found)) => {
                pin(spec, &found.image());
                found.answer(&spec.task.container.image)
            }
            Some(Err(failure)) => {
                let image = &spec.task.container.image;
                warnings.insert(format!("image {image} gets no digest, so nodes may run different versions of it: {failure}"));
                None
            }
            None => None,
        };

        warnings.extend(settle(manager, answer, spec, present).await?);
        if !chosen_platforms.is_empty() {
            Arc::make_mut(&mut spec.task).placement.platforms = chosen_platforms;
        }
    }
    Ok(Vec::from_iter(warnings))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_image(image: &str) -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        Arc::make_mut(&mut spec.task).container.image = image.to_owned();
        spec
    }

    #[test]
    fn the_policy_decides_between_a_lookup_and_the_present_digest() {
        use ResolveImage::{Always, Changed, Never};

        let present = format!("web:latest@sha256:{}", "1".repeat(64));
        let other = present.replace('1', "2");
        let mut known = with_image(&present);
        known
            .labels
            .insert(IMAGE_LABEL.to_owned(), "web".to_owned());

        let registry = Some(Scope::Registry);
        for (written, policy, is_built, image, scope) in [
            ("web", Always, false, "web:latest", registry),
            ("web", Changed, false, present.as_str(), None),
            ("web", Changed, true, "web:latest", Some(Scope::Build)),
            ("web", Never, false, present.as_str(), None),
            ("web", Never, true, "web:latest", Some(Scope::Cluster)),
            ("docker.io/library/web:2", Changed, false, "web:2", registry),
            ("web:2", Never, false, "web:2", None),
            (other.as_str(), Always, false, other.as_str(), None),
        ] {
            let mut spec = with_image(written);
            let given = model::StackService {
                is_built,
                ..model::StackService::default()
            };
            let lookup = prepare(&mut spec, Some(&known), &given, policy);
            assert_eq!(lookup.map(|one| one.scope), scope, "{written} {policy:?}");
            assert_eq!(spec.task.container.image, image);
            assert_eq!(spec.labels[IMAGE_LABEL], written);
        }
    }
}
