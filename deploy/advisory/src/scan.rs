//! Matches the software of an image with the advisories.

mod finding;
mod gaps;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::{ScanReport, Vulnerability};
use shoal_sbom::{Installed, Kind, Software};

use crate::ecosystem::{Ecosystem, Scope};
use crate::range::{Verdict, Versions};
use crate::{Error, Snapshot};

use finding::Findings;
pub use gaps::{Freshness, without_advisories};

/// Limits of one scan. An image chooses its packages, and each can match thousands of advisories.
const REPORT_BYTES: usize = 32 << 20;
const COMPARISONS: usize = 1_000_000;

/// An image does not record the repository of a package. As a gap, this would fail every image of Alpine for good.
const ALPINE_NOTE: &str =
    "OSV lacks the advisories for the packages of Alpine's community repository";

/// The work that a scan has done.
#[derive(Default)]
struct Effort {
    report_bytes: usize,
    comparisons: usize,
}

impl Effort {
    fn add(&mut self, found: &Vulnerability) {
        let texts = [&found.summary, &found.package, &found.version, &found.path];
        let texts = texts.into_iter().chain(&found.aliases);
        self.report_bytes += size_of_val(found) + texts.map(String::len).sum::<usize>();
    }

    fn is_excessive(&self) -> bool {
        self.report_bytes > REPORT_BYTES || self.comparisons > COMPARISONS
    }
}

/// A package as advisories name it. The packages that a distribution builds from one source share a subject.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Subject<'a> {
    scope: Scope,
    name: String,
    version: &'a str,
}

pub fn scan(
    data: &Snapshot,
    software: &Software,
    freshness: Freshness,
) -> Result<ScanReport, Error> {
    if data.is_empty() {
        return Ok(without_advisories(software));
    }

    let system = Scope::of_system(&software.system, &software.release);
    let mut subjects = BTreeMap::<_, Vec<_>>::new();
    for package in software
        .packages
        .iter()
        .filter(|one| !is_kernel_header(one))
    {
        if let Some(subject) = Subject::of(package, system.as_ref()) {
            subjects.entry(subject).or_default().push(package);
        }
    }

    let mut report = ScanReport::default();
    for scope in BTreeSet::from_iter(subjects.keys().map(|subject| &subject.scope)) {
        report
            .gaps
            .extend(gaps::of_scope(scope, data.modified(scope), freshness));
        if scope.ecosystem == Ecosystem::Alpine {
            report.notes.push(ALPINE_NOTE.to_owned());
        }
    }
    report.gaps.extend(gaps::of_software(software));

    let mut effort = Effort::default();
    for (subject, packages) in &subjects {
        subject.check(data, packages, &mut report, &mut effort)?;
        if effort.is_excessive() {
            report.gaps.push(gaps::of_excess());
            break;
        }
    }

    report.vulnerabilities.sort_by(|a, b| rank(a).cmp(&rank(b)));
    // A library can be installed for several architectures.
    report.vulnerabilities.dedup();
    Ok(report)
}

/// Images with a compiler have these packages. Their source is the kernel, but containers run the host's.
fn is_kernel_header(package: &Installed) -> bool {
    let is_named = |start| package.name.starts_with(start);
    matches!(package.kind, Kind::Debian | Kind::Alpine)
        && (is_named("linux-libc-dev") || is_named("linux-headers"))
}

fn rank(found: &Vulnerability) -> impl Ord {
    (
        Reverse(found.severity),
        &found.id,
        &found.package,
        &found.path,
    )
}

/// Returns `None` for the package of an unknown distribution.
fn scope_of(kind: Kind, system: Option<&Scope>) -> Option<Scope> {
    let uses_apk = |system: &&Scope| system.ecosystem == Ecosystem::Alpine;
    Some(Scope::of_language(match kind {
        Kind::Alpine => return system.filter(uses_apk).cloned(),
        Kind::Debian => return system.filter(|system| !uses_apk(system)).cloned(),
        Kind::Cargo => Ecosystem::Cargo,
        Kind::Composer => Ecosystem::Packagist,
        Kind::Gem => Ecosystem::RubyGems,
        Kind::Go => Ecosystem::Go,
        Kind::Maven => Ecosystem::Maven,
        Kind::Npm => Ecosystem::Npm,
        Kind::Python => Ecosystem::PyPi,
    }))
}

impl<'a> Subject<'a> {
    fn of(package: &'a Installed, system: Option<&Scope>) -> Option<Self> {
        let scope = scope_of(package.kind, system)?;
        let source = package.source.as_ref();
        let name = source.map_or(&package.name, |source| &source.name);
        let version = source.map_or(&package.version, |source| &source.version);
        let version = match (package.kind, version.split_once('-')) {
            // Bundler appends the platform, as in `1.2.3-x86_64-linux`.
            (Kind::Gem, Some((version, _))) => version,
            _ => version,
        };

        Some(Self {
            name: scope.ecosystem.normalize(name),
            version,
            scope,
        })
    }

    fn check(
        &self,
        data: &Snapshot,
        packages: &[&Installed],
        report: &mut ScanReport,
        effort: &mut Effort,
    ) -> Result<(), Error> {
        let ecosystem = self.scope.ecosystem;
        let entries = data.about(&self.scope, &self.name)?;
        effort.comparisons += entries.len();

        let mut findings = Findings::default();
        let mut incomparable = BTreeSet::new();
        let mut invalid = BTreeSet::new();
        for (id, affected) in &entries {
            match affected.versions.judge(ecosystem, self.version) {
                Verdict::Unaffected => {}
                Verdict::Affected { fix } => findings.add(&data.head(id)?, affected, fix),
                Verdict::Incomparable if affected.versions == Versions::unknown() => {
                    invalid.insert(id.as_str());
                }
                Verdict::Incomparable => drop(incomparable.insert(id.as_str())),
            }
        }
        report.gaps.extend(gaps::of_version(self, &incomparable));
        report.gaps.extend(gaps::of_invalid(self, &invalid));

        for finding in findings.merged() {
            let severity = match finding.severity() {
                Some(severity) => severity,
                None => data.rating(&finding.id)?.unwrap_or_default(),
            };
            for package in packages {
                let found = finding.of(package, severity);
                effort.add(&found);
                if effort.is_excessive() {
                    return Ok(());
                }
                report.vulnerabilities.push(found);
            }
        }
        Ok(())
    }
}
