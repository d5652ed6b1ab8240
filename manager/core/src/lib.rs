//! The pure core of a Shoal manager: the replicated store, and the planners that compare the
//! desired state with the actual state and decide what to change.
//!
//! ## Design notes
//! No code in this crate reads a clock, generates random numbers, waits or performs I/O. Time and
//! ids are arguments, so a test can check every decision of the cluster as a value.
//!
//! A request goes through these steps:
//!
//! 1. [`control::plan_request`] turns the request into a list of [`store::change::Change`]s.
//! 2. The manager commits the changes through raft, and [`store::Store::apply`] applies them on
//!    every manager.
//! 3. On the leader, [`reconcile::Planner`] plans the changes that follow from the request: new
//!    tasks, their addresses and their nodes. These changes are committed in the same way.
//! 4. [`dispatch::Hub`] computes the messages that tell each node which tasks to run and what these
//!    tasks need.
//!
//! ## Layers
//! Each module imports only those before it; `tests/src/modules.rs` checks this. The head file of a folder lists its
//! exports.
//!
//! [`store`], [`cluster`], [`network`], [`volumes`], [`slot`], `scheduler`, [`services`], [`data`], [`report`],
//! [`dispatch`], [`reconcile`], [`control`]

pub mod cluster;
pub mod control;
pub mod data;
pub mod dispatch;
pub mod network;
pub mod reconcile;
pub mod report;
#[cfg(test)]
mod scenario;
mod scheduler;
pub mod services;
pub mod slot;
pub mod store;
#[cfg(test)]
mod testing;
pub mod volumes;
