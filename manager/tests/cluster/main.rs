//! Tests with complete managers: several in one process, connected over TCP with mutual TLS, with
//! files on disk.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    missing_docs,
    reason = "tests"
)]

mod absence;
mod addresses;
mod agents;
mod agreement;
mod attachments;
mod autolock;
mod certificates;
mod disk;
mod distance;
mod duties;
mod failover;
mod harness;
mod images;
mod levels;
mod logs;
mod membership;
mod recovery;
mod scale;
