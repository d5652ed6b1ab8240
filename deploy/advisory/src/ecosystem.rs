//! The supported ecosystems, and their rules for names.

use std::fmt;

use serde::{Deserialize, Serialize};
use strum::{EnumIter, EnumString, IntoEnumIterator, IntoStaticStr};

/// A distribution, or the package registry of a language.
/// The names are those in records, and those of the folders in OSV's bucket.
#[derive(strum::Display, EnumIter, EnumString, IntoStaticStr)]
#[strum(const_into_str)]
#[strum(ascii_case_insensitive, parse_err_ty = String, parse_err_fn = unknown)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Ecosystem {
    Alpine,
    #[strum(serialize = "crates.io")]
    Cargo,
    Debian,
    Go,
    Maven,
    #[strum(serialize = "npm")]
    Npm,
    Packagist,
    #[strum(serialize = "PyPI")]
    PyPi,
    RubyGems,
    Ubuntu,
}

impl Ecosystem {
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

fn unknown(text: &str) -> String {
    let names = Vec::from_iter(Ecosystem::iter().map(<&str>::from)).join(", ");
    format!("unknown ecosystem {text:?}: expected one of {names}")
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
