//! Counts the vulnerabilities of each service, and finds the new ones.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::{
    Exposure, RunningVulnerability, ScannedImage, ServiceExposure, Vulnerability,
};
use shoal_proto::spec::vulnerability::Severity;
use strum::IntoEnumIterator;

use super::is_unchecked;

const SHOWN_VULNERABILITIES: usize = 1000;
const IDS_IN_EVENT: usize = 5;

type Attributes = BTreeMap<String, String>;

/// The reports of all images of one service.
#[derive(Default)]
struct Affected<'a> {
    severities: BTreeMap<&'a str, Severity>,
    gaps: BTreeSet<&'a String>,
    notes: BTreeSet<&'a String>,
    lacks_image: bool,
}

fn unexcepted(image: &ScannedImage) -> impl Iterator<Item = &Vulnerability> {
    let all = image.report.vulnerabilities.iter();
    all.filter(|found| found.excepted_until.is_none())
}

fn by_service(images: &[ScannedImage]) -> BTreeMap<&String, Affected<'_>> {
    let mut services: BTreeMap<_, Affected<'_>> = BTreeMap::new();
    for image in images {
        for name in image.services.keys() {
            let service = services.entry(name).or_default();
            service
                .gaps
                .extend(image.report.gaps.iter().map(|gap| &gap.message));
            service.notes.extend(&image.report.notes);
            service.lacks_image |= is_unchecked(&image.report);
            for found in unexcepted(image) {
                let highest = service
                    .severities
                    .entry(&found.id)
                    .or_insert(found.severity);
                *highest = found.severity.max(*highest);
            }
        }
    }
    services
}

pub(super) fn summarize(images: &[ScannedImage]) -> Exposure {
    let mut exposure = Exposure::default();
    for (name, affected) in by_service(images) {
        let severities = affected.severities.values();
        let count = |severity| {
            (
                severity,
                severities.clone().filter(|one| **one == severity).count(),
            )
        };
        exposure.services.push(ServiceExposure {
            name: name.clone(),
            counts: Severity::iter().map(count).collect(),
            gaps: affected.gaps.into_iter().cloned().collect(),
            notes: affected.notes.into_iter().cloned().collect(),
        });
    }

    let mut ranked = BTreeMap::new();
    for image in images {
        for found in unexcepted(image) {
            let rank = (
                Reverse(found.severity),
                &found.id,
                &found.package,
                &found.version,
            );
            let (_, services) = ranked.entry(rank).or_insert((found, Vec::new()));
            services.extend(image.services.keys());
        }
    }
    exposure.omitted_vulnerabilities = ranked.len().saturating_sub(SHOWN_VULNERABILITIES);
    for (found, services) in ranked.into_values().take(SHOWN_VULNERABILITIES) {
        exposure.vulnerabilities.push(RunningVulnerability {
            vulnerability: found.clone(),
            services: services.into_iter().cloned().collect(),
        });
    }
    exposure
}

/// The vulnerabilities that events have named, by service.
#[derive(Debug, Default)]
pub(super) struct Announced(BTreeMap<String, BTreeMap<String, Severity>>);

impl Announced {
    /// Returns an event for each service with vulnerabilities that are new or rated higher. A service that is idle or
    /// not checked keeps its earlier ones, so that each run of a job does not repeat them.
    pub(super) fn update(&mut self, images: &[ScannedImage], idle: &[String]) -> Vec<Attributes> {
        let services = by_service(images);
        self.0
            .retain(|name, _| services.contains_key(name) || idle.contains(name));

        let mut events = Vec::new();
        for (name, affected) in services {
            let known = self.0.entry(name.clone()).or_default();
            known.retain(|id, _| {
                affected.lacks_image || affected.severities.contains_key(id.as_str())
            });

            let mut new = BTreeSet::new();
            for (id, severity) in affected.severities {
                if known.insert(id.to_owned(), severity) < Some(severity) {
                    new.insert((Reverse(severity), id));
                }
            }
            events.extend(event(name, &new));
        }
        events
    }
}

fn event(service: &str, new: &BTreeSet<(Reverse<Severity>, &str)>) -> Option<Attributes> {
    let (Reverse(highest), _) = new.first()?;
    // Clients print attributes as they are.
    let ids = new
        .iter()
        .take(IDS_IN_EVENT)
        .map(|(_, id)| id.escape_debug().to_string());
    let attributes = [
        ("name", service.to_owned()),
        ("severity", highest.to_string()),
        ("count", new.len().to_string()),
        ("ids", Vec::from_iter(ids).join(",")),
    ];
    Some(
        attributes
            .map(|(key, value)| (key.to_owned(), value))
            .into(),
    )
}
