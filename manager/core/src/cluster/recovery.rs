//! Plans the changes with which a cluster starts again from the data of one manager.
//!
//! ## Design notes
//! Agents accept no state of the cluster that is older than the newest they have seen, and they
//! compare states by the version of the store. The data of a recovery may be old, for example those of
//! a backup, so the store continues with a version that no node can have seen. The clock gives this
//! version. Therefore, agents of every release accept the recovered cluster, and refuse a manager that
//! comes back with the state from before.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::flaw::Flaw;
use shoal_proto::id::NodeId;
use shoal_proto::level::Feature;
use shoal_proto::object::{
    Cluster, ManagerMember, Node, NodeState, NodeStatus, Recovery, Service, Task, TaskState, Usage,
    Volume, VolumeKind, VolumeUser,
};
use shoal_proto::spec::{LOGIN_LABEL, NodeRole, NodeSpec, VolumeAffinity};
use shoal_proto::time::Timestamp;

use crate::store::Store;
use crate::store::change::{Change, Expect, NodePatch, Object, stop};

/// Versions that a recovery reserves for each second since 1970. No cluster writes this many entries
/// in a second, so the clock stays ahead of every version. The versions stay below 2^53, which
/// JavaScript and `jq` can represent, until the year 4800.
const VERSIONS_PER_SECOND: u64 = 100_000;
/// Smallest distance to the last known version. It matters only if the clock is wrong.
const LEAP: u64 = 1_000_000;

/// The manager with which the cluster continues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Survivor {
    pub node: NodeId,
    /// Its membership in the new raft group.
    pub member: ManagerMember,
    /// A node whose availability and labels, except the login, the survivor takes over if the cluster
    /// does not know it yet.
    pub replaces: Option<NodeId>,
    /// The managers of the running cluster that a backup replaces. The backup may not know all of them.
    pub displaced: BTreeMap<NodeId, SocketAddr>,
    /// Whether the whole site may be lost, or may still run elsewhere.
    pub is_new_site: bool,
}

/// Returns the version with which a store continues after a recovery.
pub fn next_version(store: &Store, now: Timestamp) -> u64 {
    if Flaw::RestoredVersion.is_planted() {
        return store.version() + 1;
    }

    let seconds = now.since(Timestamp::ZERO).as_secs();
    seconds
        .saturating_mul(VERSIONS_PER_SECOND)
        .max(store.version().saturating_add(LEAP))
}

/// Returns the second of the last recovery, whose version the clock has given.
pub(crate) fn time(store: &Store) -> Option<Timestamp> {
    let version = store.cluster()?.recovery.as_ref()?.version;
    Some(Timestamp::ZERO.after(Duration::from_secs(version / VERSIONS_PER_SECOND)))
}

/// Returns whether a time lies before the last recovery.
pub(crate) fn precedes(store: &Store, at: Timestamp) -> bool {
    time(store).is_some_and(|last| at.whole_seconds() <= last)
}

/// Describes the loss of all changes after this state. The changes themselves cannot be read any more.
pub fn describe_loss(store: &Store) -> String {
    let objects = store.small_objects();
    let tasks = store.tasks().map(|task| &task.meta);
    let metas = objects.iter().map(Object::meta).chain(tasks);
    let newest = metas.max_by_key(|meta| meta.version);
    format!(
        "the recovery has lost all changes after {} (version {}), because the raft log was damaged. It has kept \
         nodes: {}, services: {}, networks: {}, secrets: {}, configs: {}",
        newest.map_or(Timestamp::ZERO, |meta| meta.updated_at),
        store.version(),
        store.nodes().len(),
        store.services().len(),
        store.networks().len(),
        store.secrets().len(),
        store.configs().len(),
    )
}

/// Returns the changes that make the survivor the only manager. The other managers become workers.
/// Lost ones are down until they connect again. Returns `None` if the store contains no cluster.
pub fn plan(
    store: &Store,
    survivor: &Survivor,
    version: u64,
    now: Timestamp,
) -> Option<Vec<Change>> {
    let cluster = store.cluster()?;
    let recovery = Recovery {
        version,
        base_version: match store.allows(Feature::Census) {
            true => store.version(),
            false => 0,
        },
        former_managers: former_managers(store, cluster, survivor),
        is_unconfirmed: survivor.is_new_site || cluster.is_unconfirmed(),
    };
    let mut changes = vec![Change::put(Cluster {
        recovery: Some(recovery),
        ..Cluster::clone(cluster)
    })];
    if store.node(survivor.node).is_none() {
        changes.push(Change::create(new_node(store, survivor)));
    }

    if survivor.is_new_site {
        changes.extend(
            store
                .volumes()
                .filter_map(|volume| as_awaited(store, volume)),
        );
    }
    // A backup's task that has not started may have run since, and its data may be on another node by now.
    let is_outdated = |task: &&Arc<Task>| {
        survivor.replaces.is_some()
            && task.is_runnable()
            && task.is_placed()
            && task.status.state < TaskState::Running
            && store.begins_volume(task)
    };
    changes.extend(store.tasks().filter(is_outdated).map(|task| stop(task)));
    changes.extend(store.nodes().map(|node| {
        let patch = if node.id == survivor.node {
            as_manager(node, survivor)
        } else {
            as_other(node, survivor, now)
        };
        Change::Node {
            id: node.id,
            patch: Box::new(patch),
            expect: Expect::Any,
        }
    }));
    Some(changes)
}

/// Returns the change that holds the services of a volume back. A service that does not follow its volumes waits only
/// for one with a backup.
fn as_awaited(store: &Store, volume: &Volume) -> Option<Change> {
    let waits = |(service, user): (&Arc<Service>, &VolumeUser)| {
        let spec = &service.spec;
        let is_tied =
            volume.kind == VolumeKind::Named && store.volume_affinity(spec) != VolumeAffinity::None;
        let is_saved = store.target_for(service, volume).is_some();
        match user.usage {
            Usage::Using => is_tied || is_saved,
            Usage::Vacated(_) => is_saved && spec.mode.is_stopped(),
            Usage::Arriving | Usage::Unmounted | Usage::Left => false,
        }
    };
    let is_awaited = volume.can_be_saved() && store.slots_of_volume(volume).any(waits);
    is_awaited.then(|| {
        Change::put(Volume {
            awaits_restore: true,
            moving: None,
            ..volume.clone()
        })
    })
}

/// Returns the managers that may still have the data of the former raft group. Those of an earlier
/// recovery that have not come back since are among them.
fn former_managers(
    store: &Store,
    cluster: &Cluster,
    survivor: &Survivor,
) -> BTreeMap<NodeId, SocketAddr> {
    let earlier = cluster.recovery.iter();
    let mut former: BTreeMap<_, _> = earlier
        .flat_map(|recovery| recovery.former_managers.clone())
        .collect();
    former.extend(managers(store));
    former.extend(&survivor.displaced);
    former.remove(&survivor.node);
    former
}

/// Returns the managers of a cluster with their addresses.
pub fn managers(store: &Store) -> BTreeMap<NodeId, SocketAddr> {
    let member = |node: &Node| Some((node.id, node.manager.as_ref()?.addr));
    store.nodes().filter_map(|node| member(node)).collect()
}

fn new_node(store: &Store, survivor: &Survivor) -> Node {
    let replaced = survivor.replaces.and_then(|id| store.node(id));
    let mut spec = replaced.map(|node| node.spec.clone()).unwrap_or_default();
    // The login leads to the lost machine, whose address may belong to a stranger by now.
    spec.labels.remove(LOGIN_LABEL);
    Node {
        id: survivor.node,
        spec: NodeSpec {
            name: String::new(),
            role: NodeRole::Manager,
            ..spec
        },
        certificate_role: NodeRole::Manager,
        manager: Some(survivor.member.clone()),
        ..Node::default()
    }
}

fn as_manager(node: &Node, survivor: &Survivor) -> NodePatch {
    NodePatch {
        spec: Some(NodeSpec {
            role: NodeRole::Manager,
            ..node.spec.clone()
        }),
        status: Some(NodeStatus {
            session_manager: Some(survivor.member.raft_id),
            ..node.status.clone()
        }),
        certificate_role: Some(NodeRole::Manager),
        manager: Some(Some(survivor.member.clone())),
        ..NodePatch::default()
    }
}

/// Returns the change of a node that is not the survivor. The survivor takes over its session, so that
/// it declares the node as down if the node does not connect in time.
fn as_other(node: &Node, survivor: &Survivor, now: Timestamp) -> NodePatch {
    let taken_over = NodeStatus {
        session_manager: Some(survivor.member.raft_id),
        ..node.status.clone()
    };
    let is_displaced = survivor.displaced.contains_key(&node.id);
    let is_worker = node.manager.is_none() && node.spec.role == NodeRole::Worker;
    if is_worker && !is_displaced && !survivor.is_new_site {
        return NodePatch {
            status: Some(taken_over),
            ..NodePatch::default()
        };
    }

    // A displaced manager was working a moment ago, so it keeps its tasks as a worker does.
    let status = if is_displaced {
        taken_over
    } else if survivor.is_new_site {
        // Without its address, no node sends it a packet. It reports the address again if it connects.
        NodeStatus {
            state: NodeState::Down,
            message: "the cluster was restored without this node".to_owned(),
            since: now,
            restarting: false,
            addr: None,
            ..taken_over
        }
    } else {
        NodeStatus {
            state: NodeState::Down,
            message: "the cluster was recovered without this manager".to_owned(),
            since: now,
            restarting: false,
            ..taken_over
        }
    };
    NodePatch {
        spec: Some(NodeSpec {
            role: NodeRole::Worker,
            ..node.spec.clone()
        }),
        status: Some(status),
        certificate_role: is_displaced.then_some(NodeRole::Manager),
        manager: Some(None),
        ..NodePatch::default()
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use shoal_proto::id::ClusterId;

    use super::*;

    const NOW: Timestamp = Timestamp::from_seconds(1_800_000_000);
    const OWN: NodeId = NodeId::from_bits(1);
    const OTHER: NodeId = NodeId::from_bits(2);
    const WORKER: NodeId = NodeId::from_bits(3);

    fn member(raft_id: u64) -> ManagerMember {
        ManagerMember {
            raft_id,
            addr: SocketAddr::from(([10, 0, 0, raft_id as u8], 2377)),
        }
    }

    fn survivor(node: NodeId) -> Survivor {
        Survivor {
            node,
            member: member(9),
            replaces: Some(OWN),
            displaced: BTreeMap::new(),
            is_new_site: false,
        }
    }

    /// Returns a cluster of two managers and a worker.
    fn store() -> Store {
        let node = |id, manager: Option<ManagerMember>| {
            let role = match manager {
                Some(_) => NodeRole::Manager,
                None => NodeRole::Worker,
            };
            Change::create(Node {
                id,
                spec: NodeSpec {
                    role,
                    labels: [
                        ("disk".to_owned(), "ssd".to_owned()),
                        (LOGIN_LABEL.to_owned(), "root@10.0.0.1".to_owned()),
                    ]
                    .into(),
                    ..NodeSpec::default()
                },
                status: NodeStatus {
                    state: NodeState::Ready,
                    session_manager: Some(2),
                    ..NodeStatus::default()
                },
                certificate_role: role,
                manager,
                ..Node::default()
            })
        };
        let cluster = Cluster {
            id: ClusterId::from_bits(1),
            ..Cluster::default()
        };
        let changes = [
            Change::create(cluster),
            node(OWN, Some(member(1))),
            node(OTHER, Some(member(2))),
            node(WORKER, None),
        ];
        let mut store = Store::new();
        store.apply(50, NOW, &changes).unwrap();
        store
    }

    fn recover(store: &mut Store, survivor: &Survivor, now: Timestamp) -> Recovery {
        let version = next_version(store, now);
        let changes = plan(store, survivor, version, now).expect("a cluster");
        store.apply(version, now, &changes).unwrap();
        let recovery = store.cluster().unwrap().recovery.clone();
        recovery.expect("the recovery is recorded")
    }

    #[test]
    fn a_leader_that_does_not_know_recoveries_keeps_the_last_one() {
        let mut store = store();
        let recovery = recover(&mut store, &survivor(OWN), NOW);
        let update = Change::put(Cluster {
            recovery: None,
            ..Cluster::clone(store.cluster().unwrap())
        });
        let next = store.version() + 1;
        store.apply(next, NOW, &[update]).unwrap();
        assert_eq!(store.cluster().unwrap().recovery, Some(recovery));
    }

    #[test]
    fn the_survivor_is_the_only_manager() {
        let mut store = store();
        let recovery = recover(&mut store, &survivor(OWN), NOW);
        assert_eq!(recovery.version, store.version());
        assert_eq!(recovery.former_managers, [(OTHER, member(2).addr)].into());
        let own = store.node(OWN).unwrap();
        assert_eq!(own.manager, Some(member(9)));
        assert!(own.spec.labels.contains_key(LOGIN_LABEL));
        let other = store.node(OTHER).unwrap();
        assert_eq!((other.spec.role, &other.manager), (NodeRole::Worker, &None));
        assert_eq!(other.status.state, NodeState::Down);
        let worker = store.node(WORKER).unwrap();
        assert_eq!(worker.status.state, NodeState::Ready, "its tasks go on");
        assert_eq!(worker.status.session_manager, Some(9));
    }

    #[test]
    fn a_new_machine_takes_over_the_labels_of_the_manager_that_it_replaces() {
        let mut store = store();
        let new = NodeId::from_bits(7);
        let recovery = recover(&mut store, &survivor(new), NOW);
        assert_eq!(recovery.former_managers.len(), 2);
        let node = store.node(new).unwrap();
        assert_eq!(node.spec.role, NodeRole::Manager);
        let for_placement = [("disk".to_owned(), "ssd".to_owned())];
        assert_eq!(node.spec.labels, for_placement.into());
        assert_eq!(store.node(OWN).unwrap().status.state, NodeState::Down);
    }

    #[test]
    fn every_recovery_is_newer_than_all_that_nodes_have_seen() {
        let backup = store();
        let minutes = |minutes: u64| NOW.after(std::time::Duration::from_secs(minutes * 60));
        let mut seen = 50;
        for minute in 1..4 {
            // The same backup is restored again and again, each time after some work.
            let mut restored = backup.clone();
            recover(&mut restored, &survivor(OWN), minutes(minute));
            assert!(restored.version() > seen);
            seen = restored.version() + 100_000;
        }

        // The clock of the machine does not work.
        let mut late = backup.clone();
        recover(&mut late, &survivor(OWN), Timestamp::ZERO);
        assert!(late.version() > backup.version());
    }

    #[test]
    fn managers_that_missed_two_recoveries_are_remembered() {
        let mut store = store();
        recover(&mut store, &survivor(OWN), NOW);
        let second = recover(&mut store, &survivor(NodeId::from_bits(7)), NOW);
        let known: Vec<_> = second.former_managers.into_keys().collect();
        assert_eq!(known, [OWN, OTHER]);
    }

    #[test]
    fn without_a_cluster_there_is_nothing_to_recover() {
        assert_eq!(plan(&Store::new(), &survivor(OWN), 1, NOW), None);
    }
}
