//! The supported ecosystems, and their rules for names.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A distribution, or the package registry of a language.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Ecosystem {
    Alpine,
    Cargo,
    Debian,
    Go,
    Maven,
    Npm,
    Packagist,
    PyPi,
    RubyGems,
    Ubuntu,
}

impl Ecosystem {
    pub const ALL: [Self; 10] = [
        Self::Alpine,
        Self::Cargo,
        Self::Debian,
        Self::Go,
        Self::Maven,
        Self::Npm,
        Self::Packagist,
        Self::PyPi,
        Self::RubyGems,
        Self::Ubuntu,
    ];

    /// Returns the name in records, which is also the folder in OSV's bucket.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Alpine => "Alpine",
            Self::Cargo => "crates.io",
            Self::Debian => "Debian",
            Self::Go => "Go",
            Self::Maven => "Maven",
            Self::Npm => "npm",
            Self::Packagist => "Packagist",
            Self::PyPi => "PyPI",
            Self::RubyGems => "RubyGems",
            Self::Ubuntu => "Ubuntu",
        }
    }

    /// Returns the form of a package's name in which all its spellings are equal.
    pub(crate) fn normalize(self, name: &str) -> String {
        match self {
            Self::PyPi => {
                let words = name.split(['-', '_', '.']).filter(|word| !word.is_empty());
                Vec::from_iter(words).join("-").to_lowercase()
            }
            Self::Cargo => name.replace('_', "-").to_lowercase(),
            Self::Packagist => name.to_lowercase(),
            _ => name.to_owned(),
        }
    }
}

impl fmt::Display for Ecosystem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Ecosystem {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_named = |one: &Self| one.as_str().eq_ignore_ascii_case(text);
        Self::ALL.into_iter().find(is_named).ok_or_else(|| {
            let names = Self::ALL.map(Self::as_str).join(", ");
            format!("unknown ecosystem {text:?}: expected one of {names}")
        })
    }
}

/// An ecosystem with its release. Within a scope, a name and a version identify a package.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Scope {
    pub ecosystem: Ecosystem,
    /// Empty for a language.
    pub release: String,
}

impl Scope {
    pub(crate) fn of_language(ecosystem: Ecosystem) -> Self {
        Self {
            ecosystem,
            release: String::new(),
        }
    }

    /// Parses a name such as `npm`, `Alpine:v3.20` or `Ubuntu:Pro:22.04:LTS`. Variants with packages of their own,
    /// such as `Ubuntu:Pro:FIPS:22.04:LTS`, are not supported.
    pub(crate) fn of_record(name: &str) -> Option<Self> {
        let mut parts = name
            .split(':')
            .filter(|part| !matches!(*part, "Pro" | "LTS"));
        let system = parts.next()?;
        match system.parse().ok()? {
            Ecosystem::Alpine | Ecosystem::Debian | Ecosystem::Ubuntu => {
                let release = parts.next()?.trim_start_matches('v');
                Self::of_system(system, release).filter(|_| parts.next().is_none())
            }
            language => Some(Self::of_language(language)),
        }
    }

    /// Returns the scope for `ID` and `VERSION_ID` of `/etc/os-release`.
    pub(crate) fn of_system(system: &str, release: &str) -> Option<Self> {
        if !release.starts_with(|first: char| first.is_ascii_digit()) {
            return None;
        }

        let first = |count| Vec::from_iter(release.split('.').take(count)).join(".");
        let ecosystem = system.parse().ok()?;
        let release = match ecosystem {
            Ecosystem::Alpine => format!("v{}", first(2)),
            Ecosystem::Debian => first(1),
            Ecosystem::Ubuntu => first(2),
            _ => return None,
        };
        Some(Self { ecosystem, release })
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.release.as_str() {
            "" => self.ecosystem.fmt(f),
            release => write!(f, "{}:{release}", self.ecosystem),
        }
    }
}
