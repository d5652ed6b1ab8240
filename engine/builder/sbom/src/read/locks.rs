//! Lock files of Rust, PHP and Ruby.

use serde::Deserialize;

use super::{json, toml};
use crate::package::{Kind, Package};

pub(super) fn cargo(text: &str) -> Result<Vec<Package>, String> {
    #[derive(Deserialize)]
    struct Lock {
        #[serde(default)]
        package: Vec<Locked>,
    }
    #[derive(Deserialize)]
    struct Locked {
        name: String,
        version: String,
        checksum: Option<String>,
    }

    let lock: Lock = toml(text)?;
    let packages = lock.package.into_iter().map(|package| Package {
        checksum: package.checksum.map(|digest| ("SHA256".to_owned(), digest)),
        ..Package::new(Kind::Cargo, package.name, package.version)
    });
    Ok(packages.collect())
}

/// Reads `composer.lock` or `installed.json`. Older versions of the second are only a list.
pub(super) fn composer(text: &str) -> Result<Vec<Package>, String> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Lock {
        Object { packages: Vec<Locked> },
        List(Vec<Locked>),
    }
    #[derive(Deserialize)]
    struct Locked {
        name: String,
        version: String,
        #[serde(default)]
        license: Vec<String>,
        homepage: Option<String>,
    }

    let lock: Lock = json(text)?;
    let (Lock::Object { packages } | Lock::List(packages)) = lock;
    let packages = packages.into_iter().map(|package| Package {
        licence: (!package.license.is_empty()).then(|| package.license.join(" OR ")),
        homepage: package.homepage.filter(|homepage| !homepage.is_empty()),
        ..Package::new(Kind::Composer, package.name, package.version)
    });
    Ok(packages.collect())
}

/// Reads `Gemfile.lock`. The packages are indented by four blanks, and their dependencies by six.
pub(super) fn gemfile(text: &str) -> Vec<Package> {
    let mut section = "";
    let mut packages = Vec::new();
    for line in text.lines() {
        if !line.starts_with(' ') {
            section = line.trim_end();
            continue;
        }
        let package = line
            .strip_prefix("    ")
            .filter(|rest| !rest.starts_with(' '));
        let package = package.filter(|_| matches!(section, "GEM" | "GIT"));
        if let Some((name, version)) = package.and_then(|package| package.split_once(" (")) {
            let version = version.trim_end().trim_end_matches(')');
            packages.push(Package::new(Kind::Gem, name, version));
        }
    }
    packages
}
