//! Health checks: commands that the engine executes periodically in running containers.
//!
//! ## Design notes
//! - [`HealthState::judge`] turns the result of a check into a health status, without I/O. One
//!   background task per container with a health check executes the command.
//! - The results are kept in memory only. The status is also in the container's record, so that a
//!   container stays healthy while the daemon restarts: proxies such as Traefik send no requests to a
//!   container that is `starting`.
//! - A starting task gets further checks once it listens, of which only a success counts. They must not come
//!   earlier: the temporary servers of PostgreSQL and MySQL pass the usual checks while they initialise.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::MutexGuard;
use serde::{Deserialize, Serialize};
use shoal_proto::time::Timestamp;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::container::instance::Container;
use crate::container::lifecycle::Phase;
use crate::container::network::sockets::{self, Loopback};
use crate::engine::Inner;
use crate::exec;
use shoal_model::{ContainerConfig, Health, HealthLogEntry};
use strum::IntoStaticStr;

/// Number of check results that `docker inspect` shows.
const KEPT: usize = 5;
/// Maximum size of the stored output of one check, in bytes.
const OUTPUT: usize = 4096;
const INTERVAL: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(30);
const START_INTERVAL: Duration = Duration::from_secs(5);
const RETRIES: i64 = 3;
/// Shortest and longest pause between two looks at the ports of a starting task.
const LOOK_PAUSES: [Duration; 2] = [Duration::from_millis(5), Duration::from_millis(500)];
/// Pause after the first further check. It doubles with each one.
const FURTHER_PAUSE: Duration = Duration::from_millis(100);

/// Health status of a container.
/// The names are those of Docker's API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum HealthStatus {
    /// The container has no health check, or has not been started yet.
    #[default]
    #[strum(serialize = "")]
    None,
    /// No check has succeeded yet, and too few checks have failed to make the container unhealthy.
    Starting,
    Healthy,
    /// The number of checks that failed in a row has reached the configured `retries`, or the
    /// container has exited.
    Unhealthy,
}

/// Health of a container, and its latest check results.
#[derive(Debug, Default)]
pub struct HealthState {
    status: HealthStatus,
    failing_streak: i64,
    log: VecDeque<HealthLogEntry>,
    /// The first check that has made the container unhealthy since its start. The checks go on while the container
    /// is stopped for that, and push this one out of the log.
    condemning: Option<HealthLogEntry>,
    /// Cancels the background task that executes the checks. `None` while no checks are executed.
    task: Option<CancellationToken>,
}

/// Result of one health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckResult {
    pub start: Timestamp,
    pub end: Timestamp,
    /// Exit status of the command; -1 if it could not be executed or timed out.
    pub exit_code: i64,
    /// Output of the command, or an error message if the command could not be executed or timed
    /// out.
    pub output: String,
}

/// Health check of a container, with the defaults filled in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    /// Program and its arguments.
    pub command: Vec<String>,
    /// Pause between two checks.
    pub interval: Duration,
    /// Maximum duration of one check.
    pub timeout: Duration,
    /// Time after the container's start in which failures do not count.
    pub start_period: Duration,
    /// Pause between two checks during the start period.
    pub start_interval: Duration,
    /// Number of failures in a row that make the container unhealthy.
    pub retries: i64,
}

impl Check {
    /// Reads the health check of a container's configuration. Returns `None` if there is none.
    pub fn of(config: &ContainerConfig) -> Option<Self> {
        let health = config.healthcheck.as_ref()?;
        let command = match health.test.as_deref().unwrap_or_default() {
            [kind, command @ ..] if kind == "CMD" && !command.is_empty() => command.to_vec(),
            [kind, line @ ..] if kind == "CMD-SHELL" && !line.is_empty() => {
                let mut words = config
                    .shell
                    .clone()
                    .unwrap_or_else(|| vec!["/bin/sh".to_owned(), "-c".to_owned()]);
                words.extend_from_slice(line);
                words
            }
            _ => return None,
        };
        Some(Self {
            command,
            interval: duration(health.interval, INTERVAL),
            timeout: duration(health.timeout, TIMEOUT),
            start_period: duration(health.start_period, Duration::ZERO),
            start_interval: duration(health.start_interval, START_INTERVAL),
            retries: if health.retries == 0 {
                RETRIES
            } else {
                health.retries
            },
        })
    }

    /// Returns the time after which a container is healthy or unhealthy, unless a check hangs. A long timeout must
    /// not hide that, so no more than the default counts.
    pub(crate) fn verdict_time(&self) -> Duration {
        let round = self.interval.saturating_add(self.timeout.min(TIMEOUT));
        let retries = round.saturating_mul(u32::try_from(self.retries).unwrap_or(u32::MAX));
        self.start_period.saturating_add(retries)
    }

    /// Returns the pause before the next check.
    fn pause(&self, status: HealthStatus, since_start: Duration) -> Duration {
        let starting = status == HealthStatus::Starting && since_start < self.start_period;
        if starting {
            self.start_interval.min(self.interval)
        } else {
            self.interval
        }
    }
}

fn duration(nanos: i64, default: Duration) -> Duration {
    match u64::try_from(nanos) {
        Ok(0) | Err(_) => default,
        Ok(nanos) => Duration::from_nanos(nanos),
    }
}

impl HealthState {
    /// Adds the result of a check. Returns whether the health status changed.
    pub fn judge(&mut self, check: &Check, result: CheckResult, started_at: Timestamp) -> bool {
        let before = self.status;
        if result.exit_code == 0 {
            self.status = HealthStatus::Healthy;
            self.failing_streak = 0;
        } else {
            let in_start_period = before == HealthStatus::Starting
                && result.start.since(started_at) < check.start_period;
            if !in_start_period {
                self.failing_streak += 1;
                if self.failing_streak >= check.retries {
                    self.status = HealthStatus::Unhealthy;
                }
            }
        }
        if self.log.len() == KEPT {
            self.log.pop_front();
        }
        let mut output = result.output;
        if output.len() > OUTPUT {
            let end = (0..=OUTPUT)
                .rev()
                .find(|end| output.is_char_boundary(*end))
                .unwrap_or(0);
            output.truncate(end);
            output.push_str("...");
        }
        let entry = HealthLogEntry {
            start: result.start.to_string(),
            end: result.end.to_string(),
            exit_code: result.exit_code,
            output,
        };
        if self.status == HealthStatus::Unhealthy && before != HealthStatus::Unhealthy {
            self.condemning.get_or_insert_with(|| entry.clone());
        }
        self.log.push_back(entry);
        self.status != before
    }

    fn shown(&self) -> Health {
        Health {
            status: self.status.into_str().to_owned(),
            failing_streak: self.failing_streak,
            log: Some(self.log.iter().cloned().collect()),
        }
    }
}

fn state(container: &Container) -> MutexGuard<'_, HealthState> {
    container.health.lock()
}

/// Returns the health that `docker inspect` shows; `None` without a health check.
pub(crate) fn shown(container: &Container) -> Option<Health> {
    let state = state(container);
    (state.status != HealthStatus::None).then(|| state.shown())
}

pub(crate) fn condemning_check(container: &Container) -> Option<HealthLogEntry> {
    state(container).condemning.clone()
}

pub(crate) fn status(container: &Container) -> HealthStatus {
    state(container).status
}

/// Returns the health status while checks are executed; `None` after the container's exit and
/// without a health check.
pub(crate) fn checked_status(container: &Container) -> Option<HealthStatus> {
    let state = state(container);
    state.task.is_some().then_some(state.status)
}

/// Returns the name of the health status in Docker's API; empty without a health check.
pub(crate) fn word(container: &Container) -> &'static str {
    status(container).into_str()
}

/// Begins the health checks of a container that was started at `started_at`.
pub(crate) fn begin(inner: &Arc<Inner>, container: &Arc<Container>, started_at: Timestamp) {
    container.record().health = HealthStatus::None;
    check_from(inner, container, started_at, HealthStatus::Starting);
}

/// Continues the health checks of a container that kept running while the daemon restarted.
pub(crate) fn resume(inner: &Arc<Inner>, container: &Arc<Container>) {
    let (started_at, last) = {
        let record = container.record();
        (record.state.started_at, record.health)
    };
    let status = match last {
        HealthStatus::None => HealthStatus::Starting,
        known => known,
    };
    check_from(inner, container, started_at, status);
}

fn check_from(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    started_at: Timestamp,
    status: HealthStatus,
) {
    let check = Check::of(&container.record().config);
    let token = CancellationToken::new();
    {
        let mut state = state(container);
        if let Some(before) = state.task.take() {
            before.cancel();
        }
        // The log may tell why the container was restarted.
        *state = HealthState {
            log: std::mem::take(&mut state.log),
            ..HealthState::default()
        };
        if check.is_some() {
            state.status = status;
            state.task = Some(token.clone());
        }
    }
    let Some(check) = check else { return };

    let inner = Arc::clone(inner);
    let container = Arc::clone(container);
    let tracker = inner.tasks.clone();
    tracker.spawn(async move {
        tokio::select! {
            () = inner.stopping.cancelled() => {}
            () = token.cancelled() => {}
            () = check_periodically(&inner, &container, &check, started_at) => {}
        }
    });
}

/// Ends the health checks of a container that has exited. `docker inspect` still shows the results.
pub(crate) fn end(container: &Container) {
    let mut state = state(container);
    if let Some(task) = state.task.take() {
        task.cancel();
    }
    // As in dockerd, a container with a health check is unhealthy after its exit.
    if state.status != HealthStatus::None {
        state.status = HealthStatus::Unhealthy;
    }
}

async fn check_periodically(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    check: &Check,
    started_at: Timestamp,
) {
    let is_task = container.record().internal.task.is_some();
    let mut further = FurtherChecks::new(Instant::now());
    loop {
        let pause = check.pause(status(container), inner.now().since(started_at));
        let regular = Instant::now() + pause;
        while is_task && status(container) == HealthStatus::Starting && further.due < regular {
            sleep_until(further.due).await;
            if !further.listens {
                let listens = sockets::listens(inner, container, Loopback::Ignored).await;
                further.note_look(Instant::now(), listens.is_ok_and(|listens| listens));
                continue;
            }

            // A check that hangs must not delay the regular one.
            let timeout = check.timeout.min(regular.duration_since(Instant::now()));
            let result = probe(inner, container, &check.command, timeout).await;
            further.note_check(Instant::now(), check.interval);
            if let Some(success) = result.filter(|result| result.exit_code == 0) {
                record(inner, container, check, success, started_at);
            }
        }

        sleep_until(regular).await;
        if let Some(result) = probe(inner, container, &check.command, check.timeout).await {
            record(inner, container, check, result, started_at);
        }
    }
}

/// The schedule of a starting task's further checks, and of the looks at its ports that precede them.
struct FurtherChecks {
    began: Instant,
    listens: bool,
    pause: Duration,
    due: Instant,
}

impl FurtherChecks {
    fn new(now: Instant) -> Self {
        Self {
            began: now,
            listens: false,
            pause: FURTHER_PAUSE,
            due: now + LOOK_PAUSES[0],
        }
    }

    /// The kernel does not announce a new listener. The looks get rarer as the task ages.
    fn note_look(&mut self, now: Instant, listens: bool) {
        let [shortest, longest] = LOOK_PAUSES;
        self.listens = listens;
        self.due = match listens {
            true => now,
            false => now + ((now - self.began) / 4).clamp(shortest, longest),
        };
    }

    fn note_check(&mut self, now: Instant, interval: Duration) {
        self.due = now + self.pause;
        self.pause = interval.min(self.pause * 2);
    }
}

/// Counts the result of a check, and publishes a new status.
fn record(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    check: &Check,
    result: CheckResult,
    started_at: Timestamp,
) {
    let metrics = &inner.metrics;
    let failures = u64::from(result.exit_code != 0);
    metrics.health_checks.fetch_add(1, Ordering::Relaxed);
    metrics
        .health_checks_failed
        .fetch_add(failures, Ordering::Relaxed);

    let status = {
        let mut state = state(container);
        if state.task.is_none() || !state.judge(check, result, started_at) {
            return;
        }
        state.status
    };
    store_status(inner, container);
    container.notify_health();
    let word = status.into_str();
    crate::container::tell(inner, container, &format!("health_status: {word}"), &[]);
}

/// Stores the health status in the container's record. Works in the background, so that neither the
/// event nor the next check waits for the disk.
fn store_status(inner: &Inner, container: &Arc<Container>) {
    let container = Arc::clone(container);
    let stopping = inner.stopping.clone();
    let pending = inner.pending.token();
    inner.tasks.spawn(async move {
        let _pending = pending;
        // Without the lock, the write could bring back a record that a removal has just deleted.
        let _turn = tokio::select! {
            biased;
            turn = container.operation.lock() => turn,
            () = stopping.cancelled() => return,
        };

        if container.phase().has_process() {
            let status = status(&container);
            container.record().health = status;
            container.store().await;
        }
    });
}

/// Returns `None` if the container is paused or frozen. It cannot answer then, which tells nothing about its health.
async fn probe(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    command: &[String],
    timeout: Duration,
) -> Option<CheckResult> {
    let freezes = container.freezes.load(Ordering::Relaxed);
    if container.phase() != Phase::Running || freezes % 2 == 1 {
        return None;
    }

    let start = inner.now();
    // One more byte shows whether the output has to be cut.
    let (exit_code, output) =
        match exec::probe(inner, container, command, timeout, OUTPUT + 1).await {
            Ok(exec::Probe::Ended { exit_code, output }) => (i64::from(exit_code), output),
            Ok(exec::Probe::TimedOut { output }) => {
                let limit = go_duration(timeout);
                let colon = if output.is_empty() { "" } else { ": " };
                let text = format!("Health check exceeded timeout ({limit}){colon}{output}");
                (-1, text)
            }
            Err(failure) => (-1, failure.message),
        };
    (container.freezes.load(Ordering::Relaxed) == freezes).then(|| CheckResult {
        start,
        end: inner.now(),
        exit_code,
        output,
    })
}

/// Formats a duration of whole seconds or milliseconds as Go does.
fn go_duration(duration: Duration) -> String {
    if duration.subsec_nanos() == 0 {
        let seconds = duration.as_secs();
        return match (seconds / 60, seconds % 60) {
            (0, seconds) => format!("{seconds}s"),
            (minutes, seconds) => format!("{minutes}m{seconds}s"),
        };
    }
    if duration < Duration::from_secs(1) {
        format!("{}ms", duration.as_millis())
    } else {
        format!("{duration:?}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::HealthConfig;

    fn config(test: &[&str]) -> ContainerConfig {
        let health = HealthConfig {
            test: Some(test.iter().map(|word| (*word).to_owned()).collect()),
            start_period: 10_000_000_000,
            retries: 2,
            ..HealthConfig::default()
        };
        ContainerConfig {
            healthcheck: Some(health),
            ..ContainerConfig::default()
        }
    }

    fn result(at: i64, exit_code: i64) -> CheckResult {
        let at = Timestamp::from_seconds(at);
        CheckResult {
            start: at,
            end: at,
            exit_code,
            output: "x".repeat(5_000),
        }
    }

    #[test]
    fn commands_are_read() {
        assert_eq!(
            Check::of(&config(&["CMD", "a", "b"])).unwrap().command,
            ["a", "b"]
        );
        assert_eq!(
            Check::of(&config(&["CMD-SHELL", "a b"])).unwrap().command,
            ["/bin/sh", "-c", "a b"]
        );
        assert_eq!(Check::of(&config(&["NONE"])), None);
        assert_eq!(Check::of(&ContainerConfig::default()), None);
        let check = Check::of(&config(&["CMD", "a"])).unwrap();
        assert_eq!((check.interval, check.retries), (INTERVAL, 2));
    }

    #[test]
    fn failures_count_after_the_start_period() {
        let check = Check::of(&config(&["CMD", "a"])).unwrap();
        let started = Timestamp::from_seconds(100);
        let mut state = HealthState {
            status: HealthStatus::Starting,
            ..HealthState::default()
        };
        assert!(
            !state.judge(&check, result(105, 1), started),
            "in the start period"
        );
        assert_eq!(state.failing_streak, 0);
        assert!(!state.judge(&check, result(111, 1), started));
        assert!(state.judge(&check, result(112, 1), started));
        assert_eq!(state.status, HealthStatus::Unhealthy);
        assert!(state.judge(&check, result(113, 0), started));
        assert_eq!(
            (state.status, state.failing_streak),
            (HealthStatus::Healthy, 0)
        );
        assert!(
            !state.judge(&check, result(114, 1), started),
            "one failure is not enough"
        );
        for at in 115..120 {
            state.judge(&check, result(at, 0), started);
        }
        let shown = state.shown();
        assert_eq!(shown.log.as_ref().map(Vec::len), Some(5));
        let output = &shown.log.unwrap()[0].output;
        assert_eq!(&output[OUTPUT..], "...");
    }

    #[test]
    fn the_condemning_check_outlasts_the_log() {
        let check = Check::of(&config(&["CMD", "a"])).unwrap();
        let mut state = HealthState {
            status: HealthStatus::Healthy,
            ..HealthState::default()
        };
        for exit_code in [1, 2, 3, 0, 4, 5, 6, 7, 8] {
            state.judge(&check, result(100, exit_code), Timestamp::ZERO);
        }
        assert_eq!(state.condemning.map(|check| check.exit_code), Some(2));
    }

    #[test]
    fn a_success_ends_the_start_period() {
        let check = Check::of(&config(&["CMD", "a"])).unwrap();
        let started = Timestamp::from_seconds(100);
        let mut state = HealthState {
            status: HealthStatus::Starting,
            ..HealthState::default()
        };
        assert!(state.judge(&check, result(101, 0), started));
        state.judge(&check, result(102, 1), started);
        assert_eq!(state.failing_streak, 1);
    }

    #[test]
    fn further_checks_begin_with_the_port_and_slow_down_to_the_interval() {
        let start = Instant::now();
        let mut further = FurtherChecks::new(start);
        let late = start + Duration::from_secs(60);
        further.note_look(late, false);
        assert_eq!(
            (further.listens, further.due),
            (false, late + LOOK_PAUSES[1])
        );
        further.note_look(late, true);
        assert_eq!((further.listens, further.due), (true, late));

        let pauses = [100, 200, 400, 500, 500].map(Duration::from_millis);
        for pause in pauses {
            further.note_check(late, Duration::from_millis(500));
            assert_eq!(further.due, late + pause);
        }
    }

    #[test]
    fn pauses_are_short_while_starting() {
        let check = Check::of(&config(&["CMD", "a"])).unwrap();
        let at = Duration::from_secs;
        assert_eq!(check.pause(HealthStatus::Starting, at(1)), START_INTERVAL);
        assert_eq!(check.pause(HealthStatus::Starting, at(11)), INTERVAL);
        assert_eq!(check.pause(HealthStatus::Healthy, at(1)), INTERVAL);
        assert_eq!(go_duration(at(90)), "1m30s");
    }
}
