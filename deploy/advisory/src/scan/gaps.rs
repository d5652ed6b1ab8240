//! The reasons why a scan is incomplete.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_api_types::{Gap, GapKind, ScanReport};
use shoal_proto::time::Timestamp;
use shoal_sbom::{Kind, Software};

use super::{Subject, scope_of};
use crate::ecosystem::Scope;

/// Decides whether advisories are old. Their own dates count, so the import of an old file makes nothing current.
#[derive(Debug, Clone, Copy)]
pub struct Freshness {
    pub now: Timestamp,
    pub max_age: Duration,
}

impl Freshness {
    pub(crate) fn is_old(self, modified: Timestamp) -> bool {
        self.now.since(modified) > self.max_age
    }
}

/// Returns the report of a node that has no advisories at all.
pub fn without_advisories(software: &Software) -> ScanReport {
    let message = "there are no advisories: run `shoal advisory update` or `shoal advisory import`";
    let mut gaps = vec![gap(GapKind::MissingAdvisories, message)];
    gaps.extend(of_software(software));

    ScanReport {
        gaps,
        ..ScanReport::default()
    }
}

pub(super) fn of_scope(
    scope: &Scope,
    modified: Option<Timestamp>,
    freshness: Freshness,
) -> Option<Gap> {
    let cure = format!("run `shoal advisory update {}`", scope.ecosystem);
    let Some(modified) = modified else {
        let message = format!("there are no advisories for {scope}: {cure}");
        return Some(gap(GapKind::MissingAdvisories, message));
    };

    let message = format!("the advisories for {scope} are old (last change {modified}): {cure}");
    freshness
        .is_old(modified)
        .then(|| gap(GapKind::OldAdvisories, message))
}

pub(super) fn of_excess() -> Gap {
    gap(
        GapKind::Unreadable,
        "the scan stopped early: too many advisories concern these packages",
    )
}

pub(super) fn of_software(software: &Software) -> Vec<Gap> {
    let unsupported = |name| format!("packages of {name} are not supported, and not checked");
    let mut unknown = Vec::from_iter(software.unsupported.iter().map(unsupported));
    if unknown.is_empty() {
        unknown.extend(unknown_system(software));
    }

    let unknown = unknown
        .into_iter()
        .map(|text| gap(GapKind::UnknownSystem, text));
    let unreadable = |file| gap(GapKind::Unreadable, format!("not checked: {file}"));
    unknown
        .chain(software.unreadable.iter().map(unreadable))
        .collect()
}

fn unknown_system(software: &Software) -> Option<String> {
    let system = Scope::of_system(&software.system, &software.release);
    let kinds = BTreeSet::from_iter(software.packages.iter().map(|package| package.kind));
    let has_unknown = kinds
        .iter()
        .any(|kind| scope_of(*kind, system.as_ref()).is_none());
    let has_database = kinds.contains(&Kind::Debian) || kinds.contains(&Kind::Alpine);

    let name = format!("{} {}", software.system, software.release);
    let reason = match name.trim() {
        "" if has_unknown => "the image has no /etc/os-release".to_owned(),
        "" if kinds.is_empty() => "the image names no packages".to_owned(),
        "" => return None,
        name if system.is_none() => format!("{name} is no release of Alpine, Debian or Ubuntu"),
        name if has_unknown => format!("{name} has packages of another distribution"),
        name if !has_database => format!("{name} lacks its list of packages"),
        _ => return None,
    };
    Some(format!("the system is not checked: {reason}"))
}

/// `records` are the ids of the records whose ranges gave no answer.
pub(super) fn of_version(subject: &Subject<'_>, records: &BTreeSet<&str>) -> Option<Gap> {
    let Subject { name, version, .. } = subject;
    let records = abridged(records)?;
    let message = format!("cannot compare version \"{version}\" of {name} with {records}");
    Some(gap(GapKind::Unreadable, message))
}

/// `records` are the ids of the invalid records that name the package.
pub(super) fn of_invalid(subject: &Subject<'_>, records: &BTreeSet<&str>) -> Option<Gap> {
    let name = &subject.name;
    let records = abridged(records)?;
    let message = format!("{name} is not checked with the invalid record {records}");
    Some(gap(GapKind::Unreadable, message))
}

fn abridged(records: &BTreeSet<&str>) -> Option<String> {
    let first = records.first()?;
    Some(match records.len() - 1 {
        0 => (*first).to_owned(),
        others => format!("{first} and {others} more"),
    })
}

fn gap(kind: GapKind, message: impl Into<String>) -> Gap {
    Gap {
        kind,
        message: message.into(),
    }
}
