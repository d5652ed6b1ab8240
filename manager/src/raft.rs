//! The replicated log of the store.
//!
//! This folder has the encrypted log on redb, the transport between managers, and the snapshots.

pub mod database;
mod digests;
mod elections;
mod entry_stream;
mod journal;
mod lag;
pub(crate) mod log_files;
pub mod log_store;
pub mod network;
pub mod node;
pub(crate) mod notices;
pub mod pace;
pub(crate) mod pulse;
mod record;
pub mod runtime;
pub mod snapshot_file;
mod spare_room;
pub mod state;
pub mod state_machine;
pub mod types;

#[cfg(test)]
mod tests;
