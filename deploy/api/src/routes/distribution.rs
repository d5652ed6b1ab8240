//! The digest and the platforms that a tag stands for. `docker service create` and `docker stack deploy` add the
//! digest to the image of a service, so that all nodes run the same image.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json as value};
use shoal_engine::image::platform::Platform;
use shoal_engine::image::reference::Reference;
use shoal_engine::registry::{Credentials, Distribution};
use shoal_manager::{ManagerHandle, TagSearch};
use shoal_manager_core::store::Store;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::object::Service;
use shoal_proto::task_state::TaskState;
use shoal_proto::time::Timestamp;
use shoal_proto::wire::TaggedImage;

use super::images::credentials;
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Response, json};

/// Time that a registry and its mirrors have for an answer. A deployment waits so long for each service.
const PATIENCE: Duration = Duration::from_secs(30);

pub(super) async fn inspect(context: Arc<Context>, request: Request) -> Result<Response, ApiError> {
    let name = request.id();
    let registry = context.engine.registry();
    // `shoal manifest inspect` wants to know what the registry has in any case.
    if request.query.flag("registry-only") {
        let found = registry
            .distribution_at_origin(name, credentials(&request))
            .await?;
        return json(&value!({
            "Descriptor": found.descriptor,
            "Platforms": found.platforms,
            "Manifest": String::from_utf8_lossy(&found.manifest),
        }));
    }

    // The command lines ask for a service. Other programs want to know whether an image has been pushed.
    if !request.is_of_cli() {
        return json(&described(
            &ask(&context, name, credentials(&request)).await?,
        ));
    }

    let reference = Reference::parse(name).ok().map(Reference::for_lookup);
    if let Some(reference) = &reference {
        context.kept_digests.forget(reference);
    }
    let images = context.engine.images();
    let own = reference.as_ref().filter(|name| images.is_own(name));
    let login = credentials(&request);
    let no_login = Credentials {
        serveraddress: login.serveraddress.clone(),
        ..Credentials::default()
    };
    let is_anonymous = login == no_login;
    // Nobody pushes a name without a registry and an owner, so Docker Hub need not be asked for it.
    let plain = reference.as_ref().filter(|name| is_plain(name));
    let search = match (plain, context.node.manager().filter(exchanges_images)) {
        (Some(name), Some(manager)) => Some(manager.find_tag(&name.to_string()).await),
        _ => None,
    };
    let is_hidden = own.is_some_and(is_plain) || search.as_ref().is_some_and(has_own_image);
    let refusal = if is_hidden {
        None
    } else {
        let mut found = ask(&context, name, login).await;
        if is_anonymous
            && found.as_ref().is_err_and(is_denied)
            && let Some(login) = reference
                .as_ref()
                .and_then(|name| stored_login(&context, name))
        {
            found = ask(&context, name, login).await;
        }
        match found {
            Ok(found) => return json(&described(&found)),
            Err(failure) => Some(failure),
        }
    };

    // An image that was built or loaded on a manager is in no registry, but the other nodes can load it
    // from there.
    if let Some(reference) = &reference
        && let Some(manager) = context.node.manager()
        && let Some(found) = find_in_cluster(
            &context,
            &manager,
            (reference, search),
            refusal.as_ref(),
            is_anonymous,
        )
        .await?
    {
        return json(&found);
    }
    match refusal.filter(|_| own.is_none()) {
        Some(failure) => Err(failure.into()),
        // Without a digest in the answer, the CLI leaves the reference unchanged and does not warn.
        None => json(&answer("", "", 0, &[])),
    }
}

fn described(found: &Distribution) -> Value {
    value!({ "Descriptor": found.descriptor, "Platforms": found.platforms })
}

async fn ask(context: &Context, name: &str, login: Credentials) -> Result<Distribution, Failure> {
    let registry = context.engine.registry();
    let answer = tokio::time::timeout(PATIENCE, registry.distribution(name, login)).await;
    answer.unwrap_or_else(|_| {
        let message = format!("the registry of {name} has not answered within {PATIENCE:?}");
        Err(Failure::unavailable(message))
    })
}

/// Returns the login of the newest service with an image of this repository. An update without
/// `--with-registry-auth` keeps that login, so it must also find the new image.
fn stored_login(context: &Context, name: &Reference) -> Option<Credentials> {
    let store = context.node.manager()?.local();
    let has_login = |service: &&Arc<Service>| {
        let container = &service.spec.task.container;
        !container.registry_auth.is_empty()
            && Reference::parse(&container.image).is_ok_and(|image| image.name() == name.name())
    };
    let services = store.services().filter(has_login);
    let newest = services.max_by_key(|service| service.meta.updated_at)?;
    Some(Credentials::from_header(
        newest.spec.task.container.registry_auth.header(),
    ))
}

/// Returns whether a registry wants another login. As in dockerd, a pull reports this as "not found".
fn is_denied(failure: &Failure) -> bool {
    failure.kind == ErrorKind::PermissionDenied || failure.message.starts_with("pull access denied")
}

/// Returns whether a name has neither a registry nor an owner.
fn is_plain(name: &Reference) -> bool {
    name.name().starts_with("docker.io/library/")
}

/// Returns whether a registry may have an image although it has not sent it.
fn is_no_answer(failure: &Failure) -> bool {
    !matches!(
        failure.kind,
        ErrorKind::NotFound | ErrorKind::PermissionDenied
    )
}

fn answer(media_type: &str, digest: &str, size: u64, platforms: &[Platform]) -> Value {
    let descriptor = value!({ "mediaType": media_type, "digest": digest, "size": size });
    value!({ "Descriptor": descriptor, "Platforms": platforms })
}

/// Returns whether all nodes can load images from each other.
fn exchanges_images(manager: &ManagerHandle) -> bool {
    let store = manager.local();
    let mut descriptions = store.nodes().filter_map(|node| node.description.as_ref());
    descriptions.all(|description| description.exchanges_images)
}

/// Returns the image that a tag means on the managers. `refusal` is the answer of the registry, and `is_anonymous`
/// tells whether the client has sent no login.
async fn find_in_cluster(
    context: &Context,
    manager: &ManagerHandle,
    (tag, search): (&Reference, Option<TagSearch>),
    refusal: Option<&Failure>,
    is_anonymous: bool,
) -> Result<Option<Value>, Failure> {
    let is_alone = manager.local().nodes().len() == 1;
    if !is_alone && !exchanges_images(manager) {
        return Ok(None);
    }
    let name = tag.to_string();
    let mut search = match search {
        Some(made) => made,
        None => manager.find_tag(&name).await,
    };
    // The nodes may have a login that the client lacks, and pull a newer image by the tag.
    let is_private = refusal.is_some_and(is_denied);
    if is_private && is_anonymous && !is_plain(tag) && search.is_complete && search.latest.is_none()
    {
        return Ok(None);
    }

    let outage = refusal.filter(|why| is_no_answer(why));
    let mut doubt = refusal.and_then(|why| doubt(tag, has_own_image(&search), why));
    let store = manager.local();
    let deployed = store
        .services()
        .filter_map(|one| Deployed::of(&store, one, tag));
    let deployed = deployed.max_by_key(|deployed| deployed.since);
    if let (Some(why), Some(deployed)) = (outage, &deployed)
        && search.is_complete
    {
        // The silent registry matters only if the image that runs may have come from it.
        let exact = format!("{name}@{}", deployed.digest);
        let is_own = has_own_image(&manager.find_tag(&exact).await);
        // An image that no node can get is not worth keeping.
        search.is_complete = is_own || deployed.is_lost;
        if !is_own && deployed.is_lost {
            doubt = Some(may_be_newer(tag, why));
        }
    }
    if let Some(deployed) = deployed
        && is_outdated(&search, manager.now().since(deployed.since))
    {
        let tagged = match search.latest {
            Some((node, _)) => manager.describe_tag(node, &name).await.ok(),
            None => None,
        };
        let warning = keeping(tag, outage, tagged.is_some());
        // Nothing is kept from the user if the tag means this very image.
        let is_kept = tagged.is_none_or(|image| image.digest != deployed.digest);
        let warning = match doubt {
            Some(doubt) if is_private || !is_kept => Some(doubt),
            _ => is_kept.then_some(warning),
        };
        if let Some(warning) = warning {
            context.kept_digests.note(tag, &deployed.digest, warning);
        }
        return Ok(Some(answer("", &deployed.digest, 0, &deployed.platforms)));
    }

    // A single node needs no digest for a tag that it has.
    let Some((node, _)) = search.latest.filter(|_| !is_alone) else {
        return Ok(None);
    };
    let image = manager.describe_tag(node, &name).await?;
    if let Some(warning) = doubt {
        context.kept_digests.note(tag, &image.digest, warning);
    }
    Ok(Some(answer_of_manager(image)))
}

fn answer_of_manager(image: TaggedImage) -> Value {
    let platform = Platform {
        os: image.os,
        architecture: image.architecture,
        variant: image.variant,
        ..Platform::default()
    };
    let others = image
        .other_platforms
        .iter()
        .map(|text| Platform::parse(text));
    let platforms = Vec::from_iter(std::iter::once(platform).chain(others));
    answer(&image.media_type, &image.digest, image.size, &platforms)
}

/// Returns the warning that a service keeps its digest. `has_other` tells whether a manager has the tag.
fn keeping(tag: &Reference, outage: Option<&Failure>, has_other: bool) -> String {
    let reason = outage.map_or_else(String::new, |why| format!(" ({why})"));
    let remedy = match has_other {
        true => "; to use the other image that a manager has under this name, tag it again",
        false => "",
    };
    format!(
        "keeping the image that runs as {}: no registry and no reachable manager is known to have a newer \
         one{reason}{remedy}",
        tag.familiar()
    )
}

/// Returns whether a manager has built or loaded the image that was found, and no registry is known to have it.
fn has_own_image(search: &TagSearch) -> bool {
    search.latest.is_some_and(|(_, origin)| origin.is_own)
}

/// Returns a warning if the registry may have a newer image than the cluster. `is_own` tells whether a manager
/// has built or loaded the image. Docker Hub also denies access to names that it does not know.
fn doubt(tag: &Reference, is_own: bool, refusal: &Failure) -> Option<String> {
    let is_doubtful = match is_denied(refusal) {
        true => !is_own || tag.domain() != "docker.io",
        false => !is_own && is_no_answer(refusal),
    };
    (is_doubtful && !is_plain(tag)).then(|| may_be_newer(tag, refusal))
}

fn may_be_newer(tag: &Reference, refusal: &Failure) -> String {
    format!(
        "using the image that the cluster has as {}: the registry may have a newer one ({refusal})",
        tag.familiar()
    )
}

/// Returns whether the managers' knowledge of a tag may be older than a rollout of the tag that began
/// `rollout` ago.
fn is_outdated(search: &TagSearch, rollout: Duration) -> bool {
    let Some((_, origin)) = &search.latest else {
        return true;
    };
    // A later update of the service, for example of its variables, must not hide a new build.
    let is_certain = origin.is_own && search.is_complete;
    let is_older = |age| !is_certain && Duration::from_millis(age) > rollout;
    origin.age_millis.is_none_or(is_older)
}

/// The image that a service runs under a tag.
struct Deployed {
    digest: String,
    platforms: Vec<Platform>,
    /// The earliest time at which the service is known to have had this image.
    since: Timestamp,
    /// Whether no task has the image, and the last node that tried could not get it.
    is_lost: bool,
}

impl Deployed {
    fn of(store: &Store, service: &Service, tag: &Reference) -> Option<Self> {
        let task = &service.spec.task;
        let (name, digest) = task.container.image.split_once('@')?;
        if Reference::parse(name).ok()? != *tag {
            return None;
        }
        let platforms = task.placement.platforms.iter().map(|platform| Platform {
            os: platform.os.clone(),
            architecture: platform.architecture.clone(),
            ..Platform::default()
        });
        let tasks = store.tasks_of_service(service.id);
        let same = tasks.filter(|one| one.spec.container.image == task.container.image);
        let same: Vec<_> = same.collect();
        let created = same.iter().map(|one| one.meta.created_at);
        let in_use = TaskState::Ready..=TaskState::Running;
        let is_in_use = same.iter().any(|one| in_use.contains(&one.status.state));
        let tried = same
            .iter()
            .filter(|one| one.status.lacks_image() || one.running_since != Timestamp::ZERO);
        let last = tried.max_by_key(|one| one.meta.created_at);
        Some(Self {
            digest: digest.to_owned(),
            platforms: platforms.collect(),
            since: created.fold(service.meta.updated_at, Timestamp::min),
            is_lost: !is_in_use && last.is_some_and(|one| one.status.lacks_image()),
        })
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::id::NodeId;
    use shoal_proto::wire::TagOrigin;

    use super::*;

    #[test]
    fn a_registry_that_may_have_a_newer_image_is_named() {
        let denied = Failure::not_found("pull access denied");
        let away = Failure::unavailable("connection refused");
        let unknown = Failure::not_found("manifest not found");
        for (name, is_own, refusal, warns) in [
            ("reg.test/web", true, &denied, true),
            ("reg.test/web", false, &away, true),
            ("reg.test/web", true, &away, false),
            ("reg.test/web", false, &unknown, false),
            ("team/web", false, &denied, true),
            ("team/web", true, &denied, false),
            ("web", false, &denied, false),
        ] {
            let warning = doubt(&Reference::parse(name).expect("name"), is_own, refusal);
            let has_cause = warning.is_some_and(|text| text.contains(&refusal.message));
            assert_eq!(has_cause, warns, "{name} {is_own} {refusal}");
        }
    }

    #[test]
    fn a_rollout_counts_only_if_the_managers_may_have_missed_a_newer_tag() {
        let outdated = |latest: Option<(Option<u64>, bool)>, is_complete| {
            let latest = latest.map(|(age_millis, is_own)| {
                let origin = TagOrigin {
                    age_millis,
                    is_own,
                    created: 0,
                };
                (NodeId::from_bits(1), origin)
            });
            let search = TagSearch {
                latest,
                is_complete,
            };
            is_outdated(&search, Duration::from_millis(100))
        };
        assert!(outdated(None, true), "pruned everywhere");
        assert!(outdated(None, false));
        assert!(!outdated(Some((Some(900), true)), true), "an early build");
        assert!(outdated(Some((Some(900), true)), false));
        assert!(!outdated(Some((Some(5), true)), false), "a new build");
        assert!(outdated(Some((Some(900), false)), true), "an old pull");
        assert!(!outdated(Some((Some(5), false)), true), "a new pull");
        assert!(outdated(Some((None, false)), true), "a copy");
        assert!(outdated(Some((None, true)), true), "a retired tag");
    }
}
