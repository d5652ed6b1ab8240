//! Readers of the formats. Each takes the bytes of a file, and returns the packages that it names.

use std::str;

use serde::Deserialize;

use crate::package::Package;
use crate::{Format, System};

mod go;
mod locks;
mod npm;
mod python;
mod system;

/// The software that one file lists.
#[derive(Debug, Default)]
pub(crate) struct FileInventory {
    pub(crate) packages: Vec<Package>,
    /// Licence of one of Debian's packages, with the name of the package.
    pub(crate) licence: Option<(String, String)>,
    pub(crate) system: Option<System>,
    /// Whether the file is a `go.mod` that lists all modules.
    pub(crate) is_complete_go: bool,
}

impl From<Vec<Package>> for FileInventory {
    fn from(packages: Vec<Package>) -> Self {
        Self {
            packages,
            ..Self::default()
        }
    }
}

fn json<T: for<'a> Deserialize<'a>>(text: &str) -> Result<T, String> {
    serde_json::from_str(text).map_err(|error| error.to_string())
}

fn toml<T: for<'a> Deserialize<'a>>(text: &str) -> Result<T, String> {
    toml::from_str(text).map_err(|error| error.message().to_owned())
}

pub(crate) fn read(path: &str, format: Format, bytes: &[u8]) -> Result<FileInventory, String> {
    if let Format::DebianCopyright = format {
        // Names of authors can have any encoding.
        let text = String::from_utf8_lossy(bytes);
        return Ok(FileInventory {
            licence: system::copyright(path, &text),
            ..FileInventory::default()
        });
    }
    let text = str::from_utf8(bytes).map_err(|_| "it is not UTF-8 text".to_owned())?;
    Ok(match format {
        Format::Apk => system::apk(text)?.into(),
        Format::Dpkg => system::dpkg(text)?.into(),
        Format::OsRelease => FileInventory {
            system: Some(system::os_release(text)),
            ..FileInventory::default()
        },
        Format::CargoLock => locks::cargo(text)?.into(),
        Format::Composer => locks::composer(text)?.into(),
        Format::GemfileLock => locks::gemfile(text).into(),
        Format::GoMod => go::module(text)?,
        Format::GoSum => go::sum(text)?.into(),
        Format::NpmLock => npm::lock(text)?.into(),
        Format::NpmPackage => npm::package(text)?.into(),
        Format::PnpmLock => npm::pnpm(text)?.into(),
        Format::YarnLock => npm::yarn(text)?.into(),
        Format::PythonLock => python::lock(text)?.into(),
        Format::PythonMetadata => python::metadata(text)?.into(),
        Format::PythonRequirements => python::requirements(text).into(),
        Format::DebianCopyright => FileInventory::default(),
    })
}
