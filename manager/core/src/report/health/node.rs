//! The health of a node.

use shoal_proto::object::{Node, NodeState};
use shoal_proto::spec::Availability;

use super::{BackupTrouble, Condition, DataTrouble, Health};
use crate::network::hosts::{Problem, problems};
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
    pub problems: Vec<Problem>,
}

impl NodeHealth {
    pub fn of(store: &Store, node: &Node, fault: Option<ManagerFault>) -> Self {
        let Self { health, problems } = Self::of_machine(store, node, fault);
        let health = health
            .or_trouble(DataTrouble::of_node(store, node.id).map(DataTrouble::health))
            .or_trouble(BackupTrouble::of_node(store, node).map(BackupTrouble::health));
        Self { health, problems }
    }

    /// Leaves out the troubles with data.
    pub(crate) fn of_machine(store: &Store, node: &Node, fault: Option<ManagerFault>) -> Self {
        let problems = problems(store, node);
        let is_spare = node.spec.availability == Availability::Drain && node.manager.is_none();
        let health = match (node.status.state, fault) {
            // A drain before a shutdown is the usual way of maintenance.
            (NodeState::Down, None) if is_spare => {
                Condition::Drained.because("the node sends no heartbeats")
            }
            (NodeState::Down, _) => Condition::Down.because("the node sends no heartbeats"),
            (NodeState::Disconnected, _) => Condition::Left.into(),
            (_, Some(ManagerFault::Unreachable)) => {
                Condition::Unreachable.because("the other managers cannot reach this manager")
            }
            (_, Some(ManagerFault::Diverged)) => {
                Condition::Diverged.because("this manager has another state than the leader")
            }
            _ if !problems.is_empty() => {
                let messages = Vec::from_iter(problems.iter().map(|one| one.message.as_str()));
                Condition::Impaired.because(messages.join("; "))
            }
            (NodeState::Unknown, None) => Condition::Joining.into(),
            (NodeState::Ready, None) => of_availability(store, node),
        };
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
