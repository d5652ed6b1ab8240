//! Changes of a container's state: every input goes through [`apply`], which carries out the
//! commands that the state machine returns.
//!
//! An exit that the daemon causes, or finds at its start, is no failure. The container starts together
//! with the daemon, and no restart begins before all containers are restored.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{end, remove, start};
use crate::container::instance::Container;
use crate::container::lifecycle::{
    self, Command, Commands, Context, Input, Period, Phase, Refusal,
};
use crate::container::network::{self, links};
use crate::container::tell;
use crate::engine::Inner;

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
    let waits_for_cluster =
        !inner.boots.is_closed() && network::joins_cluster(inner, &container.record().clone());
    let (phase, commands) = container.step(input, || period(inner, waits_for_cluster))?;

    let mut saved = true;
    for command in commands {
        match command {
            Command::Persist => saved = container.store().await,
            Command::Release => end::release(inner, container).await,
            Command::AnnounceStart => {
                links::tell_dependents(inner, container);
                tell(inner, container, "start", &[]);
            }
            Command::AnnounceExit => end::announce(inner, container),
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
                remove::remove_folder_soon(inner.shim_folder(&container.id)).await;
            }
            Command::RemoveAfter(delay) => {
                let _late_client = container.holds.for_client(delay);
                let _logged_by_finish = remove::finish(inner, container, true).await;
            }
        }
    }
    Ok(phase)
}

fn period(inner: &Inner, waits_for_cluster: bool) -> Period {
    if inner.ending.is_cancelled() {
        Period::Ending
    } else if inner.boots.is_closed() {
        Period::Serving
    } else if waits_for_cluster {
        Period::WaitingForCluster
    } else {
        Period::Opening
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
        let context = Context {
            restart: &record.host_config.restart_policy,
            auto_remove: record.host_config.auto_remove,
            // Read under the lock of the record, so that `restore::resume` cannot miss an exit.
            period: period(),
            is_held: self.holds.has_operation(),
            is_awaited: self.is_awaited.load(Ordering::Relaxed),
        };
        let (state, commands) = lifecycle::step(&record.state, context, input)?;
        record.state = state;
        Ok((record.state.phase, commands))
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use shoal_proto::time::Timestamp;

    use super::*;
    use crate::container::record::tests::record;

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
                is_shortage: false,
                at,
            };
            let (_, commands) = container.step(ended, || Period::Serving).unwrap();
            commands
                .into_iter()
                .any(|command| matches!(command, Command::RemoveAfter(_)))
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
}
