//! The parts of an OSV record that scans need. These types are stored, and sent between managers.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use shoal_proto::spec::vulnerability::Severity;
use shoal_proto::time::Timestamp;

use crate::ecosystem::Scope;
use crate::range::Versions;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Advisory {
    pub head: Head,
    /// Empty if the record is withdrawn or removed.
    pub affected: Vec<Affected>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Head {
    pub id: String,
    pub revision: Revision,
    /// OSV's `aliases` and `upstream`.
    pub aliases: Vec<String>,
    pub summary: String,
    /// The rating regardless of a distribution; `None` if the record has none.
    pub severity: Option<Severity>,
    pub scopes: BTreeSet<Scope>,
}

/// Of two records with the same id, the one with the greater revision counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub(crate) struct Revision {
    /// Number of times that users have removed the record.
    pub removals: u32,
    pub modified: Timestamp,
    /// Orders edits that leave `modified` alone. Zero for a tombstone.
    pub imported: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Affected {
    pub scope: Scope,
    /// The normalized name.
    pub package: String,
    pub versions: Versions,
    /// The rating for this package, such as a distribution's own; `None` leaves it to the head.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub severity: Option<Severity>,
    /// Debian's word, such as `end-of-life`; `None` until one is assigned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub urgency: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_ubuntu_pro: bool,
}

impl Advisory {
    /// Returns the empty record that replaces a removed one, and that any later import replaces.
    pub(crate) fn tombstone(removed: &Head) -> Self {
        let mut tombstone = Self::default();
        tombstone.head.id.clone_from(&removed.id);
        tombstone.head.revision.removals = removed.revision.removals.saturating_add(1);
        tombstone
    }

    fn is_withdrawn(&self) -> bool {
        self.affected.is_empty() && !self.head.scopes.is_empty()
    }

    /// Returns whether no package can match the record, although it is not withdrawn.
    pub(crate) fn matches_nothing(&self) -> bool {
        let is_empty = |one: &Affected| {
            one.package.trim() != one.package || one.versions.is_empty(one.scope.ecosystem)
        };
        !self.is_withdrawn() && self.affected.iter().all(is_empty)
    }

    /// Adds the stored revision to the stand-in of an invalid one, so that its findings stay beside the gap.
    pub(crate) fn keep(&mut self, stored: Self) {
        let mut revision = self.head.revision;
        if revision.modified.is_zero() {
            revision.modified = stored.head.revision.modified;
        }

        if !self.is_withdrawn() {
            let own = std::mem::replace(self, stored);
            let mut gaps = own.affected;
            gaps.retain(|gap| !self.affected.contains(gap));
            self.affected.extend(gaps);
            self.head.scopes.extend(own.head.scopes);
        }
        self.head.revision = revision;
    }
}

impl Head {
    pub(crate) fn is_tombstone(&self) -> bool {
        self.revision.imported.is_zero()
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = &String> {
        [&self.id].into_iter().chain(&self.aliases)
    }

    /// Returns the CVEs that the record is about. The notice of an update, such as `USN-…`, often has several.
    pub(crate) fn cves(&self) -> BTreeSet<&str> {
        self.ids().filter_map(|id| cve_in(id)).collect()
    }

    /// Returns the only CVE of the record with its rating.
    pub(crate) fn rated_cve(&self) -> Option<(&str, Severity)> {
        let mut cves = self.cves();
        let only = cves.pop_first().filter(|_| cves.is_empty());
        only.zip(self.severity)
    }
}

/// Returns the CVE in an id such as `CVE-2030-1` or `UBUNTU-CVE-2030-1`.
pub(crate) fn cve_in(id: &str) -> Option<&str> {
    let (prefix, cve) = id.split_at(id.find("CVE-")?);
    (prefix.is_empty() || prefix.ends_with('-')).then_some(cve)
}
