//! [`Software`], the facts about an image that advisories are matched with.

use serde::{Deserialize, Serialize};

use crate::{Kind, Package};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Software {
    /// `ID` of `/etc/os-release`; empty without that file.
    pub system: String,
    /// Its `VERSION_ID`.
    pub release: String,
    /// Lacks the Python, Java and other files that a package of the distribution owns, because distributions fix
    /// these files without a new version.
    pub packages: Vec<Installed>,
    /// Package managers whose databases are present but not supported, such as `RPM`.
    pub unsupported: Vec<String>,
    /// Files that are damaged or beyond a limit, each as `PATH: reason`.
    pub unreadable: Vec<String>,
}

impl Software {
    /// Names the parts of the image that the list leaves out.
    pub fn omissions(&self) -> impl Iterator<Item = String> {
        let managers = self.unsupported.iter();
        let managers =
            managers.map(|name| format!("the packages of {name}, which is not supported"));
        managers.chain(self.unreadable.iter().map(|line| format!("/{line}")))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Installed {
    pub kind: Kind,
    /// `group:artifact` for Maven, or only the artifact if a jar names no group. Go's own library is `stdlib`.
    pub name: String,
    pub version: String,
    /// `None` except for packages of a distribution.
    pub source: Option<Source>,
    /// The file that names the package. `!/` leads into an archive.
    pub path: String,
}

impl From<Package> for Installed {
    fn from(package: Package) -> Self {
        Self {
            kind: package.kind,
            name: package.name,
            version: package.version,
            source: package.source,
            path: package.path,
        }
    }
}

/// The source package from which a distribution has built a package. Its advisories name only this one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Source {
    pub name: String,
    pub version: String,
}
