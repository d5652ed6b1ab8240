//! Merges the records that describe the same vulnerability of a package.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::Vulnerability;
use shoal_proto::spec::vulnerability::Severity;
use shoal_sbom::Installed;

use crate::advisory::{Affected, Head, cve_in};
use crate::version::Version;

/// The vulnerabilities of one package. Each CVE stays apart, even if one record fixes several: an exception for one
/// of them must not hide the others.
#[derive(Default)]
pub(super) struct Findings<'a> {
    by_cve: BTreeMap<String, Finding<'a>>,
    others: Vec<Finding<'a>>,
}

/// When records disagree, the greatest value of each field counts.
#[derive(Default)]
pub(super) struct Finding<'a> {
    pub id: String,
    ids: BTreeSet<String>,
    summary: Option<(Focus, String)>,
    rating: Option<(Focus, Severity)>,
    fix: Option<Fix<'a>>,
    urgency: Option<&'a str>,
}

/// The subject of a statement, the most precise last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Focus {
    SeveralVulnerabilities,
    Vulnerability,
    Package,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Fix<'a> {
    is_free: bool,
    version: Option<Version<'a>>,
    text: &'a str,
}

impl<'a> Findings<'a> {
    pub(super) fn add(&mut self, head: &Head, affected: &'a Affected, fix: Option<&'a str>) {
        let cves = head.cves();
        let mut new = Finding::new(head, affected, fix);
        if cves.is_empty() {
            while let Some(index) = self.others.iter().position(|old| old.is_alias_of(&new)) {
                let old = self.others.swap_remove(index);
                new.absorb(&old);
                new.id = new.id.min(old.id);
            }
            self.others.push(new);
            return;
        }

        for cve in cves {
            let finding = self.by_cve.entry(cve.to_owned()).or_default();
            cve.clone_into(&mut finding.id);
            finding.absorb(&new);
            finding
                .ids
                .retain(|id| cve_in(id).is_none_or(|named| named == cve));
        }
    }

    pub(super) fn merged(mut self) -> impl Iterator<Item = Finding<'a>> {
        let mut without_cve = Vec::new();
        for other in self.others {
            match self.by_cve.values_mut().find(|one| one.is_alias_of(&other)) {
                Some(finding) => finding.absorb(&other),
                None => without_cve.push(other),
            }
        }
        self.by_cve.into_values().chain(without_cve)
    }
}

impl<'a> Finding<'a> {
    fn new(head: &Head, affected: &'a Affected, fix: Option<&'a str>) -> Self {
        let has_several = head.cves().len() > 1;
        let focus = |usual| {
            if has_several {
                Focus::SeveralVulnerabilities
            } else {
                usual
            }
        };
        let of_package = affected.severity.map(|one| (focus(Focus::Package), one));
        let of_record = head.severity.map(|one| (focus(Focus::Vulnerability), one));

        let summary = (focus(Focus::Vulnerability), head.summary.clone());
        let fix = fix.map(|text| Fix {
            is_free: !affected.needs_ubuntu_pro,
            version: Version::parse(affected.scope.ecosystem, text),
            text,
        });

        Self {
            id: head.id.clone(),
            ids: head.ids().cloned().collect(),
            summary: (!head.summary.is_empty()).then_some(summary),
            rating: of_package.or(of_record),
            fix,
            urgency: affected.urgency.as_deref(),
        }
    }

    fn is_alias_of(&self, other: &Self) -> bool {
        !self.ids.is_disjoint(&other.ids)
    }

    fn absorb(&mut self, other: &Self) {
        self.ids.extend(other.ids.iter().cloned());
        self.summary = self.summary.take().max(other.summary.clone());
        self.rating = self.rating.max(other.rating);
        self.fix = self.fix.take().max(other.fix.clone());
        self.urgency = self.urgency.max(other.urgency);
    }

    pub(super) fn severity(&self) -> Option<Severity> {
        self.rating.map(|(_, severity)| severity)
    }

    pub(super) fn of(&self, package: &Installed, severity: Severity) -> Vulnerability {
        let note = match (&self.fix, self.urgency) {
            (Some(fix), _) if !fix.is_free => "the fix needs Ubuntu Pro".to_owned(),
            (_, Some(urgency)) => format!("urgency: {urgency}"),
            _ => String::new(),
        };
        let aliases = self.ids.iter().filter(|id| **id != self.id);
        let summary = self.summary.as_ref().map_or("", |(_, text)| text);

        Vulnerability {
            id: self.id.clone(),
            aliases: aliases.cloned().collect(),
            summary: summary.to_owned(),
            severity,
            package: package.name.clone(),
            version: package.version.clone(),
            path: package.path.clone(),
            fixed_version: self.fix.as_ref().map(|fix| fix.text.to_owned()),
            note,
            excepted_until: None,
        }
    }
}
