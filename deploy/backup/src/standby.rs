//! Receives the points of other nodes.

use std::sync::Arc;

use shoal_copier::{Pass, mirror};
use shoal_engine::volume::{Role, Spare};
use shoal_proto::error::Failure;
use shoal_proto::object::backup::order::{Item, Point};

use crate::job::{Job, begin_change, copy_failure, for_each, system_time, target};
use crate::shadows;

/// Updates the standby copies, and returns the bytes that have crossed the network.
///
/// All shadows get the new point before any standby copy does. So the volumes always have one point in common.
pub(crate) async fn update(job: &Job, point: &Point) -> Result<u64, Failure> {
    let Point { items, at, .. } = point;
    let store = job.engine.volumes().store();
    for item in items {
        if store.spare_mark(Role::Standby, item.mark.id) > Some(item.mark) {
            return Err(Failure::conflict(format!(
                "the standby has newer data of the volume {} than its node: see `shoal volume ls --cluster --copies`",
                item.name
            )));
        }
    }

    let spares = job.take(&[Role::Shadow, Role::Standby], items).await?;
    let (shadows, standbys) = spares.split_at(items.len());
    catch_up(job, items, shadows, standbys).await?;
    let sent_bytes = fetch(job, point, shadows, Pass::Repeated).await?;
    let at = *at;
    for_each(items, shadows, move |_, shadow| shadow.finish(at)).await?;
    catch_up(job, items, shadows, standbys).await?;
    Ok(sent_bytes)
}

/// Receives a point for restic. The shadows of standby copies stay free for their updates.
pub(crate) async fn borrow(job: &Job, point: &Point) -> Result<Vec<Arc<Spare>>, Failure> {
    let store = job.engine.volumes().store();
    let is_standby = |item: &Item| store.spare_mark(Role::Standby, item.mark.id).is_some();
    let shadows = match point.items.iter().any(is_standby) {
        true => shadows::take(job, &shadows::seconds_of(&point.items)).await?,
        false => shadows::take(job, &point.items).await?,
    };
    fetch(job, point, &shadows, Pass::Repeated).await?;
    Ok(shadows)
}

/// Gives the standby copies the point of their shadows, if all these are whole.
async fn catch_up(
    job: &Job,
    items: &[Item],
    shadows: &[Arc<Spare>],
    standbys: &[Arc<Spare>],
) -> Result<(), Failure> {
    let points = Vec::from_iter(shadows.iter().map(|shadow| shadow.point()));
    let Some(at) = points[0].filter(|_| points.iter().all(|point| *point == points[0])) else {
        return Ok(());
    };

    for ((item, shadow), standby) in items.iter().zip(shadows).zip(standbys) {
        if standby.point() == Some(at) {
            continue;
        }
        let (control, _guard) =
            job.begin_copy(format!("updating the standby copy of {}", item.name));
        let shadow = Arc::clone(shadow);
        let update = move |item: &Item, standby: &Spare| {
            begin_change(item, standby)?;
            mirror(
                &shadow.data,
                target(standby, Pass::Repeated),
                system_time(),
                &control,
            )
            .and_then(|copy| copy.finish(&control))
            .map_err(copy_failure)?;
            standby.finish(at)
        };
        for_each(
            std::slice::from_ref(item),
            std::slice::from_ref(standby),
            update,
        )
        .await?;
    }
    Ok(())
}

/// Makes the copies equal to a peer's offer, and returns the bytes that have crossed the network.
pub(crate) async fn fetch(
    job: &Job,
    point: &Point,
    spares: &[Arc<Spare>],
    pass: Pass,
) -> Result<u64, Failure> {
    let (Some(peer), Some(membership)) = (point.peer, &job.membership) else {
        return Err(Failure::unavailable("the node cannot reach other nodes"));
    };
    for_each(&point.items, spares, begin_change).await?;

    let mut sent_bytes = 0;
    for (item, spare) in point.items.iter().zip(spares) {
        let (control, _guard) = job.begin_copy(format!("receiving {}", item.name));
        let target = target(spare, pass);
        let summary = membership
            .fetch(peer, point.ticket, item.mark, target, &control)
            .await?;
        sent_bytes += summary.sent_bytes;
    }
    Ok(sent_bytes)
}
