//! Moves and protects the data of volumes.
//!
//! ## Where to begin
//! - A volume moves: `data/mover.rs`.
//! - A volume is saved, copied or restored: `data/backups.rs` decides, `manager/src/duty/backups.rs` gives the orders,
//!   `deploy/operations/src/backups.rs` has the commands of users, and `deploy/backup/src/lib.rs` does the work on a
//!   node.
//! - A backup or a standby copy is judged: `data/backups/soundness.rs` and `volumes/points.rs`.

pub mod backups;
pub mod mover;
pub mod retention_floors;
