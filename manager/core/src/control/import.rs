//! Creates a service together with the tasks that had ended in its former cluster.
//!
//! ## Design notes
//! The service and these tasks arrive in one entry, so no planner ever sees their slots empty. The slots are then
//! finished as if their tasks had ended here.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::control::EndedTask;
use shoal_proto::error::Failure;
use shoal_proto::id::IdSource;
use shoal_proto::object::{RestartTrack, Service, Task, TaskState, TaskStatus};
use shoal_proto::spec::{ServiceMode, ServiceSpec};
use shoal_proto::time::Timestamp;

use super::Planned;
use super::service::new_service;
use crate::services::{job, validate};
use crate::slot::restart::should_restart;
use crate::store::Store;
use crate::store::change::{Change, NewTask};

pub(super) fn service(
    store: &Store,
    spec: &ServiceSpec,
    ended: &[EndedTask],
    final_replicas: Option<u64>,
    ids: &mut dyn IdSource,
    now: Timestamp,
) -> Result<Planned, Failure> {
    validate::imported_service(spec, store)?;
    let (mut service, reply) = new_service(store, spec, ids, now)?;
    service.inherited = store.inheritance(&service);
    service.inherited.is_per_node |=
        final_replicas > Some(1) && store.common_names(spec).next().is_some();
    if service.spec.mode.is_job() {
        job::mark_imported(&mut service);
    }

    let mut slots = BTreeSet::new();
    let mut tasks = Vec::new();
    for given in ended {
        let task = last_task(&service, given, now);
        let is_free = slots.insert(task.slot());
        if let Some(reason) = refusal(store, &task, service.spec.mode, is_free, slots.len(), now) {
            let name = &service.spec.name;
            return Err(Failure::invalid(format!(
                "service {name} cannot have an ended task in the slot {}: {reason}",
                task.slot
            )));
        }
        tasks.push(Change::NewTask(Box::new(NewTask {
            id: ids.next_task(),
            service_id: service.id,
            slot: task.slot,
            node_id: task.node_id,
            spec_version: service.spec_version,
            desired_state: TaskState::Shutdown,
            status: task.status,
            restart: task.restart,
            ..NewTask::default()
        })));
    }

    let changes = std::iter::once(Change::create(service)).chain(tasks);
    Ok(Planned {
        changes: changes.collect(),
        reply,
    })
}

/// Returns the task with all attempts of its restart policy used up.
fn last_task(service: &Service, given: &EndedTask, now: Timestamp) -> Task {
    let mut status = TaskStatus {
        state: TaskState::Complete,
        timestamp: now,
        message: "ended before the import".to_owned(),
        is_imported: true,
        ..TaskStatus::default()
    };
    if !given.error.is_empty() {
        status.state = TaskState::Failed;
        status.error = format!(
            "{} (before the import; `shoal service update --force {}` starts it again)",
            given.error, service.spec.name
        );
    }

    let policy = service.spec.task.restart.as_ref();
    Task {
        slot: given.slot,
        node_id: given.node,
        spec: Arc::clone(&service.spec.task),
        status,
        restart: RestartTrack {
            attempts: policy.map_or(0, |policy| policy.max_attempts),
            window_start: now,
            crash_streak: 0,
        },
        ..Task::default()
    }
}

/// `count` is the number of ended tasks so far, including this one.
fn refusal(
    store: &Store,
    task: &Task,
    mode: ServiceMode,
    is_free: bool,
    count: usize,
    now: Timestamp,
) -> Option<&'static str> {
    let has_slot = match mode {
        ServiceMode::Replicated { replicas } => task.slot > 0 && count as u64 <= replicas,
        ServiceMode::Global => task.slot().node().is_some(),
        ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob => false,
    };
    if !has_slot || !is_free {
        Some("its mode has no such slot left")
    } else if task.node_id.is_some_and(|id| store.node(id).is_none()) {
        Some("the cluster does not have its node")
    } else {
        should_restart(task, now).then_some("its restart policy would start the task again")
    }
}
