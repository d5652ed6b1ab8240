//! The package databases of distributions.

use serde::{Deserialize, Serialize};

use crate::licence::of_debian;
use crate::package::{Kind, Package};
use crate::{Format, Source};

/// Longer names and folders in apk's database own no files, because they would be copied for each file.
const NAME_LIMIT_BYTES: usize = 512;
const MAX_LICENCES: usize = 100;
const LICENCE_LIMIT_BYTES: usize = 2048;

/// The distribution in the image, as `/etc/os-release` names it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct System {
    pub(crate) id: String,
    pub(crate) version: String,
}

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
        // A package that is only unpacked, or waits for triggers, has its files in place.
        let state = field(paragraph, "Status").and_then(|status| status.rsplit(' ').next());
        let is_installed = !matches!(state, Some("not-installed" | "config-files"));
        let Some(version) = field(paragraph, "Version").filter(|_| is_installed) else {
            continue;
        };
        packages.push(Package {
            source: Some(source(field(paragraph, "Source").unwrap_or(name), version)),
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
        if licences.len() < MAX_LICENCES && !licences.contains(&licence) {
            licences.push(licence);
        }
    }
    let expression = licences.join(" AND ");
    (1..=LICENCE_LIMIT_BYTES)
        .contains(&expression.len())
        .then(|| (name.to_owned(), expression))
}

/// Reads `/lib/apk/db/installed`, whose fields have one letter.
pub(super) fn apk(text: &str) -> Result<Vec<Package>, String> {
    let text = text.replace("\r\n", "\n");
    let mut packages = Vec::new();
    for paragraph in text.split("\n\n").filter(|part| !part.trim().is_empty()) {
        let name = field(paragraph, "P").ok_or("a paragraph has no name (\"P:\")")?;
        let version = field(paragraph, "V").ok_or_else(|| format!("{name} has no version"))?;
        packages.push(Package {
            source: Some(source(field(paragraph, "o").unwrap_or(name), version)),
            architecture: field(paragraph, "A").unwrap_or_default().to_owned(),
            licence: field(paragraph, "L").map(str::to_owned),
            supplier: field(paragraph, "m").map(str::to_owned),
            homepage: field(paragraph, "U").map(str::to_owned),
            ..Package::new(Kind::Alpine, name, version)
        });
    }
    Ok(packages)
}

/// Reads `NAME (VERSION)`, or a name alone, which has the version of the binary package.
fn source(text: &str, version: &str) -> Source {
    let (name, version) = text.split_once('(').unwrap_or((text, version));
    Source {
        name: name.trim().to_owned(),
        version: version.trim_matches([' ', ')']).to_owned(),
    }
}

/// Calls `owns` with the name of a package and the path of each of its files.
pub(crate) fn owners(path: &str, format: Format, text: &str, owns: impl FnMut(&str, &str)) {
    match format {
        Format::Apk => apk_owners(text, owns),
        _ => dpkg_owners(path, text, owns),
    }
}

fn apk_owners(text: &str, mut owns: impl FnMut(&str, &str)) {
    let mut package = "";
    let mut folder = "";
    for line in text.lines() {
        match line.split_once(':') {
            Some(("P", name)) => package = name,
            Some(("F", name)) => folder = name,
            Some(("R", name)) if package.len() + folder.len() <= NAME_LIMIT_BYTES => {
                owns(package, &format!("{folder}/{name}"));
            }
            _ => {}
        }
    }
}

/// Reads `NAME[:ARCHITECTURE].list` with lines `/PATH`, or `NAME.md5sums` with lines `CHECKSUM  PATH`.
fn dpkg_owners(path: &str, text: &str, mut owns: impl FnMut(&str, &str)) {
    let name = path.rsplit('/').next().unwrap_or(path);
    let Some((package, _)) = name.split_once(':').or(name.rsplit_once('.')) else {
        return;
    };
    for line in text.lines() {
        if let Some(file) = line.strip_prefix('/').or_else(|| line.split("  ").nth(1)) {
            owns(package, file);
        }
    }
}
