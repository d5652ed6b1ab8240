//! Keeps the latest status of each task until a manager confirms that it has stored the status.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use shoal_proto::id::TaskId;
use shoal_proto::object::TaskStatus;
use tokio::sync::Notify;

#[derive(Debug)]
struct Entry {
    status: TaskStatus,
    /// Number of the batch that contains the status; 0 if it was not sent yet.
    batch: u64,
}

#[derive(Debug, Default)]
struct Pending {
    entries: BTreeMap<TaskId, Entry>,
    last_batch: u64,
    /// Whether a status has to be sent at once.
    urgent: bool,
}

/// The queue of statuses. Its size is limited by the number of tasks on the node.
#[derive(Debug, Default)]
pub struct Reporter {
    pending: Mutex<Pending>,
    changed: Notify,
    confirmed: Notify,
}

impl Reporter {
    /// Queues the new status of a task. If an older status of the same task is still in the queue,
    /// the new status replaces it. No information is lost, because states only move forward. A
    /// `passing` status is not urgent, because another one will follow soon.
    pub fn report(&self, task: TaskId, status: TaskStatus, passing: bool) {
        {
            let mut pending = self.pending.lock();
            pending.entries.insert(task, Entry { status, batch: 0 });
            pending.urgent |= !passing;
        }
        self.changed.notify_one();
    }

    /// Drops the status of a task that the cluster has deleted.
    pub fn forget(&self, task: TaskId) {
        self.pending.lock().entries.remove(&task);
    }

    /// Waits until there may be a status to send.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Returns whether the managers have confirmed all statuses.
    pub fn is_empty(&self) -> bool {
        self.pending.lock().entries.is_empty()
    }

    /// Waits until a manager has stored the latest status of a task. The caller may drop the future.
    pub async fn await_stored(&self, task: TaskId) {
        loop {
            let confirmed = self.confirmed.notified();
            if !self.pending.lock().entries.contains_key(&task) {
                return;
            }
            confirmed.await;
        }
    }

    /// Returns whether one of the waiting statuses has to be sent at once.
    pub fn is_urgent(&self) -> bool {
        self.pending.lock().urgent
    }

    /// Returns the next batch with at most `limit` statuses, and its number; `None` if there is
    /// nothing to send.
    pub fn next_batch(&self, limit: usize) -> Option<(u64, Vec<(TaskId, TaskStatus)>)> {
        let mut pending = self.pending.lock();
        let number = pending.last_batch + 1;
        let updates: Vec<_> = pending
            .entries
            .iter_mut()
            .filter(|(_, entry)| entry.batch == 0)
            .take(limit)
            .map(|(id, entry)| {
                entry.batch = number;
                (*id, entry.status.clone())
            })
            .collect();
        if updates.len() < limit {
            pending.urgent = false;
        }
        if updates.is_empty() {
            return None;
        }

        pending.last_batch = number;
        Some((number, updates))
    }

    /// Removes the statuses of a batch that a manager has stored.
    pub fn accepted(&self, number: u64) {
        self.pending
            .lock()
            .entries
            .retain(|_, entry| entry.batch == 0 || entry.batch != number);
        self.confirmed.notify_waiters();
    }

    /// Queues all unconfirmed statuses again, because a new session starts.
    pub fn rewind(&self) {
        {
            let mut pending = self.pending.lock();
            pending.urgent = true;
            for entry in pending.entries.values_mut() {
                entry.batch = 0;
            }
        }
        self.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::object::TaskState;

    use super::*;

    fn status(state: TaskState) -> TaskStatus {
        TaskStatus {
            state,
            ..TaskStatus::default()
        }
    }

    #[test]
    fn only_the_newest_status_is_sent() {
        let reporter = Reporter::default();
        reporter.report(TaskId::from_bits(1), status(TaskState::Preparing), false);
        reporter.report(TaskId::from_bits(1), status(TaskState::Running), false);
        let (number, updates) = reporter.next_batch(10).expect("a batch");
        assert_eq!(
            updates,
            vec![(TaskId::from_bits(1), status(TaskState::Running))]
        );
        assert_eq!(reporter.next_batch(10), None);
        reporter.accepted(number);
        reporter.rewind();
        assert_eq!(reporter.next_batch(10), None);
    }

    #[test]
    fn an_unaccepted_batch_is_sent_again_in_the_next_session() {
        let reporter = Reporter::default();
        reporter.report(TaskId::from_bits(1), status(TaskState::Running), false);
        assert!(reporter.next_batch(10).is_some());
        reporter.rewind();
        assert!(reporter.next_batch(10).is_some());
    }

    #[test]
    fn a_status_that_changed_meanwhile_survives_the_acceptance_of_the_old_one() {
        let reporter = Reporter::default();
        reporter.report(TaskId::from_bits(1), status(TaskState::Running), false);
        let (number, _) = reporter.next_batch(10).expect("a batch");
        reporter.report(TaskId::from_bits(1), status(TaskState::Failed), false);
        reporter.accepted(number);
        let (_, updates) = reporter.next_batch(10).expect("the newer status");
        assert_eq!(updates[0].1.state, TaskState::Failed);
    }

    #[test]
    fn what_passes_by_itself_is_not_urgent() {
        let reporter = Reporter::default();
        reporter.report(TaskId::from_bits(1), status(TaskState::Preparing), true);
        assert!(!reporter.is_urgent());
        reporter.report(TaskId::from_bits(2), status(TaskState::Running), false);
        assert!(reporter.is_urgent());
        assert!(reporter.next_batch(1).is_some());
        assert!(reporter.is_urgent(), "there may be more");
        assert!(reporter.next_batch(10).is_some());
        assert!(!reporter.is_urgent());
    }
}
