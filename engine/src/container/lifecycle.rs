//! State machine of a container's life.
//!
//! The module does no I/O and reads no clock: [`step`] takes a state and an input, and returns the
//! next state and the commands that the engine has to carry out.
//!
//! ```text
//!            launched             paused
//!  created ───────────▶ running ─────────▶ paused
//!     ▲                  │   ▲ ◀────────────
//!     │ launch failed    │   │    resumed
//!     └──(never ran)     ▼   │ launched
//!           exited ◀── ended ──▶ restarting       any ──▶ removing ──▶ (removed) or dead
//! ```

pub mod signal;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_proto::time::Timestamp;

use shoal_model::RestartPolicy;
use strum::IntoStaticStr;

/// Delay before the first restart by the restart policy.
const FIRST_DELAY: Duration = Duration::from_millis(100);
/// Longest delay between two restarts by the restart policy.
const LONGEST_DELAY: Duration = Duration::from_secs(60);
/// A run of at least this duration resets the restart delay to [`FIRST_DELAY`].
const GOOD_RUN: Duration = Duration::from_secs(10);
/// Time after its start for which a container with `--rm` exists at least, unless a client waits
/// for it.
const SHORTEST_LIFE: Duration = Duration::from_millis(500);

/// Phase of a container's life, with the names that Docker uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Phase {
    /// The container was created and has never run.
    #[default]
    Created,
    Running,
    /// The container's processes are frozen.
    Paused,
    /// The container exited, and its restart policy will start it again.
    Restarting,
    /// The container is being removed.
    Removing,
    Exited,
    /// An attempt to remove the container failed half-way.
    Dead,
}

impl Phase {
    /// Returns whether a container in this phase has a process.
    pub const fn has_process(self) -> bool {
        matches!(self, Self::Running | Self::Paused)
    }

    /// Returns whether Docker reports a container in this phase as running. For Docker, a container
    /// that waits for its restart is running, too.
    pub const fn is_running(self) -> bool {
        matches!(self, Self::Running | Self::Paused | Self::Restarting)
    }
}

/// State of a container. The whole state is stored on disk, so that it survives a restart of the
/// daemon.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    pub phase: Phase,
    /// Process id on the host; 0 while the container has no process.
    pub pid: u32,
    /// Exit status of the last run, or of the last failed start.
    pub exit_code: i32,
    /// Whether the kernel killed a process of the last run for lack of memory.
    pub oom_killed: bool,
    /// Whether the node lacked that memory, and not the container.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_shortage: bool,
    /// Error of the last failed start or removal; empty if there was none.
    pub error: String,
    /// Time of the last start.
    pub started_at: Timestamp,
    /// Time of the last exit.
    pub finished_at: Timestamp,
    /// Whether a user has asked the container to stop since its last start.
    pub stopped_by_user: bool,
    /// Whether a person has stopped, killed or removed the container of a task since its last start. `stopped_by_user`
    /// also counts the stops of the executor, and of a restart.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_halted: bool,
    /// Whether the last run ended because the daemon stopped all containers, or the machine lost power.
    pub interrupted: bool,
    /// Whether the removal that has begun includes the anonymous volumes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub removes_volumes: bool,
    /// Whether the container starts again after its exit, whatever its policy says, because the
    /// container whose network it shares has got a new one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub rejoins_network: bool,
    /// Number of restarts by the restart policy since a user last started the container.
    pub restart_count: u64,
    /// Last delay before a restart, in milliseconds; 0 before the first restart.
    pub restart_delay_ms: u64,
    /// Time of the next restart; set only in [`Phase::Restarting`].
    pub restart_at: Timestamp,
}

/// Event in the life of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// The container's process was started.
    Launched {
        pid: u32,
        at: Timestamp,
        /// Whether a user started the container; otherwise the restart policy did.
        by_user: bool,
    },
    /// The container could not be started.
    LaunchFailed {
        /// Exit status that dockerd reports for the failed start: 126, 127 or 128.
        exit_code: i32,
        error: String,
        at: Timestamp,
        /// Whether the restart policy applies: the policy wanted the start, and the cause may pass.
        may_retry: bool,
        /// Whether another attempt counts against the limit of the policy. A wait for the cluster does not.
        is_counted: bool,
    },
    /// The container's processes were frozen.
    Paused,
    /// The container's processes were thawed.
    Resumed,
    /// A user asked the container to stop.
    StopAsked,
    /// The operation that sent [`Input::StopAsked`] failed, and the container runs on.
    StopWithdrawn,
    /// The container whose network this one shares has started again, in a new network namespace.
    NetworkReplaced,
    /// The container's process exited.
    Ended {
        exit_code: i32,
        oom_killed: bool,
        is_shortage: bool,
        at: Timestamp,
    },
    /// The removal of the container begins.
    RemovalBegun { with_volumes: bool },
    /// The removal of the container failed half-way.
    RemovalFailed { error: String },
}

/// Action that the engine has to carry out after a change of state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Save the container's record to disk.
    Persist,
    /// Release the resources of the run: health checks, execs, shim, network and volumes.
    Release,
    /// Publish the `start` event, and give linked containers the new address.
    AnnounceStart,
    /// Publish the `die` event, and `oom` before it if the memory limit was hit.
    AnnounceExit,
    /// Start the container again after this delay.
    RestartAfter(Duration),
    /// Cancel the pending restart.
    CancelRestart,
    /// Publish the new state to all callers that wait for a change of this container.
    NotifyWaiters {
        /// Whether the container has exited. If so, callers that wait for the next exit are
        /// notified.
        run_ended: bool,
    },
    /// Remove the shim's folder. Skip this command if [`Command::Persist`] has failed, because the
    /// folder then contains the only record of the exit.
    RemoveShimFolder,
    /// Hold the container for late clients during this time, and then remove it.
    RemoveAfter(Duration),
}

/// Commands in the order in which the engine has to carry them out.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[must_use = "a change of state is complete only when its commands are carried out"]
pub struct Commands(Vec<Command>);

impl<const N: usize> From<[Command; N]> for Commands {
    fn from(commands: [Command; N]) -> Self {
        Self(commands.into())
    }
}

impl IntoIterator for Commands {
    type Item = Command;
    type IntoIter = std::vec::IntoIter<Command>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

/// Error for an input that is not possible in the container's phase. The state does not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not possible while the container is {}", phase.into_str())]
pub struct Refusal {
    /// Phase of the container when the input arrived.
    pub phase: Phase,
}

/// Period in the life of the daemon. An exit before or after [`Period::Serving`] does not count
/// against the restart policy. The container starts together with the daemon instead, and its count
/// begins again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Period {
    /// The engine restores its containers.
    Opening,
    /// As [`Period::Opening`], for a container on a network of the cluster. Such a container shows
    /// that it is restarting, and so keeps its addresses.
    WaitingForCluster,
    Serving,
    /// The engine stops all containers.
    Ending,
}

/// The facts besides its state that decide what happens to a container.
#[derive(Debug, Clone, Copy)]
pub struct Context<'a> {
    pub restart: &'a RestartPolicy,
    /// Whether the container is removed when it exits or cannot be started (`docker run --rm`).
    pub auto_remove: bool,
    pub period: Period,
    /// Whether an operation holds the container to restart or remove it after the exit.
    pub is_held: bool,
    /// Whether a client has begun to wait for the container's exit or removal.
    pub is_awaited: bool,
}

impl Context<'_> {
    fn removes(self) -> bool {
        self.auto_remove && !self.is_held
    }

    /// Returns the command for a planned restart; `None` while the engine opens, because it
    /// schedules the restarts once all containers are restored.
    fn schedule(self, delay: Duration) -> Option<Command> {
        match self.period {
            Period::Opening | Period::WaitingForCluster => None,
            Period::Serving | Period::Ending => Some(Command::RestartAfter(delay)),
        }
    }
}

/// Returns whether the restart policy restarts a container that exited with `exit_code` after
/// `restart_count` restarts.
pub fn wants_restart(policy: &RestartPolicy, exit_code: i32, restart_count: u64) -> bool {
    match policy.name.as_str() {
        "always" | "unless-stopped" => true,
        "on-failure" => {
            let limit = u64::try_from(policy.maximum_retry_count).unwrap_or(0);
            exit_code != 0 && (limit == 0 || restart_count < limit)
        }
        _ => false,
    }
}

/// Returns whether the restart policy starts the container together with the daemon. Only `always`
/// starts a container that a user stopped.
pub fn wants_boot(policy: &RestartPolicy, state: &State) -> bool {
    let ran_before = state.started_at != Timestamp::ZERO;
    let wanted = match policy.name.as_str() {
        "always" => true,
        "unless-stopped" => !state.stopped_by_user,
        "on-failure" => {
            !state.stopped_by_user && wants_restart(policy, state.exit_code, state.restart_count)
        }
        _ => false,
    };
    ran_before && wanted && matches!(state.phase, Phase::Exited)
}

/// Returns the delay before the next restart. As in dockerd, the delay begins with 100 ms, doubles
/// with each restart up to one minute, and falls back to 100 ms after a run of ten seconds.
fn next_delay(previous_ms: u64, ran: Duration) -> Duration {
    if previous_ms == 0 || ran >= GOOD_RUN {
        return FIRST_DELAY;
    }
    Duration::from_millis(previous_ms.saturating_mul(2)).min(LONGEST_DELAY)
}

/// Returns the state that follows from an input, and the commands that the engine has to carry out.
///
/// # Errors
/// The input is not possible in the container's phase.
pub fn step(
    state: &State,
    context: Context<'_>,
    input: Input,
) -> Result<(State, Commands), Refusal> {
    let refusal = Refusal { phase: state.phase };
    let mut next = state.clone();
    let commands = match (state.phase, input) {
        (
            Phase::Created | Phase::Exited | Phase::Restarting,
            Input::Launched { pid, at, by_user },
        ) => {
            launched(&mut next, pid, at, by_user);
            Commands::from([Command::Persist, Command::AnnounceStart, NOTIFY])
        }
        (
            Phase::Created | Phase::Exited | Phase::Restarting,
            Input::LaunchFailed {
                exit_code,
                error,
                at,
                may_retry,
                is_counted,
            },
        ) => {
            // As in dockerd, the general code does not hide how the last run has failed.
            if exit_code != START_FAILED || next.exit_code == 0 {
                next.exit_code = exit_code;
            }
            next.error = error;
            launch_failed(&mut next, context, at, may_retry, is_counted)
        }
        (Phase::Running, Input::Paused) => {
            next.phase = Phase::Paused;
            Commands::from([Command::Persist, NOTIFY])
        }
        (Phase::Paused, Input::Resumed) => {
            next.phase = Phase::Running;
            Commands::from([Command::Persist, NOTIFY])
        }
        (Phase::Running | Phase::Paused, Input::StopAsked) => {
            next.stopped_by_user = true;
            Commands::from([Command::Persist])
        }
        (Phase::Running | Phase::Paused, Input::StopWithdrawn) => {
            next.stopped_by_user = false;
            Commands::from([Command::Persist])
        }
        (Phase::Running | Phase::Paused, Input::NetworkReplaced)
            if !state.rejoins_network && !state.stopped_by_user && !context.auto_remove =>
        {
            next.rejoins_network = true;
            Commands::from([Command::Persist])
        }
        (Phase::Restarting, Input::StopAsked) => restart_cancelled(&mut next),
        (
            Phase::Running | Phase::Paused,
            Input::Ended {
                exit_code,
                oom_killed,
                is_shortage,
                at,
            },
        ) => {
            next.oom_killed = oom_killed;
            next.is_shortage = is_shortage;
            ended(&mut next, context, exit_code, at)
        }
        (phase, Input::RemovalBegun { with_volumes }) if !phase.has_process() => {
            removal_begun(&mut next, with_volumes)
        }
        (Phase::Removing, Input::RemovalFailed { error }) => {
            next.phase = Phase::Dead;
            next.error = error;
            Commands::from([Command::Persist, NOTIFY])
        }
        _ => return Err(refusal),
    };
    Ok((next, commands))
}

/// Exit status after a failed start, unless the program is missing or cannot run.
pub(crate) const START_FAILED: i32 = 128;

const NOTIFY: Command = Command::NotifyWaiters { run_ended: false };

fn launched(next: &mut State, pid: u32, at: Timestamp, by_user: bool) {
    next.phase = Phase::Running;
    next.pid = pid;
    next.started_at = at;
    next.exit_code = 0;
    next.oom_killed = false;
    next.is_shortage = false;
    next.stopped_by_user = false;
    next.is_halted = false;
    next.interrupted = false;
    next.rejoins_network = false;
    next.error.clear();
    next.restart_at = Timestamp::ZERO;

    if by_user {
        next.restart_count = 0;
        next.restart_delay_ms = 0;
    }
}

fn restart_cancelled(next: &mut State) -> Commands {
    next.phase = Phase::Exited;
    next.stopped_by_user = true;
    next.restart_at = Timestamp::ZERO;
    // After the last `die`, Compose saw that the container would restart. It waits for another one.
    Commands::from([
        Command::CancelRestart,
        Command::Persist,
        Command::AnnounceExit,
        NOTIFY,
    ])
}

fn launch_failed(
    next: &mut State,
    context: Context<'_>,
    at: Timestamp,
    may_retry: bool,
    is_counted: bool,
) -> Commands {
    if next.phase == Phase::Restarting {
        next.finished_at = at;
    }
    if next.phase != Phase::Created {
        next.phase = Phase::Exited;
    }
    next.pid = 0;
    next.restart_at = Timestamp::ZERO;

    if context.removes() {
        // Do not save the record, because the removal deletes it.
        return Commands::from([NOTIFY, Command::RemoveAfter(Duration::ZERO)]);
    }
    if may_retry && let Some(delay) = plan_restart(next, context.restart, at, Duration::ZERO) {
        next.restart_count += u64::from(is_counted);
        let mut commands = vec![Command::Persist];
        commands.extend(context.schedule(delay));
        commands.push(NOTIFY);
        return Commands(commands);
    }
    Commands::from([Command::Persist, NOTIFY])
}

/// Enters [`Phase::Restarting`] and returns the delay, if the policy wants a restart after a run of this length.
fn plan_restart(
    next: &mut State,
    policy: &RestartPolicy,
    at: Timestamp,
    ran: Duration,
) -> Option<Duration> {
    let is_wanted =
        next.rejoins_network || wants_restart(policy, next.exit_code, next.restart_count);
    if next.stopped_by_user || !is_wanted {
        return None;
    }
    let delay = next_delay(next.restart_delay_ms, ran);
    next.phase = Phase::Restarting;
    next.restart_delay_ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
    next.restart_at = at.after(delay);
    Some(delay)
}

/// As [`plan_restart`], for a restart that counts against the limit of the policy.
fn plan_counted_restart(
    next: &mut State,
    policy: &RestartPolicy,
    at: Timestamp,
    ran: Duration,
) -> Option<Duration> {
    let delay = plan_restart(next, policy, at, ran)?;
    next.restart_count += 1;
    Some(delay)
}

fn ended(next: &mut State, context: Context<'_>, exit_code: i32, at: Timestamp) -> Commands {
    let notify = Command::NotifyWaiters { run_ended: true };
    next.pid = 0;
    next.exit_code = exit_code;
    next.finished_at = at;

    if let Some(delay) = plan_restart_after_exit(next, context) {
        let mut commands = vec![Command::Release, Command::Persist, Command::AnnounceExit];
        commands.extend(context.schedule(delay));
        commands.extend([notify, Command::RemoveShimFolder]);
        return Commands(commands);
    }

    next.phase = Phase::Exited;
    next.restart_delay_ms = 0;
    next.rejoins_network = false;
    if context.removes() {
        // Do not save the record, because the removal deletes it. If the daemon dies before the
        // removal, the next daemon reads the exit from the shim's folder.
        return Commands::from([
            Command::Release,
            Command::AnnounceExit,
            notify,
            Command::RemoveAfter(removal_delay(next, context)),
        ]);
    }
    Commands::from([
        Command::Release,
        Command::Persist,
        Command::AnnounceExit,
        notify,
        Command::RemoveShimFolder,
    ])
}

/// As [`plan_restart`], with the rules of the daemon's [`Period`].
fn plan_restart_after_exit(next: &mut State, context: Context<'_>) -> Option<Duration> {
    let at = next.finished_at;
    let ran = at.since(next.started_at);
    if context.period != Period::Serving {
        next.restart_count = 0;
        next.interrupted |= context.period == Period::Ending;
    }

    match context.period {
        Period::Opening | Period::Ending => None,
        Period::WaitingForCluster => plan_restart(next, context.restart, at, ran),
        Period::Serving if next.rejoins_network => plan_restart(next, context.restart, at, ran),
        Period::Serving => plan_counted_restart(next, context.restart, at, ran),
    }
}

/// Returns the time for which a container with `--rm` stays after its exit. Docker's Python SDK
/// asks for the output and the exit status only after the start, and relies on dockerd being slow.
fn removal_delay(state: &State, context: Context<'_>) -> Duration {
    if state.stopped_by_user || context.is_awaited || context.period != Period::Serving {
        return Duration::ZERO;
    }
    SHORTEST_LIFE.saturating_sub(state.finished_at.since(state.started_at))
}

fn removal_begun(next: &mut State, with_volumes: bool) -> Commands {
    next.removes_volumes = with_volumes;
    // The previous daemon died during the removal, and this daemon finishes it.
    if next.phase == Phase::Removing {
        return Commands::default();
    }

    next.phase = Phase::Removing;
    next.restart_at = Timestamp::ZERO;
    // Do not save the record here. The removal deletes the record, or saves it first if anonymous
    // volumes have to be removed as well.
    Commands::from([Command::CancelRestart])
}

/// Default time between the stop signal and SIGKILL, in seconds.
pub(crate) const GRACE_S: i64 = 10;

/// Converts a grace period in seconds to a duration. Returns `None`, which means no limit, for a
/// negative number.
pub(crate) fn grace(seconds: i64) -> Option<Duration> {
    u64::try_from(seconds).ok().map(Duration::from_secs)
}

#[cfg(test)]
mod tests;
