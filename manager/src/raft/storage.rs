//! The files of raft: the encrypted log and the snapshots.

pub mod database;
mod journal;
pub(crate) mod log_files;
pub mod log_store;
mod record;
pub mod snapshot_file;
mod spare_room;
