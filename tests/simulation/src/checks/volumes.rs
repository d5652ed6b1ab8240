//! A slot leaves its named volumes only for a drained, removed or long lost node, and never in silence.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_manager_core::store::Store;
use shoal_manager_core::store::change::Object;
use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::object::{Node, NodeState, Standing, Task, TaskState, Volume};
use shoal_proto::spec::{Availability, Mount, ServiceSpec, VolumeAffinity};

use crate::checks::Violation;
use crate::volumes::source;

const WAIT: Duration = Duration::from_secs(120);
/// Number of entries that may be committed between a plan and its own entry.
pub(super) const PLAN_AGE: u64 = 20;

/// Follows the changes of one history, without the store's own record of homes.
#[derive(Debug, Default)]
pub(super) struct Volumes {
    /// Version of the last check.
    seen: Option<u64>,
    /// The node on which each slot has started last.
    data: BTreeMap<(ServiceId, u64), NodeId>,
}

impl Volumes {
    /// Notes that a volume has moved, or that the operator has decided about it.
    fn follow(&mut self, store: &Store, before: &Volume, after: Option<&Object>) {
        let after = match after {
            Some(Object::Volume(after)) => Some(after),
            _ => None,
        };
        let is_decided = after.is_none_or(|after| {
            after.standing != before.standing
                && matches!(after.standing, Standing::Chosen | Standing::Forgotten)
        });
        self.data.retain(|(service, slot), home| {
            let mut mounts = store
                .service(*service)
                .into_iter()
                .flat_map(|one| &one.spec.task.container.mounts);
            if mounts.all(|mount| source(mount, *slot) != before.name) {
                return true;
            }
            if let Some(after) = after.filter(|_| *home == before.node) {
                *home = after.node;
            }
            !is_decided
        });
    }

    pub(super) fn check(&mut self, store: &Store) -> Result<(), Violation> {
        if self.seen >= Some(store.version()) {
            return Ok(());
        }
        let seen = self.seen.replace(store.version());
        let Some(events) = seen.and_then(|seen| store.changes_since(seen)) else {
            self.data.clear();
            return Ok(());
        };

        for event in &events {
            let (before, task) = match (&event.before, &event.after) {
                (Some(Object::Task(before)), Some(Object::Task(task))) => (Some(before), task),
                (None, Some(Object::Task(task))) => (None, task),
                (Some(Object::Volume(before)), after) => {
                    self.follow(store, before, after.as_ref());
                    continue;
                }
                _ => continue,
            };
            let has_volume = task.slot().node().is_none()
                && task.spec.container.named_volumes().next().is_some();
            let Some(node) = task.node_id.filter(|_| has_volume) else {
                continue;
            };

            let slot = (task.service_id, task.slot);
            if before.is_none_or(|old| old.node_id.is_none())
                && let Some(home) = self.data.get(&slot).filter(|home| **home != node)
            {
                check_move(store, task, *home)?;
            }
            let has_started = matches!(task.status.state, TaskState::Running | TaskState::Complete)
                && before.is_some_and(|old| old.status.state < TaskState::Running);
            if has_started && (task.desired_state <= TaskState::Running || task.is_on_standby) {
                self.start(store, task, node);
            }
        }
        Ok(())
    }

    /// When a single replica or a job leaves a volume, the slots of all jobs on that volume follow.
    fn start(&mut self, store: &Store, task: &Task, node: NodeId) {
        let former = self.data.insert((task.service_id, task.slot), node);
        let spec_of = |id| store.service(id).map(|service| &service.spec);
        if !spec_of(task.service_id).is_some_and(ServiceSpec::is_single) {
            return;
        }

        let is_left = |home: NodeId| {
            Some(home) == former
                || store.node(home).is_none()
                || task.data_left_on.as_deref() == Some(&store.node_name(home))
        };
        let is_shared = |mount: &Mount| {
            let mut written = task.spec.container.local_volumes();
            written.any(|own| own.source == mount.source)
        };
        let follows = |spec: &ServiceSpec| {
            spec.mode.is_job()
                && spec.is_single()
                && spec.task.container.mounts.iter().any(is_shared)
        };
        for ((service, _), home) in &mut self.data {
            if is_left(*home) && spec_of(*service).is_some_and(follows) {
                *home = node;
            }
        }
    }
}

fn check_move(store: &Store, task: &Task, home: NodeId) -> Result<(), Violation> {
    let allows = |node: &Node| {
        let is_lost = node.status.state == NodeState::Down
            && task.status.timestamp.since(node.status.since) >= WAIT;
        is_lost || node.spec.availability == Availability::Drain
    };
    let recent = store.changes_since(task.meta.version.saturating_sub(PLAN_AGE));
    let was_allowed = recent.is_none_or(|events| {
        let mut earlier = events.iter().map(|event| &event.before);
        earlier
            .any(|old| matches!(old, Some(Object::Node(node)) if node.id == home && allows(node)))
    });

    let affinity = store
        .service(task.service_id)
        .and_then(|service| service.spec.volume_affinity);
    let fault = if affinity == Some(VolumeAffinity::Required) {
        "although it requires them"
    } else if !was_allowed && store.node(home).is_some_and(|node| !allows(node)) {
        "without need"
    } else if task.data_left_on.is_none() {
        "in silence"
    } else {
        return Ok(());
    };
    let text = format!(
        "{} left its volumes on {} {fault}",
        task.name(),
        store.node_name(home)
    );
    Err(Violation::new("volumes", text))
}
