//! Waits until a service has converged to its spec, and shows the progress.
//!
//! As in docker, the service and its up-to-date tasks are polled, and each task has a progress bar
//! if there are at most 20. Once all tasks are running, they are watched for the update's monitor
//! period. Unlike docker, Shoal shows why a task is waiting, and the command fails if the update
//! was rolled back.

pub(super) mod job;
mod judge;

use std::time::Duration;

use shoal_api_types::{Service, Task};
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

/// Waits until a created or updated service has converged.
pub(crate) async fn wait(context: &Context, service: &str, quiet: bool) -> anyhow::Result<()> {
    follow(context, service, quiet, false).await
}

/// Waits until a service has been rolled back.
pub(crate) async fn wait_for_rollback(
    context: &Context,
    service: &str,
    quiet: bool,
) -> anyhow::Result<()> {
    follow(context, service, quiet, true).await
}

async fn follow(
    context: &Context,
    id: &str,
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
                if verdict == Verdict::Done && converged_at.is_none() {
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
            tokio::time::sleep(POLL).await;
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
    let filters = Filters::default()
        .with("service", &service.id)
        .with("_up-to-date", "true");
    let request = context.client.get("/tasks").filters(&filters);
    let tasks: Vec<Task> = request.query("coming-tasks", 1).decode().await?;
    let nodes = context.nodes().await?;
    let state = judge::State::new(service, &tasks, &nodes);
    Ok((state, tasks))
}
