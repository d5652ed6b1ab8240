//! Lists of the software in an image (SBOM), for SPDX 2.3 documents and for matching with advisories.
//!
//! The crate opens no files. The caller walks through a layer, and gives the files that [`format_of`] knows to
//! [`Findings::read`]. An [`Inventory`] joins the findings of all layers.
//!
//! ## Design notes
//! - The sources are the databases of package managers, the metadata of installed packages, lock files, Java archives,
//!   and the build information of Go programs. RPM's databases are only detected, because no maintained library in Rust
//!   reads them.
//! - Images have damaged files and files with misleading names. Such a file is reported, and never is an error.

mod document;
mod findings;
mod format;
mod inventory;
mod licence;
mod limits;
mod package;
mod read;
mod software;

pub use document::DocumentInfo;
pub use findings::Findings;
pub use format::{Format, format_of};
pub use inventory::Inventory;
pub use package::{Kind, Package};
pub use software::{Installed, Software, Source};

#[cfg(test)]
mod tests;
