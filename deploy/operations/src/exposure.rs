//! The software and the vulnerabilities of all that runs in the cluster.
//!
//! ## Design notes
//! - [`running`] takes the tasks from the store, and [`survey`] asks their nodes which images they run and what these
//!   contain. The spec of a service would not tell: old tasks run during an update, and a tag can differ between nodes.
//! - [`monitor`] keeps these answers in memory, and matches them again with new advisories. Each manager does so on its
//!   own, so nothing goes through raft. [`summary`] counts for events, metrics and the dashboard.
//! - A request starts from the monitor's answers, but always reads the current tasks and advisories.

mod monitor;
mod running;
mod selection;
mod summary;
mod survey;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_api_types::{ClusterScan, Gap, GapKind, ScanReport, ScannedImage};
use shoal_engine::sbom::Software;
use shoal_manager::ManagerHandle;
use shoal_proto::error::Failure;
use shoal_proto::id::ServiceId;

pub use monitor::Monitor;
use running::Running;
pub use selection::Selection;
pub use shoal_api_types::Exposure;

use crate::advisories::Advisories;

/// Scans the images that the named services run, or those of all services if none is named.
pub async fn scan(
    monitor: &Monitor,
    manager: &ManagerHandle,
    named: BTreeSet<ServiceId>,
    selection: &Selection,
) -> Result<ClusterScan, Failure> {
    let running = Running::observe(manager.local(), named.clone()).await?;
    let earlier = monitor.survey.load_full();
    let survey = earlier.renew(&running, manager).await;

    let mut images = survey.images(&running);
    for image in &mut images {
        if let Some(software) = survey.software(&image.id) {
            image.report = report(&monitor.advisories, software).await;
            image.report.except(&running.exceptions, manager.now());
            selection.apply(software, image);
        }
    }

    // A check of a named service must not pass only because its tasks fail.
    if !named.is_empty() && !running.idle.is_empty() {
        let without_nodes = |name: &String| (name.clone(), BTreeSet::new());
        images.push(ScannedImage {
            services: BTreeMap::from_iter(running.idle.iter().map(without_nodes)),
            report: not_checked("no task runs"),
            ..ScannedImage::default()
        });
    }
    Ok(ClusterScan {
        images,
        idle_services: running.idle,
    })
}

async fn report(advisories: &Advisories, software: &Arc<Software>) -> ScanReport {
    let report = advisories.report(Arc::clone(software)).await;
    report.unwrap_or_else(|failure| not_checked(&failure.message))
}

fn not_checked(reason: &str) -> ScanReport {
    ScanReport {
        gaps: vec![Gap {
            kind: GapKind::NotChecked,
            message: format!("not checked: {reason}"),
        }],
        ..ScanReport::default()
    }
}

/// Returns whether the report lacks the image as a whole.
fn is_unchecked(report: &ScanReport) -> bool {
    report
        .gaps
        .iter()
        .any(|gap| gap.kind == GapKind::NotChecked)
}

#[cfg(test)]
mod tests;
