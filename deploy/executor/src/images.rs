//! Obtains the images of tasks, keeps copies of them, and sends them to other nodes.

pub(crate) mod claims;
pub(crate) mod copies;
pub(crate) mod exchange;
pub(crate) mod pulls;
pub(crate) mod tags;
