//! Packages of npm, yarn and pnpm. Packages that only developers need are not in images.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::Value;

use super::json;
use crate::document::hex;
use crate::package::{Kind, Package};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Entry {
    name: Option<String>,
    version: Option<String>,
    license: Value,
    integrity: Option<String>,
    homepage: Value,
    link: bool,
    dev: bool,
    /// In files of npm 6 and older, packages contain those that only they need.
    dependencies: BTreeMap<String, Value>,
}

impl Entry {
    fn package(self, name: String) -> Option<Package> {
        let version = self.version.filter(|_| !self.link && !self.dev)?;
        let licence = match &self.license {
            Value::String(licence) => Some(licence.clone()),
            Value::Object(licence) => licence
                .get("type")
                .and_then(Value::as_str)
                .map(str::to_owned),
            _ => None,
        };
        Some(Package {
            licence: licence.filter(|licence| licence != "UNLICENSED"),
            homepage: self.homepage.as_str().map(str::to_owned),
            checksum: self.integrity.as_deref().and_then(checksum),
            ..Package::new(Kind::Npm, name, version)
        })
    }
}

/// Reads a checksum such as `sha512-BASE64`. There may be several.
fn checksum(integrity: &str) -> Option<(String, String)> {
    let mut checksums = integrity.split_whitespace().filter_map(|one| {
        let (algorithm, digest) = one.split_once('-')?;
        let algorithm = match algorithm {
            "sha1" => "SHA1",
            "sha256" => "SHA256",
            "sha384" => "SHA384",
            "sha512" => "SHA512",
            _ => return None,
        };
        Some((algorithm.to_owned(), hex(&STANDARD.decode(digest).ok()?)))
    });
    checksums.next()
}

/// Reads `package-lock.json` of all versions.
pub(super) fn lock(text: &str) -> Result<Vec<Package>, String> {
    #[derive(Deserialize)]
    struct Lock {
        packages: Option<BTreeMap<String, Entry>>,
        #[serde(default)]
        dependencies: BTreeMap<String, Value>,
    }

    let lock: Lock = json(text)?;
    let mut packages = Vec::new();
    let Some(listed) = lock.packages else {
        let mut waiting: Vec<_> = lock.dependencies.into_iter().collect();
        while let Some((name, value)) = waiting.pop() {
            let mut entry: Entry =
                serde_json::from_value(value).map_err(|error| error.to_string())?;
            waiting.extend(std::mem::take(&mut entry.dependencies));
            packages.extend(entry.package(name));
        }
        return Ok(packages);
    };
    for (path, entry) in listed {
        // The other entries are the project and its workspaces.
        if let Some((_, name)) = path.rsplit_once("node_modules/") {
            let name = entry.name.clone().unwrap_or_else(|| name.to_owned());
            packages.extend(entry.package(name));
        }
    }
    Ok(packages)
}

/// Reads `package.json` of an installed package. Packages have further such files without a name, which choose
/// how a folder is loaded.
pub(super) fn package(text: &str) -> Result<Vec<Package>, String> {
    #[derive(Deserialize)]
    struct Installed {
        name: Option<String>,
        version: Option<String>,
        #[serde(default)]
        license: Value,
        #[serde(default)]
        homepage: Value,
    }

    let installed: Installed = json(text)?;
    let entry = Entry {
        version: installed.version,
        license: installed.license,
        homepage: installed.homepage,
        ..Entry::default()
    };
    let package = installed.name.and_then(|name| entry.package(name));
    Ok(package.into_iter().collect())
}

/// Reads `yarn.lock` of all versions. That of version 1 is not quite YAML.
pub(super) fn yarn(text: &str) -> Result<Vec<Package>, String> {
    let mut packages = Vec::new();
    let mut name = None;
    let mut has_entries = false;
    for line in text
        .lines()
        .filter(|line| !line.trim().is_empty() && !line.starts_with('#'))
    {
        let Some(property) = line.strip_prefix("  ") else {
            let Some(key) = line.trim_end().strip_suffix(':') else {
                return Err(format!("the line {line:?} begins no package"));
            };
            has_entries = true;
            name = package_name(key);
            continue;
        };
        if property.starts_with(' ') {
            continue;
        }
        let (key, value) = property.split_once([' ', ':']).unwrap_or((property, ""));
        let value = value.trim_matches([' ', ':', '"']);
        match key {
            "version" => {
                if let Some(name) = name.take() {
                    packages.push(Package::new(Kind::Npm, name, value));
                }
            }
            "integrity" => {
                if let Some(last) = packages.last_mut() {
                    last.checksum = checksum(value);
                }
            }
            _ => {}
        }
    }
    if !has_entries && !text.contains("yarn lockfile") {
        return Err("it lists no packages".to_owned());
    }
    Ok(packages)
}

/// Returns the name in the key of an entry: `"@babel/core@^7.0.0", "@babel/core@^7.1.0"`. Parts of the project
/// have none.
fn package_name(key: &str) -> Option<String> {
    let first = key.trim_matches('"').split(", ").next()?.trim_matches('"');
    let at = first.get(1..)?.find('@')? + 1;
    let (name, range) = first.split_at(at);
    let is_own = ["@workspace:", "@link:", "@portal:"]
        .iter()
        .any(|kind| range.starts_with(kind));
    (!is_own).then(|| name.to_owned())
}

/// Reads `pnpm-lock.yaml`. The keys of packages are `/NAME/VERSION`, `/NAME@VERSION` or `NAME@VERSION`, depending on
/// the version of the file, and can end with the packages that they were built with.
pub(super) fn pnpm(text: &str) -> Result<Vec<Package>, String> {
    #[derive(Deserialize)]
    struct Lock {
        /// A number, or a text in newer files.
        #[serde(rename = "lockfileVersion")]
        version: Value,
        #[serde(default)]
        packages: BTreeMap<String, Locked>,
    }
    #[derive(Deserialize)]
    struct Locked {
        #[serde(default)]
        resolution: Resolution,
        #[serde(default)]
        dev: bool,
    }
    #[derive(Default, Deserialize)]
    struct Resolution {
        integrity: Option<String>,
    }

    let lock: Lock = serde_saphyr::from_str(text).map_err(|error| error.to_string())?;
    let version = lock.version.to_string();
    let version: f64 = version.trim_matches('"').parse().unwrap_or_default();
    let packages = lock
        .packages
        .into_iter()
        .filter(|(_, package)| !package.dev);
    let packages = packages.filter_map(|(key, package)| {
        let key = key.strip_prefix('/').unwrap_or(&key);
        let (name, version) = if version < 6.0 {
            key.split('_').next()?.rsplit_once('/')?
        } else {
            key.split('(').next()?.rsplit_once('@')?
        };
        Some(Package {
            checksum: package.resolution.integrity.as_deref().and_then(checksum),
            ..Package::new(Kind::Npm, name, version)
        })
    });
    Ok(packages.collect())
}
