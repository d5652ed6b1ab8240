//! Without a command that allows it, no data has two writers, and no slot starts without its data unless a problem
//! tells.
//!
//! ## Design notes
//! Each write leaves a new stamp in its storage. A task that finds the last stamp of a branch continues that branch,
//! and any other task begins a new one. So an empty start and an outdated copy both leave a branch behind.
//!
//! The managers cannot know data that was first written just before the loss of its node. Such data has to become a
//! problem when the node returns. A restore or a forced recovery forgets findings, so the check begins anew after it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_manager_core::report::trouble::{self, Kind, Trouble};
use shoal_manager_core::store::Store;
use shoal_proto::id::{NodeId, TaskId};
use shoal_proto::object::Task;
use shoal_proto::spec::{Availability, Mount};

use super::Violation;

/// Number of checks, one a second, in which a connected node has to find data and the managers have to store that.
const PATIENCE: u32 = 90;

/// The writes that build on each other.
#[derive(Debug, Default)]
struct Branch {
    stamp: u64,
    /// The volume or the bound path, and the node, in which a task has last used the data.
    name: String,
    node: Option<NodeId>,
    user: TaskId,
    former_users: BTreeSet<TaskId>,
    /// Whether the operator has given the data up.
    is_settled: bool,
    /// Number of checks in a row at which the node had a session. It stays once it has reached `PATIENCE`.
    connected: u32,
    /// Number of checks in a row at which the data was left without a problem.
    untold: u32,
}

#[derive(Debug, Default)]
pub(crate) struct Data {
    /// By the name of the service and the slot.
    slots: BTreeMap<(Arc<str>, u64), Vec<Branch>>,
    last_stamp: u64,
    /// The writers of shared storage whose nodes were drained. A drain states that a silent node writes no more.
    drained: BTreeSet<TaskId>,
    is_paused: bool,
}

fn writes_share(task: &Task) -> bool {
    let mut mounts = task.spec.container.mounts.iter();
    mounts.any(Mount::is_written_share)
}

impl Data {
    /// Notes that a container reads or writes the storage `name`, whose stamp is `content`.
    pub(crate) fn access(
        &mut self,
        task: &Task,
        name: &str,
        content: &mut u64,
        writes: bool,
    ) -> Result<(), Violation> {
        let found = *content;
        if writes {
            self.last_stamp += 1;
            *content = self.last_stamp;
        }
        if self.is_paused || *content == 0 {
            return Ok(());
        }

        let slot = (Arc::clone(&task.service_name), task.slot);
        let branches = self.slots.entry(slot).or_default();
        let position = branches.iter().position(|one| one.stamp == found);
        let position = position.unwrap_or_else(|| {
            branches.push(Branch {
                user: task.id,
                ..Branch::default()
            });
            branches.len() - 1
        });
        let branch = &mut branches[position];
        branch.stamp = *content;
        branch.node = task.node_id;
        name.clone_into(&mut branch.name);

        let other = std::mem::replace(&mut branch.user, task.id);
        if other == task.id {
            return Ok(());
        }
        branch.is_settled = false;
        branch.former_users.insert(other);
        let is_allowed = self.drained.contains(&task.id) || self.drained.contains(&other);
        if branch.former_users.contains(&task.id) && !is_allowed {
            let text = format!("{} writes to {name} beside the task {other}", task.name());
            return Err(Violation::new("one writer", text));
        }
        Ok(())
    }

    pub(crate) fn note_drains(&mut self, store: &Store) {
        for node in store.nodes() {
            if node.spec.availability == Availability::Drain {
                let writers = store.tasks_of_node(node.id).filter(|one| writes_share(one));
                self.drained.extend(writers.map(|task| task.id));
            }
        }
    }

    /// Notes `shoal volume forget`. A move may have taken the data to any node since its last use.
    pub(crate) fn forget(&mut self, name: &str) {
        for branch in self.slots.values_mut().flatten() {
            branch.is_settled |= branch.name == name;
        }
    }

    /// Notes `shoal volume use`, which gives up the other data of the slot.
    pub(crate) fn choose(&mut self, name: &str, node: NodeId) {
        for branches in self.slots.values_mut() {
            if branches.iter().any(|one| one.name == name) {
                for branch in branches {
                    branch.is_settled |= branch.name != name || branch.node != Some(node);
                }
            }
        }
    }

    /// Forgets all writes, and notes none until [`Self::resume`].
    pub(crate) fn pause(&mut self) {
        self.slots.clear();
        self.is_paused = true;
    }

    pub(crate) fn resume(&mut self) {
        self.is_paused = false;
    }

    /// Gives the cluster its time again, because the managers could not act.
    pub(crate) fn excuse(&mut self) {
        for branch in self.slots.values_mut().flatten() {
            branch.note_session(false);
            branch.untold = 0;
        }
    }

    /// `connected` are the nodes with a session, and `running` the tasks of their running containers.
    pub(crate) fn check(
        &mut self,
        store: &Store,
        connected: &[NodeId],
        running: &[(NodeId, Arc<Task>)],
    ) -> Result<(), Violation> {
        let mut troubles = None;
        for ((service, slot), branches) in &mut self.slots {
            let present = wanted_tasks(store, running, service, *slot);
            for branch in branches {
                branch.note_session(branch.node.is_some_and(|node| connected.contains(&node)));
                let is_left = !present.is_empty() && !present.contains(&branch.user);
                let is_untold = is_left && !branch.is_settled && branch.connected > 0 && {
                    let all = troubles.get_or_insert_with(|| trouble::data::all(store));
                    !all.iter().any(|one| tells_of(one, &branch.name))
                };

                branch.untold = if is_untold { branch.untold + 1 } else { 0 };
                if branch.untold > PATIENCE {
                    let node = branch.node.map(|id| store.node_name(id));
                    let text = format!(
                        "{service}.{slot} runs without its data in {} on {node:?}, and no problem tells",
                        branch.name
                    );
                    return Err(Violation::new("data left", text));
                }
            }
        }
        Ok(())
    }
}

impl Branch {
    fn note_session(&mut self, is_connected: bool) {
        if self.connected < PATIENCE {
            self.connected = if is_connected { self.connected + 1 } else { 0 };
        }
    }
}

/// Returns the running tasks of a slot that the managers have not replaced.
fn wanted_tasks(
    store: &Store,
    running: &[(NodeId, Arc<Task>)],
    service: &str,
    slot: u64,
) -> Vec<TaskId> {
    let known = running.iter().filter_map(|(_, task)| store.task(task.id));
    let own = known.filter(|task| &*task.service_name == service && task.slot == slot);
    let wanted = own.filter(|task| task.is_runnable());
    wanted.map(|task| task.id).collect()
}

fn tells_of(trouble: &Trouble, name: &str) -> bool {
    trouble.kind == Kind::DataLeft && (trouble.subject == name || trouble.advice.contains(name))
}

#[cfg(test)]
mod tests {
    use shoal_proto::object::TaskState;

    use super::*;
    use crate::checks::unique::tests::{Built, task};

    #[test]
    fn a_successor_may_write_but_its_predecessor_no_longer() {
        let [old, new] = [1, 2].map(|id| task(id, 1, 1, TaskState::Running));
        let mut data = Data::default();
        let mut content = 0;
        data.access(&old, "rows", &mut content, true).unwrap();
        data.access(&new, "rows", &mut content, true).unwrap();
        assert!(data.access(&old, "rows", &mut content, true).is_err());
    }

    #[test]
    fn an_empty_start_needs_a_problem_or_a_command() {
        let node = NodeId::from_bits(1);
        let [mut old, new] = [1, 2].map(|id| task(id, 1, 1, TaskState::Running));
        old.node_id = Some(node);
        let mut built = Built::default();
        built.add(new.clone());
        let mut data = Data::default();
        data.access(&old, "first", &mut 0, true).unwrap();
        data.access(&new, "second", &mut 0, true).unwrap();

        let running = [(node, Arc::new(new))];
        let watch = |data: &mut Data, connected: &[NodeId]| {
            (0..=PATIENCE).try_for_each(|_| data.check(&built.store, connected, &running))
        };
        watch(&mut data, &[]).unwrap();
        assert!(watch(&mut data, &[node]).is_err());
        data.forget("first");
        watch(&mut data, &[node]).unwrap();
    }
}
