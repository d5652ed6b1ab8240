//! The records of problems, and their receivers.

use std::sync::Arc;

use shoal_proto::id::{ProblemId, ReceiverId};
use shoal_proto::object::problem::ProblemRecord;
use shoal_proto::object::problem::receiver::Receiver;

use super::Store;

impl Store {
    pub fn problem_record(&self, id: ProblemId) -> Option<&Arc<ProblemRecord>> {
        self.find(id)
    }

    pub fn problem_records(&self) -> impl Iterator<Item = &Arc<ProblemRecord>> {
        self.all()
    }

    pub fn receiver(&self, name: &str) -> Option<&Arc<Receiver>> {
        self.find(ReceiverId::of(name))
    }

    pub fn receivers(&self) -> impl Iterator<Item = &Arc<Receiver>> {
        self.all()
    }
}
