//! The parts of a manager that only older releases need. Raft has its own in `raft/old`.

mod tags;
