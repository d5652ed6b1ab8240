//! The findings about one slot.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::object::cause::Cause;
use shoal_proto::object::{Task, TaskState};
use shoal_proto::spec::ServiceMode;

use super::{Case, Finding, Kind, Severity, failure};
use crate::cluster::privileges;
use crate::report::trouble::data;
use crate::slot::Lineage;
use crate::slot::crashes::CRASH_WINDOW;
use crate::slot::restart::{is_gone, should_restart};
use crate::slot::wait::{awaited_data, waits_for_turn};
use crate::store::fate::has_ended_by_itself;

/// Time for which a failure is worth a note although its slot runs again.
const RECENT: Duration = Duration::from_secs(600);

pub(super) fn findings(case: Case<'_>, slot: &[Arc<Task>]) -> Vec<Finding> {
    let is_job = case.service.spec.mode.is_job();
    let lineage = Lineage::of(
        slot.iter()
            .filter(|task| !is_job || case.service.job.counts(task)),
    );
    let is_complete = |task: &&Arc<Task>| task.status.state == TaskState::Complete;
    if is_job && lineage.tasks.iter().any(is_complete) {
        return Vec::new();
    }

    let former = lineage.former;
    let Some(current) = lineage.living else {
        return former
            .map(|last| of_empty_slot(case, last))
            .unwrap_or_default();
    };

    // An update may have mended the cause of an earlier failure.
    let former = former.filter(|former| former.spec == current.spec);
    let past = former.and_then(|former| of_predecessor(case, former, current));
    past.into_iter().chain(of_current(case, current)).collect()
}

fn of_empty_slot(case: Case<'_>, last: &Arc<Task>) -> Vec<Finding> {
    let mut findings = Vec::from_iter(of_end(case, last));
    // A service that was scaled to 0 keeps its crashed tasks, so that people can look for the cause.
    if matches!(
        case.service.spec.mode,
        ServiceMode::Replicated { replicas: 0 }
    ) {
        for finding in &mut findings {
            finding.severity = Severity::Note;
        }
    } else if !should_restart(last, case.now) {
        findings.push(failure::no_restart(case, last));
    }
    findings
}

/// Returns `None` if the task was stopped on purpose.
fn of_end(case: Case<'_>, task: &Arc<Task>) -> Option<Finding> {
    if has_ended_by_itself(task) || task.status.is_interrupted {
        return Some(failure::describe(task));
    }

    let node = case.store.node(task.node_id?);
    is_gone(node.map(Arc::as_ref)).then(|| {
        Finding::problem(Kind::NodeDown, "the task's node is down or was removed").about(task)
    })
}

fn of_predecessor(case: Case<'_>, former: &Arc<Task>, current: &Task) -> Option<Finding> {
    if !current.status.can_serve() && !current.status.is_out_of_service {
        return of_end(case, former);
    }
    if !has_ended_by_itself(former) || case.now.since(former.ended_at) > RECENT {
        return None;
    }

    // A task in a crash loop runs for a moment, too.
    let mut finding = failure::describe(former);
    if case.now.since(current.running_since) > CRASH_WINDOW {
        finding.severity = Severity::Note;
        finding.message.push_str("; its replacement is running");
    }
    Some(finding)
}

fn of_current(case: Case<'_>, task: &Arc<Task>) -> Option<Finding> {
    let status = &task.status;
    let node = case.store.node_of(task);

    let finding = if let Some(finding) = data::of_task(case.store, task).and_then(Finding::of) {
        finding
    } else if status.state < TaskState::Assigned {
        without_node(case, task)
    } else if node.is_none_or(|node| !node.status.is_responsive()) {
        Finding::problem(Kind::NodeDown, "the task's node does not answer")
            .advise("check the node's daemon, and its path to the managers")
    } else if status.is_paused {
        Finding::problem(Kind::Blocked, &status.error)
    } else if status.is_out_of_service {
        Finding::note(
            Kind::NodeDown,
            "the task gets no requests, because its node is shutting down, or has just restarted it",
        )
    } else if status.cause() == Some(Cause::Unhealthy) {
        return Some(failure::describe(task));
    } else if status.state < TaskState::Running {
        before_start(case, task)
    } else if case.store.has_disk_pressure(task.node_id?) {
        Finding::note(
            Kind::DiskPressure,
            "the task runs on a node whose disk is nearly full",
        )
    } else {
        return None;
    };
    Some(finding.about(task))
}

fn without_node(case: Case<'_>, task: &Task) -> Finding {
    let status = &task.status;
    if status.error.is_empty() {
        return Finding::waiting(Kind::Starting, "the task waits for the scheduler");
    }

    if waits_for_turn(case.store, task) {
        return Finding::waiting(Kind::Starting, &status.error);
    }

    // Addresses, forbidden privileges and volumes hold a task back before any filter applies.
    let is_blocked = status.state == TaskState::New
        || privileges::check_task(&task.spec, case.store).is_err()
        || case.store.tie_of(task).is_some()
        || awaited_data(case.store, task).is_some();
    if is_blocked {
        Finding::problem(Kind::Blocked, &status.error)
    } else {
        Finding::problem(Kind::NoNode, "no node can take the task")
    }
}

fn before_start(case: Case<'_>, task: &Task) -> Finding {
    if task.not_before > case.now {
        let seconds = task.not_before.since(case.now).as_millis().div_ceil(1000);
        let advice = match task.restart.crash_streak {
            0 | 1 => format!("the next start is in {seconds} s"),
            crashes => {
                format!("the next start is in {seconds} s, after {crashes} crashes in a row")
            }
        };
        return Finding::waiting(Kind::RestartDelay, "the task waits for its restart delay")
            .advise(advice);
    }

    let status = &task.status;
    let has_process = status
        .container
        .as_ref()
        .is_some_and(|container| container.pid != 0);
    let message = match status.state {
        _ if !status.error.is_empty() => return Finding::problem(Kind::Blocked, &status.error),
        // The image may have a health check, which only the node knows.
        TaskState::Starting if has_process && task.awaits_port => {
            return Finding::waiting(
                Kind::NotHealthyYet,
                "the container has not passed its health check yet, or has none and does not listen yet",
            );
        }
        TaskState::Starting if has_process => {
            return Finding::waiting(
                Kind::NotHealthyYet,
                "the container has not passed its health check yet",
            );
        }
        TaskState::Ready if task.desired_state == TaskState::Ready => {
            "the task waits for its predecessor to stop"
        }
        TaskState::Ready | TaskState::Starting => "the node starts the container",
        TaskState::Preparing => "the node gets the image and creates the container",
        _ => "the task is on its way to its node",
    };
    Finding::waiting(Kind::Starting, message)
}
