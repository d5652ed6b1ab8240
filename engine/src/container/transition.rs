//! Changes of a container's state: every input goes through [`apply`], which carries out the
//! commands that the state machine returns.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use shoal_model::RestartPolicy;

use super::instance::Container;
use super::lifecycle::{self, Command, Commands, Input, Phase, Refusal, State};
use super::{end, links, network, remove, start};
use crate::engine::Inner;

/// Time after its start for which a container with `--rm` exists at least, unless a client waits for it.
const SHORTEST_LIFE: Duration = Duration::from_millis(500);

/// Applies an input to the container's state machine and carries out the resulting commands in
/// order. Returns the phase that the input led to.
///
/// The caller holds [`Container::operation`], so that no other operation sees a half-finished
/// change. The exception is [`Input::StopAsked`]: a stop must not wait for the operation that it
/// cancels, and the commands of a stop need no lock.
pub(crate) async fn apply(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    input: Input,
) -> Result<Phase, Refusal> {
    // A container that has to wait for its cluster shows that it is restarting, and keeps its addresses.
    let waits =
        !inner.boots.is_closed() && network::joins_cluster(inner, &container.record().clone());
    let period = || match Period::of(inner) {
        Period::Opening if waits => Period::WaitingForCluster,
        period => period,
    };
    let has_ended = matches!(input, Input::Ended { .. });
    let (phase, commands) = container.step(input, period)?;
    let mut saved = true;
    for command in commands {
        match command {
            Command::Persist => saved = container.store().await,
            Command::Release => end::release(inner, container).await,
            Command::AnnounceStart => {
                links::tell_dependents(inner, container);
                super::tell(inner, container, "start", &[]);
            }
            Command::AnnounceExit => end::announce(inner, container),
            // `restore::resume` schedules the restart when all containers are restored.
            Command::RestartAfter(_) if !inner.boots.is_closed() => {}
            Command::RestartAfter(delay) => start::restart_after(inner, container, delay),
            Command::CancelRestart => {
                container.set_restart_timer(None);
                // Notify the cluster, because the container no longer needs its addresses on
                // cluster networks.
                inner.cluster.poke();
            }
            Command::NotifyWaiters { run_ended } => container.notify(run_ended),
            // The exit could not be saved in the container's record, for example on a full disk.
            // Keep the shim's record of the exit, so that the next daemon can read it.
            Command::RemoveShimFolder if !saved => {}
            Command::RemoveShimFolder => {
                remove::remove_folder_soon(inner, inner.shim_folder(&container.id)).await;
            }
            Command::Remove => {
                if has_ended {
                    await_late_client(inner, container).await;
                }
                let _logged_by_finish = remove::finish(inner, container, true).await;
            }
        }
    }
    Ok(phase)
}

/// Delays the automatic removal of a container that has ended right after its start. Docker's Python SDK asks for
/// the output and the exit status only after the start, and relies on dockerd being slow.
async fn await_late_client(inner: &Inner, container: &Container) {
    let rest = rest_of_life(&container.record().state);
    let is_awaited = container.is_awaited.load(Ordering::Relaxed);
    if !rest.is_zero() && !is_awaited && Period::of(inner) == Period::Serving {
        let _hold = container.holds.for_client(rest);
        container.holds.wait_for_clients().await;
    }
}

fn rest_of_life(state: &State) -> Duration {
    if state.stopped_by_user {
        return Duration::ZERO;
    }
    SHORTEST_LIFE.saturating_sub(state.finished_at.since(state.started_at))
}

/// Period in the life of the engine. An exit before or after [`Period::Serving`] does not count against the
/// restart policy. The container starts together with the daemon instead, and its count begins again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Period {
    Opening,
    /// As [`Period::Opening`], for a container on a network of the cluster.
    WaitingForCluster,
    Serving,
    /// The engine stops all containers.
    Ending,
}

impl Period {
    fn of(inner: &Inner) -> Self {
        if inner.ending.is_cancelled() {
            Self::Ending
        } else if inner.boots.is_closed() {
            Self::Serving
        } else {
            Self::Opening
        }
    }
}

impl Container {
    /// Changes the state in memory. Only [`apply`] may call this method, because only `apply`
    /// carries out the commands.
    fn step(
        &self,
        input: Input,
        period: impl FnOnce() -> Period,
    ) -> Result<(Phase, Commands), Refusal> {
        let mut record = self.record();
        // Asked under the lock of the record, so that `restore::resume` cannot miss this exit.
        let period = matches!(input, Input::Ended { .. }).then(period);
        let is_excused = period.is_some_and(|period| period != Period::Serving);
        if is_excused {
            record.state.restart_count = 0;
        }
        let never = RestartPolicy::default();
        let mut wishes = record.wishes();
        if matches!(period, Some(Period::Opening | Period::Ending)) {
            wishes.restart = &never;
        }
        wishes.auto_remove &= !self.holds.has_operation();
        let (state, commands) = lifecycle::step(&record.state, wishes, input)?;
        record.state = state;
        if is_excused {
            record.state.restart_count = 0;
            record.state.interrupted = period == Some(Period::Ending);
        }
        Ok((record.state.phase, commands))
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use shoal_proto::time::Timestamp;

    use super::super::record::tests::record;
    use super::*;

    #[test]
    fn a_kept_container_survives_its_exit_and_its_record_keeps_the_users_setting() {
        let mut subject = record(&"3".repeat(64), "c");
        subject.host_config.auto_remove = true;
        let container = Container::new(subject, PathBuf::from("/nowhere"));
        let at = Timestamp::from_seconds(5);
        let launched = Input::Launched {
            pid: 7,
            at,
            by_user: true,
        };
        let removes_itself = || {
            let ended = Input::Ended {
                exit_code: 0,
                oom_killed: false,
                at,
            };
            let (_, commands) = container.step(ended, || Period::Serving).unwrap();
            commands
                .into_iter()
                .any(|command| command == Command::Remove)
        };

        let (phase, _) = container
            .step(launched.clone(), || Period::Serving)
            .unwrap();
        assert_eq!(phase, Phase::Running);
        let hold = container.holds.for_operation();
        assert!(!removes_itself());
        assert!(container.record().host_config.auto_remove);

        drop(hold);
        container
            .step(launched, || Period::Serving)
            .map(drop)
            .unwrap();
        assert!(removes_itself());
    }

    #[test]
    fn only_a_short_run_that_ended_by_itself_delays_the_removal() {
        let rest = |millis, stopped_by_user| {
            let state = State {
                finished_at: Timestamp::ZERO.after(Duration::from_millis(millis)),
                stopped_by_user,
                ..State::default()
            };
            rest_of_life(&state).as_millis()
        };
        assert_eq!(
            [rest(20, false), rest(20, true), rest(900, false)],
            [480, 0, 0]
        );
    }
}
