//! The package databases of distributions.

use crate::System;
use crate::licence::of_debian;
use crate::package::{Kind, Package};

pub(super) fn os_release(text: &str) -> System {
    let value = |name: &str| {
        let mut lines = text.lines().filter_map(|line| line.split_once('='));
        let found = lines.find(|(key, _)| key.trim() == name);
        found.map_or_else(String::new, |(_, value)| {
            value.trim().trim_matches(['"', '\'']).to_owned()
        })
    };
    System {
        id: value("ID"),
        version: value("VERSION_ID"),
    }
}

/// Returns the value of a field in a paragraph of `Name: value` lines.
fn field<'a>(paragraph: &'a str, name: &str) -> Option<&'a str> {
    let mut fields = paragraph.lines().filter_map(|line| line.split_once(':'));
    let (_, value) = fields.find(|(key, _)| *key == name)?;
    Some(value.trim()).filter(|value| !value.is_empty())
}

/// Reads `/var/lib/dpkg/status`, or a file in `status.d`, which lacks the state of the package.
pub(super) fn dpkg(text: &str) -> Result<Vec<Package>, String> {
    let text = text.replace("\r\n", "\n");
    let paragraphs = text.split("\n\n").filter(|part| !part.trim().is_empty());
    let mut packages = Vec::new();
    for paragraph in paragraphs {
        let paragraph = paragraph.trim_start_matches('\n');
        let name = field(paragraph, "Package").ok_or("a paragraph has no field \"Package\"")?;
        let is_installed =
            field(paragraph, "Status").is_none_or(|status| status.ends_with(" installed"));
        let Some(version) = field(paragraph, "Version").filter(|_| is_installed) else {
            continue;
        };
        packages.push(Package {
            architecture: field(paragraph, "Architecture")
                .unwrap_or_default()
                .to_owned(),
            supplier: field(paragraph, "Maintainer").map(str::to_owned),
            homepage: field(paragraph, "Homepage").map(str::to_owned),
            ..Package::new(Kind::Debian, name, version)
        });
    }
    Ok(packages)
}

/// Reads the licences in a machine-readable file `/usr/share/doc/NAME/copyright`. Other files are prose.
pub(super) fn copyright(path: &str, text: &str) -> Option<(String, String)> {
    let name = path
        .strip_prefix("usr/share/doc/")?
        .strip_suffix("/copyright")?;
    if !text.lines().take(5).any(|line| line.starts_with("Format:")) {
        return None;
    }
    let mut licences: Vec<String> = Vec::new();
    let lines = text
        .lines()
        .filter_map(|line| line.strip_prefix("License:"));
    for line in lines.map(str::trim).filter(|line| !line.is_empty()) {
        let words = line.split([' ', ',']).filter(|word| !word.is_empty());
        let words: Vec<_> = words
            .map(|word| match word {
                "and" => "AND".to_owned(),
                "or" => "OR".to_owned(),
                "with" => "WITH".to_owned(),
                word => of_debian(word),
            })
            .collect();
        let mut licence = words.join(" ");
        if words.len() > 1 {
            licence = format!("({licence})");
        }
        if !licences.contains(&licence) {
            licences.push(licence);
        }
    }
    (!licences.is_empty()).then(|| (name.to_owned(), licences.join(" AND ")))
}

/// Reads `/lib/apk/db/installed`, whose fields have one letter.
pub(super) fn apk(text: &str) -> Result<Vec<Package>, String> {
    let mut packages = Vec::new();
    for paragraph in text.split("\n\n").filter(|part| !part.trim().is_empty()) {
        let name = field(paragraph, "P").ok_or("a paragraph has no name (\"P:\")")?;
        let version = field(paragraph, "V").ok_or_else(|| format!("{name} has no version"))?;
        packages.push(Package {
            architecture: field(paragraph, "A").unwrap_or_default().to_owned(),
            licence: field(paragraph, "L").map(str::to_owned),
            supplier: field(paragraph, "m").map(str::to_owned),
            homepage: field(paragraph, "U").map(str::to_owned),
            ..Package::new(Kind::Alpine, name, version)
        });
    }
    Ok(packages)
}
