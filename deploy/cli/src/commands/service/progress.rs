//! Waits until a service has converged to its spec, and shows the progress.
//!
//! As in docker, the service and its up-to-date tasks are polled, and each task has a progress bar
//! if there are at most 20. Once all tasks are running, they are watched for the update's monitor
//! period, unless none of them is new. Unlike docker, Shoal shows why a task is waiting, and the
//! command fails if the update was rolled back.

pub(super) mod job;
mod judge;

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_api_types::{Service, ServiceSpec, Task};
use shoal_cli_client::context::Context;
use shoal_cli_client::{Filters, status_of};
use shoal_render::exit::fail;
use shoal_render::output;
use shoal_render::screen::Screen;
use tokio::time::Instant;

use super::spec::DEFAULT_MONITOR_NS;
use crate::commands::tasks::data::left_behind;
use crate::commands::volume::cluster::move_lines;

use judge::Verdict;

pub(crate) const POLL: Duration = Duration::from_millis(200);
/// Most changes take effect within milliseconds, so the pauses begin short and double up to [`POLL`].
const FIRST_POLL: Duration = Duration::from_millis(10);

/// Time for which the daemon may be away or without a leader before the command gives up.
const OUTAGE_LIMIT: Duration = Duration::from_secs(60);

/// Repeats a question about `subject` during an election or a restart of the daemon.
pub(crate) async fn despite_outages<T, F: Future<Output = anyhow::Result<T>>>(
    subject: &str,
    ask: impl Fn() -> F,
) -> anyhow::Result<T> {
    let mut failing_since = None;
    loop {
        let error = match ask().await {
            Err(error) if status_of(&error).is_none_or(|status| status >= 500) => error,
            answer => return answer,
        };
        if failing_since.get_or_insert_with(Instant::now).elapsed() > OUTAGE_LIMIT {
            return Err(error.context(format!(
                "cannot follow {subject}, but the managers go on with it"
            )));
        }
        tokio::time::sleep(POLL).await;
    }
}

/// The ids of the tasks that ran before a command. `None` if the command replaces tasks, which the managers may do
/// only after the first look.
#[derive(Default)]
pub(crate) struct OldTasks(Option<BTreeSet<String>>);

impl OldTasks {
    /// Must be called before the service gets the spec.
    pub(crate) async fn of(
        context: &Context,
        service: &Service,
        spec: &ServiceSpec,
        detach: bool,
    ) -> anyhow::Result<Self> {
        let old = &service.spec;
        if detach
            || spec.task_template != old.task_template
            || spec.endpoint_spec != old.endpoint_spec
            || service.update_state().ends_with("paused")
        {
            return Ok(Self(None));
        }
        let tasks = up_to_date_tasks(context, service).await?;
        let running = tasks.into_iter().filter(is_running);
        Ok(Self(Some(running.map(|task| task.id).collect())))
    }

    /// Returns whether nothing is left to watch in a converged service.
    fn are_all(&self, service: &Service, tasks: &[Task]) -> bool {
        let is_updating = ["updating", "rollback_started"].contains(&service.update_state());
        let Some(old) = self.0.as_ref().filter(|_| !is_updating) else {
            return false;
        };

        let running = Vec::from_iter(tasks.iter().filter(|task| is_running(task)));
        // A label can replace tasks, too. A global service then has no up-to-date task for a moment.
        let lacks_tasks = service.spec.mode.global.is_some() && running.len() < old.len();
        // A script may copy the data next.
        let container = &service.spec.task_template.container_spec;
        let has_mounts = container.iter().any(|one| !one.mounts.is_empty());
        let still_writes = has_mounts && running.iter().any(|one| one.desired_state != "running");
        !lacks_tasks && !still_writes && running.iter().all(|task| old.contains(&task.id))
    }
}

fn is_running(task: &Task) -> bool {
    task.status.state == "running"
}

/// Waits until a created or updated service has converged.
pub(crate) async fn wait(
    context: &Context,
    service: &str,
    old: &OldTasks,
    quiet: bool,
) -> anyhow::Result<()> {
    follow(context, service, old, quiet, false).await
}

/// Waits until a service has been rolled back.
pub(crate) async fn wait_for_rollback(
    context: &Context,
    service: &str,
    quiet: bool,
) -> anyhow::Result<()> {
    follow(context, service, &OldTasks::default(), quiet, true).await
}

async fn follow(
    context: &Context,
    id: &str,
    old: &OldTasks,
    quiet: bool,
    rolling_back: bool,
) -> anyhow::Result<()> {
    if let Some(status) = &context.service(id).await?.job_status {
        return job::wait(context, id, status, quiet).await;
    }

    let mut screen = Screen::new(quiet);
    let mut warnings = Vec::new();
    let watch = async {
        let mut converged_at: Option<Instant> = None;
        let mut shortage = Shortage::default();
        let mut pause = FIRST_POLL;
        loop {
            let service = context.service(id).await?;
            let verdict = judge::status(&service, rolling_back);
            if let Verdict::Failed(reason) = verdict {
                return Err(fail(1, reason));
            }
            if let Verdict::Canaries(advice) = &verdict {
                output::line(advice)?;
                return Ok(service);
            }
            let monitor =
                Duration::from_nanos(u64::try_from(monitor_ns(&service)).unwrap_or_default());
            let is_stable = converged_at.is_some_and(|since| since.elapsed() >= monitor);
            // The restored tasks of a failed update may be stable before its rollback is complete.
            if is_stable && !matches!(verdict, Verdict::RollingBack | Verdict::Comparing) {
                screen.verify(&format!("Service {id} converged"));
                return Ok(service);
            }
            let (state, tasks) = observe(context, &service).await?;
            shortage.check(&tasks)?;
            warnings = left_behind(&service, &tasks);
            let mut lines = state.lines();
            if !state.converged() && has_volumes(&service) {
                lines.extend(move_lines(context, "service", &service.spec.name).await);
            }
            screen.show(&lines);
            if verdict == Verdict::Comparing {
                // All tasks may be canaries, so they can run although the update is far from done.
                converged_at = None;
                screen.verify("Counting the errors in the requests of the canaries...");
            } else if state.converged() {
                // Return at once if an update is complete, because the update itself has already
                // watched its tasks for the monitor period.
                if converged_at.is_none() && verdict == Verdict::Done
                    || old.are_all(&service, &tasks)
                {
                    screen.verify(&format!("Service {id} converged"));
                    return Ok(service);
                }
                let since = *converged_at.get_or_insert_with(Instant::now);
                let left = monitor.saturating_sub(since.elapsed()).as_secs() + 1;
                screen.verify(&format!(
                    "Waiting {left} seconds to verify that tasks are stable..."
                ));
            } else if converged_at.take().is_some() {
                screen.verify("Detected task failure");
            }
            let stable_at = converged_at.map(|since| since + monitor);
            let next = Instant::now() + pause;
            let stable_at = stable_at.filter(|at| *at > Instant::now());
            tokio::time::sleep_until(stable_at.map_or(next, |at| at.min(next))).await;
            pause = POLL.min(pause * 2);
        }
    };

    let interrupted = tokio::signal::ctrl_c();
    let result = tokio::select! {
        result = watch => result.map(Some),
        _ = interrupted => {
            output::note(format!(
                "\nOperation continuing in background. Use 'shoal service ps {id}' to check progress."
            ));
            Ok(None)
        }
    };

    screen.finish();
    warnings.iter().for_each(output::note);
    match result? {
        Some(service) => warn_of_ports(context, &service).await,
        None => Ok(()),
    }
}

/// The time since which a task lacks an address on a full network.
#[derive(Default)]
struct Shortage(Option<Instant>);

impl Shortage {
    /// Fails if the shortage lasts, because only a user can end it.
    fn check(&mut self, tasks: &[Task]) -> anyhow::Result<()> {
        let Some(task) = tasks.iter().find(|task| task.status.lacks_address) else {
            self.0 = None;
            return Ok(());
        };
        if self.0.get_or_insert_with(Instant::now).elapsed()
            < shoal_proto::object::cause::ADDRESS_PATIENCE
        {
            return Ok(());
        }
        Err(fail(
            1,
            format!(
                "{}. The waiting tasks then start by themselves",
                task.status.err
            ),
        ))
    }
}

/// Prints the problems that nodes have with the published ports of a service.
async fn warn_of_ports(context: &Context, service: &Service) -> anyhow::Result<()> {
    if service.endpoint.ports.is_empty() {
        return Ok(());
    }

    for node in context.nodes().await? {
        let name = node.description.hostname;
        for problem in node.problems {
            if problem.service_id.as_ref() == Some(&service.id) {
                output::note(format!("WARNING: node {name}: {}", problem.message));
            }
        }
    }
    Ok(())
}

fn has_volumes(service: &Service) -> bool {
    let container = service.spec.task_template.container_spec.iter();
    container
        .flat_map(|one| &one.mounts)
        .any(|mount| mount.kind == "volume")
}

fn monitor_ns(service: &Service) -> i64 {
    let config = service.spec.update_config.as_ref();
    match config.map_or(0, |config| config.monitor) {
        0 => DEFAULT_MONITOR_NS,
        monitor => monitor,
    }
}

/// Returns the progress, and the up-to-date tasks.
async fn observe(
    context: &Context,
    service: &Service,
) -> anyhow::Result<(judge::State, Vec<Task>)> {
    let tasks = up_to_date_tasks(context, service).await?;
    let nodes = context.nodes().await?;
    let state = judge::State::new(service, &tasks, &nodes);
    Ok((state, tasks))
}

async fn up_to_date_tasks(context: &Context, service: &Service) -> anyhow::Result<Vec<Task>> {
    let filters = Filters::default()
        .with("service", &service.id)
        .with("_up-to-date", "true");
    let request = context.client.get("/tasks").filters(&filters);
    request.query("coming-tasks", 1).decode().await
}
