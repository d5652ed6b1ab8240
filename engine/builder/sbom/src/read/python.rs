//! Packages of Python.

use serde::Deserialize;

use crate::package::{Kind, Package};

/// Reads `poetry.lock` or `uv.lock`. Packages without a place to get them from are the project itself.
pub(super) fn lock(text: &str) -> Result<Vec<Package>, String> {
    #[derive(Deserialize)]
    struct Lock {
        #[serde(default)]
        package: Vec<Locked>,
    }
    #[derive(Deserialize)]
    struct Locked {
        name: String,
        /// Missing if the version of the project is computed.
        version: Option<String>,
        source: Option<toml::Table>,
    }

    let lock: Lock = super::toml(text)?;
    let is_project = |package: &Locked| {
        package
            .source
            .as_ref()
            .is_some_and(|source| source.contains_key("virtual") || source.contains_key("editable"))
    };
    let packages = lock
        .package
        .into_iter()
        .filter(|package| !is_project(package));
    let packages = packages.map(|package| {
        Package::new(
            Kind::Python,
            package.name,
            package.version.unwrap_or_default(),
        )
    });
    Ok(packages.collect())
}

/// Reads the metadata of an installed package, which has the form of an e-mail.
pub(super) fn metadata(text: &str) -> Result<Vec<Package>, String> {
    let header: Vec<_> = text
        .lines()
        .take_while(|line| !line.trim().is_empty())
        .collect();
    let all = |name: &'static str| {
        let fields = header.iter().filter_map(|line| line.split_once(':'));
        let fields = fields.filter(move |(key, _)| key.eq_ignore_ascii_case(name));
        fields.map(|(_, value)| value.trim())
    };
    let field = |name| all(name).find(|value| !value.is_empty() && *value != "UNKNOWN");
    let name = field("Name").ok_or("it has no field \"Name\"")?;
    let version = field("Version").ok_or("it has no field \"Version\"")?;
    let classified = || {
        let mut classifiers = all("Classifier").filter(|value| value.starts_with("License ::"));
        let licence = classifiers.next()?.rsplit("::").next()?.trim();
        Some(licence).filter(|licence| *licence != "OSI Approved")
    };
    // Old packages have the whole text of the licence in the second field.
    let short = field("License").filter(|licence| licence.len() < 100);
    let licence = field("License-Expression").or(short).or_else(classified);
    Ok(vec![Package {
        licence: licence.map(str::to_owned),
        supplier: field("Author").or(field("Maintainer")).map(str::to_owned),
        homepage: field("Home-page").map(str::to_owned),
        ..Package::new(Kind::Python, name, version)
    }])
}

/// Reads the lines of `requirements.txt` that demand an exact version. The others leave open what is installed.
pub(super) fn requirements(text: &str) -> Vec<Package> {
    let lines = text.lines().map(|line| {
        let line = line.split(" #").next().unwrap_or_default();
        line.split(';').next().unwrap_or_default().trim()
    });
    let pinned = lines
        .filter(|line| !line.starts_with(['#', '-']))
        .filter_map(|line| {
            let (name, version) = line.split_once("==")?;
            let name = name.split('[').next()?.trim();
            let version = version.trim_start_matches('=').split_whitespace().next()?;
            let is_exact = !version.contains(['*', ',', '<', '>', '!']) && !name.is_empty();
            is_exact.then(|| Package::new(Kind::Python, name, version.trim_end_matches('\\')))
        });
    pinned.collect()
}
