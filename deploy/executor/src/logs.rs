//! Opens the logs of tasks, and decides when to sweep the logs of all containers.
//!
//! ## Design notes
//! A sweep looks at each file. But logs cannot grow by more than the disk loses in free space, which takes one system
//! call to measure. So an idle node sweeps only every few minutes.

use std::time::Duration;

use shoal_agent::AgentHandle;
use shoal_engine::Engine;
use shoal_engine::container::{LogOptions, LogStream};
use shoal_proto::error::Failure;
use shoal_proto::id::TaskId;
use tokio::time::{Instant, sleep};

use crate::storage::disk::{self, MinFree};
use crate::task::container_of;

const INTERVAL: Duration = Duration::from_secs(5);
/// Pause after a sweep that had work. Several noisy tasks would otherwise get far beyond the budget.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
/// Longest time between two sweeps, because logs also expire.
const SWEEP_INTERVAL: Duration = Duration::from_secs(300);
/// Longest time between two questions about removed services.
const QUESTION_INTERVAL: Duration = Duration::from_secs(60);

/// Opens the log of a task, whose container may be gone.
pub(crate) async fn open(
    engine: &Engine,
    task: TaskId,
    options: LogOptions,
) -> Result<LogStream, Failure> {
    let opened = match container_of(engine, task) {
        Some(found) => engine.containers().logs(&found.id, options.clone()).await,
        None => Err(Failure::not_found(format!("no container for task {task}"))),
    };
    let logs = engine.task_logs();
    match (opened, logs.kept(task)) {
        (Err(_), Some(kept)) => logs.read(&kept, options).await,
        (opened, _) => opened,
    }
}

/// The facts that tell whether a sweep may have work.
struct Schedule {
    swept_at: Instant,
    spare_bytes: u64,
    free_bytes: u64,
    has_pressure: bool,
}

impl Schedule {
    /// Records a measurement, and returns whether to sweep.
    fn is_due(&mut self, free_bytes: u64, has_pressure: bool, now: Instant) -> bool {
        let lost = std::mem::replace(&mut self.free_bytes, free_bytes).saturating_sub(free_bytes);
        self.spare_bytes = self.spare_bytes.saturating_sub(lost);
        let had_pressure = std::mem::replace(&mut self.has_pressure, has_pressure);
        self.spare_bytes == 0
            || has_pressure != had_pressure
            || now >= self.swept_at + SWEEP_INTERVAL
    }
}

/// Keeps the logs within their budget until it is dropped, also outside of a cluster. Without `min_free`, the disk never
/// counts as nearly full.
pub async fn keep_sweeping_logs(engine: Engine, min_free: Option<MinFree>) {
    let logs = engine.task_logs();
    let mut schedule = Schedule {
        swept_at: Instant::now(),
        spare_bytes: 0,
        free_bytes: 0,
        has_pressure: false,
    };
    let mut has_failed = false;
    loop {
        let mut pause = INTERVAL;
        let round = async {
            let has_pressure =
                disk::is_nearly_full(&engine, min_free, schedule.has_pressure).await?;
            if schedule.is_due(logs.free_bytes().await?, has_pressure, Instant::now()) {
                schedule.spare_bytes = logs.sweep(has_pressure).await?;
                schedule.swept_at = Instant::now();
                if schedule.spare_bytes == 0 {
                    pause = BUSY_INTERVAL;
                }
            }
            Ok::<_, Failure>(())
        };
        let result = round.await;
        if !has_failed && let Err(failure) = &result {
            tracing::warn!(%failure, "cannot keep the logs within their budget");
        }
        has_failed = result.is_err();
        sleep(pause).await;
    }
}

/// Removes the logs of removed services. Only a manager can tell, because the node may have no task of them left.
pub(crate) async fn keep_forgetting(engine: Engine, agent: AgentHandle) {
    let logs = engine.task_logs();
    let mut due = Instant::now();
    loop {
        sleep(INTERVAL).await;
        if !logs.take_news() && Instant::now() < due {
            continue;
        }

        due = Instant::now() + QUESTION_INTERVAL;
        let services = logs.services();
        if !services.is_empty()
            && let Ok(removed) = agent.find_removed(&services).await
            && let Err(failure) = logs.forget(removed).await
        {
            tracing::warn!(%failure, "cannot remove the logs of a removed service");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sweep_is_due_when_the_logs_may_have_used_up_their_spare_space() {
        let now = Instant::now();
        let mut schedule = Schedule {
            swept_at: now,
            spare_bytes: 100,
            free_bytes: 1000,
            has_pressure: false,
        };
        // Space that others free in between does not make up for the growth.
        let due = [940, 2000, 1970, 1960].map(|free| schedule.is_due(free, false, now));
        assert_eq!(due, [false, false, false, true]);

        schedule.spare_bytes = 100;
        let due = [true, true].map(|has_pressure| schedule.is_due(1960, has_pressure, now));
        assert_eq!(due, [true, false]);
        assert!(schedule.is_due(1960, true, now + SWEEP_INTERVAL));
    }
}
