//! Decides whether an advisory covers a version.

use serde::{Deserialize, Serialize};

use crate::ecosystem::Ecosystem;
use crate::version::{Version, begins_with, leading_numbers};

/// The only bound of [`Versions::unknown`]. No version has this form, so a comparison reports a gap.
const UNKNOWN_BOUND: &str = "unknown";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Event {
    Introduced(String),
    Fixed(String),
    LastAffected(String),
    Limit(String),
}

/// The affected versions of a package.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Versions {
    ranges: Vec<Vec<Event>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    listed: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict<'a> {
    Unaffected,
    Affected {
        fix: Option<&'a str>,
    },
    /// The installed version is not valid in the ecosystem, or has no order with a bound that is not valid.
    Incomparable,
}

impl Versions {
    /// Drops the listed versions that a range covers. Records of distributions list hundreds of them.
    pub(crate) fn new(
        ecosystem: Ecosystem,
        ranges: Vec<Vec<Event>>,
        mut listed: Vec<String>,
    ) -> Self {
        for range in ranges
            .iter()
            .filter_map(|events| Range::parse(ecosystem, events))
            .filter(|range| range.rounded.is_empty())
        {
            let is_outside = |version: Version<'_>| !range.contains(&version);
            listed.retain(|text| Version::parse(ecosystem, text).is_none_or(is_outside));
        }
        Self { ranges, listed }
    }

    /// Returns the versions of an invalid record, with which no version can be compared.
    pub(crate) fn unknown() -> Self {
        Self {
            ranges: vec![vec![Event::Introduced(UNKNOWN_BOUND.to_owned())]],
            listed: Vec::new(),
        }
    }

    /// Returns whether every version is unaffected.
    pub(crate) fn is_empty(&self, ecosystem: Ecosystem) -> bool {
        let is_empty = |events: &Vec<Event>| {
            Range::parse(ecosystem, events).is_some_and(|range| range.is_empty())
        };
        self.listed.is_empty() && self.ranges.iter().all(is_empty)
    }

    pub(crate) fn judge(&self, ecosystem: Ecosystem, installed: &str) -> Verdict<'_> {
        let version = Version::parse(ecosystem, installed);
        let mut verdict = Verdict::Unaffected;
        for events in &self.ranges {
            match (Range::parse(ecosystem, events), &version) {
                (Some(range), Some(version)) if range.contains(version) => {
                    return Verdict::Affected {
                        fix: range.fix_after(version),
                    };
                }
                (Some(range), Some(_)) if !range.is_vague_about(installed) => {}
                _ => verdict = Verdict::Incomparable,
            }
        }

        let is_installed = |text: &String| match (Version::parse(ecosystem, text), &version) {
            (Some(listed), Some(version)) => listed.cmp(version).is_eq(),
            _ => text == installed,
        };
        if self.listed.iter().any(is_installed) {
            return Verdict::Affected { fix: None };
        }
        if version.is_none() && !self.listed.is_empty() {
            return Verdict::Incomparable;
        }
        verdict
    }
}

/// The events of a range by their kind. Records have them in any order. They are searched instead of sorted, because
/// Maven's order is not transitive for odd versions, which lets a sort panic.
#[derive(Default)]
struct Range<'a> {
    introduced: Vec<Version<'a>>,
    fixed: Vec<(Version<'a>, &'a str)>,
    last_affected: Vec<Version<'a>>,
    limits: Vec<Version<'a>>,
    /// The numbers that stand for bounds which are no versions, such as `2.7.1` for `2.7.1-NA`.
    rounded: Vec<&'a str>,
}

impl<'a> Range<'a> {
    fn parse(ecosystem: Ecosystem, events: &'a [Event]) -> Option<Self> {
        let mut range = Self::default();
        for (index, event) in events.iter().enumerate() {
            let version = match event {
                Event::Introduced(text) if text == "0" => Version::Lowest,
                Event::Limit(text) if text == "*" => Version::Highest,
                Event::Introduced(text)
                | Event::Fixed(text)
                | Event::LastAffected(text)
                | Event::Limit(text) => range.bound(ecosystem, text)?,
            };

            match (event, events.get(index + 1)) {
                // No release had the flaw.
                (Event::Introduced(start), Some(Event::Fixed(end))) if start == end => {}
                // The fix may not sort after the start, so the range would never end.
                (Event::Introduced(start), Some(Event::Fixed(end)))
                    if lack_order(ecosystem, start, end) => {}
                (Event::Introduced(_), _) => range.introduced.push(version),
                (Event::Fixed(text), _) => range.fixed.push((version, text)),
                (Event::LastAffected(_), _) => range.last_affected.push(version),
                (Event::Limit(_), _) => range.limits.push(version),
            }
        }
        Some(range)
    }

    fn bound(&mut self, ecosystem: Ecosystem, text: &'a str) -> Option<Version<'a>> {
        if let Some(version) = Version::parse(ecosystem, text) {
            return Some(version);
        }
        let (version, numbers) = Version::of_numbers(ecosystem, text)?;
        self.rounded.push(numbers);
        Some(version)
    }

    /// Returns whether only the unreadable end of a bound could tell on which side a version lies.
    fn is_vague_about(&self, installed: &str) -> bool {
        let mut rounded = self.rounded.iter();
        rounded.any(|numbers| begins_with(installed, numbers))
    }

    fn is_empty(&self) -> bool {
        self.rounded.is_empty() && !self.introduced.iter().any(|start| self.contains(start))
    }

    fn contains(&self, version: &Version<'_>) -> bool {
        let starts = self.introduced.iter().filter(|start| *start <= version);
        let Some(start) = starts.max() else {
            return false;
        };

        let is_fixed = self
            .fixed
            .iter()
            .any(|(fix, _)| start < fix && fix <= version);
        let is_past = self
            .last_affected
            .iter()
            .any(|last| start <= last && last < version);
        let is_in_limit = self.limits.iter().max().is_none_or(|limit| version < limit);
        is_in_limit && !is_fixed && !is_past
    }

    fn fix_after(&self, version: &Version<'_>) -> Option<&'a str> {
        let later = self.fixed.iter().filter(|(fix, _)| fix > version);
        let first = later.filter(|(fix, _)| !self.contains(fix)).min();
        first.map(|(_, text)| *text)
    }
}

/// Returns whether two bounds have equal numbers, and one of them is no version.
fn lack_order(ecosystem: Ecosystem, start: &str, end: &str) -> bool {
    let is_invalid = |text: &str| Version::parse(ecosystem, text).is_none();
    leading_numbers(start) == leading_numbers(end) && (is_invalid(start) || is_invalid(end))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::events;

    fn judge(range: &str, listed: &[&str], installed: &str) -> String {
        let listed = listed.iter().map(ToString::to_string).collect();
        let versions = Versions::new(Ecosystem::PyPi, vec![events(range)], listed);
        match versions.judge(Ecosystem::PyPi, installed) {
            Verdict::Unaffected => "safe".into(),
            Verdict::Affected { fix } => fix.unwrap_or("unfixed").into(),
            Verdict::Incomparable => "incomparable".into(),
        }
    }

    #[test]
    fn ranges_follow_the_schema() {
        for (range, installed, expected) in [
            ("introduced=1 fixed=2", "0.9", "safe"),
            ("introduced=1 fixed=2", "1.0", "2"),
            ("introduced=1 fixed=2", "2.0", "safe"),
            ("introduced=0", "0.dev1", "unfixed"),
            ("introduced=1 last_affected=1", "1", "unfixed"),
            ("introduced=1 last_affected=1", "1.1", "safe"),
            ("fixed=10 fixed=2 introduced=3 introduced=0", "1", "2"),
            ("fixed=10 fixed=2 introduced=3 introduced=0", "2.5", "safe"),
            ("fixed=10 fixed=2 introduced=3 introduced=0", "9", "10"),
            ("introduced=2 fixed=3 introduced=1 fixed=2", "1", "3"),
            ("introduced=2 fixed=3 introduced=1 fixed=2", "2", "3"),
            ("introduced=2 fixed=2", "3", "safe"),
            ("introduced=0 limit=2", "2", "safe"),
            ("introduced=0 limit=2 limit=*", "2", "unfixed"),
            ("introduced=0 fixed=soon", "2", "incomparable"),
            ("introduced=0 fixed=2", "main", "incomparable"),
        ] {
            assert_eq!(
                judge(range, &[], installed),
                expected,
                "{installed} in {range}"
            );
        }
    }

    #[test]
    fn a_bound_that_is_no_version_is_compared_by_its_numbers() {
        for (range, installed, expected) in [
            ("introduced=0 last_affected=2.7.1-NA", "2.13.0", "safe"),
            ("introduced=0 last_affected=2.7.1-NA", "2.7.1", "unfixed"),
            ("introduced=0 fixed=2.7.1-NA", "2.7", "2.7.1-NA"),
            ("introduced=0 fixed=2.7.1-NA", "2.7.10", "safe"),
            ("introduced=2.7.1-NA fixed=3", "2.7", "safe"),
            ("introduced=2.7.1-NA fixed=3", "2.8", "3"),
            ("introduced=2.7.1-NA fixed=2.7.1", "2.8", "safe"),
            ("introduced=2.7.1 fixed=2.7.1-NA", "2.8", "safe"),
        ] {
            assert_eq!(
                judge(range, &[], installed),
                expected,
                "{installed} in {range}"
            );
        }
    }

    #[test]
    fn numbers_that_cannot_decide_make_no_version_safe() {
        for (range, installed) in [
            ("introduced=0 fixed=2.7.0-NA", "2.7"),
            ("introduced=0 last_affected=2.7.1-NA", "2.7.1+cu118"),
            ("introduced=0 last_affected=2.7.x", "2.7.5"),
            ("introduced=2.7.1-NA", "2.7.1rc1"),
            ("introduced=2.7.1-NA fixed=2.7.1", "2.7.1rc1"),
            ("introduced=0 fixed=1f3e5d", "2"),
            ("introduced=2030-01-01", "2"),
        ] {
            assert_eq!(
                judge(range, &[], installed),
                "incomparable",
                "{installed} in {range}"
            );
        }
    }

    #[test]
    fn listed_versions_count_beside_ranges() {
        for (installed, expected) in [
            ("1", "2"),
            ("5.0", "unfixed"),
            ("odd", "unfixed"),
            ("4", "safe"),
        ] {
            assert_eq!(
                judge("introduced=0 fixed=2", &["1", "5", "odd"], installed),
                expected
            );
        }
    }
}
