//! Decides whether an advisory covers a version.

use serde::{Deserialize, Serialize};

use crate::ecosystem::Ecosystem;
use crate::version::Version;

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
    /// The installed version or a bound of a range is not valid in the ecosystem.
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
        {
            let is_outside = |version: Version<'_>| !range.contains(&version);
            listed.retain(|text| Version::parse(ecosystem, text).is_none_or(is_outside));
        }
        Self { ranges, listed }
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
                (Some(_), Some(_)) => {}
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
}

impl<'a> Range<'a> {
    fn parse(ecosystem: Ecosystem, events: &'a [Event]) -> Option<Self> {
        let parse = |text| Version::parse(ecosystem, text);
        let mut range = Self::default();
        for (index, event) in events.iter().enumerate() {
            match (event, events.get(index + 1)) {
                // No release had the flaw.
                (Event::Introduced(start), Some(Event::Fixed(end))) if start == end => {}
                (Event::Introduced(text), _) if text == "0" => {
                    range.introduced.push(Version::Lowest)
                }
                (Event::Introduced(text), _) => range.introduced.push(parse(text)?),
                (Event::Fixed(text), _) => range.fixed.push((parse(text)?, text)),
                (Event::LastAffected(text), _) => range.last_affected.push(parse(text)?),
                (Event::Limit(text), _) if text == "*" => range.limits.push(Version::Highest),
                (Event::Limit(text), _) => range.limits.push(parse(text)?),
            }
        }
        Some(range)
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
