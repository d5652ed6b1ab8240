//! Compares tasks with the current spec of their service.

use std::collections::HashMap;
use std::sync::Arc;

use shoal_proto::object::{Service, Task, TaskState};
use shoal_proto::spec::{RestartPolicy, TaskSpec};

use crate::store::Store;
use crate::store::constraint;

/// Difference between the spec of a task and the current spec.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Difference {
    None,
    /// Only the credentials for the image's registry.
    CredentialsOnly,
    PlacementOnly,
    Substantial,
}

/// Compares the tasks of one service with its current spec. Tasks share specs, so each spec is
/// compared only once.
pub(crate) struct Freshness {
    service: Arc<Service>,
    known: HashMap<*const TaskSpec, Difference>,
}

impl Freshness {
    pub(crate) fn new(service: &Arc<Service>) -> Self {
        Self {
            service: Arc::clone(service),
            known: HashMap::new(),
        }
    }

    /// Returns whether the task has to be replaced, as Swarm's `IsTaskDirty` does. Every change of
    /// the task spec or the service's endpoint counts. A change of the placement counts only if the
    /// task's node does not satisfy the new placement.
    ///
    /// An imported task has no ports and may have no node, so only a change of its template counts.
    pub(crate) fn is_dirty(&mut self, store: &Store, task: &Task) -> bool {
        let service = &self.service;
        if task.spec_version == service.spec_version {
            return false;
        }

        let difference = *self
            .known
            .entry(Arc::as_ptr(&task.spec))
            .or_insert_with(|| difference(&task.spec, &service.spec.task));
        if task.status.is_imported {
            return difference == Difference::Substantial
                || suits_node(store, task, &task.spec)
                    && !suits_node(store, task, &service.spec.task);
        }
        let lacks_mesh = || {
            let mesh = store.ingress_network().map(|mesh| mesh.id);
            let mut networks = task.networks.iter();
            task.status.state > TaskState::New && networks.all(|one| Some(one.network) != mesh)
        };
        if difference == Difference::Substantial
            || task.endpoint_mode != service.spec.endpoint.mode
            || task.ports != service.endpoint.ports
            || !service.spec.routes.is_empty() && lacks_mesh()
        {
            return true;
        }

        // A container that exists or has done its work needs no credentials. New ones may let a failed pull succeed.
        if difference == Difference::CredentialsOnly {
            return !(TaskState::Ready..=TaskState::Complete).contains(&task.status.state)
                && !task.status.is_halted_cleanly();
        }

        // The task of a global service has its node from the start, and waits for ever if its own spec excludes that.
        let is_stuck = !task.is_placed() && !suits_node(store, task, &task.spec);
        difference == Difference::PlacementOnly
            && (is_stuck || !suits_node(store, task, &service.spec.task))
    }
}

/// Returns whether the task has a node, and this node satisfies the placement of `spec`.
fn suits_node(store: &Store, task: &Task, spec: &TaskSpec) -> bool {
    let node = store.node_of(task);
    node.is_some_and(|node| {
        constraint::all_match(&spec.placement.constraints, node)
            && constraint::platform_fits(&spec.placement.platforms, node)
    })
}

/// Returns whether a task satisfies the current spec of its service, so that no update replaces it. Clients
/// wait for an update until enough such tasks run.
pub fn is_up_to_date(store: &Store, task: &Task, service: &Arc<Service>) -> bool {
    if service.spec.mode.is_job() {
        return service.job.counts(task);
    }
    !Freshness::new(service).is_dirty(store, task)
}

fn difference(old: &Arc<TaskSpec>, new: &Arc<TaskSpec>) -> Difference {
    if Arc::ptr_eq(old, new) || old == new {
        return Difference::None;
    }

    // Without `..`, a new field does not compile until it is compared here.
    let TaskSpec {
        container,
        resources,
        restart,
        placement,
        networks,
        log_driver,
        force_update,
        runtime,
    } = &**old;
    let same = container.is_same_container(&new.container)
        && *resources == new.resources
        && restarts_alike(restart.as_ref(), new.restart.as_ref())
        && *networks == new.networks
        && *log_driver == new.log_driver
        && *force_update == new.force_update
        && *runtime == new.runtime;
    match (same, *placement == new.placement) {
        (true, true) if old.container.registry_auth != new.container.registry_auth => {
            Difference::CredentialsOnly
        }
        (true, true) => Difference::None,
        (true, false) => Difference::PlacementOnly,
        (false, _) => Difference::Substantial,
    }
}

/// Compares two restart policies, but ignores `window_given`, which affects only how the policy is
/// displayed. Versions of Shoal that do not know this flag store the policy without it. This
/// difference must not replace every task.
fn restarts_alike(old: Option<&RestartPolicy>, new: Option<&RestartPolicy>) -> bool {
    let acting = |policy: Option<&RestartPolicy>| {
        policy.map(|p| RestartPolicy {
            window_given: false,
            ..p.clone()
        })
    };
    acting(old) == acting(new)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use shoal_proto::spec::{Placement, RegistryAuth};

    use super::*;

    fn with(restart: Option<RestartPolicy>) -> Arc<TaskSpec> {
        Arc::new(TaskSpec {
            restart,
            ..TaskSpec::default()
        })
    }

    #[test]
    fn what_is_only_shown_otherwise_replaces_no_task() {
        let window = |seconds, window_given| {
            let window = Duration::from_secs(seconds);
            with(Some(RestartPolicy {
                window,
                window_given,
                ..RestartPolicy::default()
            }))
        };
        assert_eq!(
            difference(&window(0, false), &window(0, true)),
            Difference::None
        );
        assert_eq!(
            difference(&window(50, false), &window(50, true)),
            Difference::None
        );
        assert_eq!(
            difference(&window(50, true), &window(51, true)),
            Difference::Substantial
        );
        assert_eq!(
            difference(&window(0, false), &with(None)),
            Difference::Substantial
        );
        let mut login = window(0, true);
        Arc::make_mut(&mut login).container.registry_auth = RegistryAuth::new("new");
        assert_eq!(
            difference(&window(0, true), &login),
            Difference::CredentialsOnly
        );
        let mut moved = window(0, true);
        Arc::make_mut(&mut moved).placement = Placement {
            max_replicas: 1,
            ..Placement::default()
        };
        assert_eq!(
            difference(&window(0, false), &moved),
            Difference::PlacementOnly
        );
    }
}
