//! Applies the assigned state of the networks to the engine. This runs in a Tokio task of its own,
//! so that a slow change delays neither assignments nor statuses.
//!
//! ## Design notes
//! New states may arrive while the engine applies an earlier one. Only the latest of them is
//! applied next; the others are skipped.
//!
//! Before a task starts, it waits until the records of its networks have been applied. It does not wait for
//! later changes of these networks, such as new endpoints on other nodes. A network that was
//! removed and assigned again counts as new, because its removal may still be in progress.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_kit::backoff::Backoff;
use shoal_proto::flaw::Flaw;
use shoal_proto::id::NetworkId;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::assignments::Assignments;
use crate::executor::Executor;

/// Maps each assigned network to the generation of the network state that first contained it. A
/// network that is removed and assigned again gets a new generation.
#[derive(Debug, Default)]
pub(crate) struct Since(BTreeMap<NetworkId, u64>);

impl Since {
    /// Records that the network state with this `generation` is the first one that contains the
    /// `new` networks. Removes networks that are not assigned any more.
    pub(crate) fn note(
        &mut self,
        generation: u64,
        new: &[NetworkId],
        is_assigned: impl Fn(NetworkId) -> bool,
    ) {
        self.0.retain(|network, _| is_assigned(*network));
        self.0
            .extend(new.iter().map(|network| (*network, generation)));
    }

    /// Returns the generation of the network state that must be applied before a task on these
    /// networks can start. For an unknown network, this is the latest `generation`; the engine then
    /// reports that the network is missing.
    pub(crate) fn needed(&self, networks: impl Iterator<Item = NetworkId>, generation: u64) -> u64 {
        networks
            .map(|network| self.0.get(&network).copied().unwrap_or(generation))
            .max()
            .unwrap_or(0)
    }
}

/// Applies the latest network state whenever its generation, `wanted`, changes. `applied` receives
/// the generation of the last state that was processed.
///
/// A state that could not be applied completely is tried again. Its generation is published in
/// `applied` nevertheless, so that the tasks start and report the problem.
pub(crate) async fn run<E: Executor>(
    executor: Arc<E>,
    assignments: Arc<Mutex<Assignments>>,
    mut wanted: watch::Receiver<u64>,
    applied: watch::Sender<u64>,
    mut backoff: Backoff,
    shutdown: CancellationToken,
) {
    let mut failed = false;
    loop {
        let retry = if failed && !Flaw::NoNetworkRepair.is_planted() {
            backoff.next_delay()
        } else {
            Duration::MAX
        };
        tokio::select! {
            () = shutdown.cancelled() => return,
            changed = wanted.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(retry), if failed => {}
        }
        let generation = *wanted.borrow_and_update();
        let view = Arc::new(assignments.lock().network_view());
        let applying = tokio::select! {
            () = shutdown.cancelled() => return,
            applying = executor.apply_networks(view) => applying,
        };
        failed = match applying {
            Ok(()) => {
                backoff.reset();
                false
            }
            Err(failure) => {
                tracing::warn!(
                    error = failure.message,
                    "cannot apply all cluster networks; trying again"
                );
                true
            }
        };
        applied.send_replace(generation);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: NetworkId = NetworkId::from_bits(1);
    const TWO: NetworkId = NetworkId::from_bits(2);

    #[test]
    fn a_task_waits_for_its_own_networks_only() {
        let mut since = Since::default();
        since.note(1, &[ONE], |_| true);
        since.note(2, &[TWO], |_| true);
        since.note(3, &[], |_| true);
        assert_eq!(since.needed([].into_iter(), 3), 0);
        assert_eq!(since.needed([ONE].into_iter(), 3), 1);
        assert_eq!(since.needed([ONE, TWO].into_iter(), 3), 2);
        assert_eq!(
            since.needed([NetworkId::from_bits(9)].into_iter(), 3),
            3,
            "the engine has to name what is missing"
        );
    }

    #[test]
    fn a_network_that_comes_back_is_a_new_one() {
        let mut since = Since::default();
        since.note(1, &[ONE], |_| true);
        since.note(2, &[], |_| false);
        since.note(3, &[ONE], |_| true);
        assert_eq!(
            since.needed([ONE].into_iter(), 3),
            3,
            "state 1 had it, but state 2 may be under way"
        );
    }
}
