//! The pure core of a Shoal manager: the replicated store, and the planners that compare the
//! desired state with the actual state and decide what to change.
//!
//! ## Design notes
//! No code in this crate reads a clock, generates random numbers, waits or performs I/O. Time and
//! ids are arguments, so a test can check every decision of the cluster as a value.
//!
//! A request goes through these steps:
//!
//! 1. [`control::plan_request`] turns the request into a list of [`change::Change`]s.
//! 2. The manager commits the changes through raft, and [`store::Store::apply`] applies them on
//!    every manager.
//! 3. On the leader, [`reconcile::Planner`] plans the changes that follow from the request: new
//!    tasks, their addresses and their nodes. These changes are committed in the same way.
//! 4. [`dispatch::Hub`] computes the messages that tell each node which tasks to run and what these
//!    tasks need.
//!
//! The top-level modules import each other in one direction only; `tests/src/modules.rs` checks this.

mod allocator;
pub mod autolock;
pub mod backups;
mod calendar;
pub mod certificates;
pub mod change;
pub mod constraint;
pub mod control;
pub mod decisions;
pub mod diagnosis;
mod direction;
pub mod dispatch;
mod draft;
pub mod drain;
pub mod encryption;
mod enforcer;
pub mod health;
pub mod hosts;
pub mod images;
pub mod incident;
pub mod job;
mod lifted;
pub mod lost_nodes;
pub mod mover;
mod orchestrator;
pub mod plan;
pub mod privileges;
pub mod problems;
mod reaper;
mod reclaim;
pub mod reconcile;
pub mod recovery;
mod restart;
pub mod retention_floors;
pub mod revision;
mod rollout;
pub mod routes;
#[cfg(test)]
mod scenario;
mod scheduler;
mod slot;
pub mod stack;
mod standby;
pub mod store;
pub mod tags;
#[cfg(test)]
mod testing;
pub mod timeline;
mod update;
pub mod validate;
pub mod volumes;

pub use allocator::Shortage;
pub use slot::is_up_to_date;
