//! Chooses between the latest tag of the managers and the image that a service runs.

use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::object::image::ImageDescriptor;
use shoal_proto::spec::DigestSource;

use super::{Deployed, LatestTag, Question, Resolution, TagName, is_denied};

/// The knowledge of the cluster about a tag.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// Whether the cluster has a single node, and the question allows an answer without a digest.
    pub is_alone: bool,
    /// Whether all managers have answered.
    pub is_complete: bool,
    /// `None` if no manager has the tag.
    pub latest: Option<LatestTag>,
    /// The image of the latest tag; `None` if there is none, or a single node need not pack it.
    pub tagged: Option<Result<ImageDescriptor, Failure>>,
    /// Whether the question names a service. Otherwise `deployed` is of the service that got the tag last.
    pub is_for_service: bool,
    /// `None` if no service has a digest for the tag.
    pub deployed: Option<Deployed>,
    /// Whether the deployed image was built or loaded on a manager.
    pub is_deployed_own: bool,
    /// Whether the tag has moved on from the deployed image, and was then removed.
    pub is_successor_gone: bool,
}

/// Returns the image that a tag means. `None` means that the tag stays without a digest.
pub fn decide(question: &Question, facts: &Facts) -> Result<Option<Resolution>, Failure> {
    let tag = &question.tag;
    // The nodes may have a login that the client lacks, and pull a newer image by the tag.
    let is_unknown = facts.is_complete && facts.latest.is_none();
    if is_private(question) && question.is_anonymous && !tag.is_plain() && is_unknown {
        return Ok(None);
    }

    let silence = (!facts.is_complete).then(|| {
        let name = &tag.familiar;
        format!("using the image that the cluster has as {name}: a manager that has not answered may have a newer one")
    });
    if let Some(deployed) = &facts.deployed
        && is_outdated(question, facts, deployed)
    {
        return Ok(Some(Resolution {
            image: ImageDescriptor {
                digest: deployed.digest.clone(),
                platforms: deployed.platforms.clone(),
                ..ImageDescriptor::default()
            },
            source: deployed.source,
            warning: warning_for_kept(question, facts, deployed).or(silence),
            obstacle: obstacle(question, facts),
        }));
    }

    // A single node needs no digest for a tag that it has.
    let Some(tagged) = facts.tagged.clone().filter(|_| !facts.is_alone) else {
        return Ok(None);
    };
    // An image that is loaded again looks like a pulled one on a manager that has a copy of it.
    let source = match has_own_tag(facts) || facts.is_deployed_own {
        true => DigestSource::ClusterTag,
        false => DigestSource::Unknown,
    };
    Ok(Some(Resolution {
        image: tagged?,
        source,
        warning: registry_warning(question, facts).or(silence),
        obstacle: None,
    }))
}

/// Returns a failure if the newest image of the tag is gone. A registry that has not answered may still have it, but
/// nobody pushes a plain name.
fn obstacle(question: &Question, facts: &Facts) -> Option<Failure> {
    let may_be_pushed = !question.tag.is_plain() && outage(question).is_some();
    let name = &question.tag.familiar;
    (facts.is_successor_gone && facts.is_complete && !may_be_pushed).then(|| {
        Failure::conflict(format!(
            "the newest image of {name} has been removed or pruned: build or load it again, or name an older \
             image by its digest"
        ))
    })
}

/// Returns whether the managers' tag may be older than the image that the service runs.
fn is_outdated(question: &Question, facts: &Facts, deployed: &Deployed) -> bool {
    // A registry that is silent, refuses or has deleted the tag matters only if the image may have come from it.
    // An image that no node can get is not worth keeping.
    let ignores_registry = question.refusal.is_none() || facts.is_deployed_own || deployed.is_lost;
    // A later update of the service, for example of its variables, must not hide a new build.
    let is_newest = has_own_tag(facts) && facts.is_complete && ignores_registry;
    let given_at = facts.latest.and_then(|latest| latest.given_at);
    given_at.is_none_or(|given_at| !is_newest && given_at < deployed.since)
}

fn has_own_tag(facts: &Facts) -> bool {
    facts.latest.is_some_and(|latest| latest.is_own)
}

fn is_private(question: &Question) -> bool {
    question.refusal.as_ref().is_some_and(is_denied)
}

/// Returns the refusal of a registry that may have the tag.
fn outage(question: &Question) -> Option<&Failure> {
    question
        .refusal
        .as_ref()
        .filter(|why| is_denied(why) || is_no_answer(why))
}

/// Returns whether a registry may have an image although it has not sent it.
fn is_no_answer(failure: &Failure) -> bool {
    !matches!(
        failure.kind,
        ErrorKind::NotFound | ErrorKind::PermissionDenied
    )
}

fn registry_warning(question: &Question, facts: &Facts) -> Option<String> {
    let is_lost = facts
        .deployed
        .as_ref()
        .is_some_and(|deployed| deployed.is_lost);
    if is_lost && facts.is_complete && !facts.is_deployed_own {
        return outage(question).map(|why| may_be_newer(&question.tag, why));
    }
    doubt(
        &question.tag,
        has_own_tag(facts),
        question.refusal.as_ref()?,
    )
}

fn warning_for_kept(question: &Question, facts: &Facts, deployed: &Deployed) -> Option<String> {
    let doubt = registry_warning(question, facts);
    let kept = |has_other| {
        Some(keeping(
            &question.tag,
            deployed,
            outage(question),
            has_other,
        ))
    };
    match &facts.tagged {
        Some(Ok(image)) if image.digest != deployed.digest => kept(true),
        // Nothing is kept from the user: the tag means this very image, and no service has got another one since.
        Some(Ok(_)) if !facts.is_for_service => doubt,
        // The refused login says more.
        _ if is_private(question) && doubt.is_some() => doubt,
        _ => kept(false),
    }
}

/// Returns the warning that a service keeps its digest. `has_other` tells whether the tag means another image.
fn keeping(
    tag: &TagName,
    deployed: &Deployed,
    outage: Option<&Failure>,
    has_other: bool,
) -> String {
    let reason = outage.map_or_else(String::new, |why| format!(" ({why})"));
    let remedy = match has_other {
        true => "; to use the other image that a manager has under this name, tag it again",
        false => "",
    };
    let name = &tag.familiar;
    let kept = match deployed.is_missing {
        true => format!("the digest of {name}, although the nodes cannot get that image"),
        false => format!("the image that runs as {name}"),
    };
    format!(
        "keeping {kept}: no registry and no reachable manager is known to have a newer one{reason}{remedy}"
    )
}

/// Returns a warning if the registry may have a newer image than the cluster. `is_own` tells whether a manager
/// has built or loaded the image. Docker Hub also denies access to names that it does not know.
fn doubt(tag: &TagName, is_own: bool, refusal: &Failure) -> Option<String> {
    let is_doubtful = match is_denied(refusal) {
        true => !is_own || !tag.full.starts_with("docker.io/"),
        false => !is_own && is_no_answer(refusal),
    };
    (is_doubtful && !tag.is_plain()).then(|| may_be_newer(tag, refusal))
}

fn may_be_newer(tag: &TagName, refusal: &Failure) -> String {
    format!(
        "using the image that the cluster has as {}: the registry may have a newer one ({refusal})",
        tag.familiar
    )
}
