//! Readers of the formats. Each takes the bytes of a file, and returns the packages that it names.

use std::io::{self, Read, Seek};

use serde::{Deserialize, Serialize};

use crate::Format;
use crate::limits::{Budget, FINDINGS_BYTES, invalid};
use crate::package::Package;

mod go;
mod java;
mod locks;
mod npm;
mod program;
mod python;
mod system;

pub(crate) use system::{System, owners};

/// The software that one file lists.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileInventory {
    pub(crate) packages: Vec<Package>,
    /// Licence of one of Debian's packages, with the name of the package.
    pub(crate) licence: Option<(String, String)>,
    pub(crate) system: Option<System>,
    /// Whether the file is a `go.mod` that lists all modules.
    pub(crate) is_complete_go: bool,
    /// The package of dpkg or apk that has installed the file.
    pub(crate) owner: Option<String>,
    /// The package manager, if the file is a database without a reader.
    pub(crate) unsupported: Option<String>,
    /// `PATH: reason` for the file, or for entries of an archive.
    pub(crate) unreadable: Vec<String>,
}

impl FileInventory {
    pub(crate) fn memory_bytes(&self) -> usize {
        let packages = self.packages.iter().map(Package::memory_bytes);
        let licence = self
            .licence
            .iter()
            .flat_map(|(name, licence)| [name, licence]);
        let texts = licence.chain(&self.unreadable).map(String::len);
        size_of::<Self>() + packages.chain(texts).sum::<usize>()
    }
}

fn json<T: for<'a> Deserialize<'a>>(text: &str) -> Result<T, String> {
    serde_json::from_str(text).map_err(|error| error.to_string())
}

fn toml<T: for<'a> Deserialize<'a>>(text: &str) -> Result<T, String> {
    toml::from_str(text).map_err(|error| error.message().to_owned())
}

pub(crate) fn read(
    path: &str,
    format: Format,
    mut file: impl Read + Seek,
    budget: &mut Budget,
) -> io::Result<FileInventory> {
    let mut text = || budget.read_text(&mut file);
    let mut found = FileInventory::default();
    match format {
        Format::JavaArchive => return java::read(path, file, budget),
        Format::Program => found.packages = program::read(file, budget)?,
        Format::Unsupported(manager) => found.unsupported = Some(manager.to_owned()),
        Format::DebianCopyright => found.licence = system::copyright(path, &text()?),
        Format::OsRelease => found.system = Some(system::os_release(&text()?)),
        Format::GoMod => found = go::module(&text()?).map_err(invalid)?,
        Format::GemfileLock => found.packages = locks::gemfile(&text()?),
        Format::PythonRequirements => found.packages = python::requirements(&text()?),
        Format::Apk => found.packages = system::apk(&text()?).map_err(invalid)?,
        Format::Dpkg => found.packages = system::dpkg(&text()?).map_err(invalid)?,
        Format::CargoLock => found.packages = locks::cargo(&text()?).map_err(invalid)?,
        Format::Composer => found.packages = locks::composer(&text()?).map_err(invalid)?,
        Format::GoSum => found.packages = go::sum(&text()?).map_err(invalid)?,
        Format::NpmLock => found.packages = npm::lock(&text()?).map_err(invalid)?,
        Format::NpmPackage => found.packages = npm::package(&text()?).map_err(invalid)?,
        Format::PnpmLock => found.packages = npm::pnpm(&text()?).map_err(invalid)?,
        Format::YarnLock => found.packages = npm::yarn(&text()?).map_err(invalid)?,
        Format::PythonLock => found.packages = python::lock(&text()?).map_err(invalid)?,
        Format::PythonMetadata => found.packages = python::metadata(&text()?).map_err(invalid)?,
        Format::DpkgFiles => {}
    }

    if found.packages.len().saturating_mul(path.len()) > FINDINGS_BYTES {
        return Err(invalid("it names too many packages"));
    }
    for package in &mut found.packages {
        package.path = path.to_owned();
    }
    Ok(found)
}
