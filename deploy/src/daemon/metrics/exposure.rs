//! The metrics of known vulnerabilities, which a leader with advisories reports.

use shoal_manager_core::store::Store;
use shoal_operations::exposure::Exposure;
use shoal_proto::time::Timestamp;

use super::cluster::{labels, labels_with};
use super::page::Page;

pub(super) fn add(page: &mut Page, store: &Store, exposure: &Exposure, now: Timestamp) {
    let mut counts = Vec::new();
    let mut gaps = Vec::new();
    for found in &exposure.services {
        let Some(service) = store.service_by_name(&found.name) else {
            continue;
        };
        gaps.push((labels(service), found.gaps.len()));
        for (severity, count) in &found.counts {
            counts.push((labels_with(service, "severity", severity.into_str()), count));
        }
    }

    let mut ages = Vec::new();
    for set in &exposure.advisories {
        if let Ok(modified) = Timestamp::parse(&set.modified_at) {
            let labels = vec![("ecosystem", set.ecosystem.clone())];
            ages.push((labels, now.since(modified).as_secs()));
        }
    }

    page.family(
        "shoal_service_vulnerabilities",
        "Known vulnerabilities without an exception in the running images",
        counts,
    );
    page.family(
        "shoal_service_scan_gaps",
        "Reasons why the service may have further vulnerabilities",
        gaps,
    );
    page.family(
        "shoal_advisories_age_seconds",
        "Age of the newest advisory",
        ages,
    );
}
