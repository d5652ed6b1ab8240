//! Keeps a task from running on the same data as the task that it replaces. The managers do not wait for the old
//! task if its node was down, or if its service was removed and created again, as by `stack rm` and `stack deploy`.
//! After the restore of a backup, they also give out the addresses and ports of tasks that they do not know.

use shoal_engine::Engine;
use shoal_engine::container::WaitCondition;
use shoal_proto::id::TaskId;
use shoal_proto::object::Task;
use shoal_proto::spec::PublishMode;

/// Waits until the unwanted tasks on this node have stopped that have the task's data, addresses or host ports, and
/// all tasks that have its named resources.
pub(crate) async fn wait(
    engine: &Engine,
    task: &Task,
    is_wanted: &(dyn Fn(TaskId) -> bool + Sync),
) {
    let name = task.name();
    let mut in_the_way = holders(engine, task, is_wanted);
    in_the_way.extend(resource_holders(engine, task));
    if task.spec.container.writes_data() || !task.slot_volumes.is_empty() {
        let mut others = engine.list_task_containers();
        others.retain(|other| other.phase.is_running() && other.task != task.id);
        let tasks: Vec<_> = others
            .iter()
            .map(|other| (other.name.as_str(), is_wanted(other.task)))
            .collect();
        in_the_way.extend(predecessors(&name, &tasks).into_iter().map(str::to_owned));
    }
    let containers = engine.containers();
    for old in in_the_way {
        if let Ok(exit) = containers.begin_wait(&old, WaitCondition::NotRunning) {
            tracing::info!(
                task = name,
                old,
                "a task waits until its predecessor has stopped"
            );
            drop(exit.await);
        }
    }
}

/// Returns the names of the unwanted tasks that have an address or a host port of the task.
fn holders(
    engine: &Engine,
    task: &Task,
    is_wanted: &(dyn Fn(TaskId) -> bool + Sync),
) -> Vec<String> {
    let addresses = task
        .networks
        .iter()
        .filter_map(|one| Some((one.network, one.addr?.addr())));
    let ports = task
        .ports
        .iter()
        .filter(|port| port.mode == PublishMode::Host);
    let ports = Vec::from_iter(ports.map(|port| (port.published, port.protocol)));
    let holders = engine
        .tasks_holding(&Vec::from_iter(addresses), &ports)
        .into_iter();
    let unwanted = holders.filter(|other| other.task != task.id && !is_wanted(other.task));
    unwanted.map(|other| other.name).collect()
}

/// Returns the names of the running tasks that have a named resource of the task, such as those that the managers
/// gave up while this node was away.
fn resource_holders(engine: &Engine, task: &Task) -> Vec<String> {
    let own = super::container_spec::resource_labels(task);
    if own.is_empty() {
        return Vec::new();
    }
    let mut others = engine.list_task_containers();
    others.retain(|other| other.phase.is_running() && other.task != task.id);
    others.retain(|other| {
        own.keys()
            .any(|label| other.task_labels.contains_key(label))
    });
    others.into_iter().map(|other| other.name).collect()
}

/// Selects the unwanted tasks with the same service name. `running` has the names of the other tasks on the node,
/// and whether they are wanted.
///
/// Slots can change their nodes. But if a wanted task of another slot runs here, the service shares its data anyway.
/// Then only the task's own slot counts, so that updates stay fast.
fn predecessors<'a>(name: &str, running: &[(&'a str, bool)]) -> Vec<&'a str> {
    let own_slot = parent(name);
    let namesakes = running
        .iter()
        .filter(|(other, _)| parent(parent(other)) == parent(own_slot));
    let shares = namesakes
        .clone()
        .any(|(other, is_wanted)| *is_wanted && parent(other) != own_slot);
    namesakes
        .filter(|(other, is_wanted)| !is_wanted && (!shares || parent(other) == own_slot))
        .map(|(other, _)| *other)
        .collect()
}

/// Removes the last part of a name such as `SERVICE.SLOT.ID`.
fn parent(name: &str) -> &str {
    name.rsplit_once('.').map_or(name, |(parent, _)| parent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_slots_count_unless_the_service_shares_the_node() {
        let mut running = vec![("db.1.a", false), ("db.2.b", false), ("db.x.1.c", false)];
        assert_eq!(predecessors("db.1.new", &running), ["db.1.a", "db.2.b"]);
        running.push(("db.3.d", true));
        assert_eq!(predecessors("db.1.new", &running), ["db.1.a"]);
        // A start-first update.
        assert!(predecessors("db.3.new", &running[3..]).is_empty());
    }
}
