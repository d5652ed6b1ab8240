//! The last few reports. A pipeline or an image policy asks about the same image many times in a row.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use shoal_advisory::Software;
use shoal_api_types::ScanReport;
use tokio::time::Instant;

const COUNT: usize = 4;
/// A report also depends on the time, because advisories become old.
const LIFETIME: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct RecentReports(VecDeque<Entry>);

#[derive(Debug)]
struct Entry {
    /// The checksum of the database before the scan.
    checksum: u64,
    time: Instant,
    software: Arc<Software>,
    report: ScanReport,
}

impl RecentReports {
    pub(super) fn find(&mut self, checksum: u64, software: &Arc<Software>) -> Option<ScanReport> {
        let is_valid = |one: &Entry| one.checksum == checksum && one.time.elapsed() < LIFETIME;
        self.0.retain(is_valid);

        let entry = self.0.iter().find(|one| one.software == *software)?;
        Some(entry.report.clone())
    }

    pub(super) fn add(&mut self, checksum: u64, software: Arc<Software>, report: ScanReport) {
        self.0.truncate(COUNT - 1);
        self.0.push_front(Entry {
            checksum,
            time: Instant::now(),
            software,
            report,
        });
    }
}
