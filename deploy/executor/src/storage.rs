//! The disk of this node, and the volumes of its tasks.

pub(crate) mod disk;
pub(crate) mod volumes;
