//! The orders of versions. Each ecosystem has its own.

mod apk;
mod composer;
mod dpkg;
mod gem;
mod maven;
#[cfg(test)]
mod oracles;
mod parts;
#[cfg(test)]
mod tests;

use crate::ecosystem::Ecosystem;
use parts::{Number, Padded, runs};

/// Longer texts are no versions. This also bounds the nesting of Maven's lists.
const LIMIT_BYTES: usize = 256;

/// Only versions of the same ecosystem have a meaningful order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Version<'a> {
    Lowest,
    Apk(Vec<apk::Token<'a>>),
    Composer(composer::Version<'a>),
    Dpkg(dpkg::Version<'a>),
    Gem(Padded<gem::Segment<'a>>),
    Maven(Padded<maven::Item<'a>>),
    Python(pep440_rs::Version),
    Semantic(semver::Version),
    Highest,
}

impl<'a> Version<'a> {
    /// Returns `None` if the text is no version in the ecosystem, such as the name of a branch.
    pub(crate) fn parse(ecosystem: Ecosystem, text: &'a str) -> Option<Self> {
        let text = text.trim();
        let has_digit = text.contains(|one: char| one.is_ascii_digit());
        if !has_digit || !text.is_ascii() || text.len() > LIMIT_BYTES {
            return None;
        }

        match ecosystem {
            Ecosystem::Alpine => apk::parse(text).map(Self::Apk),
            Ecosystem::Debian | Ecosystem::Ubuntu => dpkg::parse(text).map(Self::Dpkg),
            Ecosystem::Cargo | Ecosystem::Go | Ecosystem::Npm => semantic(text).map(Self::Semantic),
            Ecosystem::Maven => maven::parse(text).map(Self::Maven),
            Ecosystem::Packagist => composer::parse(text).map(Self::Composer),
            Ecosystem::PyPi => text.parse().ok().map(Self::Python),
            Ecosystem::RubyGems => gem::parse(text).map(Self::Gem),
        }
    }

    /// Parses as many leading numbers of a text as the ecosystem allows, and returns them, too. A single number may
    /// begin a date or a commit, so it takes two.
    pub(crate) fn of_numbers(ecosystem: Ecosystem, text: &'a str) -> Option<(Self, &'a str)> {
        let mut numbers = leading_numbers(text.get(..LIMIT_BYTES).unwrap_or(text));
        loop {
            let (fewer, _) = numbers.rsplit_once('.')?;
            if let Some(version) = Self::parse(ecosystem, numbers) {
                return Some((version, numbers));
            }
            numbers = fewer;
        }
    }
}

/// Returns `2.7.1` for `v2.7.1-NA`.
pub(crate) fn leading_numbers(text: &str) -> &str {
    let text = text.trim().trim_start_matches(['v', 'V']);
    let (numbers, _) = parts::split_while(text, |one| one.is_ascii_digit() || one == '.');
    numbers.trim_end_matches('.')
}

/// Returns whether a version begins with these numbers. Its missing numbers count as zero.
pub(crate) fn begins_with(version: &str, numbers: &str) -> bool {
    let own = leading_numbers(version).split('.');
    let mut pairs = numbers.split('.').zip(own.chain(std::iter::repeat("0")));
    pairs.all(|(wanted, own)| Number::parse(wanted) == Number::parse(own))
}

/// Also takes `v1.2`, and Go's own releases such as `go1.21rc2`, which advisories call `1.21.0-rc.2`.
fn semantic(text: &str) -> Option<semver::Version> {
    let text = text.trim_start_matches("go").trim_start_matches('v');
    let text = text.split('+').next()?;
    let (numbers, rest) = parts::split_while(text, |one| one.is_ascii_digit() || one == '.');

    let padding = ".0".repeat(2_usize.checked_sub(numbers.matches('.').count())?);
    let suffix = match rest.chars().next() {
        None | Some('-') => rest.to_owned(),
        Some(_) => format!("-{}", Vec::from_iter(runs(rest)).join(".")),
    };
    format!("{numbers}{padding}{suffix}").parse().ok()
}
