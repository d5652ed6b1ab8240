//! Compares the raft group with the nodes in the store, and plans the next steps of the membership loop.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use shoal_manager_core::store::Store;
use shoal_proto::flaw::Flaw;
use shoal_proto::id::NodeId;
use shoal_proto::object::ManagerMember;
use shoal_proto::spec::NodeRole;

use crate::raft::types::RaftMember;

/// Number of entries that a new manager may lag behind when it gets its vote.
const CAUGHT_UP: u64 = 200;

/// One step of the membership loop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Transfers the leadership to another manager, because this one has to leave the group.
    HandOver,
    /// Removes a member from the group.
    Remove(u64),
    /// Stores the present address of a member in the group.
    Move(u64, RaftMember),
    /// Gives a vote to a member that is up to date.
    GiveVote(u64),
    /// Stores a node's raft membership in the node's object in the store.
    Record(NodeId, Option<ManagerMember>),
    /// Completes a change of members that an earlier leader started.
    Complete,
}

/// State of the raft group.
#[derive(Debug, Default)]
pub(crate) struct Group {
    pub(crate) own: u64,
    pub(crate) members: BTreeMap<u64, RaftMember>,
    pub(crate) voters: BTreeSet<u64>,
    /// Whether a change of members is half completed.
    pub(crate) joint: bool,
    /// Index of the last log entry of each follower that responds.
    pub(crate) matched: BTreeMap<u64, u64>,
    pub(crate) last_log: u64,
    /// Index of the latest change of members. A new member has the whole state from before its arrival
    /// once it has this entry. A count of entries cannot tell that, because each may have a megabyte.
    pub(crate) changed_at: u64,
    /// Present addresses of the members that differ from the addresses in `members`.
    pub(crate) moved: BTreeMap<u64, SocketAddr>,
}

/// Returns the next steps in order. They change at most one member of the group.
pub(crate) fn plan(group: &Group, store: &Store) -> Vec<Step> {
    if group.joint {
        return vec![Step::Complete];
    }

    let mut steps = Vec::new();
    let wanted = |member: &RaftMember| {
        store
            .node(member.node_id)
            .is_some_and(|node| node.spec.role == NodeRole::Manager)
    };
    let unwanted = group
        .members
        .iter()
        .find(|(_, member)| !wanted(member) && !Flaw::DemotedMemberCounts.is_planted())
        .map(|(id, _)| *id);
    match unwanted {
        // The last voter is never removed, because the cluster would stop working.
        Some(id) if group.voters.contains(&id) && group.voters.len() == 1 => {}
        Some(id) if id == group.own => steps.push(Step::HandOver),
        Some(id) => steps.push(Step::Remove(id)),
        None if !group.moved.is_empty() => {
            let moved = group.moved.iter().filter_map(|(id, addr)| {
                let node_id = group.members.get(id)?.node_id;
                let addr = *addr;
                Some(Step::Move(*id, RaftMember { node_id, addr }))
            });
            steps.extend(moved.take(1));
        }
        None => {
            // Writes may have to wait for a new voter.
            let needed = group
                .last_log
                .saturating_sub(CAUGHT_UP)
                .max(group.changed_at);
            let ready = group.members.keys().find(|id| {
                !group.voters.contains(id)
                    && group
                        .matched
                        .get(id)
                        .is_some_and(|matched| *matched >= needed)
            });
            steps.extend(ready.map(|id| Step::GiveVote(*id)));
        }
    }

    let mut by_node: BTreeMap<NodeId, ManagerMember> = BTreeMap::new();
    for (id, member) in &group.members {
        by_node.insert(
            member.node_id,
            ManagerMember {
                raft_id: *id,
                addr: member.addr,
            },
        );
    }

    let recorded = store.manager_nodes().map(|node| node.id);
    let concerned = BTreeSet::from_iter(recorded.chain(by_node.keys().copied()));
    for node in concerned.into_iter().filter_map(|id| store.node(id)) {
        let member = by_node.get(&node.id);
        if node.manager.as_ref() != member {
            steps.push(Step::Record(node.id, member.cloned()));
        }
    }

    steps
}

#[cfg(test)]
mod tests {
    use shoal_manager_core::store::change::Change;
    use shoal_proto::object::Node;
    use shoal_proto::spec::NodeSpec;

    use super::*;

    fn node(id: u128) -> NodeId {
        NodeId::from_bits(id)
    }

    fn member(id: u128) -> RaftMember {
        RaftMember {
            node_id: node(id),
            addr: SocketAddr::from(([10, 0, 0, 1], 2377)),
        }
    }

    fn record(id: u64) -> ManagerMember {
        ManagerMember {
            raft_id: id,
            addr: member(0).addr,
        }
    }

    /// Creates a store with nodes, each given by id, role and raft id.
    fn store(nodes: &[(u128, NodeRole, Option<u64>)]) -> Store {
        let mut store = Store::new();
        let changes: Vec<Change> = nodes
            .iter()
            .map(|(id, role, raft_id)| {
                Change::create(Node {
                    id: node(*id),
                    spec: NodeSpec {
                        role: *role,
                        ..NodeSpec::default()
                    },
                    manager: raft_id.map(record),
                    ..Node::default()
                })
            })
            .collect();
        store
            .apply(1, shoal_proto::time::Timestamp(1), &changes)
            .unwrap();
        store
    }

    fn group(members: &[(u64, u128)], voters: &[u64]) -> Group {
        Group {
            own: 1,
            members: members
                .iter()
                .map(|(id, node)| (*id, member(*node)))
                .collect(),
            voters: voters.iter().copied().collect(),
            matched: BTreeMap::new(),
            last_log: 1000,
            changed_at: 0,
            joint: false,
            moved: BTreeMap::new(),
        }
    }

    #[test]
    fn a_change_that_was_left_half_done_is_completed_first() {
        let store = store(&[(1, Manager, Some(1)), (2, Worker, Some(2))]);
        let half = Group {
            joint: true,
            ..group(&[(1, 1), (2, 2)], &[1, 2])
        };
        assert_eq!(plan(&half, &store), [Step::Complete]);
    }

    use NodeRole::{Manager, Worker};

    #[test]
    fn nothing_to_do_when_all_agree() {
        let store = store(&[
            (1, Manager, Some(1)),
            (2, Manager, Some(2)),
            (3, Worker, None),
        ]);
        assert_eq!(plan(&group(&[(1, 1), (2, 2)], &[1, 2]), &store), []);
    }

    #[test]
    fn a_learner_gets_its_vote_once_it_caught_up() {
        let store = store(&[(1, Manager, Some(1)), (2, Manager, Some(2))]);
        let mut group = group(&[(1, 1), (2, 2)], &[1]);
        group.matched.insert(2, 100);
        assert_eq!(plan(&group, &store), []);
        group.matched.insert(2, 990);
        assert_eq!(plan(&group, &store), [Step::GiveVote(2)]);
    }

    #[test]
    fn a_learner_needs_every_entry_from_before_its_arrival() {
        let store = store(&[(1, Manager, Some(1)), (2, Manager, Some(2))]);
        let mut group = group(&[(1, 1), (2, 2)], &[1]);
        group.changed_at = 995;
        group.matched.insert(2, 994);
        assert_eq!(plan(&group, &store), []);
        group.matched.insert(2, 995);
        assert_eq!(plan(&group, &store), [Step::GiveVote(2)]);
    }

    #[test]
    fn a_demoted_member_goes_before_its_role_does() {
        let store = store(&[(1, Manager, Some(1)), (2, Worker, Some(2))]);
        assert_eq!(
            plan(&group(&[(1, 1), (2, 2)], &[1, 2]), &store),
            [Step::Remove(2)]
        );
        assert_eq!(
            plan(&group(&[(1, 1)], &[1]), &store),
            [Step::Record(node(2), None)]
        );
    }

    #[test]
    fn a_removed_nodes_member_goes() {
        let store = store(&[(1, Manager, Some(1))]);
        assert_eq!(
            plan(&group(&[(1, 1), (2, 2)], &[1, 2]), &store),
            [Step::Remove(2)]
        );
    }

    #[test]
    fn a_demoted_leader_hands_over() {
        let store = store(&[(1, Worker, Some(1)), (2, Manager, Some(2))]);
        assert_eq!(
            plan(&group(&[(1, 1), (2, 2)], &[1, 2]), &store),
            [Step::HandOver]
        );
    }

    #[test]
    fn the_last_voter_stays() {
        let store = store(&[(1, Worker, Some(1))]);
        assert_eq!(plan(&group(&[(1, 1)], &[1]), &store), []);
    }

    #[test]
    fn a_member_that_has_moved_gets_its_new_address_first() {
        let store = store(&[(1, Manager, Some(1)), (2, Manager, Some(2))]);
        let mut group = group(&[(1, 1), (2, 2)], &[1]);
        group.matched.insert(2, 990);
        let addr = SocketAddr::from(([10, 0, 0, 9], 2377));
        group.moved.insert(2, addr);
        let node_id = node(2);
        let moved = Step::Move(2, RaftMember { node_id, addr });
        assert_eq!(plan(&group, &store), [moved]);
    }

    #[test]
    fn a_changed_address_is_recorded() {
        let store = store(&[(1, Manager, Some(1))]);
        let mut group = group(&[(1, 1)], &[1]);
        let addr = SocketAddr::from(([10, 0, 0, 9], 2377));
        group.members.insert(
            1,
            RaftMember {
                node_id: node(1),
                addr,
            },
        );
        assert_eq!(
            plan(&group, &store),
            [Step::Record(
                node(1),
                Some(ManagerMember { raft_id: 1, addr })
            )]
        );
    }
}
