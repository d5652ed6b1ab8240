//! Shows the state and the history of a stack.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use shoal_manager_core::report::health::TaskCounts;
use shoal_manager_core::services::stack::{Progress, progress};
use shoal_manager_core::store::Store;
use shoal_manager_core::store::change::Object;
use shoal_operations::tasks::lacks_node;
use shoal_proto::object::stack::{Stack, StackSpec, StackState, StepPhase};
use shoal_proto::object::{Service, Task};
use shoal_proto::time::Timestamp;

use crate::access::{Caller, hide};
use crate::swarm::model::{self, StackPhase, StackProgress};

/// Returns `None` if the stack has neither a revision nor a service, and its last tasks have stopped.
pub(super) fn stack(store: &Store, name: &str, now: Timestamp) -> Option<model::Stack> {
    let mut shown = model::Stack {
        name: name.to_owned(),
        ..model::Stack::default()
    };
    if let Some(stack) = store.stack_by_name(name) {
        shown.revision = stack.revision.number;
        shown.state = state(stack.revision.state);
        shown.message.clone_from(&stack.revision.message);
        shown.services = progress(store, stack, now).into_iter().map(step).collect();
    } else {
        shown.services = store
            .stack_services(name)
            .map(|service| unmanaged(store, &service))
            .collect();
        shown.services.sort_by(|a, b| a.name.cmp(&b.name));
        if shown.services.is_empty() {
            shown.state = has_live_tasks(store, name).then_some(model::StackState::Removing)?;
        }
    }

    let mut hasher = DefaultHasher::new();
    shown.hash(&mut hasher);
    shown.cursor = format!("{:016x}", hasher.finish());
    Some(shown)
}

/// Ignores the tasks of lost nodes, which would keep a removal waiting until these nodes return.
fn has_live_tasks(store: &Store, name: &str) -> bool {
    let is_alive = |task: &Task| !task.status.state.is_terminal() && !lacks_node(store, task);
    store.stack_members(name).any(|member| match member {
        Object::Service(service) => store
            .tasks_of_service(service.id)
            .any(|task| is_alive(task)),
        _ => false,
    })
}

const fn state(state: StackState) -> model::StackState {
    match state {
        StackState::Deploying => model::StackState::Deploying,
        StackState::Deployed => model::StackState::Deployed,
        StackState::Failed => model::StackState::Failed,
        StackState::Superseded => model::StackState::Superseded,
    }
}

fn step(progress: Progress) -> StackProgress {
    StackProgress {
        name: progress.name,
        phase: match progress.phase {
            StepPhase::Waiting => StackPhase::Waiting,
            StepPhase::Deploying => StackPhase::Deploying,
            StepPhase::Done => StackPhase::Done,
            StepPhase::Failed => StackPhase::Failed,
        },
        ready_tasks: progress.ready_tasks,
        desired_tasks: progress.desired_tasks,
        is_held: progress.is_held,
        message: progress.message,
    }
}

fn unmanaged(store: &Store, service: &Service) -> StackProgress {
    let tasks = TaskCounts::of(store, service);
    StackProgress {
        name: service.spec.name.clone(),
        phase: StackPhase::Done,
        ready_tasks: tasks.running,
        desired_tasks: tasks.desired,
        ..StackProgress::default()
    }
}

pub(super) fn history(caller: &Caller, stack: &Stack) -> Vec<model::StackRevision> {
    let nothing = StackSpec::default();
    let mut before = &nothing;
    let mut all = Vec::new();
    for revision in stack.revisions() {
        all.push(model::StackRevision {
            number: revision.number,
            created_at: revision.created_at.to_string(),
            author: hide::author(caller, Some(stack.name.as_str()), &revision.author),
            claimed_author: hide::author(caller, Some(stack.name.as_str()), &revision.note.claim),
            change_message: revision.note.message.clone(),
            state: state(revision.state),
            message: revision.message.clone(),
            rollback_to: revision.rollback_to,
            changed_services: changed_services(before, &revision.spec),
        });
        before = revision.spec.as_ref();
    }
    all
}

fn changed_services(old: &StackSpec, new: &StackSpec) -> Vec<String> {
    let specs = old.service_specs().chain(new.service_specs());
    let mut names = BTreeSet::from_iter(specs.map(|spec| &spec.name));
    names.retain(|name| {
        old.service(name).map(|one| &one.spec) != new.service(name).map(|one| &one.spec)
    });
    names.into_iter().cloned().collect()
}

#[cfg(test)]
mod tests {
    use shoal_manager_core::store::change::Change;
    use shoal_proto::object::stack::NAMESPACE_LABEL;
    use shoal_proto::object::{Node, NodeState};

    use super::*;
    use crate::swarm::test_store::{self, NODE, SERVICE};

    #[test]
    fn a_stack_of_docker_is_shown_until_no_reachable_task_is_left() {
        let mut store = test_store::store();
        let mut service = Service::clone(store.service(SERVICE).unwrap());
        let mut node = Node::clone(store.node(NODE).unwrap());
        let mut after = |change: Change| {
            store
                .apply(store.version() + 1, Timestamp::ZERO, &[change])
                .unwrap();
            stack(&store, "shop", Timestamp::ZERO)
        };

        service
            .spec
            .labels
            .insert(NAMESPACE_LABEL.into(), "shop".into());
        let first = after(Change::put(service.clone())).unwrap();
        assert_eq!(first.state, model::StackState::Unmanaged);
        assert_eq!(first.services[0].desired_tasks, 2);
        assert_eq!(
            after(Change::put(node.clone())).unwrap().cursor,
            first.cursor
        );

        service.pending_delete = true;
        let second = after(Change::put(service)).unwrap();
        assert_eq!(second.state, model::StackState::Removing);
        assert_ne!(second.cursor, first.cursor);

        node.status.state = NodeState::Down;
        assert_eq!(after(Change::put(node)), None);
    }
}
