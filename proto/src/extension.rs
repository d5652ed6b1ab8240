//! Settings that Docker lacks. Each is one row, an [`Extension`], in a file of this module.
//!
//! ## Adding a setting
//! 1. Add its field to `spec/service.rs` or `spec/cluster.rs`. The codec must omit the default.
//! 2. Add its row to `extension/service.rs` or `extension/cluster.rs`. The row says whether the value is
//!    secret, and what a deployer may set. Give its label a `Feature` in `extension/below.rs`;
//!    a new feature goes into `level.rs`.
//! 3. Set the field in the sample of `manager/core/src/store/newer/bytes.rs`.
//! 4. Run the tests of `shoal-manager-core` and `shoal-cli` with `SHOAL_BLESS=1`. They write the
//!    bytes of the level and `deploy/docs/reference/settings.md`.
//!
//! The flag, its help, the level check, the reset below the level, the renaming, the hiding, the rights and the
//! warning about a misplaced label follow from these.
//!
//! ## Design notes
//! The stock CLI drops unknown JSON fields when it updates an object. So such a setting travels as the label
//! `shoal.NAME`, which the flag `--NAME` sets. The API parses the labels into typed fields, and planners read
//! only these.

pub mod access;
pub mod backups;
mod below;
mod cluster;
pub mod host;
pub mod images;
mod misplaced;
pub mod ports;
pub mod routes;
mod row;
mod service;

pub use self::below::{Below, OldLabel};
// With globs, the label of a new row needs no entry here.
pub use self::cluster::*;
pub use self::misplaced::{misplaced, repeated};
pub use self::row::{Allowed, Extended, Extension, Flag, Group, HIDDEN};
pub use self::service::*;
