//! Sends the latest report of the volumes to the manager of a session, until it is stored.

use std::time::Duration;

use shoal_kit::backoff::Backoff;
use shoal_kit::entropy::Entropy;
use shoal_proto::volume::VolumeReport;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::state::VolumeState;

/// Time limit for a call. A call that has failed may still reach the leader for about as long.
const CALL: Duration = Duration::from_secs(30);
/// Shortest time between two reports, for each copy in them.
const GAP: Duration = Duration::from_micros(200);

/// Reports now and after each change, until the caller drops the future. `is_in_doubt` tells whether an earlier
/// report may still be under way. It could overtake a newer one, which is therefore sent once more.
pub(crate) async fn run<F: Future<Output = Result<(), Status>>>(
    mut state: watch::Receiver<VolumeState>,
    is_in_doubt: &mut bool,
    entropy: Entropy,
    send: impl Fn(VolumeReport) -> F,
) {
    let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5), entropy);
    let mut stored = None;
    loop {
        let view = state.borrow_and_update().view.clone().and_then(Result::ok);
        if let Some(view) = view.filter(|view| stored.as_ref() != Some(view)) {
            let report = view.report();
            let gap = GAP.mul_f64(report.copies.len() as f64);
            let was_in_doubt = std::mem::replace(is_in_doubt, true);
            let answer = timeout(CALL, send(report)).await;
            if !matches!(answer, Ok(Ok(()))) {
                tracing::debug!(?answer, "cannot report the volumes; trying again");
                stored = None;
                sleep(backoff.next_delay()).await;
                continue;
            }

            *is_in_doubt = was_in_doubt;
            stored = Some(view);
            backoff.reset();
            sleep(gap).await;
        }

        tokio::select! {
            biased;
            changed = state.changed() => if changed.is_err() { return },
            () = sleep(CALL), if *is_in_doubt => {
                *is_in_doubt = false;
                stored = None;
            }
        }
    }
}
