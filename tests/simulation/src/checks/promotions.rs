//! A promotion opens a whole point: all volumes of the task are from one moment, which the operator has accepted.

use shoal_proto::time::Timestamp;

use super::Violation;
use crate::volumes::{Ledger, PROTECTED};

/// The task has started on the standby node, and has written to all its volumes in step.
pub(crate) fn check_promotion(ledger: &Ledger, accepted: Timestamp) -> Result<(), Violation> {
    let promoted = ledger.promoted.lock();
    let points = PROTECTED.map(|name| promoted.get(name).map(|one| (one.at, one.writes)));
    let is_recent = points[0].is_some_and(|(at, _)| at >= accepted);
    if is_recent && points.iter().all(|point| *point == points[0]) {
        return Ok(());
    }
    let text = format!("the point of {accepted} has opened with (time, writes) {points:?}");
    Err(Violation::new("promotions", text))
}
