//! Stores the reports that dispatchers receive from agents.
//!
//! A report is ignored if it is outdated or comes from a node that the task does not belong to.
//! Agents repeat reports that were not accepted, and one bad report must not block the others of
//! its batch.

use std::net::IpAddr;

use shoal_proto::control::Report;
use shoal_proto::id::{NodeId, TaskId};
use shoal_proto::level::Feature;
use shoal_proto::object::cause::Cause;
use shoal_proto::object::{NodeState, NodeStatus, Task, TaskState, TaskStatus};
use shoal_proto::spec::Mount;
use shoal_proto::time::Timestamp;
use shoal_proto::volume::{Found, FoundKind, MAX_FOUND, is_random_name};

use super::outage::Outage;
use super::{Planned, Reply};
use crate::store::change::{Change, Expect, NodePatch, TaskPatch};
use crate::store::{Store, listening};

const LONGEST_PATH: usize = 4096;
/// Error of a task that a person has stopped, although its program has exited with 0.
const HALTED: &str = "the container was stopped from outside";

pub(super) fn changes(store: &Store, reports: &[Report], now: Timestamp) -> Planned {
    let mut outage = None;
    let changes = reports
        .iter()
        .filter_map(|report| change(store, report, &mut outage, now))
        .collect();
    Planned {
        changes,
        reply: Reply::Done,
    }
}

fn change(
    store: &Store,
    report: &Report,
    outage: &mut Option<Outage>,
    now: Timestamp,
) -> Option<Change> {
    match report {
        Report::Task { node, id, status } => task_status(store, *node, *id, status, now),
        Report::NodeReady {
            id,
            description,
            addr,
            session_manager,
        } => {
            let old = &store.node(*id)?.status;
            let ends_outage = old.silent
                && outage
                    .get_or_insert_with(|| Outage::observe(store, now))
                    .is_total();
            let status = NodeStatus {
                state: NodeState::Ready,
                cut_off_at: if ends_outage { now } else { old.cut_off_at },
                message: String::new(),
                addr: addr.or(old.addr),
                session_manager: Some(*session_manager),
                since: since(old, NodeState::Ready, now),
                restarting: false,
                silent: false,
                twin: old.twin,
            };
            let patch = NodePatch {
                status: Some(status),
                description: Some((**description).clone()),
                ..NodePatch::default()
            };
            Some(patch_node(*id, patch))
        }
        Report::NodeGone {
            id,
            state,
            message,
            session_manager,
        } => gone(store, *id, (*state, message), *session_manager, now),
        Report::NodeSilent {
            id,
            is_overdue,
            message,
            session_manager,
        } => {
            let old = ready_status(store, *id, *session_manager)?;
            let mut status = NodeStatus {
                silent: true,
                message: message.clone(),
                ..old.clone()
            };
            if *is_overdue && old.silent {
                outage
                    .get_or_insert_with(|| Outage::observe(store, now))
                    .judge(&mut status, now);
            }
            (status != *old).then(|| patch_session(*id, *session_manager, status))
        }
        Report::NodeRestarting {
            id,
            session_manager,
        } => restarting(store, *id, *session_manager),
        Report::NodeTwin {
            id,
            addr,
            session_manager,
        } => twin(store, *id, *addr, *session_manager),
    }
}

fn gone(
    store: &Store,
    id: NodeId,
    (state, message): (NodeState, &str),
    session_manager: u64,
    now: Timestamp,
) -> Option<Change> {
    let old = &store.node(id)?.status;
    if !matches!(state, NodeState::Down | NodeState::Disconnected) {
        return None;
    }

    let status = NodeStatus {
        state,
        message: message.to_owned(),
        session_manager: None,
        since: since(old, state, now),
        restarting: false,
        silent: false,
        ..old.clone()
    };
    Some(patch_session(id, session_manager, status))
}

fn twin(store: &Store, id: NodeId, twin: Option<IpAddr>, session_manager: u64) -> Option<Change> {
    let old = ready_status(store, id, session_manager)?;
    let status = NodeStatus {
        twin,
        ..old.clone()
    };
    (status != *old).then(|| patch_session(id, session_manager, status))
}

fn restarting(store: &Store, id: NodeId, session_manager: u64) -> Option<Change> {
    let old = &store.node(id)?.status;
    let status = NodeStatus {
        restarting: true,
        ..old.clone()
    };
    (old.state == NodeState::Ready).then(|| patch_session(id, session_manager, status))
}

/// Returns the status of a node if it is ready, and its last session was with this manager.
fn ready_status(store: &Store, id: NodeId, session_manager: u64) -> Option<&NodeStatus> {
    let status = &store.node(id)?.status;
    (status.state == NodeState::Ready && status.session_manager == Some(session_manager))
        .then_some(status)
}

fn task_status(
    store: &Store,
    node: NodeId,
    id: TaskId,
    status: &TaskStatus,
    now: Timestamp,
) -> Option<Change> {
    let task = store.task(id)?;
    if is_overtaken(&task.status, status) {
        return None;
    }

    let mut status = status.clone();
    status.halt = status.halt.filter(|_| store.allows(Feature::Ends));
    if status.halt.is_some() && status.state == TaskState::Complete {
        status.state = TaskState::Shutdown;
        "shutdown".clone_into(&mut status.message);
        HALTED.clone_into(&mut status.error);
    }
    // The agent does not know why the managers have stopped the task.
    if task.status.cause() == Some(Cause::Evicted) && status.error.is_empty() {
        status.message.clone_from(&task.status.message);
        status.error.clone_from(&task.status.error);
        status.cause = Some(Cause::Evicted);
    }
    status.cause = status.cause();
    status.cause_since = match status.cause {
        None => Timestamp::ZERO,
        cause if cause == task.status.cause() => task.status.cause_since,
        Some(_) => now,
    };
    status.keep_restarts(&task.status);
    status.found = findings(task, &status);
    if listening::is_only_news(&task.status, &status) {
        status = store.listening_status(task)?;
    }
    if task.node_id != Some(node) || !may_report(&status) || !is_news(&task.status, &status) {
        return None;
    }

    let patch = TaskPatch {
        status: Some(status),
        ..TaskPatch::default()
    };
    Some(Change::Task {
        id,
        patch: Box::new(patch),
    })
}

/// Returns whether a status announces an exit after which the node has restarted the container. A manager that could not
/// commit passes such a status on when it can again, although the node has since reported through another one.
fn is_overtaken(stored: &TaskStatus, new: &TaskStatus) -> bool {
    new.state == TaskState::Running && new.exit_code().is_some() && new.restarts < stored.restarts
}

/// Returns the stored findings of a task with the new ones that its spec allows.
fn findings(task: &Task, status: &TaskStatus) -> Box<[Found]> {
    let known = &task.status.found;
    let is_plausible = |found: &&Found| {
        let mut mounts = task.spec.container.mounts.iter();
        let fits = match found.kind {
            FoundKind::Unnamed | FoundKind::Renewed => is_random_name(&found.source),
            FoundKind::Bind | FoundKind::SharedBind => {
                found.source.starts_with('/') && mounts.any(Mount::is_written_bind)
            }
        };
        let is_path = |text: &str| text.len() <= LONGEST_PATH && !text.contains(char::is_control);
        fits && is_path(&found.source) && is_path(&found.target) && !known.contains(found)
    };
    let all = known.iter().chain(status.found.iter().filter(is_plausible));
    all.take(MAX_FOUND).cloned().collect()
}

/// Returns since when the node has been in `state`.
fn since(old: &NodeStatus, state: NodeState, now: Timestamp) -> Timestamp {
    if old.state == state { old.since } else { now }
}

/// Changes the status of a node if `session_manager` still holds the node's session. The store
/// checks this when it applies the change, because another manager may hold a newer session by
/// then.
fn patch_session(id: NodeId, session_manager: u64, status: NodeStatus) -> Change {
    let patch = NodePatch {
        if_session_manager: Some(session_manager),
        status: Some(status),
        ..NodePatch::default()
    };
    patch_node(id, patch)
}

fn patch_node(id: NodeId, patch: NodePatch) -> Change {
    Change::Node {
        id,
        patch: Box::new(patch),
        expect: Expect::Any,
    }
}

/// Returns whether an agent may set this state. The other states, which are `ORPHANED` and all
/// states up to `ASSIGNED`, are set only by managers.
fn may_report(status: &TaskStatus) -> bool {
    (TaskState::Accepted..=TaskState::Rejected).contains(&status.state)
}

fn is_news(old: &TaskStatus, new: &TaskStatus) -> bool {
    new.state >= old.state && !old.state.is_terminal() && old != new
}
