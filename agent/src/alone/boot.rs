//! Decides what a node that has found no manager takes from its stored assignments.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use shoal_proto::assignment::{AssignmentItem, AssignmentSet, EndpointOwner};
use shoal_proto::id::{NodeId, TaskId};
use shoal_proto::object::{Task, TaskState, TaskStatus};
use shoal_proto::spec::RestartCondition;
use shoal_proto::time::Timestamp;
use shoal_proto::volume::{CopyState, Storage as Medium};
use tokio::sync::watch;
use tokio::time::{sleep, sleep_until};

use super::folder::{self, Stored};
use super::local::Local;
use super::recorder::in_folder;
use super::roster::Run;
use super::{Basis, LoneState, LoneTask};
use crate::assignments::Assignments;
use crate::executor::{Controller, Executor, Observed};
use crate::options::AgentOptions;
use crate::session_info::SessionInfo;

/// Time for which a starting node waits for a manager.
const PATIENCE: Duration = Duration::from_secs(20);
/// The start of a manager with a large store may have used up that time.
const SHORTEST_SEARCH: Duration = Duration::from_secs(5);
/// After this time, the cluster has given the tasks up, and an old snapshot of the machine would run old code.
const LONGEST_ABSENCE: Duration = Duration::from_hours(24);
/// The host may get its address late.
const ADDRESS_CHECK: Duration = Duration::from_secs(2);

/// The assignments with which a node works alone.
#[derive(Debug)]
pub(crate) struct Boot {
    /// Has only the tasks that get an actor.
    pub(crate) set: AssignmentSet,
    pub(crate) runs: BTreeMap<TaskId, Run>,
    /// The tasks whose containers have to start.
    pub(crate) stopped: BTreeSet<TaskId>,
    pub(crate) others: Vec<LoneTask>,
    pub(crate) has_secrets: bool,
}

/// What the node finds out about a stored task.
#[derive(Debug, Clone, Default)]
struct Facts {
    /// `None` unless the task has a marker, too.
    run: Option<Run>,
    is_running: bool,
    /// Whether the program has exited by itself, with success.
    has_completed: bool,
    shares_data: bool,
    lacks_payloads: bool,
    /// A volume of the task that is not open on this node's own disk.
    foreign_volume: Option<String>,
}

/// Returns why the stopped container of a task must not start.
fn obstacle(task: &Task, facts: &Facts) -> Option<String> {
    let reason = match (task.restraint, facts.run) {
        (Some(restraint), _) => restraint.describe(),
        _ if task.restart_in_place() == RestartCondition::None => {
            "its restart policy has the condition none, or a limit of attempts"
        }
        _ if facts.has_completed => "it has completed",
        (_, None) => "it was not running, or was told to stop",
        (_, Some(run)) if run.shares_data || facts.shares_data => {
            "other nodes may be using its storage"
        }
        _ if facts.lacks_payloads => {
            "this node does not store its secrets; see `shoal swarm update --store-secrets`"
        }
        _ => {
            let name = facts.foreign_volume.as_ref()?;
            return Some(format!("volume {name} is not open on this node"));
        }
    };
    Some(reason.to_owned())
}

/// Returns why nothing may start. A clock that is behind counts as recent, because many machines have no battery.
fn staleness(written_at: Timestamp, now: Timestamp) -> Option<String> {
    (now.since(written_at) > LONGEST_ABSENCE).then(|| "it was off for more than a day".to_owned())
}

fn displacement(stored: IpAddr, (addr, is_here): (IpAddr, bool)) -> Option<String> {
    (stored != addr || !is_here).then(|| format!("it needs its former address {stored} for that"))
}

/// Waits until the node has to work by its stored assignments. Returns `None` if it never will.
pub(crate) async fn await_boot<E: Executor>(
    local: &Local,
    executor: &E,
    options: &AgentOptions,
    mut session: watch::Receiver<SessionInfo>,
) -> Option<Boot> {
    let storage = local.storage.as_ref()?;
    // A manager may renew its own certificate meanwhile.
    let credentials = options.identity.current();
    sleep(SHORTEST_SEARCH).await;
    sleep_until(storage.started + PATIENCE).await;
    drop(session.wait_for(|info| !info.connected).await.ok()?);
    if local.roster.lock().has_assignments() {
        return None;
    }

    let refuse = |reason: String| {
        let mut roster = local.roster.lock();
        if !roster.has_assignments() && roster.basis != Basis::Nothing(reason.clone()) {
            tracing::warn!(reason, "this node has no manager, and starts no task");
            roster.basis = Basis::Nothing(reason);
        }
        None
    };
    let read = in_folder(storage, move |path| {
        Ok((folder::read(path, &credentials)?, folder::markers(path)?))
    });
    let (mut stored, marked) = match read.await {
        Ok((Some(stored), marked)) => (stored, marked),
        Ok((None, _)) => {
            return refuse(
                "it has stored no assignments; see `shoal swarm update --boot-alone`".to_owned(),
            );
        }
        Err(error) => return refuse(format!("it cannot read its stored assignments: {error}")),
    };
    while let Some(reason) = displacement(stored.addr, (storage.address)()) {
        refuse(reason);
        sleep(ADDRESS_CHECK).await;
        if local.roster.lock().has_assignments() {
            return None;
        }
    }
    if let Some(reason) = staleness(stored.written_at, options.clock.now()) {
        return refuse(reason);
    }

    let keys = std::mem::take(&mut stored.tunnel_keys);
    if let Err(failure) = executor.restore_tunnel_keys(keys).await {
        tracing::warn!(%failure, "cannot restore the keys, so encrypted networks reach no other node");
    }

    stored.runs.retain(|task, _| marked.contains(task));
    let facts = examine(&stored, executor).await;
    Some(plan(stored, &facts, options.identity.node_id()))
}

async fn examine<E: Executor>(stored: &Stored, executor: &E) -> BTreeMap<TaskId, Facts> {
    let mut assignments = Assignments::default();
    // A complete set without a version always fits.
    drop(assignments.apply(stored.set.clone()));

    let copies = match executor.volumes() {
        Some(disk) => disk.copies().await.inspect_err(|failure| {
            tracing::warn!(%failure, "cannot list the volumes, so no task starts with one");
        }),
        None => Ok(Vec::new()),
    };
    let own = copies.iter().flatten();
    let own = own.filter(|copy| copy.state == CopyState::Open && copy.storage != Medium::Shared);
    let open = &BTreeSet::from_iter(own.map(|copy| &copy.name));

    let examinations = assignments.tasks().map(|task| {
        let container = &task.spec.container;
        let payloads = assignments.dependencies(task);
        let lacks_payloads = payloads.secrets.len() < container.secrets.len()
            || payloads.configs.len() < container.configs.len();
        let mut controller = executor.controller(Arc::clone(task), payloads);
        async move {
            let mut names = controller.volume_names().into_iter();
            let observed = controller.observe().await;
            let facts = Facts {
                has_completed: matches!(&observed, Ok(Observed::Exited(exit)) if exit.is_success()),
                run: stored.runs.get(&task.id).copied(),
                is_running: matches!(observed, Ok(Observed::Running(_))),
                shares_data: controller.shares_data().await,
                lacks_payloads,
                foreign_volume: names.find(|name| !open.contains(name)),
            };
            (task.id, facts)
        }
    });
    let examinations = Vec::from_iter(examinations);
    join_all(examinations).await.into_iter().collect()
}

fn plan(mut stored: Stored, facts: &BTreeMap<TaskId, Facts>, node: NodeId) -> Boot {
    let mut runs = BTreeMap::new();
    let mut stopped = BTreeSet::new();
    let left_down = stored.left_down.into_iter().map(|(name, reason)| LoneTask {
        name,
        state: LoneState::Down(reason),
        restarts: 0,
    });
    let mut others = Vec::from_iter(left_down);
    stored.set.put.retain_mut(|item| {
        let AssignmentItem::Task(task) = item else {
            return true;
        };
        let facts = facts.get(&task.id).cloned().unwrap_or_default();
        let obstacle = obstacle(task, &facts).filter(|_| !facts.is_running);
        let Some(run) = facts.run.filter(|_| obstacle.is_none()) else {
            others.push(LoneTask {
                name: task.name(),
                state: obstacle.map_or(LoneState::Running, LoneState::Down),
                restarts: task.status.restarts,
            });
            return false;
        };

        runs.insert(task.id, run);
        stopped.extend((!facts.is_running).then_some(task.id));
        let task = Arc::make_mut(task);
        task.awaits_port |= run.listens;
        task.status = TaskStatus {
            state: TaskState::Running,
            restarts: task.status.restarts,
            ..TaskStatus::default()
        };
        true
    });

    // The endpoints of this node's tasks may be older than their last start or stop. A task that has ended, or that
    // an earlier boot has left out, is not stored any more.
    for item in &mut stored.set.put {
        if let AssignmentItem::Endpoint(endpoint) = item
            && let EndpointOwner::Task(id) = endpoint.owner
            && endpoint.node == node
        {
            let is_running = facts.get(&id).is_some_and(|facts| facts.is_running);
            endpoint.serving = runs.contains_key(&id) || endpoint.serving && is_running;
        }
    }
    Boot {
        set: stored.set,
        runs,
        stopped,
        others,
        has_secrets: stored.has_secrets,
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::assignment::EndpointRecord;
    use shoal_proto::object::alone::Restraint;
    use shoal_proto::spec::RestartPolicy;

    use super::*;

    #[test]
    fn each_guard_keeps_a_task_down() {
        let sound = Facts {
            run: Some(Run::default()),
            ..Facts::default()
        };
        assert_eq!(obstacle(&Task::default(), &sound), None);

        type Change = fn(&mut Task, &mut Facts);
        let guards: [(Change, &str); 9] = [
            (|task, _| task.restraint = Some(Restraint::Job), "a job"),
            (
                |task, _| task.restraint = Some(Restraint::Volume),
                "taken over",
            ),
            (
                |task, _| {
                    Arc::make_mut(&mut task.spec).restart = Some(RestartPolicy {
                        max_attempts: 3,
                        ..RestartPolicy::default()
                    });
                },
                "limit of attempts",
            ),
            (|_, facts| facts.has_completed = true, "completed"),
            (|_, facts| facts.run = None, "told to stop"),
            (|_, facts| facts.shares_data = true, "its storage"),
            (
                |_, facts| facts.run.get_or_insert_default().shares_data = true,
                "its storage",
            ),
            (|_, facts| facts.lacks_payloads = true, "--store-secrets"),
            (
                |_, facts| facts.foreign_volume = Some("db".to_owned()),
                "volume db",
            ),
        ];
        for (change, words) in guards {
            let mut task = Task::default();
            let mut facts = sound.clone();
            change(&mut task, &mut facts);
            let reason = obstacle(&task, &facts).unwrap_or_default();
            assert!(reason.contains(words), "{words}: {reason}");
        }
    }

    #[test]
    fn an_own_task_that_is_not_stored_gets_no_requests() {
        let endpoint = |number, serving| {
            let owner = EndpointOwner::Task(TaskId::from_bits(number));
            let node = NodeId::from_bits(number);
            AssignmentItem::Endpoint(EndpointRecord {
                serving,
                ..EndpointRecord::new(Default::default(), owner, [10, 0, 0, 2].into(), node)
            })
        };
        let stored = Stored {
            tunnel_keys: Default::default(),
            format: 5,
            written_at: Timestamp::ZERO,
            addr: [192, 0, 2, 1].into(),
            has_secrets: false,
            set: AssignmentSet {
                put: vec![endpoint(1, true), endpoint(2, true)],
                ..AssignmentSet::default()
            },
            runs: BTreeMap::new(),
            left_down: Vec::new(),
        };
        let boot = plan(stored, &BTreeMap::new(), NodeId::from_bits(1));
        assert_eq!(boot.set.put, [endpoint(1, false), endpoint(2, true)]);
    }

    #[test]
    fn a_day_off_or_another_address_starts_nothing() {
        let written = Timestamp::ZERO.after(Duration::from_hours(1000));
        let after = |hours| staleness(written, written.after(Duration::from_hours(hours)));
        assert!(after(23).is_none() && after(25).is_some());
        assert_eq!(staleness(written, Timestamp::ZERO), None);

        let [old, new] = [[192, 0, 2, 1], [192, 0, 2, 2]].map(IpAddr::from);
        assert_eq!(displacement(old, (old, true)), None);
        assert!(displacement(old, (old, false)).is_some());
        assert!(displacement(old, (new, true)).is_some());
    }
}
