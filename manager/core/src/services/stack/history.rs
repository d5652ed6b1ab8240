//! The kept revisions of a stack.

use std::sync::Arc;

use shoal_proto::codec;
use shoal_proto::error::Failure;
use shoal_proto::object::Service;
use shoal_proto::object::stack::{Stack, StackRevision, StackService, StackSpec, StackState};
use shoal_proto::time::Timestamp;

use super::difference::{adapted, has_same_tasks};
use crate::services::validate::LARGEST_SPEC;
use crate::slot::crashes::is_crash_looping;
use crate::store::Store;

/// Number of revisions in the history, beside the newest one.
const FORMER_REVISIONS: usize = 9;
/// Each request writes the whole stack into one log entry, so large revisions shorten the history.
const LARGEST_STACK_BYTES: usize = 4 << 20;

/// Returns the present state of a service as part of a revision, with its name.
pub(super) fn captured(service: &Service, keeps_replicas: bool) -> (String, StackService) {
    let captured = StackService {
        spec: service.spec.clone(),
        keeps_replicas,
        ..StackService::default()
    };
    (service.spec.name.clone(), captured)
}

/// Returns a stack whose first revision has the services of `docker stack deploy`, so that a rollback can undo the
/// takeover. Returns `None` if there are no such services.
pub(super) fn take_over(store: &Store, name: &str) -> Option<Stack> {
    let services = || store.stack_services(name);
    let spec = StackSpec {
        services: services()
            .map(|service| captured(&service, false))
            .collect(),
        ..StackSpec::default()
    };
    let revision = StackRevision {
        number: 1,
        created_at: services().map(|service| service.meta.updated_at).max()?,
        images_since: services().map(|service| service.image_since).max()?,
        spec: Arc::new(spec),
        state: StackState::Deployed,
        has_worked: true,
        ..StackRevision::default()
    };
    Some(Stack {
        name: name.to_owned(),
        revision,
        ..Stack::default()
    })
}

/// Returns the revision with this number, or else the last one that has worked.
pub(super) fn rollback_target(
    stack: &Stack,
    number: Option<u64>,
) -> Result<&StackRevision, Failure> {
    let name = &stack.name;
    let found = match number {
        Some(number) => stack.revisions().find(|revision| revision.number == number),
        None => stack.last_good(),
    };
    found.ok_or_else(|| {
        let missing = number.map_or("earlier revision that has worked".to_owned(), |number| {
            format!("revision {number}")
        });
        Failure::invalid(format!(
            "stack {name} has no {missing}: see `shoal stack history {name}`"
        ))
    })
}

pub(super) fn check_size(spec: &StackSpec) -> Result<(), Failure> {
    let bytes = codec::encode(spec).len();
    if bytes > LARGEST_SPEC {
        return Err(Failure::invalid(format!(
            "the services of the stack are too large: {bytes} bytes, at most {LARGEST_SPEC} (1.5 MiB) are \
             allowed: move long values into configs, or split the stack"
        )));
    }
    Ok(())
}

/// Makes `next` the newest revision. An unchanged file deploys the newest revision again instead.
pub(super) fn record(store: &Store, stack: &mut Stack, mut next: StackRevision) {
    let is_broken = has_broken_service(store, stack, next.created_at);
    let newest = &mut stack.revision;
    if newest.spec == next.spec && newest.rollback_to == next.rollback_to {
        newest.state = StackState::Deploying;
        newest.message.clear();
        return;
    }

    next.number = newest.number + 1;
    let mut left = std::mem::replace(newest, next);
    if left.state == StackState::Deploying {
        left.state = StackState::Superseded;
    }
    left.has_worked &= !is_broken;
    stack.history.push(left);
    shorten(stack);
}

/// Returns whether a service keeps crashing, or fails its requests, by a change of the newest revision.
fn has_broken_service(store: &Store, stack: &Stack, now: Timestamp) -> bool {
    let Some(before) = stack.last_good() else {
        return false;
    };
    store.stack_services(&stack.name).any(|service| {
        let is_in = |revision: &StackRevision| {
            let wanted = revision.spec.services.get(&service.spec.name);
            wanted.is_some_and(|one| has_same_tasks(&service.spec, &adapted(one, &service.spec)))
        };
        let has_failed_requests = service.revision.as_ref().is_some_and(|own| {
            own.has_failed_requests && own.created_at >= stack.revision.created_at
        });
        is_in(&stack.revision)
            && (has_failed_requests || !is_in(before) && is_crash_looping(store, &service, now))
    })
}

/// Drops the oldest revisions. The last good one goes last, so that many bad ones leave a way back.
fn shorten(stack: &mut Stack) {
    let good = stack.last_good().map(|revision| revision.number);
    let size = |revision: &StackRevision| codec::encode(&*revision.spec).len();
    let mut bytes: usize = stack.revisions().map(size).sum();
    let history = &mut stack.history;
    while history.len() > FORMER_REVISIONS || bytes > LARGEST_STACK_BYTES && !history.is_empty() {
        let oldest = history
            .iter()
            .position(|revision| Some(revision.number) != good);
        bytes -= size(&history.remove(oldest.unwrap_or(0)));
    }
}
