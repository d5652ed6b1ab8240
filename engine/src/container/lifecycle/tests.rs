use proptest::prelude::*;

use super::*;

fn policy(name: &str, limit: i64) -> RestartPolicy {
    RestartPolicy {
        name: name.to_owned(),
        maximum_retry_count: limit,
    }
}

const REMOVAL: Input = Input::RemovalBegun { with_volumes: true };
const PERIODS: [Period; 4] = [
    Period::Opening,
    Period::WaitingForCluster,
    Period::Serving,
    Period::Ending,
];

fn during(period: Period, restart: &RestartPolicy) -> Context<'_> {
    Context {
        restart,
        auto_remove: false,
        period,
        is_held: false,
        is_awaited: false,
    }
}

fn with_auto_remove(restart: &RestartPolicy) -> Context<'_> {
    Context {
        auto_remove: true,
        ..during(Period::Serving, restart)
    }
}

fn run_in(state: &State, context: Context<'_>, input: Input) -> (State, Vec<Command>) {
    let (state, commands) = step(state, context, input).expect("fits");
    (state, commands.0)
}

fn run(state: &State, restart: &RestartPolicy, input: Input) -> (State, Vec<Command>) {
    run_in(state, during(Period::Serving, restart), input)
}

fn run_removed_automatically(state: &State, input: Input) -> (State, Vec<Command>) {
    run_in(state, with_auto_remove(&policy("no", 0)), input)
}

fn removal_delay_ms(commands: &[Command]) -> Option<u128> {
    commands.iter().find_map(|command| match command {
        Command::RemoveAfter(delay) => Some(delay.as_millis()),
        _ => None,
    })
}

fn launch_failed_with(exit_code: i32) -> Input {
    Input::LaunchFailed {
        exit_code,
        error: "nope".to_owned(),
        at: Timestamp::from_seconds(5),
        may_retry: false,
        is_counted: true,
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
            is_counted: true,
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

#[test]
fn a_wait_for_the_cluster_uses_up_no_attempts() {
    let failed = Input::LaunchFailed {
        exit_code: START_FAILED,
        error: "no manager".to_owned(),
        at: Timestamp::from_seconds(5),
        may_retry: true,
        is_counted: false,
    };
    let mut state = State {
        phase: Phase::Exited,
        ..State::default()
    };
    for _ in 0..3 {
        state = run(&state, &policy("on-failure", 1), failed.clone()).0;
        assert_eq!((state.phase, state.restart_count), (Phase::Restarting, 0));
    }
    assert_eq!(state.restart_delay_ms, 400);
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
        is_shortage: false,
        at,
    }
}

#[test]
fn a_sidecar_starts_once_more_for_a_new_network() {
    let never = policy("no", 0);
    let exit = || end(0, Timestamp::from_seconds(30));
    let (marked, _) = run(&running(10), &never, Input::NetworkReplaced);
    let (waiting, commands) = run(&marked, &never, exit());
    assert_eq!(
        (waiting.phase, waiting.restart_count),
        (Phase::Restarting, 0)
    );
    assert!(commands.contains(&Command::RestartAfter(FIRST_DELAY)));

    let launched = Input::Launched {
        pid: 8,
        at: Timestamp::from_seconds(20),
        by_user: false,
    };
    let (rejoined, _) = run(&waiting, &never, launched);
    let (stopped, _) = run(&marked, &never, Input::StopAsked);
    for state in [rejoined, stopped] {
        assert_eq!(run(&state, &never, exit()).0.phase, Phase::Exited);
    }

    let once = with_auto_remove(&never);
    assert!(step(&running(10), once, Input::NetworkReplaced).is_err());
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
            Command::RemoveAfter(Duration::ZERO),
        ]
    );
}

#[test]
fn a_failed_start_removes_the_container_if_the_user_asked_for_it() {
    let (_, commands) = run_removed_automatically(&State::default(), launch_failed_with(127));
    assert_eq!(commands, [NOTIFY, Command::RemoveAfter(Duration::ZERO)]);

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
    let (removing, commands) = run(&restarting, &always, REMOVAL);
    assert_eq!(removing.phase, Phase::Removing);
    assert!(removing.removes_volumes);
    assert_eq!(commands, [Command::CancelRestart]);
    let (_, commands) = run(&removing, &always, REMOVAL);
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
    let no = policy("no", 0);
    let context = during(Period::Serving, &no);
    assert_eq!(
        step(&running(1), context, REMOVAL),
        Err(Refusal {
            phase: Phase::Running
        })
    );
}

#[test]
fn only_an_exit_while_the_daemon_serves_counts_and_schedules_a_restart() {
    let always = policy("always", 0);
    let before = State {
        restart_count: 2,
        ..running(1)
    };
    for (period, phase, count) in [
        (Period::Opening, Phase::Exited, 0),
        (Period::WaitingForCluster, Phase::Restarting, 0),
        (Period::Serving, Phase::Restarting, 3),
        (Period::Ending, Phase::Exited, 0),
    ] {
        let exit = end(1, Timestamp::from_seconds(2));
        let (state, commands) = run_in(&before, during(period, &always), exit);
        assert_eq!((state.phase, state.restart_count), (phase, count));
        assert_eq!(state.interrupted, period == Period::Ending);
        assert_eq!(wants_boot(&always, &state), phase == Phase::Exited);

        let schedules = commands.contains(&Command::RestartAfter(FIRST_DELAY));
        assert_eq!(schedules, period == Period::Serving);
    }
}

#[test]
fn a_new_daemon_restarts_a_container_that_had_used_up_its_retries() {
    let twice = policy("on-failure", 2);
    let before = State {
        restart_count: 2,
        ..running(1)
    };
    for period in PERIODS {
        let exit = end(1, Timestamp::from_seconds(2));
        let (state, _) = run_in(&before, during(period, &twice), exit);
        let returns = state.phase == Phase::Restarting || wants_boot(&twice, &state);
        assert_eq!(returns, period != Period::Serving, "{period:?}");
    }
}

#[test]
fn a_held_container_is_saved_instead_of_removed() {
    let no = policy("no", 0);
    let held = Context {
        is_held: true,
        ..with_auto_remove(&no)
    };
    for (state, input) in [
        (running(1), end(0, Timestamp::from_seconds(2))),
        (State::default(), launch_failed_with(127)),
    ] {
        let (_, commands) = run_in(&state, held, input);
        assert!(commands.contains(&Command::Persist));
        assert_eq!(removal_delay_ms(&commands), None);
    }
}

#[test]
fn only_a_short_run_that_ended_by_itself_delays_the_removal() {
    for (ran_ms, stopped_by_user, delay_ms) in [(20, false, 480), (20, true, 0), (900, false, 0)] {
        let state = State {
            stopped_by_user,
            ..running(1)
        };
        let at = state.started_at.after(Duration::from_millis(ran_ms));
        let (_, commands) = run_removed_automatically(&state, end(0, at));
        assert_eq!(removal_delay_ms(&commands), Some(delay_ms));
    }
}

#[test]
fn a_removal_is_not_delayed_if_no_late_client_is_expected() {
    let no = policy("no", 0);
    for (period, is_awaited) in [
        (Period::Serving, true),
        (Period::Opening, false),
        (Period::WaitingForCluster, false),
        (Period::Ending, false),
    ] {
        let context = Context {
            period,
            is_awaited,
            ..with_auto_remove(&no)
        };
        let (_, commands) = run_in(&running(1), context, end(0, Timestamp::from_seconds(1)));
        assert_eq!(removal_delay_ms(&commands), Some(0), "{period:?}");
    }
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
            may_retry,
            is_counted: true
        }),
        Just(Input::Paused),
        Just(Input::Resumed),
        Just(Input::StopAsked),
        Just(Input::StopWithdrawn),
        Just(Input::NetworkReplaced),
        (0i32..3, any::<bool>(), at).prop_map(|(exit_code, oom_killed, at)| Input::Ended {
            exit_code,
            oom_killed,
            is_shortage: false,
            at
        }),
        Just(REMOVAL),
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
        period in prop::sample::select(PERIODS.to_vec()),
        auto_remove: bool,
        is_held: bool,
    ) {
        let restart = policy(name, 3);
        let mut state = State::default();
        for input in inputs {
            let before = state.clone();
            let context = Context { auto_remove, is_held, ..during(period, &restart) };
            let Ok((next, Commands(commands))) = step(&state, context, input) else { continue };
            prop_assert_eq!(next.pid != 0, next.phase.has_process());
            let restarts = next.phase == Phase::Restarting;
            prop_assert_eq!(next.restart_at != Timestamp::ZERO, restarts);
            // The record is not saved before a removal, because the removal deletes it.
            let removes = next.phase == Phase::Removing || removal_delay_ms(&commands).is_some();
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
