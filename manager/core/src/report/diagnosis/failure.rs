//! Describes the failure of a task, and why it gets no replacement.

use std::sync::Arc;

use shoal_proto::object::cause::Cause;
use shoal_proto::object::{Task, TaskState};
use shoal_proto::spec::RestartCondition;

use super::{Case, Finding, Kind};
use crate::scheduler::bytes;
use crate::slot::restart::policy;

/// Describes a task that is unhealthy, or has ended although nobody stopped it.
pub(super) fn describe(task: &Arc<Task>) -> Finding {
    let status = &task.status;
    let error = status.error.strip_prefix("task: ").unwrap_or(&status.error);

    let finding = match (status.cause(), status.state) {
        (Some(Cause::OutOfMemory), _) => out_of_memory(task),
        (Some(Cause::Unhealthy), _) => {
            Finding::problem(Kind::Unhealthy, "the container failed its health check")
        }
        (Some(Cause::MissingImage), _) => Finding::problem(
            Kind::MissingImage,
            format!("the node cannot get the image: {error}"),
        )
        .advise("check the image's name; a private registry needs --with-registry-auth"),
        (_, TaskState::Rejected) => Finding::problem(
            Kind::Rejected,
            format!("the node rejected the task: {error}"),
        ),
        _ if status.is_halted_cleanly() => Finding::problem(Kind::Exited, error),
        (_, TaskState::Complete) => {
            Finding::problem(Kind::Exited, "the container exited with code 0")
                .advise("keep the program in the foreground, or run it as a job")
        }
        _ => Finding::problem(Kind::Crashed, format!("the container failed: {error}")),
    };
    finding.about(task)
}

fn out_of_memory(task: &Task) -> Finding {
    const KILLED: &str = "the kernel killed the container for lack of memory";

    if task.status.is_shortage {
        let message = "the kernel killed the container because its node had no memory left";
        return Finding::problem(Kind::OutOfMemory, message).advise(
            "set --reserve-memory to the task's use, and limit the others on its node: `shoal node stats`",
        );
    }
    match task.spec.resources.limits.memory_bytes {
        0 => Finding::problem(Kind::OutOfMemory, format!("{KILLED} on its node"))
            .advise("set --reserve-memory, so that the task gets a node with enough memory"),
        limit => Finding::problem(
            Kind::OutOfMemory,
            format!("{KILLED} (limit {})", bytes(limit)),
        )
        .advise("raise --limit-memory, or let the program use less"),
    }
}

/// Describes the last task of a slot that the restart policy has given up.
pub(super) fn no_restart(case: Case<'_>, task: &Arc<Task>) -> Finding {
    let policy = policy(task);
    let reason = match policy.condition {
        RestartCondition::None => "the restart condition is none".to_owned(),
        RestartCondition::OnFailure
            if task.status.state == TaskState::Complete || task.status.is_halted_cleanly() =>
        {
            "the restart condition is on-failure".to_owned()
        }
        _ => format!("--restart-max-attempts {} is used up", policy.max_attempts),
    };

    let spec = &case.service.spec;
    let command = if spec.mode.is_job() {
        "run"
    } else {
        "update --force"
    };
    Finding::problem(
        Kind::NoRestart,
        format!("the task is not replaced, because {reason}"),
    )
    .advise(format!(
        "`shoal service {command} {}` tries again",
        spec.name
    ))
    .about(task)
}
