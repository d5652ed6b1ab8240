//! Compares the clocks of the nodes.
//!
//! ## Design notes
//! A request bounds the offset of a clock from both sides, as in NTP. A slow request widens the bounds, and so never
//! makes a finding. The reference is the median clock, because the wrong one may be that of the asking manager.

use shoal_proto::time::Timestamp;

use super::{Answer, Cluster, Outcome};
use crate::check::CLOCK;
use crate::finding::Finding;

const TOLERANCE_MS: i64 = 2000;

/// Bounds of the time by which a node's clock is ahead of the manager's.
#[derive(Debug, Clone, Copy, Default)]
pub struct Offset {
    least_ms: i64,
    most_ms: i64,
}

impl Offset {
    /// `sent` and `received` are times of the manager's clock.
    pub fn of(answer: &Answer, sent: Timestamp, received: Timestamp) -> Self {
        let (began, ended) = answer.clock;
        Self {
            least_ms: ended.0.saturating_sub(received.0) / 1_000_000,
            most_ms: began.0.saturating_sub(sent.0) / 1_000_000,
        }
    }
}

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    let mut clocks = Vec::new();
    for node in cluster.nodes.values() {
        if let Outcome::Answered(_, offset) = node.outcome {
            clocks.push((node, offset));
        }
    }
    clocks.sort_by_key(|(_, offset)| offset.least_ms.midpoint(offset.most_ms));

    // Of two clocks in the middle, the one nearer to the manager's counts.
    let middle =
        &clocks[clocks.len().saturating_sub(1) / 2..clocks.len().min(clocks.len() / 2 + 1)];
    let Some(&(reference, median)) = middle.iter().min_by_key(|(_, one)| one.most_ms.abs()) else {
        return Vec::new();
    };

    let mut findings = Vec::new();
    for (node, offset) in clocks {
        let ahead = (offset.least_ms - median.most_ms, "ahead of");
        let behind = (median.least_ms - offset.most_ms, "behind");
        let (gap_ms, side) = ahead.max(behind);
        if gap_ms > TOLERANCE_MS {
            let detail = format!("at least {} s {side} {}", gap_ms / 1000, reference.name);
            findings.push(CLOCK.found(&node.object(), detail, "timedatectl set-ntp true"));
        }
    }
    findings
}
