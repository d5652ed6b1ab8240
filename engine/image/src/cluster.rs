//! The images that a node keeps for its cluster, and removes when the cluster no longer needs them.

pub(crate) mod images;
pub(crate) mod task_images;
