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

use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_proto::time::Timestamp;

use shoal_model::RestartPolicy;

/// Delay before the first restart by the restart policy.
const FIRST_DELAY: Duration = Duration::from_millis(100);
/// Longest delay between two restarts by the restart policy.
const LONGEST_DELAY: Duration = Duration::from_secs(60);
/// A run of at least this duration resets the restart delay to [`FIRST_DELAY`].
const GOOD_RUN: Duration = Duration::from_secs(10);

/// Phase of a container's life, with the names that Docker uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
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
    /// Returns the name of the phase in Docker's API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Restarting => "restarting",
            Self::Removing => "removing",
            Self::Exited => "exited",
            Self::Dead => "dead",
        }
    }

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
    /// Whether the kernel killed a process of the last run because of the memory limit.
    pub oom_killed: bool,
    /// Error of the last failed start or removal; empty if there was none.
    pub error: String,
    /// Time of the last start.
    pub started_at: Timestamp,
    /// Time of the last exit.
    pub finished_at: Timestamp,
    /// Whether a user has asked the container to stop since its last start.
    pub stopped_by_user: bool,
    /// Whether the last run ended because the daemon stopped all containers.
    pub interrupted: bool,
    /// Whether the removal that has begun includes the anonymous volumes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub removes_volumes: bool,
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
        /// Whether the failure counts as a crash: the restart policy tried the start, and the cause may pass.
        may_retry: bool,
    },
    /// The container's processes were frozen.
    Paused,
    /// The container's processes were thawed.
    Resumed,
    /// A user asked the container to stop.
    StopAsked,
    /// The operation that sent [`Input::StopAsked`] failed, and the container runs on.
    StopWithdrawn,
    /// The container's process exited.
    Ended {
        exit_code: i32,
        oom_killed: bool,
        at: Timestamp,
    },
    /// The removal of the container begins.
    RemovalBegun,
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
    /// Remove the container.
    Remove,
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
#[error("not possible while the container is {}", phase.as_str())]
pub struct Refusal {
    /// Phase of the container when the input arrived.
    pub phase: Phase,
}

/// The user's settings for what happens after the container exits.
#[derive(Debug, Clone, Copy)]
pub struct Wishes<'a> {
    pub restart: &'a RestartPolicy,
    /// Whether the container is removed when it exits or cannot be started (`docker run --rm`).
    pub auto_remove: bool,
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
pub fn step(state: &State, wishes: Wishes<'_>, input: Input) -> Result<(State, Commands), Refusal> {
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
            },
        ) => {
            // As in dockerd, the general code does not hide how the last run has failed.
            if exit_code != START_FAILED || next.exit_code == 0 {
                next.exit_code = exit_code;
            }
            next.error = error;
            launch_failed(&mut next, wishes, at, may_retry)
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
        (Phase::Restarting, Input::StopAsked) => {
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
        (
            Phase::Running | Phase::Paused,
            Input::Ended {
                exit_code,
                oom_killed,
                at,
            },
        ) => ended(&mut next, wishes, exit_code, oom_killed, at),
        (Phase::Created | Phase::Exited | Phase::Restarting | Phase::Dead, Input::RemovalBegun) => {
            next.phase = Phase::Removing;
            next.restart_at = Timestamp::ZERO;
            // Do not save the record here. The removal deletes the record, or saves it first if
            // anonymous volumes have to be removed as well.
            Commands::from([Command::CancelRestart])
        }
        // The previous daemon died during the removal, and this daemon finishes it.
        (Phase::Removing, Input::RemovalBegun) => Commands::default(),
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
pub(super) const START_FAILED: i32 = 128;

const NOTIFY: Command = Command::NotifyWaiters { run_ended: false };

fn launched(next: &mut State, pid: u32, at: Timestamp, by_user: bool) {
    next.phase = Phase::Running;
    next.pid = pid;
    next.started_at = at;
    next.exit_code = 0;
    next.oom_killed = false;
    next.stopped_by_user = false;
    next.interrupted = false;
    next.error.clear();
    next.restart_at = Timestamp::ZERO;

    if by_user {
        next.restart_count = 0;
        next.restart_delay_ms = 0;
    }
}

fn launch_failed(next: &mut State, wishes: Wishes<'_>, at: Timestamp, may_retry: bool) -> Commands {
    if next.phase == Phase::Restarting {
        next.finished_at = at;
    }
    if next.phase != Phase::Created {
        next.phase = Phase::Exited;
    }
    next.pid = 0;
    next.restart_at = Timestamp::ZERO;

    if wishes.auto_remove {
        // Do not save the record, because the removal deletes it.
        return Commands::from([NOTIFY, Command::Remove]);
    }
    if may_retry && let Some(delay) = plan_restart(next, wishes.restart, at, Duration::ZERO) {
        return Commands::from([Command::Persist, Command::RestartAfter(delay), NOTIFY]);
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
    if next.stopped_by_user || !wants_restart(policy, next.exit_code, next.restart_count) {
        return None;
    }
    let delay = next_delay(next.restart_delay_ms, ran);
    next.phase = Phase::Restarting;
    next.restart_count += 1;
    next.restart_delay_ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
    next.restart_at = at.after(delay);
    Some(delay)
}

fn ended(
    next: &mut State,
    wishes: Wishes<'_>,
    exit_code: i32,
    oom_killed: bool,
    at: Timestamp,
) -> Commands {
    let ran = at.since(next.started_at);
    let notify = Command::NotifyWaiters { run_ended: true };
    next.pid = 0;
    next.exit_code = exit_code;
    next.oom_killed = oom_killed;
    next.finished_at = at;

    if let Some(delay) = plan_restart(next, wishes.restart, at, ran) {
        return Commands::from([
            Command::Release,
            Command::Persist,
            Command::AnnounceExit,
            Command::RestartAfter(delay),
            notify,
            Command::RemoveShimFolder,
        ]);
    }

    next.phase = Phase::Exited;
    next.restart_delay_ms = 0;
    if wishes.auto_remove {
        // Do not save the record, because the removal deletes it. If the daemon dies before the
        // removal, the next daemon reads the exit from the shim's folder.
        return Commands::from([
            Command::Release,
            Command::AnnounceExit,
            notify,
            Command::Remove,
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn policy(name: &str, limit: i64) -> RestartPolicy {
        RestartPolicy {
            name: name.to_owned(),
            maximum_retry_count: limit,
        }
    }

    fn run(state: &State, restart: &RestartPolicy, input: Input) -> (State, Vec<Command>) {
        let wishes = Wishes {
            restart,
            auto_remove: false,
        };
        let (state, commands) = step(state, wishes, input).expect("fits");
        (state, commands.0)
    }

    fn run_removed_automatically(state: &State, input: Input) -> (State, Vec<Command>) {
        let wishes = Wishes {
            restart: &policy("no", 0),
            auto_remove: true,
        };
        let (state, commands) = step(state, wishes, input).expect("fits");
        (state, commands.0)
    }

    fn launch_failed_with(exit_code: i32) -> Input {
        Input::LaunchFailed {
            exit_code,
            error: "nope".to_owned(),
            at: Timestamp::from_seconds(5),
            may_retry: false,
        }
    }

    #[test]
    fn a_failed_start_keeps_the_code_of_a_failed_run() {
        for (before, of_start, after) in [(0, 128, 128), (137, 128, 137), (137, 127, 127)] {
            let stopped = State {
                phase: Phase::Exited,
                exit_code: before,
                ..State::default()
            };
            let (state, _) = run(&stopped, &policy("no", 0), launch_failed_with(of_start));
            assert_eq!(state.exit_code, after);
        }
    }

    #[test]
    fn the_policy_repeats_a_start_whose_failure_may_pass() {
        let after = |state: &State, restart: &RestartPolicy, may_retry| {
            let failed = Input::LaunchFailed {
                exit_code: 127,
                error: "nope".to_owned(),
                at: Timestamp::from_seconds(5),
                may_retry,
            };
            run(state, restart, failed)
        };
        let always = policy("always", 0);
        let waiting = State {
            phase: Phase::Restarting,
            restart_count: 2,
            restart_delay_ms: 200,
            ..State::default()
        };

        let (state, commands) = after(&waiting, &always, true);
        assert_eq!((state.phase, state.restart_count), (Phase::Restarting, 3));
        assert_eq!((state.exit_code, state.error.as_str()), (127, "nope"));
        assert!(commands.contains(&Command::RestartAfter(Duration::from_millis(400))));

        let (stopped, _) = run(&waiting, &always, Input::StopAsked);
        for (state, _) in [
            after(&waiting, &always, false),
            after(&waiting, &policy("on-failure", 2), true),
            after(&stopped, &always, true),
        ] {
            assert_eq!(state.phase, Phase::Exited);
        }
    }

    fn running(at: i64) -> State {
        let launched = Input::Launched {
            pid: 7,
            at: Timestamp::from_seconds(at),
            by_user: true,
        };
        run(&State::default(), &policy("no", 0), launched).0
    }

    fn end(code: i32, at: Timestamp) -> Input {
        Input::Ended {
            exit_code: code,
            oom_killed: false,
            at,
        }
    }

    #[test]
    fn plain_life() {
        let state = running(10);
        assert_eq!((state.phase, state.pid), (Phase::Running, 7));
        let (state, commands) = run(
            &state,
            &policy("no", 0),
            end(3, Timestamp::from_seconds(12)),
        );
        assert_eq!(
            (state.phase, state.exit_code, state.pid),
            (Phase::Exited, 3, 0)
        );
        assert_eq!(
            commands,
            [
                Command::Release,
                Command::Persist,
                Command::AnnounceExit,
                Command::NotifyWaiters { run_ended: true },
                Command::RemoveShimFolder,
            ]
        );
    }

    #[test]
    fn an_exit_removes_the_container_after_the_waiters_know() {
        let ended = end(0, Timestamp::from_seconds(2));
        let (state, commands) = run_removed_automatically(&running(1), ended);
        assert_eq!(state.phase, Phase::Exited);
        assert_eq!(
            commands,
            [
                Command::Release,
                Command::AnnounceExit,
                Command::NotifyWaiters { run_ended: true },
                Command::Remove,
            ]
        );
    }

    #[test]
    fn a_failed_start_removes_the_container_if_the_user_asked_for_it() {
        let (_, commands) = run_removed_automatically(&State::default(), launch_failed_with(127));
        assert_eq!(commands, [NOTIFY, Command::Remove]);

        let (_, commands) = run(&State::default(), &policy("no", 0), launch_failed_with(127));
        assert_eq!(commands, [Command::Persist, NOTIFY]);
    }

    #[test]
    fn a_start_is_saved_before_it_is_announced() {
        let launched = Input::Launched {
            pid: 7,
            at: Timestamp::from_seconds(1),
            by_user: true,
        };
        let (_, commands) = run(&State::default(), &policy("no", 0), launched);
        assert_eq!(commands, [Command::Persist, Command::AnnounceStart, NOTIFY]);
    }

    #[test]
    fn pausing_and_resuming_are_saved() {
        let no = policy("no", 0);
        let (paused, commands) = run(&running(1), &no, Input::Paused);
        assert_eq!(commands, [Command::Persist, NOTIFY]);
        let (resumed, commands) = run(&paused, &no, Input::Resumed);
        assert_eq!(commands, [Command::Persist, NOTIFY]);
        assert_eq!(resumed, running(1));
    }

    #[test]
    fn a_stop_of_a_running_container_is_saved_and_can_be_withdrawn() {
        let always = policy("always", 0);
        let (asked, commands) = run(&running(1), &always, Input::StopAsked);
        assert_eq!(commands, [Command::Persist]);
        let (withdrawn, commands) = run(&asked, &always, Input::StopWithdrawn);
        assert_eq!(commands, [Command::Persist]);
        let (state, _) = run(&withdrawn, &always, end(1, Timestamp::from_seconds(2)));
        assert_eq!(state.phase, Phase::Restarting);
    }

    #[test]
    fn a_removal_cancels_the_restart_and_leaves_the_record_to_the_removal() {
        let always = policy("always", 0);
        let (restarting, _) = run(&running(1), &always, end(1, Timestamp::from_seconds(2)));
        let (removing, commands) = run(&restarting, &always, Input::RemovalBegun);
        assert_eq!(removing.phase, Phase::Removing);
        assert_eq!(commands, [Command::CancelRestart]);
        let (_, commands) = run(&removing, &always, Input::RemovalBegun);
        assert_eq!(commands, [], "a removal that a new daemon finishes");

        let failed = Input::RemovalFailed {
            error: "busy".to_owned(),
        };
        let (dead, commands) = run(&removing, &always, failed);
        assert_eq!(dead.phase, Phase::Dead);
        assert_eq!(commands, [Command::Persist, NOTIFY]);
    }

    #[test]
    fn pauses_double_up_to_a_minute_and_reset_after_a_good_run() {
        let always = policy("always", 0);
        let mut state = running(1);
        let mut delays = Vec::new();
        for _ in 0..12 {
            let at = state.started_at.after(Duration::from_secs(1));
            let (restarting, commands) = run(&state, &always, end(1, at));
            let restart = |command: &Command| match command {
                Command::RestartAfter(delay) => Some(*delay),
                _ => None,
            };
            let delay = commands.iter().find_map(restart).expect("a restart");
            delays.push(delay.as_millis());
            let launched = Input::Launched {
                pid: 8,
                at: restarting.restart_at,
                by_user: false,
            };
            state = run(&restarting, &always, launched).0;
        }
        assert_eq!(delays[..5], [100, 200, 400, 800, 1600]);
        assert_eq!(delays[10..], [60_000, 60_000]);
        let (state, _) = run(
            &state,
            &always,
            end(1, state.started_at.after(Duration::from_secs(11))),
        );
        assert_eq!((state.restart_delay_ms, state.restart_count), (100, 13));
    }

    #[test]
    fn on_failure_counts() {
        let twice = policy("on-failure", 2);
        let mut state = running(1);
        for expected in [Phase::Restarting, Phase::Restarting, Phase::Exited] {
            let (next, _) = run(&state, &twice, end(1, Timestamp::from_seconds(2)));
            assert_eq!(next.phase, expected);
            if expected == Phase::Restarting {
                let launched = Input::Launched {
                    pid: 9,
                    at: Timestamp::from_seconds(2),
                    by_user: false,
                };
                state = run(&next, &twice, launched).0;
            }
        }
        assert_eq!(
            run(&running(1), &twice, end(0, Timestamp::from_seconds(2)))
                .0
                .phase,
            Phase::Exited
        );
    }

    #[test]
    fn a_stop_beats_the_policy() {
        let always = policy("always", 0);
        let (state, _) = run(&running(1), &always, Input::StopAsked);
        let (state, _) = run(&state, &always, end(143, Timestamp::from_seconds(3)));
        assert_eq!(state.phase, Phase::Exited);
        assert!(
            wants_boot(&always, &state),
            "always comes back with the daemon"
        );
        assert!(!wants_boot(&policy("unless-stopped", 0), &state));
        assert!(!wants_boot(&always, &State::default()), "never started");
    }

    #[test]
    fn a_stop_while_restarting_cancels() {
        let always = policy("always", 0);
        let (state, _) = run(&running(1), &always, end(1, Timestamp::from_seconds(2)));
        let (state, commands) = run(&state, &always, Input::StopAsked);
        assert_eq!(state.phase, Phase::Exited);
        assert_eq!(
            commands,
            [
                Command::CancelRestart,
                Command::Persist,
                Command::AnnounceExit,
                NOTIFY
            ]
        );
    }

    #[test]
    fn failed_first_launch_stays_created() {
        let failed = launch_failed_with(127);
        let (state, _) = run(&State::default(), &policy("no", 0), failed);
        assert_eq!(
            (state.phase, state.exit_code, state.error.as_str()),
            (Phase::Created, 127, "nope")
        );
    }

    #[test]
    fn running_containers_are_not_removed() {
        let wishes = Wishes {
            restart: &policy("no", 0),
            auto_remove: false,
        };
        assert_eq!(
            step(&running(1), wishes, Input::RemovalBegun),
            Err(Refusal {
                phase: Phase::Running
            })
        );
    }

    fn any_input() -> impl Strategy<Value = Input> {
        let at = (0i64..1_000_000_000_000).prop_map(Timestamp);
        prop_oneof![
            (1u32..99, at.clone(), any::<bool>()).prop_map(|(pid, at, by_user)| Input::Launched {
                pid,
                at,
                by_user
            }),
            (at.clone(), any::<bool>()).prop_map(|(at, may_retry)| Input::LaunchFailed {
                exit_code: 127,
                error: "e".to_owned(),
                at,
                may_retry
            }),
            Just(Input::Paused),
            Just(Input::Resumed),
            Just(Input::StopAsked),
            Just(Input::StopWithdrawn),
            (0i32..3, any::<bool>(), at).prop_map(|(exit_code, oom_killed, at)| Input::Ended {
                exit_code,
                oom_killed,
                at
            }),
            Just(Input::RemovalBegun),
            Just(Input::RemovalFailed {
                error: "e".to_owned()
            }),
        ]
    }

    proptest! {
        #[test]
        fn every_life_keeps_the_invariants(
            inputs in prop::collection::vec(any_input(), 0..60),
            name in prop::sample::select(vec!["no", "always", "on-failure", "unless-stopped"]),
            auto_remove: bool,
        ) {
            let restart = policy(name, 3);
            let mut state = State::default();
            for input in inputs {
                let before = state.clone();
                let wishes = Wishes { restart: &restart, auto_remove };
                let Ok((next, Commands(commands))) = step(&state, wishes, input) else { continue };
                prop_assert_eq!(next.pid != 0, next.phase.has_process());
                let restarts = next.phase == Phase::Restarting;
                prop_assert_eq!(next.restart_at != Timestamp::ZERO, restarts);
                // The record is not saved before a removal, because the removal deletes it.
                let removes = next.phase == Phase::Removing || commands.contains(&Command::Remove);
                let saves = removes || commands.contains(&Command::Persist);
                prop_assert!(next == before || saves, "unsaved change");
                let lost_process = before.phase.has_process() && !next.phase.has_process();
                prop_assert_eq!(lost_process, commands.contains(&Command::Release));
                let shown_before = (before.phase, before.exit_code, &before.error);
                let is_new = shown_before != (next.phase, next.exit_code, &next.error);
                let notify = Command::NotifyWaiters { run_ended: lost_process };
                let notifies = next.phase == Phase::Removing || commands.contains(&notify);
                prop_assert!(notifies || !is_new, "a change that waiters do not see");
                prop_assert!(next.restart_delay_ms <= 60_000);
                state = next;
            }
        }
    }
}
