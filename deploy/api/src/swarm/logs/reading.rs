//! Progress of reading the logs of tasks: which log has to be requested when, and from which line.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_proto::id::TaskId;
use shoal_proto::wire::LogSubscription;
use tokio::time::Instant;

/// Pause before an interrupted log is requested again.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// Step by which the pause grows before the log of a starting container is requested again.
const ASK_SOON: Duration = Duration::from_millis(100);
/// Number of failures in a row after which the client hears of them. The first attempt after a change of
/// the leader usually succeeds.
const TOLD_FAILURE: u32 = 2;
/// Number of failures in a row after which the log of an ended task is no longer requested. The log
/// of a running task is requested again after any number of failures.
const MAX_FAILURES: u32 = 5;

/// Progress of reading the log of one task.
#[derive(Debug, Default)]
struct Progress {
    /// Time of the last line, in nanoseconds.
    last_line: Option<i64>,
    /// Number of lines with this time. The parts of a long line all have the same time.
    at_last_time: u32,
    /// Number of lines that an interrupted log delivers once more, because it is requested again from the
    /// time of its last line.
    repeated: u32,
    /// Whether the task started after the reading began. All lines of such a task are wanted.
    is_late: bool,
    /// Number of times that the log has ended before the task.
    early_ends: u32,
    /// Number of interruptions since the last line.
    failures: u32,
    /// Number of those that came after the task's end. A node that returns reports that end at once.
    failures_after_end: u32,
    /// Time of the next request for the log. `None` while the log is being read, and after it was
    /// read completely.
    again_at: Option<Instant>,
}

/// Start of a subscription: its `since` and `tail`.
type Start = (i64, i64);

/// Progress of reading the logs of all tasks.
#[derive(Debug, Default)]
pub(super) struct Reading {
    tasks: BTreeMap<TaskId, Progress>,
    has_begun: bool,
    /// Time of the client's request, in nanoseconds.
    pub(super) began: i64,
    /// Whether the client has got the old lines that its `tail` allows.
    pub(super) has_sent_tail: bool,
}

impl Reading {
    pub(super) fn new(began: i64) -> Self {
        Self {
            began,
            ..Self::default()
        }
    }

    /// Returns the tasks in `there` whose logs have to be requested now, grouped by the `since` and
    /// `tail` of their new subscription.
    pub(super) fn due(
        &mut self,
        there: &[(TaskId, bool)],
        wanted: &LogSubscription,
        now: Instant,
    ) -> BTreeMap<Start, Vec<TaskId>> {
        let mut due: BTreeMap<Start, Vec<TaskId>> = BTreeMap::new();
        for (id, has_ended) in there {
            let is_new = !self.tasks.contains_key(id);
            let progress = self.tasks.entry(*id).or_insert(Progress {
                is_late: self.has_begun,
                ..Progress::default()
            });
            if !*has_ended {
                progress.failures_after_end = 0;
            } else if progress.failures_after_end >= MAX_FAILURES {
                progress.again_at = None;
            }
            if !is_new && progress.again_at.is_none_or(|at| at > now) {
                continue;
            }
            progress.again_at = None;
            progress.repeated = progress.at_last_time;
            let start = match progress.last_line {
                Some(last) => (last, -1),
                None if progress.is_late => (wanted.since, -1),
                // The client did not want the old lines, but all that came since its request.
                None if !is_new && wanted.tail == 0 => (wanted.since.max(self.began), -1),
                None if progress.early_ends > 0 => (wanted.since, -1),
                None if self.has_sent_tail => (wanted.since.max(self.began), -1),
                None => (wanted.since, wanted.tail),
            };
            due.entry(start).or_default().push(*id);
        }
        self.has_begun = true;
        due
    }

    /// Forgets the interrupted logs of deleted tasks.
    pub(super) fn forget(&mut self, is_deleted: impl Fn(TaskId) -> bool) {
        self.tasks
            .retain(|id, progress| progress.again_at.is_none() || !is_deleted(*id));
    }

    /// Records a line. Returns whether the line is new.
    pub(super) fn line(&mut self, task: TaskId, time: i64) -> bool {
        let progress = self.tasks.entry(task).or_default();
        if progress.last_line == Some(time) && progress.repeated > 0 {
            progress.repeated -= 1;
            return false;
        }
        (progress.failures, progress.failures_after_end) = (0, 0);
        match progress.last_line {
            Some(last) if time == last => progress.at_last_time += 1,
            // The clock of the node was set back.
            Some(last) if time < last => {}
            _ => {
                progress.last_line = Some(time);
                progress.at_last_time = 1;
                progress.repeated = 0;
            }
        }
        true
    }

    /// Records that the log of a task has ended before the task.
    pub(super) fn ask_again(&mut self, task: TaskId, now: Instant) {
        let progress = self.tasks.entry(task).or_default();
        progress.early_ends += 1;
        progress.again_at = Some(now + ASK_AGAIN.min(ASK_SOON * progress.early_ends));
    }

    /// Records that the log of a task was interrupted. Returns whether to tell the client, which happens
    /// once until the next line.
    pub(super) fn cut_off(&mut self, task: TaskId, now: Instant) -> bool {
        let progress = self.tasks.entry(task).or_default();
        progress.failures += 1;
        progress.failures_after_end += 1;
        progress.again_at = Some(now + ASK_AGAIN);
        progress.failures == TOLD_FAILURE
    }

    /// Returns the next time at which an interrupted log has to be requested again.
    pub(super) fn next(&self) -> Option<Instant> {
        self.tasks
            .values()
            .filter_map(|progress| progress.again_at)
            .min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_log_is_read_on_from_its_last_line() {
        let first = TaskId::from_bits(1);
        let second = TaskId::from_bits(2);
        let wanted = LogSubscription {
            since: 7,
            tail: 10,
            ..LogSubscription::default()
        };
        let mut reading = Reading::default();
        let start = Instant::now();
        assert_eq!(
            reading.due(&[(first, false)], &wanted, start),
            BTreeMap::from([((7, 10), vec![first])])
        );
        assert!(
            reading.due(&[(first, false)], &wanted, start).is_empty(),
            "the log is being read"
        );
        reading.line(first, 100);
        // A task that starts later is read from its first line.
        let both = [(first, false), (second, false)];
        assert_eq!(
            reading.due(&both, &wanted, start),
            BTreeMap::from([((7, -1), vec![second])])
        );
        reading.ask_again(second, start);
        assert_eq!(reading.next(), Some(start + ASK_SOON));
        reading.due(&both, &wanted, start + ASK_AGAIN);
        assert!(
            !reading.cut_off(first, start),
            "the next attempt may succeed"
        );
        assert!(reading.due(&both, &wanted, start).is_empty(), "not at once");
        let later = start + ASK_AGAIN;
        assert_eq!(reading.next(), Some(later));
        assert_eq!(
            reading.due(&both, &wanted, later),
            BTreeMap::from([((100, -1), vec![first])])
        );
        assert!(reading.cut_off(first, later));
        assert!(!reading.cut_off(first, later), "the client knows already");
        reading.line(first, 200);
        assert!(!reading.cut_off(first, later));
        assert!(
            reading.cut_off(first, later),
            "a line was read since the last report"
        );
    }

    #[test]
    fn an_interruption_within_a_long_line_loses_and_repeats_no_part() {
        let task = TaskId::from_bits(1);
        let wanted = LogSubscription::default();
        let mut reading = Reading::default();
        let start = Instant::now();
        reading.due(&[(task, false)], &wanted, start);
        assert!(reading.line(task, 5));
        assert!(reading.line(task, 7));
        assert!(reading.line(task, 7));
        reading.cut_off(task, start);
        let asked = reading.due(&[(task, false)], &wanted, start + ASK_AGAIN);
        assert_eq!(asked, BTreeMap::from([((7, -1), vec![task])]));
        let again = [7, 7, 7, 8].map(|time| reading.line(task, time));
        assert_eq!(again, [false, false, true, true]);

        // The repeated part is no progress, so the client hears of one interruption only.
        assert!(!reading.cut_off(task, start));
        assert!(reading.cut_off(task, start));
        reading.due(&[(task, false)], &wanted, start + ASK_AGAIN);
        assert!(!reading.line(task, 8));
        assert!(!reading.cut_off(task, start));
    }

    #[test]
    fn a_log_that_has_ended_early_is_read_from_the_time_of_the_request() {
        let task = TaskId::from_bits(1);
        let wanted = LogSubscription::default();
        let mut reading = Reading::new(9);
        let start = Instant::now();
        let asked = reading.due(&[(task, false)], &wanted, start);
        assert_eq!(asked, BTreeMap::from([((0, 0), vec![task])]));
        reading.ask_again(task, start);
        let asked = reading.due(&[(task, false)], &wanted, start + ASK_AGAIN);
        assert_eq!(asked, BTreeMap::from([((9, -1), vec![task])]));
    }

    #[test]
    fn the_lines_of_an_outage_are_read_although_the_task_ends_with_it() {
        let task = TaskId::from_bits(1);
        let wanted = LogSubscription::default();
        let mut reading = Reading::new(9);
        let mut now = Instant::now();
        for _ in 0..20 {
            reading.due(&[(task, false)], &wanted, now);
            reading.cut_off(task, now);
            now += ASK_AGAIN;
        }
        let asked = reading.due(&[(task, true)], &wanted, now);
        assert_eq!(asked, BTreeMap::from([((9, -1), vec![task])]));
    }

    #[test]
    fn the_tail_does_not_limit_the_lines_of_an_outage() {
        let task = TaskId::from_bits(1);
        let wanted = LogSubscription {
            tail: 2,
            ..LogSubscription::default()
        };
        let mut reading = Reading::new(9);
        let now = Instant::now();
        reading.due(&[(task, false)], &wanted, now);
        reading.has_sent_tail = true;
        reading.cut_off(task, now);
        let asked = reading.due(&[(task, false)], &wanted, now + ASK_AGAIN);
        assert_eq!(asked, BTreeMap::from([((9, -1), vec![task])]));
    }

    #[test]
    fn a_task_that_has_ended_is_not_asked_for_for_ever() {
        let task = TaskId::from_bits(1);
        let wanted = LogSubscription {
            tail: -1,
            ..LogSubscription::default()
        };
        let mut reading = Reading::default();
        let mut now = Instant::now();
        let mut asked = 0;
        for _ in 0..20 {
            if !reading.due(&[(task, true)], &wanted, now).is_empty() {
                asked += 1;
                reading.cut_off(task, now);
            }
            now += ASK_AGAIN;
        }
        assert_eq!(asked, MAX_FAILURES);
        assert_eq!(reading.next(), None);
    }
}
