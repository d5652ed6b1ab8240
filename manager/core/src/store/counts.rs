//! Numbers of tasks, so that a list of services costs the same however many tasks they have.

use std::sync::Arc;
use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use shoal_proto::id::{NodeId, ServiceId, TaskId};
use shoal_proto::object::{Node, NodeState, Task, TaskState};
use shoal_proto::spec::ServiceMode;
use shoal_proto::time::Timestamp;

use super::Store;
use super::relation::Relation;

/// Time for which a task may stay in one state before its start.
const PATIENCE: Duration = Duration::from_mins(2);
/// The same for a pull, and for a start whose node has not told the time of its health check.
const NODE_PATIENCE: Duration = Duration::from_mins(15);
/// Time in which the result of a health check reaches the store.
const REPORT_PATIENCE: Duration = Duration::from_secs(10);

/// Counters by key, without those that are zero.
#[derive(Debug, Clone, PartialEq)]
struct Tally<K: Ord + Clone>(OrdMap<K, u64>);

impl<K: Ord + Clone> Default for Tally<K> {
    fn default() -> Self {
        Self(OrdMap::new())
    }
}

impl<K: Ord + Copy> Tally<K> {
    fn get(&self, key: K) -> u64 {
        self.0.get(&key).copied().unwrap_or(0)
    }

    /// Moves one unit between keys. Returns the key that has fallen to zero, and the one that has left zero.
    fn shift(&mut self, from: Option<K>, to: Option<K>) -> (Option<K>, Option<K>) {
        if from == to {
            return (None, None);
        }
        (
            from.filter(|key| self.lower(*key)),
            to.filter(|key| self.raise(*key)),
        )
    }

    fn lower(&mut self, key: K) -> bool {
        if let Some(count @ 2..) = self.0.get_mut(&key) {
            *count -= 1;
            return false;
        }
        self.0.remove(&key);
        true
    }

    fn raise(&mut self, key: K) -> bool {
        if let Some(count) = self.0.get_mut(&key) {
            *count += 1;
            return false;
        }
        self.0.insert(key, 1);
        true
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct Counts {
    states: Tally<(ServiceId, TaskState)>,
    running_on: Tally<NodeId>,
    paused: Tally<ServiceId>,
    /// Tasks of global services that should run. During an update, a node can have two.
    wanted_on: Tally<(ServiceId, NodeId)>,
    wanted_nodes: Tally<ServiceId>,
    reachable: OrdSet<NodeId>,
    /// Nodes that have running tasks, but are down, disconnected or removed.
    stranded: OrdSet<NodeId>,
    wanted: Tally<ServiceId>,
    /// The tasks of one entry share their deadline, so even a large deployment has few keys.
    deadlines: Tally<(ServiceId, Timestamp)>,
    notable: OrdSet<(ServiceId, Option<Timestamp>, TaskId)>,
    hindered: Relation<ServiceId, TaskId>,
    starving: Tally<ServiceId>,
    changing: Tally<ServiceId>,
}

pub(super) fn is_notable(task: &Task) -> bool {
    !task.status.error.is_empty()
        || task.status.state == TaskState::Complete
        || task.restart.attempts > 0
}

pub(super) fn is_hindered(task: &Task) -> bool {
    !task.status.error.is_empty() && task.status.state < TaskState::Running && task.is_runnable()
}

/// Orders the tasks that have an error or have completed by their ends. Those that have not ended come last.
fn notable_key(task: &Task) -> Option<(ServiceId, Option<Timestamp>, TaskId)> {
    let end = match task.status.state {
        TaskState::Complete => Some(task.ended_at),
        _ if task.status.error.is_empty() => None,
        state if state.is_terminal() => Some(task.ended_at),
        _ => Some(Timestamp::MAX),
    };
    is_notable(task).then_some((task.service_id, end, task.id))
}

fn is_wanted(task: &Task) -> bool {
    task.is_runnable() && !task.is_on_standby
}

/// Returns whether a task is about to take a slot over, or to leave it.
fn is_changing(task: &Task) -> bool {
    task.is_on_standby
        || match task.status.state.is_terminal() {
            true => task.is_runnable(),
            false => {
                task.desired_state != TaskState::Running
                    || task.by_move.is_some() && !task.status.can_serve()
            }
        }
}

/// Returns the time after which a task that has not moved on is late; `None` if it has no step to take.
pub(crate) fn start_deadline(task: &Task) -> Option<Timestamp> {
    let check_time = task
        .status
        .container
        .as_ref()
        .and_then(|own| own.check_time);
    let patience = match task.status.state {
        // A prepared task waits for its turn, however long the task before it takes to stop.
        state if state >= task.desired_state || !is_wanted(task) => return None,
        TaskState::Preparing => NODE_PATIENCE,
        TaskState::Starting if let Some(time) = check_time => time.saturating_add(REPORT_PATIENCE),
        TaskState::Starting => {
            let checks = task.spec.container.healthcheck.iter();
            let times = checks.flat_map(|check| [check.start_period, check.interval]);
            times
                .flatten()
                .fold(NODE_PATIENCE, Duration::saturating_add)
        }
        _ => PATIENCE,
    };
    Some(task.meta.updated_at.after(patience))
}

impl Counts {
    pub(super) fn task_changed(&mut self, before: Option<&Task>, after: Option<&Task>) {
        let state = |task: &Task| (task.service_id, task.status.state);
        self.states.shift(before.map(state), after.map(state));

        let starving =
            |task: &Task| (task.status.is_starving && task.is_serving()).then_some(task.service_id);
        self.starving
            .shift(before.and_then(starving), after.and_then(starving));

        let changing = |task: &Task| is_changing(task).then_some(task.service_id);
        self.changing
            .shift(before.and_then(changing), after.and_then(changing));

        let paused = |task: &Task| {
            (task.status.is_paused && task.status.state == TaskState::Running)
                .then_some(task.service_id)
        };
        self.paused
            .shift(before.and_then(paused), after.and_then(paused));

        let running = |task: &Task| {
            task.node_id
                .filter(|_| task.status.state == TaskState::Running)
        };
        let (emptied, entered) = self
            .running_on
            .shift(before.and_then(running), after.and_then(running));
        for node in emptied.into_iter().chain(entered) {
            self.check_stranded(node);
        }

        let wanted = |task: &Task| {
            let node = task.slot().node()?;
            (task.is_runnable()).then_some((task.service_id, node))
        };
        let (emptied, entered) = self
            .wanted_on
            .shift(before.and_then(wanted), after.and_then(wanted));
        self.wanted_nodes
            .shift(emptied.map(|key| key.0), entered.map(|key| key.0));

        let service = |task: &Task| is_wanted(task).then_some(task.service_id);
        self.wanted
            .shift(before.and_then(service), after.and_then(service));
        let deadline = |task: &Task| Some((task.service_id, start_deadline(task)?));
        self.deadlines
            .shift(before.and_then(deadline), after.and_then(deadline));

        if let Some(key) = before.and_then(notable_key) {
            self.notable.remove(&key);
        }
        if let Some(key) = after.and_then(notable_key) {
            self.notable.insert(key);
        }
        if let Some(task) = before.filter(|task| is_hindered(task)) {
            self.hindered.remove(task.service_id, task.id);
        }
        if let Some(task) = after.filter(|task| is_hindered(task)) {
            self.hindered.insert(task.service_id, task.id);
        }
    }

    pub(super) fn node_changed(&mut self, before: Option<&Node>, after: Option<&Node>) {
        let reachable = |node: &Node| {
            let is_lost = matches!(node.status.state, NodeState::Down | NodeState::Disconnected);
            (!is_lost).then_some(node.id)
        };
        if let Some(id) = before.and_then(reachable).xor(after.and_then(reachable)) {
            if self.reachable.remove(&id).is_none() {
                self.reachable.insert(id);
            }
            self.check_stranded(id);
        }
    }

    fn check_stranded(&mut self, node: NodeId) {
        if self.running_on.get(node) > 0 && !self.reachable.contains(&node) {
            self.stranded.insert(node);
        } else {
            self.stranded.remove(&node);
        }
    }
}

impl Store {
    /// Returns the number of a service's running tasks that keep losing processes at their memory limit.
    pub(crate) fn starving_tasks(&self, service: ServiceId) -> u64 {
        self.index.counts.starving.get(service)
    }

    /// Returns whether a task of the service is about to take a slot over, or to leave it.
    pub(crate) fn has_changing_tasks(&self, service: ServiceId) -> bool {
        self.index.counts.changing.get(service) > 0
    }

    /// Returns the number of tasks for each service and state.
    pub fn task_counts(&self) -> impl Iterator<Item = (ServiceId, TaskState, u64)> {
        let counts = self.index.counts.states.0.iter();
        counts.map(|((service, state), count)| (*service, *state, *count))
    }

    /// Returns the number of a service's running tasks. Paused ones do not count, and neither do those on lost nodes,
    /// which are replaced.
    pub fn running_tasks(&self, service: ServiceId) -> u64 {
        let Counts {
            states,
            stranded,
            paused,
            ..
        } = &self.index.counts;
        let reported = states.get((service, TaskState::Running)) - paused.get(service);
        let is_lost = |task: &&Arc<Task>| {
            task.status.state == TaskState::Running
                && !task.status.is_paused
                && task.node_id.is_some_and(|node| stranded.contains(&node))
        };

        // A large outage has more lost nodes than most services have tasks.
        let lost = if reported < stranded.len() as u64 {
            self.tasks_of_service(service).filter(is_lost).count()
        } else {
            let tasks = stranded
                .iter()
                .flat_map(|node| self.tasks_of_service_on(service, *node));
            tasks.filter(is_lost).count()
        };
        reported - lost as u64
    }

    /// Returns a lower bound for the number of tasks that replicated services have yet to get.
    pub fn missing_tasks(&self) -> u64 {
        let mut missing = 0_u64;
        for service in self.services().filter(|service| !service.pending_delete) {
            if let ServiceMode::Replicated { replicas } = service.spec.mode {
                let counts = self
                    .index
                    .counts
                    .states
                    .0
                    .range((service.id, TaskState::New)..);
                let own = counts.take_while(|((id, _), _)| *id == service.id);
                missing = missing
                    .saturating_add(replicas.saturating_sub(own.map(|(_, count)| count).sum()));
            }
        }
        missing
    }

    /// Returns the number of nodes on which a task of a global service should run.
    pub fn wanted_nodes(&self, service: ServiceId) -> u64 {
        self.index.counts.wanted_nodes.get(service)
    }

    /// Returns the number of a service's tasks that should run, without those on standby.
    pub(crate) fn wanted_tasks(&self, service: ServiceId) -> u64 {
        self.index.counts.wanted.get(service)
    }

    /// Returns the number of a service's tasks whose [`start_deadline`] has passed.
    pub(crate) fn late_tasks(&self, service: ServiceId, now: Timestamp) -> u64 {
        let range = (service, Timestamp(i64::MIN))..(service, now);
        let counts = self.index.counts.deadlines.0.range(range);
        counts.map(|(_, count)| count).sum()
    }

    /// The tasks of a service that have an error, have completed, or replace a failed task.
    pub fn notable_tasks(&self, service: ServiceId) -> impl Iterator<Item = &Arc<Task>> {
        self.notable_from(service, None)
    }

    /// The tasks of a service that have an error or have completed. The latest end comes first, after the tasks that
    /// have not ended.
    pub(crate) fn tasks_with_errors(&self, service: ServiceId) -> impl Iterator<Item = &Arc<Task>> {
        self.notable_from(service, Some(Timestamp(i64::MIN))).rev()
    }

    fn notable_from(
        &self,
        service: ServiceId,
        end: Option<Timestamp>,
    ) -> impl DoubleEndedIterator<Item = &Arc<Task>> {
        let first = (service, end, TaskId::from_bits(0));
        let last = (service, Some(Timestamp::MAX), TaskId::from_bits(u128::MAX));
        let ids = self.index.counts.notable.range(first..=last);
        ids.filter_map(|(_, _, task)| self.tasks.get(task))
    }

    /// The tasks of a service that should run, but that an error keeps from getting a node or from starting.
    pub(crate) fn hindered_tasks(&self, service: ServiceId) -> impl Iterator<Item = &Arc<Task>> {
        let ids = self.index.counts.hindered.of(service);
        ids.filter_map(|id| self.task(id))
    }
}

/// Compares the numbers with those from reading all tasks.
#[cfg(test)]
pub(super) fn check(store: &Store) {
    for id in store.services().map(|service| service.id) {
        let is_lost = |node| {
            let node = store.node(node);
            node.is_none_or(|node| {
                matches!(node.status.state, NodeState::Down | NodeState::Disconnected)
            })
        };
        let running = store.tasks_of_service(id).filter(|task| {
            task.status.state == TaskState::Running && !task.node_id.is_some_and(is_lost)
        });
        assert_eq!(store.running_tasks(id), running.count() as u64);

        let nodes: OrdSet<NodeId> = store
            .tasks_of_service(id)
            .filter(|task| task.is_runnable())
            .filter_map(|task| task.slot().node())
            .collect();
        assert_eq!(store.wanted_nodes(id), nodes.len() as u64);

        let hindered = store.tasks_of_service(id).filter(|task| is_hindered(task));
        assert_eq!(store.hindered_tasks(id).count(), hindered.count());
    }
}
