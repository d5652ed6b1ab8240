//! The disk of this node, and the volumes of its tasks.
//!
//! For a disk that fills or fails, begin with `storage/disk.rs` and `checkup.rs`. `engine/src/task_logs.rs` limits the
//! logs, and `manager/core/src/scheduler/pressure.rs` places the slots of such a node.

pub(crate) mod copies;
pub(crate) mod disk;
pub(crate) mod transfer;
pub(crate) mod volumes;
