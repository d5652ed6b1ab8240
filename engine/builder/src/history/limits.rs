//! [`HistoryLimits`], how many records of past builds stay.

use std::sync::Arc;
use std::time::Duration;

use shoal_buildkit::control::BuildHistoryRecord;
use shoal_proto::time::Timestamp;

use super::record;

/// Limits of the history. Pinned records always stay and do not count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HistoryLimits {
    pub records: usize,
    pub age: Duration,
    /// Total size of the messages, errors and attestations that the records name. The newest record stays
    /// even if it is larger.
    pub bytes: u64,
}

impl Default for HistoryLimits {
    fn default() -> Self {
        Self {
            records: 100,
            age: Duration::from_secs(30 * 24 * 60 * 60),
            bytes: 512 << 20,
        }
    }
}

impl HistoryLimits {
    /// Selects the records that have to go.
    pub(super) fn exceeded_by(
        &self,
        mut records: Vec<Arc<BuildHistoryRecord>>,
        now: Timestamp,
    ) -> Vec<Arc<BuildHistoryRecord>> {
        records.retain(|record| !record.pinned);
        records.sort_by_key(|record| std::cmp::Reverse(record::seconds(record.created_at)));
        let oldest = now.0 / 1_000_000_000 - i64::try_from(self.age.as_secs()).unwrap_or(i64::MAX);
        let mut bytes = 0_u64;
        let mut number = 0;
        records.retain(|record| {
            number += 1;
            bytes = bytes.saturating_add(record::size(record));
            number > self.records
                || record::seconds(record.created_at) < oldest
                || (number > 1 && bytes > self.bytes)
        });
        records
    }
}
