//! Modules of Go.

use std::collections::BTreeMap;

use super::FileInventory;
use crate::package::{Kind, Package};

/// Reads `go.mod`. From Go 1.17 on, it also lists the modules that the direct ones need.
pub(super) fn module(text: &str) -> Result<FileInventory, String> {
    let mut modules = BTreeMap::new();
    let mut replaced = Vec::new();
    let mut block = String::new();
    let mut is_complete = false;
    let mut has_name = false;
    for line in text.lines() {
        let line = line.split("//").next().unwrap_or_default().trim();
        let (verb, rest) = if block.is_empty() {
            line.split_once(char::is_whitespace).unwrap_or((line, ""))
        } else if line == ")" {
            block.clear();
            continue;
        } else {
            (block.as_str(), line)
        };
        if rest.trim() == "(" {
            block = verb.to_owned();
            continue;
        }
        let words: Vec<_> = rest
            .split_whitespace()
            .map(|word| word.trim_matches('"'))
            .collect();
        match (verb, &words[..]) {
            ("module", [_]) => has_name = true,
            ("go", [version]) => is_complete = lists_all(version),
            ("require", [name, version]) => {
                modules.insert((*name).to_owned(), (*version).to_owned());
            }
            ("replace", [old, .., "=>", name, version]) => {
                replaced.push(((*old).to_owned(), (*name).to_owned(), (*version).to_owned()));
            }
            _ => {}
        }
    }
    if !has_name {
        return Err("it has no line \"module\"".to_owned());
    }
    for (old, name, version) in replaced {
        if modules.remove(&old).is_some() {
            modules.insert(name, version);
        }
    }
    let packages = modules.into_iter();
    Ok(FileInventory {
        packages: packages
            .map(|(name, version)| Package::new(Kind::Go, name, version))
            .collect(),
        is_complete_go: is_complete,
        ..FileInventory::default()
    })
}

fn lists_all(version: &str) -> bool {
    let mut parts = version
        .split('.')
        .map(|part| part.parse::<u32>().unwrap_or(0));
    (parts.next().unwrap_or(0), parts.next().unwrap_or(0)) >= (1, 17)
}

/// Reads `go.sum`. Modules with only a checksum of their `go.mod` are not in the program.
pub(super) fn sum(text: &str) -> Result<Vec<Package>, String> {
    let mut packages = Vec::new();
    for line in text.lines().filter(|line| !line.trim().is_empty()) {
        let mut words = line.split_whitespace();
        let (Some(name), Some(version), Some(_)) = (words.next(), words.next(), words.next())
        else {
            return Err(format!("the line {line:?} is not \"MODULE VERSION HASH\""));
        };
        if !version.ends_with("/go.mod") {
            packages.push(Package::new(Kind::Go, name, version));
        }
    }
    Ok(packages)
}
