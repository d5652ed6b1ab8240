//! The records of problems, and their receivers.

use std::sync::Arc;

use shoal_proto::id::{ProblemId, ReceiverId};
use shoal_proto::problem::ProblemRecord;
use shoal_proto::receiver::Receiver;
use shoal_proto::time::Timestamp;

use super::Store;
use crate::store::change::Object;

impl Store {
    pub fn problem_record(&self, id: ProblemId) -> Option<&Arc<ProblemRecord>> {
        self.problems.get(&id)
    }

    pub fn problem_records(&self) -> impl Iterator<Item = &Arc<ProblemRecord>> {
        self.problems.values()
    }

    pub fn receiver(&self, name: &str) -> Option<&Arc<Receiver>> {
        self.receivers.get(&ReceiverId::of(name))
    }

    pub fn receivers(&self) -> impl Iterator<Item = &Arc<Receiver>> {
        self.receivers.values()
    }

    pub(super) fn put_problem_record(&mut self, now: Timestamp, mut record: ProblemRecord) {
        let id = record.id();
        record.meta = self.meta(now, self.problems.get(&id).map(|old| &old.meta));
        let after = Arc::new(record);
        let before = self.problems.insert(id, Arc::clone(&after));
        self.record(before.map(Object::ProblemRecord), Some(after.into()));
    }

    pub(super) fn put_receiver(&mut self, now: Timestamp, mut receiver: Receiver) {
        let id = receiver.id();
        receiver.meta = self.meta(now, self.receivers.get(&id).map(|old| &old.meta));
        let after = Arc::new(receiver);
        let before = self.receivers.insert(id, Arc::clone(&after));
        self.record(before.map(Object::Receiver), Some(after.into()));
    }

    /// Returns whether the record existed.
    pub(super) fn delete_problem_record(&mut self, id: ProblemId) -> bool {
        let before = self.problems.remove(&id);
        before
            .map(|old| self.record(Some(old.into()), None))
            .is_some()
    }

    /// Returns whether the receiver existed.
    pub(super) fn delete_receiver(&mut self, id: ReceiverId) -> bool {
        let before = self.receivers.remove(&id);
        before
            .map(|old| self.record(Some(old.into()), None))
            .is_some()
    }
}
