//! No completed slot of a job runs again, no job runs too many tasks at once, and no time fires twice.

use std::collections::{BTreeMap, BTreeSet};

use shoal_manager_core::store::Store;
use shoal_manager_core::store::change::Object;
use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::object::job::RunState;
use shoal_proto::object::{Service, Slot, Task, TaskState};
use shoal_proto::spec::ServiceMode;
use shoal_proto::time::Timestamp;

use crate::checks::Violation;

/// Follows the changes of one history, and remembers the tasks and runs that the store deletes.
#[derive(Debug, Default)]
pub(super) struct Jobs {
    seen: u64,
    /// By job, iteration and slot: the version at which a leader has retired the completed task. A plan that was
    /// under way before that cannot know of the completion.
    completed: BTreeMap<(ServiceId, u64, Slot), u64>,
    /// The iteration that each time has begun.
    fired: BTreeMap<(ServiceId, Timestamp), u64>,
}

fn violation(service: &Service, text: &str) -> Violation {
    Violation::new("jobs", format!("job {} {text}", service.spec.name))
}

impl Jobs {
    pub(super) fn check(&mut self, store: &Store) -> Result<(), Violation> {
        let seen = std::mem::replace(&mut self.seen, store.version());
        for event in store.changes_since(seen).iter().flatten() {
            match (&event.before, &event.after) {
                (Some(Object::Task(old)), Some(Object::Task(new)))
                    if old.desired_state == new.desired_state => {}
                (_, Some(Object::Task(task))) => self.check_task(store, task)?,
                (_, Some(Object::Service(service))) => self.check_time(service)?,
                _ => {}
            }
        }
        store
            .services()
            .try_for_each(|service| check_concurrency(store, service))
    }

    /// Checks a task that has got a new desired state.
    fn check_task(&mut self, store: &Store, task: &Task) -> Result<(), Violation> {
        let Some(service) = store
            .service(task.service_id)
            .filter(|one| one.spec.mode.is_job())
        else {
            return Ok(());
        };
        let slot = (
            service.id,
            service.job.iteration_of(task.spec_version),
            task.slot(),
        );
        let was_completed = self
            .completed
            .get(&slot)
            .is_some_and(|version| *version < task.meta.version);
        if was_completed && task.desired_state <= TaskState::Running {
            return Err(violation(
                service,
                &format!("repeats a completed slot with {}", task.name()),
            ));
        }
        if task.status.state == TaskState::Complete {
            self.completed.entry(slot).or_insert(task.meta.version);
        }
        Ok(())
    }

    fn check_time(&mut self, service: &Service) -> Result<(), Violation> {
        if let Some(run) = service.job.run()
            && let Some(time) = run.scheduled_for
            && *self
                .fired
                .entry((service.id, time))
                .or_insert(run.iteration)
                != run.iteration
        {
            return Err(violation(service, &format!("runs twice for {time}")));
        }
        Ok(())
    }
}

/// Checks that no node has two tasks of a global job that it may run, whichever runs they belong to.
fn check_nodes(store: &Store, service: &Service) -> Result<(), Violation> {
    let mut occupied = BTreeSet::new();
    for task in store.tasks_of_service(service.id) {
        let may_run = matches!(task.desired_state, TaskState::Running | TaskState::Shutdown)
            && (TaskState::Assigned..=TaskState::Running).contains(&task.status.state);
        if may_run && !occupied.insert(task.slot()) {
            let text = format!("runs {} beside another task on its node", task.name());
            return Err(violation(service, &text));
        }
    }
    Ok(())
}

fn check_concurrency(store: &Store, service: &Service) -> Result<(), Violation> {
    if service.spec.mode == ServiceMode::GlobalJob && !service.pending_delete {
        return check_nodes(store, service);
    }
    let ServiceMode::ReplicatedJob { max_concurrent, .. } = service.spec.mode else {
        return Ok(());
    };
    let tasks = store.tasks_of_service(service.id);
    let count = tasks
        .filter(|task| task.desired_state == TaskState::Running)
        .count() as u64;
    if count > max_concurrent {
        return Err(violation(
            service,
            &format!("runs {count} tasks, not {max_concurrent}"),
        ));
    }
    Ok(())
}

/// Returns why a job in a cluster without faults has not completed each slot yet. `nodes` are those that are alive.
pub(super) fn check_ended(
    store: &Store,
    service: &Service,
    nodes: &[NodeId],
) -> Result<(), String> {
    // A rollback has brought the job back without a run.
    if service.job.is_imported {
        return Ok(());
    }

    let name = &service.spec.name;
    if service.job.is_deferred || service.job.is_running() {
        return Err(format!("job {name} has not ended: {:?}", service.job.run()));
    }
    let may_fail = service.spec.task.restart.is_some();
    let Some(run) = service
        .job
        .run()
        .filter(|run| !(may_fail && run.state == RunState::Failed))
    else {
        return Ok(());
    };

    let mut open: Vec<Slot> = if service.spec.mode.is_global() {
        nodes.iter().copied().map(Slot::OnNode).collect()
    } else {
        (1..=run.completions).map(Slot::Numbered).collect()
    };
    for task in store.tasks_of_service(service.id) {
        if task.spec_version >= run.iteration && task.status.state == TaskState::Complete {
            open.retain(|slot| *slot != task.slot());
        }
    }
    match open.first() {
        Some(slot) => Err(format!("job {name} has not completed {slot:?}")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::unique::tests::{Built, task};

    #[test]
    fn a_second_task_in_a_completed_slot_is_found() {
        let mut service = Service {
            id: ServiceId::from_bits(1),
            ..Service::default()
        };
        service.spec.mode = ServiceMode::ReplicatedJob {
            completions: 2,
            max_concurrent: 2,
        };
        let mut built = Built::default();
        built.add(service);
        built.add(Task {
            desired_state: TaskState::Shutdown,
            ..task(1, 1, 1, TaskState::Complete)
        });
        built.add(task(2, 1, 2, TaskState::Running));
        let mut jobs = Jobs::default();
        jobs.check(&built.store).unwrap();

        built.add(task(3, 1, 1, TaskState::Running));
        let found = jobs.check(&built.store).unwrap_err();
        assert!(found.text.contains("repeats"), "{found}");
    }
}
