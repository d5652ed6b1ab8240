//! Moves and protects the data of volumes.

pub mod backups;
pub mod mover;
pub mod retention_floors;
