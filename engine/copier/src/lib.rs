//! Makes a folder equal to another one, over a reliable byte stream or on one machine.
//!
//! One side calls [`send()`], and the other [`receive()`]. Each pass takes a stream of its own:
//! 1. The sender lists its files. The receiver compares that list with its folder, and checks its space.
//! 2. The receiver asks for each file that may differ, with the hashes of the blocks that it has. The sender
//!    answers with the bytes that differ. No request waits for an answer.
//! 3. The receiver flushes its disk. Unless the pass is early, both sides list their files again, and compare digests.
//!
//! [`mirror()`] does the same on one machine, without a stream. With a [`Watch`], its further passes visit only the
//! names that have changed.
//!
//! ## Design notes
//! - The receiver patches its folder in place. After an interruption, the next pass reads the files that have
//!   arrived, so no journal is needed. `receive/known.rs` tells when a file is not read.
//! - Lists stay on disk. Memory grows with the largest folder, with hard links, and by some bytes for each file.
//! - Containers control the source, and the sender may lie. `tree.rs` keeps both sides inside their folders.

mod blocks;
mod connection;
mod control;
mod error;
mod inode;
pub mod message;
mod receive;
mod scope;
mod send;
mod stamps;
mod tree;
mod walk;
mod watch;

pub use control::{Control, Pass, Progress};
pub use error::Error;
pub use receive::{Mirrored, Reserve, Summary, Target, mirror, mirror_part, receive, require_room};
pub use scope::Scope;
pub use send::{Source, send};
pub use watch::Watch;

#[cfg(test)]
mod tests;
