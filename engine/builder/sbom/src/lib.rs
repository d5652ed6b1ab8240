//! Lists of the software in an image (SBOM), in the form of SPDX 2.3.
//!
//! The crate only computes. The caller walks through the files of the image, gives those to
//! [`Inventory::read`] that [`format_of`] knows, and writes the result of [`Inventory::document`].
//!
//! ## Design notes
//! - The sources are the databases of package managers, the metadata of installed packages, and lock files.
//!   Nothing is guessed from programs. RPM's databases are missing, because no maintained library in Rust
//!   reads them.
//! - Images have damaged files and files with misleading names. Such a file gives a warning, never an error.

mod document;
mod format;
mod licence;
mod package;
mod read;
mod software;

use std::collections::{BTreeMap, BTreeSet};

pub use document::DocumentInfo;
pub use format::{Format, format_of};
pub use package::{Kind, Package};
pub use software::{Installed, Software, Source};

/// Maximum number of packages. The document about them has about 2 KB for each.
const MAX_PACKAGES: usize = 200_000;

/// The software that the files of an image name.
#[derive(Debug, Clone, Default)]
pub struct Inventory {
    /// Packages in the order of their identity, each once.
    packages: BTreeMap<String, Package>,
    /// Licences of Debian's packages by the name of the package.
    licences: BTreeMap<String, String>,
    system: System,
    /// Folders whose `go.mod` lists all modules, so that `go.sum` says nothing more.
    complete_go: BTreeSet<String>,
}

/// The distribution in the image, as `/etc/os-release` names it.
#[derive(Debug, Clone, Default)]
struct System {
    id: String,
    version: String,
}

impl Inventory {
    /// Adds the packages that a file names. `path` is relative to the root of the image.
    ///
    /// # Errors
    /// Fails with the reason if the file does not have the format. The inventory is unchanged then.
    pub fn read(&mut self, path: &str, format: Format, bytes: &[u8]) -> Result<(), String> {
        let found = read::read(path, format, bytes)?;
        if self.packages.len() + found.packages.len() > MAX_PACKAGES {
            return Err(format!("the image names more than {MAX_PACKAGES} packages"));
        }
        if let Some(system) = found.system {
            // `/etc/os-release` is usually a link to the other place.
            self.system = system;
        }
        self.licences.extend(found.licence);
        if found.is_complete_go {
            self.complete_go.insert(folder(path).to_owned());
        }
        for mut package in found.packages {
            package.path = path.to_owned();
            let id = format!("{}\n{}", package.identity(), package.path);
            self.packages.insert(id, package);
        }
        Ok(())
    }

    /// Returns the packages, without those that are named twice.
    pub fn packages(&self) -> Vec<Package> {
        let mut known: BTreeMap<String, Package> = BTreeMap::new();
        for package in self.packages.values() {
            let is_outdated = package.path.ends_with("go.sum")
                && self.complete_go.contains(folder(&package.path));
            if is_outdated {
                continue;
            }
            let mut package = package.clone();
            if package.kind == Kind::Debian && package.licence.is_none() {
                package.licence = self.licences.get(&package.name).cloned();
            }
            match known.get_mut(&package.identity()) {
                // Lock files often lack the licence that the installed package names.
                Some(first) => first.complete(package),
                None => {
                    known.insert(package.identity(), package);
                }
            }
        }
        known.into_values().collect()
    }
}

/// Returns the folder of a file; empty for the root directory.
fn folder(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(folder, _)| folder)
}

#[cfg(test)]
mod tests;
