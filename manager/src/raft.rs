//! The replicated log of the store.
//!
//! This folder has the encrypted log on redb, the transport between managers, and the snapshots.

pub(crate) mod agreement;
mod elections;
mod lag;
pub mod network;
pub mod node;
pub(crate) mod notices;
pub mod pace;
pub(crate) mod peers;
pub(crate) mod pulse;
pub mod runtime;
pub mod state;
pub mod state_machine;
pub mod storage;
pub mod types;

#[cfg(test)]
mod tests;
