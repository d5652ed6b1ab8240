//! The software in an image, and its known vulnerabilities.

use serde::{Deserialize, Serialize};
use shoal_proto::error::Failure;
use shoal_proto::spec::vulnerability::{Exception, Severity};
use shoal_proto::time::Timestamp;
use strum::IntoStaticStr;

/// The result of matching the software of one image with the advisories.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ScanReport {
    /// The most severe first.
    pub vulnerabilities: Vec<Vulnerability>,
    /// Reasons why the image may have further vulnerabilities. Only a report without gaps can be clean.
    pub gaps: Vec<Gap>,
    /// Limits of the result that fail no check.
    pub notes: Vec<String>,
}

impl ScanReport {
    /// Marks the vulnerabilities for which an exception has not expired.
    pub fn except(&mut self, exceptions: &[Exception], now: Timestamp) {
        for found in &mut self.vulnerabilities {
            let valid = exceptions.iter().filter(|one| one.expires > now);
            let ends = valid.filter(|one| found.has_id(&one.id));
            if let Some(end) = ends.map(|one| one.expires).max() {
                found.excepted_until = Some(end.to_string());
            }
        }
    }
}

/// A vulnerability of one package.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Vulnerability {
    /// The CVE if there is one.
    #[serde(rename = "ID")]
    pub id: String,
    pub aliases: Vec<String>,
    pub summary: String,
    pub severity: Severity,
    pub package: String,
    pub version: String,
    /// The file that names the package.
    pub path: String,
    /// `None` if no fix is known.
    pub fixed_version: Option<String>,
    /// A remark of the distribution, such as Debian's urgency; may be empty.
    pub note: String,
    /// `None` without a valid exception.
    pub excepted_until: Option<String>,
}

impl Vulnerability {
    pub fn has_id(&self, id: &str) -> bool {
        let mut ids = self.aliases.iter().chain([&self.id]);
        ids.any(|own| own.eq_ignore_ascii_case(id))
    }
}

/// A part of an image that was not checked, or not with current advisories.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Gap {
    pub kind: GapKind,
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[derive(IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum GapKind {
    MissingAdvisories,
    OldAdvisories,
    UnknownSystem,
    /// A file is damaged or beyond a limit, or a version cannot be compared.
    Unreadable,
    /// The image of a task could not be listed or matched at all, for example because its node is down.
    NotChecked,
}

/// The advisories that a node has for one ecosystem, or for one release of a distribution.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct AdvisorySet {
    /// Such as `PyPI` or `Debian:12`.
    pub ecosystem: String,
    pub advisories: u64,
    /// The latest `modified` of the records.
    pub modified_at: String,
    pub is_old: bool,
}

/// The result of an import, a download or a removal, in numbers of records.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct AdvisoryChange {
    pub changed: u64,
    /// The node has the same revision of these records, or a later one.
    pub known: u64,
    /// These records name no package of a supported ecosystem.
    pub unsupported: u64,
    /// These records of a zip file are invalid. Scans of their packages have a gap.
    pub skipped: u64,
    pub warnings: Vec<String>,
}

/// Maximum size of one advisory.
pub const ADVISORY_LIMIT_BYTES: u64 = 32 << 20;
/// Maximum size of an import or a download of advisories.
pub const ADVISORY_IMPORT_LIMIT_BYTES: u64 = 8 << 30;

/// Fails if an advisory is too large.
pub fn check_advisory_size(size_bytes: u64) -> Result<(), Failure> {
    if size_bytes > ADVISORY_LIMIT_BYTES {
        let limit_mib = ADVISORY_LIMIT_BYTES >> 20;
        return Err(Failure::invalid(format!(
            "a record may have at most {limit_mib} MiB"
        )));
    }
    Ok(())
}

/// Fails if an import or a download of advisories is too large.
pub fn check_advisory_import_size(size_bytes: u64) -> Result<(), Failure> {
    if size_bytes > ADVISORY_IMPORT_LIMIT_BYTES {
        let limit_gib = ADVISORY_IMPORT_LIMIT_BYTES >> 30;
        return Err(Failure::invalid(format!("larger than {limit_gib} GiB")));
    }
    Ok(())
}
