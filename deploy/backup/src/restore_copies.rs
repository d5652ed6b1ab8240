//! Fills hidden copies with the data of a backup.

use std::sync::Arc;

use shoal_copier::Pass;
use shoal_engine::volume::{Role, Spare};
use shoal_proto::error::Failure;
use shoal_proto::object::backup::order::{Item, Point, Repository};

use crate::job::{Job, begin_change, for_each};
use crate::offer::discard;
use crate::repository::Restic;
use crate::{room, standby};

/// Takes the volumes that another node has restored.
pub(crate) async fn take(job: &Job, mut point: Point) -> Result<(), Failure> {
    point.items = described(job, point.items);
    let spares = receive(job, &point).await?;
    for_each(&point.items, &spares, move |_, spare| {
        spare.finish(point.at)
    })
    .await
}

/// Returns copies of the data that another node has restored.
pub(crate) async fn receive(job: &Job, point: &Point) -> Result<Vec<Arc<Spare>>, Failure> {
    let spares = job.take(&[Role::Restored], &point.items).await?;
    // No further pass follows, and tasks are going to use the data, so the small reserve holds.
    let fetch = || standby::fetch(job, point, &spares, Pass::Last);
    let fetched = room::at_the_cost_of_shadows(job, &spares, fetch).await;
    fetched.inspect_err(|_| discard(spares.clone()))?;
    Ok(spares)
}

/// Gives restored volumes the labels of those that they replace on this node.
pub(crate) fn described(job: &Job, mut items: Vec<Item>) -> Vec<Item> {
    let store = job.engine.volumes().store();
    for item in &mut items {
        item.description = store.describe(&item.name);
    }
    items
}

/// Returns the verified and flushed copies. `names` are those in the backup, whose whole size is `bytes`.
pub(crate) async fn run(
    job: &Job,
    repository: &Repository,
    (snapshot, bytes): (&str, u64),
    names: &[String],
    items: &[Item],
) -> Result<Vec<Arc<Spare>>, Failure> {
    let restic = Restic::new(job, repository).await?;
    let names = Vec::from_iter(names.iter().map(String::as_str));

    let earlier = job.take(&[Role::Restored], items).await?;
    for_each(items, &earlier, |_, spare| spare.discard()).await?;
    drop(earlier);
    let spares = job.take(&[Role::Restored], items).await?;
    let restoring = async {
        // Measuring takes further runs of restic, which most restores do not need.
        if bytes == 0 || room::require(&spares, bytes).await.is_err() {
            let bytes = restic.size(snapshot, &names).await?;
            let bytes = bytes.saturating_sub(restic.holes(snapshot, &names).await?);
            room::at_the_cost_of_shadows(job, &spares, || room::require(&spares, bytes)).await?;
        }
        for_each(items, &spares, begin_change).await?;
        let folders = spares.iter().map(|spare| spare.data.as_path());
        restic
            .restore(snapshot, names.iter().copied().zip(folders).collect())
            .await?;
        room::flush(&spares).await
    };
    restoring.await.inspect_err(|_| discard(spares.clone()))?;
    Ok(spares)
}
