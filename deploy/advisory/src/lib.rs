//! Advisories in the OSV format, and the packages that they affect.
//!
//! `archive` finds the records in a file, and `osv` reduces each to an `Advisory`. The [`Database`] stores and indexes
//! them, and `scan` matches a list of software with it. All functions block, and take the time as an argument.

mod advisory;
mod archive;
mod database;
mod ecosystem;
mod error;
mod osv;
mod range;
#[cfg(test)]
mod samples;
mod scan;
mod version;

pub use archive::Origin;
pub use database::{Database, Digest, Removal, Snapshot};
pub use ecosystem::Ecosystem;
pub use error::Error;
pub use scan::{Freshness, scan, without_advisories};
pub use shoal_sbom::Software;
