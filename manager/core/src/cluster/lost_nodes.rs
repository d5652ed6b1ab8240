//! Selects the workers that have been down for longer than the cluster's setting allows.
//!
//! ## Design notes
//! A removal cannot be taken back, and the time in the store can mislead: the clock may have jumped, or the whole
//! cluster may have been off. So the leader also has to see the node down for a while by its own monotonic time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_proto::id::NodeId;
use shoal_proto::object::{Node, NodeState, Usage};
use shoal_proto::spec::{NodeRole, VolumeAffinity};
use shoal_proto::time::Timestamp;

use crate::store::{Store, attracts};

/// Time for which a leader has to see a node down, unless the setting is shorter.
const WITNESSED: Duration = Duration::from_secs(600);

/// The observations of one leader.
#[derive(Debug, Default)]
pub struct LostNodes {
    /// The leader's tenure at its first sight of each absence, by the node and the start of the absence.
    seen: BTreeMap<(NodeId, Timestamp), Duration>,
}

impl LostNodes {
    /// Returns the nodes to remove. `tenure` is the monotonic time for which the caller has led.
    pub fn overdue(&mut self, store: &Store, now: Timestamp, tenure: Duration) -> Vec<NodeId> {
        let before = std::mem::take(&mut self.seen);
        let Some(limit) = store
            .cluster()
            .and_then(|cluster| cluster.spec.node_remove_after)
        else {
            return Vec::new();
        };

        let mut overdue = Vec::new();
        for node in store.nodes().filter(|node| is_lost_worker(node)) {
            let since = match node.status.state {
                NodeState::Unknown => node.meta.created_at,
                _ => node.status.since,
            };
            let absence = (node.id, since);
            let seen = before.get(&absence).copied().unwrap_or(tenure);
            self.seen.insert(absence, seen);
            if now.since(since) >= limit && tenure.saturating_sub(seen) >= limit.min(WITNESSED) {
                overdue.push(node.id);
            }
        }
        if !overdue.is_empty() {
            let targets = store.backup_targets();
            let needed =
                BTreeSet::from_iter(targets.filter_map(|(_, target)| target.location.node()));
            overdue.retain(|node| !needed.contains(node) && !has_awaited_volumes(store, *node));
        }
        overdue
    }
}

/// A join that fails halfway leaves a node that never connects, and so is never declared down. It counts, too.
fn is_lost_worker(node: &Node) -> bool {
    node.status.state != NodeState::Ready
        && node.spec.role == NodeRole::Worker
        && node.manager.is_none()
}

/// Returns whether a node has the volumes of slots that never start without them. Only a user gives such data up.
fn has_awaited_volumes(store: &Store, node: NodeId) -> bool {
    store
        .volumes_on(node)
        .filter(|volume| attracts(volume))
        .flat_map(|volume| store.slots_of_volume(volume))
        .filter(|(_, user)| !matches!(user.usage, Usage::Vacated(_)))
        .any(|(service, _)| store.volume_affinity(&service.spec) >= VolumeAffinity::Follow)
}

#[cfg(test)]
mod tests {
    use shoal_proto::object::Cluster;
    use shoal_proto::spec::{Mount, MountKind};

    use super::*;
    use crate::store::change::Change;
    use crate::testing::{World, replicated, with_task};

    const HOUR: Duration = Duration::from_hours(1);

    fn remove_after_an_hour(world: &mut World) {
        let mut cluster = Cluster::clone(world.store.cluster().unwrap());
        cluster.spec.node_remove_after = Some(HOUR);
        world.apply(&[Change::update(cluster)]);
    }

    /// Returns the overdue nodes after the clock and the tenure have advanced by these times.
    fn overdue_after(world: &World, clock: Duration, tenure: Duration) -> Vec<NodeId> {
        let mut lost = LostNodes::default();
        assert_eq!(lost.overdue(&world.store, world.now, HOUR), []);
        lost.overdue(&world.store, world.now.after(clock), HOUR + tenure)
    }

    #[test]
    fn only_workers_go_and_only_when_both_clocks_agree() {
        let mut world = World::new(3);
        world.make_manager(1);
        world.lose(1);
        world.lose(2);
        assert_eq!(
            overdue_after(&world, HOUR * 999, HOUR * 999),
            [],
            "off by default"
        );

        remove_after_an_hour(&mut world);
        assert_eq!(overdue_after(&world, HOUR / 2, HOUR / 2), []);
        assert_eq!(overdue_after(&world, HOUR * 999, WITNESSED / 2), []);
        assert_eq!(
            overdue_after(&world, HOUR, WITNESSED),
            [NodeId::from_bits(2)]
        );
    }

    #[test]
    fn a_worker_that_never_connected_counts_from_its_join() {
        let mut world = World::new(0);
        remove_after_an_hour(&mut world);
        world.apply(&[Change::create(Node::default())]);
        assert_eq!(overdue_after(&world, HOUR / 2, HOUR), []);
        assert_eq!(overdue_after(&world, HOUR, HOUR).len(), 1);
    }

    #[test]
    fn a_node_with_required_volumes_stays() {
        for (affinity, removed) in [
            (VolumeAffinity::Required, 0),
            (VolumeAffinity::Follow, 0),
            (VolumeAffinity::Preferred, 1),
        ] {
            let mut world = World::new(1);
            remove_after_an_hour(&mut world);
            let mount = Mount {
                kind: MountKind::Volume,
                source: "rows".into(),
                target: "/data".into(),
                ..Mount::default()
            };
            let mut spec = with_task(replicated("db", 1), |task| {
                task.container.mounts.push(mount)
            });
            spec.volume_affinity = Some(affinity);
            world.create(spec);
            world.run();
            world.lose(1);
            assert_eq!(overdue_after(&world, HOUR, HOUR).len(), removed);
        }
    }
}
