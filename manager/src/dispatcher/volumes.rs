//! Takes the reports of nodes about their volumes. They have a call of their own, so they delay no heartbeat.

use shoal_kit::blocking;
use shoal_manager_core::volumes::report::changes;
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::volume::VolumeReport;

use crate::inner::Inner;

/// Succeeds only when the report has counted. Otherwise the node repeats it.
pub(super) async fn report(
    inner: &Inner,
    node: NodeId,
    report: VolumeReport,
) -> Result<(), Failure> {
    // Most nodes have no volumes. If this store lacks one, its record will make the node report again.
    let store = inner.store();
    if report.copies.is_empty() && changes(&store, node, &report).is_empty() {
        return Ok(());
    }

    inner.is_current().await?;
    let store = inner.store();
    if !store.knows_volumes_of(node) {
        return Err(Failure::unavailable(
            "the node's description is not stored yet",
        ));
    }

    let news =
        blocking::run(move || (!changes(&store, node, &report).is_empty()).then_some(report));
    if let Some(report) = news.await.map_err(|error| Failure::internal(&error))? {
        inner
            .control(ControlRequest::ReportVolumes { node, report })
            .await?;
    }
    Ok(())
}
