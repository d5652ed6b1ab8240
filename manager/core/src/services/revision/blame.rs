//! Finds the update after which the requests of a service began to fail, and keeps its revisions from being good
//! until they have served well.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::object::Service;
use shoal_proto::object::rollout::{Outcome, Revision};
use shoal_proto::spec::ServiceSpec;
use shoal_proto::time::Timestamp;

use crate::slot::direction::changes_tasks;

/// Failures that begin later after an update are not blamed on it.
const SUSPICION: Duration = Duration::from_secs(600);
const FAILED_REQUESTS: &str = "its routed requests failed";

/// Returns whether two specs differ only in ways that no request notices.
pub(super) fn serves_alike(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    !changes_tasks(old, new) && old.routes == new.routes
}

pub(super) fn mark(revision: &mut Revision) {
    revision.has_failed_requests = true;
    if revision.outcome == Outcome::Good {
        revision.outcome = Outcome::Failed;
        FAILED_REQUESTS.clone_into(&mut revision.message);
    }
}

fn unmark(revision: &mut Revision) {
    revision.has_failed_requests = false;
    if revision.outcome == Outcome::Failed && revision.message == FAILED_REQUESTS {
        revision.outcome = Outcome::Good;
        revision.message.clear();
    }
}

/// Marks the revision with this number, and its neighbours that serve alike. The service must have the record of its
/// current revision.
pub(crate) fn blame(service: &mut Service, number: u64) {
    change_version(service, number, mark);
}

/// Takes the mark from the revision with this number, and from its neighbours that serve alike.
pub(crate) fn acquit(service: &mut Service, number: u64) {
    change_version(service, number, unmark);
}

fn change_version(service: &mut Service, number: u64, change: fn(&mut Revision)) {
    let history = service.history.iter_mut().map(Arc::make_mut);
    let former = history.map(|one| (&mut one.revision, &one.spec));
    let spec = &service.spec;
    let current = service.revision.as_mut().map(|one| (one, spec));
    let mut all = Vec::from_iter(former.chain(current));
    for version in all.chunk_by_mut(|old, new| serves_alike(old.1, new.1)) {
        if version.iter().any(|one| one.0.number == number) {
            for (revision, _) in version {
                change(revision);
            }
        }
    }
}

/// Returns the number of the last revision before `since` that has changed the tasks or the routes. Returns `None` if
/// that was long before.
pub(crate) fn suspect(service: &Service, since: Timestamp) -> Option<u64> {
    let former = service.history.iter().map(|one| (&one.revision, &one.spec));
    let all = Vec::from_iter(former.chain([(service.revision.as_ref()?, &service.spec)]));
    let versions = Vec::from_iter(all.chunk_by(|old, new| serves_alike(old.1, new.1)));
    let index = versions
        .iter()
        .rposition(|one| one[0].0.created_at <= since);
    // The first version came with no update.
    let index = index.filter(|index| *index > 0)?;
    let (revision, spec) = versions[index][0];

    // A slow update, or one that waited for its promotion, reaches most tasks long after its start.
    let is_current = index + 1 == versions.len();
    let ended_at = match service.update_status.as_ref().filter(|_| is_current) {
        Some(status) if status.state.is_running() => since,
        Some(status) => status.completed_at.max(revision.created_at),
        None => revision.created_at,
    };

    // A return to the last good version leaves no way back that could help.
    let mut before = versions[..index].iter().copied().flatten();
    let good = before.rfind(|(revision, _)| revision.outcome == Outcome::Good);
    let is_return = good.is_some_and(|(_, good)| serves_alike(good, spec));

    (since.since(ended_at) <= SUSPICION && !is_return).then_some(revision.number)
}

/// Marks the version that `new` has just left, if the failures of an update have lasted through it. An attempt to mend
/// a bad version would otherwise become the last good one.
pub(super) fn mark_vain_cure(old: &Service, new: &mut Service) {
    let Some(culprit) = old.site_failure.as_ref().and_then(|one| one.revision) else {
        return;
    };
    let newest_first = new.history.iter_mut().rev();
    newest_first
        .take_while(|one| one.revision.number > culprit && serves_alike(&one.spec, &old.spec))
        .for_each(|former| mark(&mut Arc::make_mut(former).revision));
}
