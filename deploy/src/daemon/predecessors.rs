//! Keeps a task from running on the same data as the task that it replaces. The managers do not wait for the old
//! task if its node was down, or if its service was removed and created again, as by `stack rm` and `stack deploy`.

use shoal_engine::Engine;
use shoal_engine::container::WaitCondition;
use shoal_proto::id::TaskId;
use shoal_proto::object::Task;

/// If the task writes to a volume or a bind mount, waits until its predecessors on this node have stopped.
pub(super) async fn wait(
    engine: &Engine,
    task: &Task,
    is_wanted: &(dyn Fn(TaskId) -> bool + Sync),
) {
    if !task.spec.container.writes_data() {
        return;
    }

    let name = task.name();
    let mut others = engine.list_task_containers();
    others.retain(|other| other.phase.is_running() && other.task != task.id);
    let tasks: Vec<_> = others
        .iter()
        .map(|other| (other.name.as_str(), is_wanted(other.task)))
        .collect();
    let containers = engine.containers();
    for old in predecessors(&name, &tasks) {
        if let Ok(exit) = containers.begin_wait(old, WaitCondition::NotRunning) {
            tracing::info!(
                task = name,
                old,
                "a task waits until its predecessor has stopped"
            );
            drop(exit.await);
        }
    }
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
