//! Waits for one run of a job.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::{JobStatus, Task};
use shoal_cli_client::context::Context;
use shoal_proto::object::job::RunState;
use shoal_render::exit::fail;
use shoal_render::output;
use shoal_render::screen::Screen;

use super::{POLL, observe};
use crate::commands::tasks::data::left_behind;

/// A job without a limit of attempts never fails. The command gives up after so many failures in one slot.
const PATIENCE: usize = 3;

/// Waits for the run that the creation or an update of a job has begun, if any.
pub(super) async fn wait(
    context: &Context,
    id: &str,
    status: &JobStatus,
    quiet: bool,
) -> anyhow::Result<()> {
    if !status.deferred {
        return follow(context, id, status.job_iteration.index, quiet).await;
    }
    if let Some(time) = status.next_execution.as_ref().filter(|_| !quiet) {
        output::line(format!("next run: {time}"))?;
    }
    Ok(())
}

/// Shows the progress of a run, and fails unless it completes. Ctrl-C is not caught, because a script would take
/// the exit status 0 for a completed job.
pub(crate) async fn follow(
    context: &Context,
    id: &str,
    iteration: u64,
    quiet: bool,
) -> anyhow::Result<()> {
    let mut screen = Screen::new(quiet);
    let mut failures = Failures::default();
    loop {
        let service = context.service(id).await?;
        let status = service.job_status.clone().unwrap_or_default();
        let (state, tasks) = observe(context, &service).await?;
        if status.job_iteration.index == iteration {
            screen.show(&state.lines());
        }

        let is_done = state.converged() && !tasks.is_empty();
        if let Some(result) =
            result(&status, iteration, is_done).or_else(|| failures.note(&tasks).map(Err))
        {
            screen.finish();
            left_behind(&service, &tasks).iter().for_each(output::note);
            return result.map_err(|reason| fail(1, format!("job {} {reason}", service.spec.name)));
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Returns `None` while the run goes on. dockerd lists no runs, so there only `is_done` tells the end.
fn result(status: &JobStatus, iteration: u64, is_done: bool) -> Option<Result<(), String>> {
    if status.runs.is_empty() {
        return is_done.then_some(Ok(()));
    }
    let Some(run) = status.runs.iter().find(|run| run.iteration == iteration) else {
        return Some(Err("no longer has the result of this run".to_owned()));
    };
    match run.state {
        RunState::Running => None,
        RunState::Completed => Some(Ok(())),
        RunState::Failed => Some(Err(format!("failed: {}", run.error))),
        RunState::Replaced => Some(Err("was stopped for a later run".to_owned())),
    }
}

/// The ids of the failed tasks of each slot or node. The cluster's history may be too short to count them.
#[derive(Default)]
struct Failures(BTreeMap<String, BTreeSet<String>>);

impl Failures {
    /// Returns the reason to give up, if there is one.
    fn note(&mut self, tasks: &[Task]) -> Option<String> {
        for task in tasks {
            let policy = task.spec.restart_policy.as_ref();
            let limit = policy.and_then(|policy| policy.max_attempts).unwrap_or(0);
            if limit > 0 || !matches!(task.status.state.as_str(), "failed" | "rejected") {
                continue;
            }

            let slot = match task.slot {
                0 => task.node_id.clone(),
                number => number.to_string(),
            };
            let failed = self.0.entry(slot).or_default();
            failed.insert(task.id.clone());
            if failed.len() >= PATIENCE {
                return Some(format!(
                    "keeps failing: {}; the cluster tries again until you remove the job or set \
                     --restart-max-attempts",
                    task.status.err
                ));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::typed;

    #[test]
    fn only_the_awaited_run_counts() {
        let status = typed(json!({"Runs": [
            {"Iteration": 1, "State": "failed", "Error": "why"},
            {"Iteration": 2, "State": "completed"},
            {"Iteration": 3, "State": "running"},
        ]}));
        assert_eq!(result(&status, 1, true), Some(Err("failed: why".into())));
        assert_eq!(result(&status, 2, false), Some(Ok(())));
        assert_eq!(result(&status, 3, true), None);
    }

    #[test]
    fn the_third_failure_of_a_slot_ends_the_wait_unless_the_job_has_a_limit() {
        for limit in [0, 5] {
            let mut failures = Failures::default();
            let ends = [("a", 1), ("a", 1), ("b", 2), ("c", 1), ("d", 1)].map(|(id, slot)| {
                let spec = json!({"RestartPolicy": {"MaxAttempts": limit}});
                let task =
                    json!({"ID": id, "Slot": slot, "Spec": spec, "Status": {"State": "failed"}});
                failures.note(&[typed(task)]).is_some()
            });
            assert_eq!(ends, [false, false, false, false, limit == 0]);
        }
    }
}
