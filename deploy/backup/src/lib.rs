//! A node's part in backups, standby copies and restores. A manager sends an [`Order`], and the [`Worker`] carries it out.
//!
//! ```text
//!  volumes --freeze--> shadow --restic--> target --restic--> restored copy
//!                        |
//!                        +--other node--> shadow --> standby copy, or restic
//! ```
//!
//! ## Design notes
//! - Only the local copy into the shadow happens while tasks are frozen, so no task waits for the network.
//! - An order lasts as long as its request. The node keeps no state of it, and a new leader simply orders again.
//! - An order that makes a copy then offers it, until its request ends. Further orders name the offer by its ticket.
//! - Only restic writes a repository's format. `reader.rs` reads it, to list backups and to judge a worker's requests.
//! - A worker's restic reaches a bucket through the [`Gateway`] of a manager.

mod bucket;
mod check;
mod command;
mod damage;
mod files;
mod folder;
mod format;
mod gateway;
mod job;
mod keys;
mod offer;
mod point;
mod reader;
mod repair;
mod repository;
mod restic;
mod restore_copies;
mod room;
mod shadows;
mod socket;
mod standby;
mod status;
mod worker;

pub use files::{IMAGES_FOLDER, STATE_FILE, archive_of, digest_of};
pub use gateway::Gateway;
pub use job::{Membership, copy_failure};
pub use offer::{Offer, Offered};
pub use shoal_proto::object::backup::order::{
    Event, Item, KeyFiles, Order, Outcome, Peer, Point, Progress, Repository, Restore, Saved,
    Source, Ticket, WriteState,
};
pub use worker::Worker;
