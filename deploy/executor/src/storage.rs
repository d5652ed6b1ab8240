//! The disk of this node, and the volumes of its tasks.

pub(crate) mod copies;
pub(crate) mod disk;
pub(crate) mod transfer;
pub(crate) mod volumes;
