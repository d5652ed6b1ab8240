//! The settings of the machine that the parts of the engine share. [`options`] configures an engine, [`remap`] maps user and group
//! IDs for `--userns-remap`, and [`rootfs`] describes and mounts a container's root file system.
//!
//! These need Linux, so they stand apart from `shoal-model`, which the client uses, too.

pub mod options;
pub mod remap;
pub mod rootfs;
