//! Confirms that the state of this manager is current, once for all callers that ask at the same
//! time.
//!
//! ## Design notes
//! After an outage, thousands of agents open their sessions at once, and each session needs a
//! current state. One request to the leader answers all callers that asked before it began.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::error::Failure;
use tokio::sync::watch;

use crate::inner::Inner;

/// Time that a caller waits. It is shorter than the time that agents wait for the first message of
/// a manager.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);

/// Sequence numbers of the latest request for a confirmation and of the latest confirmed request.
#[derive(Debug, Default)]
pub(crate) struct Confirmations {
    asked: watch::Sender<u64>,
    answered: watch::Sender<u64>,
}

impl Inner {
    /// Waits until the store of this manager contains everything that was committed before the
    /// call. Fails if no leader confirms this in time.
    pub(crate) async fn is_current(&self) -> Result<(), Failure> {
        let mut number = 0;
        self.confirmations.asked.send_modify(|asked| {
            *asked += 1;
            number = *asked;
        });
        let mut answered = self.confirmations.answered.subscribe();
        match tokio::time::timeout(
            CONFIRM_TIMEOUT,
            answered.wait_for(|answered| *answered >= number),
        )
        .await
        {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Failure::unavailable(
                "this manager does not have the current state of the cluster yet",
            )),
        }
    }

    /// Confirms the state whenever callers request it, until the manager stops.
    pub(crate) async fn run_confirmations(self: Arc<Self>) {
        let mut asked = self.confirmations.asked.subscribe();
        loop {
            tokio::select! {
                () = self.stop.cancelled() => return,
                changed = asked.changed() => if changed.is_err() { return },
            }

            // This round answers only the callers that have asked by now. Later callers may need
            // entries that are committed during this round, so they wait for the next round.
            let number = *asked.borrow_and_update();
            let confirmed = tokio::select! {
                () = self.stop.cancelled() => return,
                confirmed = self.linearize() => confirmed,
            };
            match confirmed {
                Ok(()) => {
                    self.confirmations.answered.send_replace(number);
                }

                // The callers get no response and run into their time limit.
                Err(failure) => {
                    tracing::debug!(%failure, "no leader confirms that this manager is up to date")
                }
            }
        }
    }
}
