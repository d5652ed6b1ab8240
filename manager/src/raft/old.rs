//! The parts of raft that only older releases need.

pub(super) mod journal;
pub(super) mod timing;
