//! The route that runs a job, and the form in which Docker's clients expect jobs and their tasks.

use std::sync::Arc;

use shoal_manager_core::report::trouble::jobs;
use shoal_manager_core::store::Store;
use shoal_proto::control::{ControlRequest, ControlResponse};
use shoal_proto::object::job::RunState;
use shoal_proto::object::{Service, Task, TaskState, UpdateState};

use super::access::{Cluster, unexpected};
use super::{convert, find, model};
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Response, json};

/// `POST /shoal/v1/services/{id}/run?replace=1` begins a run, and answers with the `JobStatus`.
pub(crate) async fn run(context: Arc<Context>, request: Request) -> Result<Response, ApiError> {
    let cluster = Cluster::open(&context).await?;
    let id = find::service(&cluster, request.id())?.id;

    let replace = request.query.flag("replace");
    match cluster
        .submit(&request.caller, ControlRequest::RunJob { id, replace })
        .await?
    {
        ControlResponse::Service(service, _) => json(&convert::job_status(&service.job)),
        other => Err(unexpected(&other)),
    }
}

pub(super) fn trouble(store: &Store, service: &Service) -> Option<model::JobTrouble> {
    let trouble = jobs::of(store, service)?;
    Some(model::JobTrouble {
        fault: trouble.kind.row().health?.name_and_urgency().0.to_owned(),
        message: trouble.detail,
        command: trouble.cure,
    })
}

/// Returns the iteration of a job's task; `None` for other tasks.
pub(super) fn iteration(store: &Store, task: &Task) -> Option<model::Version> {
    let service = store.service(task.service_id)?;
    let index = service.job.iteration_of(task.spec_version);
    service
        .spec
        .mode
        .is_job()
        .then_some(model::Version { index })
}

/// Returns the desired state as Swarm shows it. The store never has `COMPLETE`, for which agents would stop the task.
pub(super) fn desired_state(store: &Store, task: &Task) -> TaskState {
    let is_on_course =
        task.desired_state == TaskState::Running || task.status.state == TaskState::Complete;
    if is_on_course && iteration(store, task).is_some() {
        TaskState::Complete
    } else {
        task.desired_state
    }
}

/// Adapts the list by which Docker's CLI follows a job. It counts slots from 0, and takes the least advanced task of
/// each. So it would wait forever for a replaced task on a lost node.
pub(super) fn fit_progress(tasks: &mut Vec<model::Task>) {
    tasks.retain(|task| task.job_iteration.is_none() || !is_abandoned(task));
    for task in tasks.iter_mut().filter(|task| task.job_iteration.is_some()) {
        task.slot = task.slot.saturating_sub(1);
    }
}

fn is_abandoned(task: &model::Task) -> bool {
    task.desired_state == TaskState::Shutdown.into_str()
        && !task.status.state.parse().is_ok_and(TaskState::is_terminal)
}

/// Ends the wait of Docker's CLI for a job that has failed, or that runs only at its next time. The CLI knows
/// neither case, but obeys the status of an update.
pub(super) fn end_wait(service: &Service, shown: &mut model::Service) {
    let (state, message) = match service.job.run() {
        _ if service.job.is_deferred => (UpdateState::Completed, String::new()),
        Some(run) if run.state == RunState::Failed => {
            (UpdateState::Paused, format!("job failed: {}", run.error))
        }
        _ => return,
    };
    shown.update_status = Some(model::UpdateStatus {
        state: state.into_str().to_owned(),
        message,
        ..model::UpdateStatus::default()
    });
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn dockers_cli_gets_slots_from_zero_and_no_abandoned_task() {
        let task = |desired: &str, state: &str| json!({"Slot": 1, "JobIteration": {}, "DesiredState": desired, "Status": {"State": state}});
        let list = json!([task("shutdown", "running"), task("shutdown", "failed"), task("complete", "complete"), {"Slot": 1}]);
        let mut tasks = serde_json::from_value(list).unwrap();
        fit_progress(&mut tasks);
        let left = Vec::from_iter(
            tasks
                .iter()
                .map(|task| (task.slot, task.status.state.as_str())),
        );
        assert_eq!(left, [(0, "failed"), (0, "complete"), (1, "")]);
    }
}
