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
use shoal_manager_core::store::Store;

pub(crate) use monitor::{Monitor, follow};
use running::Running;
use selection::Selection;

use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Response, json};
use crate::swarm::access::Cluster;
use crate::swarm::find;

/// Tells a manager the id of each running task's image.
pub(crate) async fn task_images(context: Arc<Context>, _: Request) -> Result<Response, ApiError> {
    let tasks = context.engine.running_tasks().into_iter();
    json(&Vec::from_iter(tasks.map(|task| (task.task, task.image))))
}

pub(crate) async fn show(context: Arc<Context>, _: Request) -> Result<Response, ApiError> {
    Cluster::open(&context).await?;
    json(&context.exposure.latest.load_full())
}

pub(crate) async fn scan(context: Arc<Context>, request: Request) -> Result<Response, ApiError> {
    let cluster = Cluster::open(&context).await?;
    context
        .advisories
        .check_ids(request.query.all("id"))
        .await?;
    let selection = Selection::new(request.query.all("id"), &request.query.all("package"));
    let mut named = BTreeSet::new();
    for name in request.query.all("service") {
        named.insert(find::service(&cluster, &name)?.id);
    }

    let running = Running::observe(Store::clone(&cluster), named.clone()).await?;
    let earlier = context.exposure.survey.load_full();
    let survey = earlier.renew(&running, cluster.manager()).await;

    let mut images = survey.images(&running);
    for image in &mut images {
        if let Some(software) = survey.software(&image.id) {
            image.report = report(&context, software).await;
            image
                .report
                .except(&running.exceptions, cluster.manager().now());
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
    json(&ClusterScan {
        images,
        idle_services: running.idle,
    })
}

async fn report(context: &Context, software: &Arc<Software>) -> ScanReport {
    let report = context.advisories.report(Arc::clone(software)).await;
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
