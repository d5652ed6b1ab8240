//! Obtains the images of tasks, keeps copies of them, sends them to other nodes, and removes them.

pub(crate) mod claims;
pub(crate) mod copies;
pub(crate) mod exchange;
pub(crate) mod prunes;
pub(crate) mod pulls;
pub(crate) mod sweep;
pub(crate) mod tags;
