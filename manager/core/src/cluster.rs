//! Rules for the cluster as a whole: its lock, its recovery, its lost nodes, and what services may use.

pub mod autolock;
pub mod images;
pub(crate) mod lifted;
pub mod lost_nodes;
pub(crate) mod privileges;
pub mod recovery;
pub mod tags;
