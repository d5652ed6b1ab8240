//! Counts the log lines that were dropped, and decides when to report them.

use std::time::Duration;

use shoal_proto::time::Timestamp;

/// Time for which losses are collected before the first report.
const FIRST_REPORT: Duration = Duration::from_secs(1);
/// Shortest time between two reports. A container that loses lines all day must not flood the daemon's log.
const BETWEEN_REPORTS: Duration = Duration::from_secs(60);

/// The dropped lines that no report has named yet.
#[derive(Debug, Default)]
pub(super) struct Losses {
    lines: u64,
    report_at: Option<Timestamp>,
    reported_at: Option<Timestamp>,
}

impl Losses {
    pub(super) fn add(&mut self, now: Timestamp) {
        self.lines += 1;
        if self.report_at.is_none() {
            let earliest = self.reported_at.map(|at| at.after(BETWEEN_REPORTS));
            self.report_at = earliest.max(Some(now.after(FIRST_REPORT)));
        }
    }

    pub(super) fn report_at(&self) -> Option<Timestamp> {
        self.report_at
    }

    /// Returns the number of lines to report at `now`.
    pub(super) fn take_due(&mut self, now: Timestamp) -> u64 {
        if self.report_at.take_if(|at| *at <= now).is_none() {
            return 0;
        }
        self.reported_at = Some(now);
        self.take_all()
    }

    pub(super) fn take_all(&mut self) -> u64 {
        std::mem::take(&mut self.lines)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_is_reported_once_and_reports_are_a_minute_apart() {
        let at = |seconds| Timestamp(0).after(Duration::from_secs(seconds));
        let mut losses = Losses::default();
        losses.add(at(0));
        losses.add(at(0));
        assert_eq!(losses.take_due(at(0)), 0);
        assert_eq!(losses.take_due(at(1)), 2);
        assert_eq!(losses.report_at(), None);

        losses.add(at(2));
        assert_eq!(losses.take_due(at(60)), 0);
        assert_eq!(losses.take_due(at(61)), 1);
        losses.add(at(500));
        assert_eq!(losses.report_at(), Some(at(501)));
        assert_eq!(losses.take_all(), 1);
    }
}
