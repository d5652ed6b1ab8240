//! The health of a node.

use shoal_proto::object::{Node, NodeState};
use shoal_proto::spec::Availability;

use super::{Condition, Health};
use crate::report::trouble::{Trouble, backups, data, hosts, nodes};
use crate::slot::drain::awaited_volumes;
use crate::store::Store;

/// A fault that raft knows, and the store does not.
#[derive(Debug, Clone, Copy)]
pub enum ManagerFault {
    Unreachable,
    Diverged,
}

#[derive(Debug)]
pub struct NodeHealth {
    pub health: Health,
    /// The troubles of the node's host.
    pub problems: Vec<Trouble>,
}

impl NodeHealth {
    pub fn of(store: &Store, node: &Node, fault: Option<ManagerFault>) -> Self {
        let problems = hosts::of(store, node);
        let loss = nodes::loss(node, fault);
        let loss = loss.and_then(|(kind, reason)| Some(kind.row().health?.because(reason)));
        let impairment = problems.iter().find_map(|one| one.kind.row().health);
        let health = match (loss, node.status.state, impairment) {
            (Some(loss), ..) => loss,
            (_, NodeState::Down, _) => Condition::Drained.because("the node sends no heartbeats"),
            (_, NodeState::Disconnected, _) => Condition::Left.into(),
            (.., Some(condition)) => {
                let details = Vec::from_iter(problems.iter().map(|one| one.detail.as_str()));
                condition.because(details.join("; "))
            }
            (_, NodeState::Unknown, _) => Condition::Joining.into(),
            (_, NodeState::Ready, _) => of_availability(store, node),
        };

        // Lists have no row for the cluster, so each manager shows its troubles.
        let of_cluster = node.manager.iter().flat_map(|_| backups::of_cluster(store));
        let health = health.or_trouble(data::of_node(store, node.id).into_iter().chain(of_cluster));
        Self { health, problems }
    }
}

fn of_availability(store: &Store, node: &Node) -> Health {
    let has_volumes = store.volumes_involving(node.id).next().is_some();
    match node.spec.availability {
        Availability::Active => Condition::Ready.into(),
        Availability::Pause => Condition::Paused.into(),
        Availability::Drain => match store.node_usage(node.id).map_or(0, |usage| usage.tasks) {
            0 if has_volumes && !awaited_volumes(store, node.id).is_empty() => {
                Condition::Draining.because("volumes have yet to move")
            }
            0 => Condition::Drained.into(),
            1 => Condition::Draining.because("1 task left"),
            tasks => Condition::Draining.because(format!("{tasks} tasks left")),
        },
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::id::NodeId;

    use super::*;
    use crate::testing::{World, global};

    #[test]
    fn the_worst_fact_about_a_node_decides() {
        let rate = |world: &World, fault| {
            let node = world.store.node(NodeId::from_bits(1)).unwrap();
            NodeHealth::of(&world.store, node, fault).health.condition
        };
        let mut world = World::new(3);
        world.create(global("agent"));
        world.run();
        assert_eq!(rate(&world, None), Condition::Ready);

        world.availability(1, Availability::Drain);
        assert_eq!(rate(&world, None), Condition::Draining);
        world.run();
        assert_eq!(rate(&world, None), Condition::Drained);
        world.disk_pressure(1, true);
        assert_eq!(rate(&world, None), Condition::Impaired);

        let fault = Some(ManagerFault::Unreachable);
        assert_eq!(rate(&world, fault), Condition::Unreachable);
        world.lose(1);
        assert_eq!(rate(&world, fault), Condition::Down);
    }
}
