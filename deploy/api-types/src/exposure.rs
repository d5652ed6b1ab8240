//! The software and the vulnerabilities of all images that run in a cluster.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use shoal_proto::spec::vulnerability::Severity;

use crate::{AdvisorySet, ScanReport, Vulnerability};

/// The answer of `GET /shoal/v1/scan`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ClusterScan {
    pub images: Vec<ScannedImage>,
    /// Services without a running task, such as jobs between their runs.
    pub idle_services: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ScannedImage {
    /// Empty for tasks that were not checked. The report then has the reason as a gap.
    #[serde(rename = "ID")]
    pub id: String,
    /// The names by which the tasks refer to the image.
    pub names: BTreeSet<String>,
    /// The names of the services, each with the nodes on which it runs this image.
    pub services: BTreeMap<String, BTreeSet<String>>,
    /// Only the packages that the request has asked for.
    pub packages: Vec<FoundPackage>,
    pub report: ScanReport,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct FoundPackage {
    pub name: String,
    pub version: String,
    pub path: String,
}

/// A manager's latest result, without excepted vulnerabilities. It is empty while the manager has no advisories.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Exposure {
    pub advisories: Vec<AdvisorySet>,
    pub services: Vec<ServiceExposure>,
    /// The most severe first.
    pub vulnerabilities: Vec<RunningVulnerability>,
    pub omitted_vulnerabilities: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceExposure {
    pub name: String,
    /// A vulnerability counts once, however many packages and images have it.
    pub counts: BTreeMap<Severity, usize>,
    pub gaps: Vec<String>,
    pub notes: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RunningVulnerability {
    pub vulnerability: Vulnerability,
    pub services: BTreeSet<String>,
}
