//! Decides which image a service gets for a tag if no registry tells it.
//!
//! ## Design notes
//! - A client asks for the digest of a tag without naming a service, and then creates or updates the service. The
//!   first answer considers the service that got the tag last. An update decides again for its own service.

use std::time::Duration;

use shoal_engine::image::platform::Platform;
use shoal_engine::image::reference::Reference;
use shoal_manager::{ManagerHandle, TagSearch};
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::object::Service;
use shoal_proto::wire::{TagOrigin, TaggedImage};

mod answers;
mod deployed;

pub(crate) use answers::Answers;
use deployed::Deployed;

/// A tag for which a registry has named no image.
#[derive(Debug, Clone)]
pub(crate) struct Question {
    pub(crate) tag: Reference,
    /// The answer of the registry; `None` if it was not asked.
    pub(crate) refusal: Option<Failure>,
    /// Whether neither the client nor a service has a login for the registry.
    pub(crate) is_anonymous: bool,
}

/// The image that a tag means in the cluster.
#[derive(Debug, Clone, Default)]
pub(crate) struct Meaning {
    pub(crate) media_type: String,
    pub(crate) digest: String,
    pub(crate) size: u64,
    pub(crate) platforms: Vec<Platform>,
    pub(crate) warning: Option<String>,
}

impl Meaning {
    fn of_manager(image: TaggedImage, warning: Option<String>) -> Self {
        let platform = Platform {
            os: image.os,
            architecture: image.architecture,
            variant: image.variant,
            ..Platform::default()
        };
        let others = image.other_platforms.iter();
        let others = others.map(|text| Platform::parse(text));
        Self {
            media_type: image.media_type,
            digest: image.digest,
            size: image.size,
            platforms: std::iter::once(platform).chain(others).collect(),
            warning,
        }
    }
}

/// Returns whether a registry wants another login. As in dockerd, a pull reports this as "not found".
pub(crate) fn is_denied(failure: &Failure) -> bool {
    failure.kind == ErrorKind::PermissionDenied || failure.message.starts_with("pull access denied")
}

/// Returns whether a name has neither a registry nor an owner.
pub(crate) fn is_plain(name: &Reference) -> bool {
    name.name().starts_with("docker.io/library/")
}

/// Returns whether a registry may have an image although it has not sent it.
fn is_no_answer(failure: &Failure) -> bool {
    !matches!(
        failure.kind,
        ErrorKind::NotFound | ErrorKind::PermissionDenied
    )
}

/// Returns whether all nodes can load images from each other.
pub(crate) fn exchanges_images(manager: &ManagerHandle) -> bool {
    let store = manager.local();
    let mut descriptions = store.nodes().filter_map(|node| node.description.as_ref());
    descriptions.all(|description| description.exchanges_images)
}

/// Returns the image that a tag means for `service`, or else for any service. `None` means that the tag stays
/// without a digest. `search` saves asking the managers again.
pub(crate) async fn decide(
    manager: &ManagerHandle,
    question: &Question,
    search: Option<TagSearch>,
    service: Option<&Service>,
) -> Result<Option<Meaning>, Failure> {
    let is_alone = manager.local().nodes().len() == 1;
    if !is_alone && !exchanges_images(manager) {
        return Ok(None);
    }
    let (tag, refusal) = (&question.tag, question.refusal.as_ref());
    let name = tag.to_string();
    let search = match search {
        Some(made) => made,
        None => manager.find_tag(&name).await,
    };
    // The nodes may have a login that the client lacks, and pull a newer image by the tag.
    let is_private = refusal.is_some_and(is_denied);
    let is_unknown = search.is_complete && search.latest.is_none();
    if is_private && question.is_anonymous && !is_plain(tag) && is_unknown {
        return Ok(None);
    }

    let outage = refusal.filter(|why| is_private || is_no_answer(why));
    let mut doubt = refusal.and_then(|why| doubt(tag, has_own_image(&search), why));
    let silence = (!search.is_complete).then(|| {
        let name = tag.familiar();
        format!("using the image that the cluster has as {name}: a manager that has not answered may have a newer one")
    });
    let deployed = match service {
        Some(service) => Deployed::of(&manager.local(), service, tag),
        None => Deployed::latest(&manager.local(), tag),
    };
    // Whether no registry and no silent manager can have a newer image than the search has found.
    let mut is_certain = search.is_complete;
    if let Some(deployed) = &deployed
        && refusal.is_some()
        && is_certain
    {
        // A registry that is silent, refuses or has deleted the tag matters only if the image may have come from it.
        let exact = format!("{name}@{}", deployed.digest);
        let is_own = has_own_image(&manager.find_tag(&exact).await);
        // An image that no node can get is not worth keeping.
        is_certain = is_own || deployed.is_lost;
        if !is_own && deployed.is_lost {
            doubt = outage.map(|why| may_be_newer(tag, why));
        }
    }
    let origin = search.latest.as_ref().map(|(_, origin)| origin);
    if let Some(deployed) = deployed
        && is_outdated(origin, is_certain, manager.now().since(deployed.since))
    {
        let tagged = match search.latest {
            Some((node, _)) => manager.describe_tag(node, &name).await.ok(),
            None => None,
        };
        let kept = |has_other| Some(keeping(tag, &deployed, outage, has_other));
        let warning = match tagged {
            Some(image) if image.digest != deployed.digest => kept(true),
            // Nothing is kept from the user: the tag means this very image, and no service has got another one since.
            Some(_) if service.is_none() => doubt,
            // The refused login says more.
            _ if is_private && doubt.is_some() => doubt,
            _ => kept(false),
        };
        return Ok(Some(Meaning {
            digest: deployed.digest,
            platforms: deployed.platforms,
            warning: warning.or(silence),
            ..Meaning::default()
        }));
    }

    // A single node needs no digest for a tag that it has.
    let Some((node, _)) = search.latest.filter(|_| !is_alone) else {
        return Ok(None);
    };
    let image = manager.describe_tag(node, &name).await?;
    Ok(Some(Meaning::of_manager(image, doubt.or(silence))))
}

/// Returns the warning that a service keeps its digest. `has_other` tells whether the tag means another image.
fn keeping(
    tag: &Reference,
    deployed: &Deployed,
    outage: Option<&Failure>,
    has_other: bool,
) -> String {
    let reason = outage.map_or_else(String::new, |why| format!(" ({why})"));
    let remedy = match has_other {
        true => "; to use the other image that a manager has under this name, tag it again",
        false => "",
    };
    let name = tag.familiar();
    let kept = match deployed.is_missing {
        true => format!("the digest of {name}, although the nodes cannot get that image"),
        false => format!("the image that runs as {name}"),
    };
    format!(
        "keeping {kept}: no registry and no reachable manager is known to have a newer one{reason}{remedy}"
    )
}

/// Returns whether a manager has built or loaded the image that was found, and no registry is known to have it.
pub(crate) fn has_own_image(search: &TagSearch) -> bool {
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
fn is_outdated(origin: Option<&TagOrigin>, is_certain: bool, rollout: Duration) -> bool {
    let Some(origin) = origin else {
        return true;
    };
    // A later update of the service, for example of its variables, must not hide a new build.
    let is_newest = origin.is_own && is_certain;
    let is_older = |age| !is_newest && Duration::from_millis(age) > rollout;
    origin.age_millis.is_none_or(is_older)
}

#[cfg(test)]
mod tests {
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
        let outdated = |latest: Option<(Option<u64>, bool)>, is_certain| {
            let origin = latest.map(|(age_millis, is_own)| TagOrigin {
                age_millis,
                is_own,
                created: 0,
            });
            is_outdated(origin.as_ref(), is_certain, Duration::from_millis(100))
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
