//! Brings the volumes of a backup back, or only proves that this would work.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use shoal_manager_core::data::backups::retention::Snapshot;
use shoal_manager_core::store::Store;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::id::NodeId;
use shoal_proto::object::Volume;
use shoal_proto::object::backup::BackupRequest;
use shoal_proto::object::backup::check::{Extent, Finding};
use shoal_proto::object::backup::order::{Item, Order, Restore};
use shoal_proto::time::Timestamp;
use shoal_proto::volume::Description;

use super::check::{check, judged};
use super::{Ended, Nodes, Reporter, pseudo_item, repository, target_in};

/// Time for the tasks to stop, and for the node to open the restored copies.
const SWITCH: Duration = Duration::from_mins(5);

/// A backup in a target.
#[derive(Debug, Clone)]
pub struct Found {
    pub target: String,
    pub snapshot: Snapshot,
}

/// The hidden copies that a node has filled and verified.
struct Filled {
    offer: Ended,
    runner: NodeId,
    repository_id: String,
}

/// Fills hidden copies, preferably on `node`, where they stay if `is_kept`. Each item has its name in the backup.
async fn fill(
    nodes: &Nodes,
    found: &Found,
    items: Vec<(String, Item)>,
    (node, is_kept): (NodeId, bool),
    at: Timestamp,
    reporter: &Reporter,
) -> Result<Filled, Failure> {
    let store = nodes.manager.local();
    let target = target_in(&store, &found.target)?;
    let runner = nodes.runner(target, Some(node));
    let repository_id = nodes.open(&found.target, target, runner, reporter).await?;

    let order = Order::Restore(Restore {
        repository: repository(target),
        snapshot: found.snapshot.id.clone(),
        bytes: found.snapshot.bytes,
        items,
        at,
        ticket: nodes.ticket(vec![node]),
        stays: is_kept && runner == node,
    });
    let offer = nodes
        .while_target(&found.target, nodes.order(runner, order, reporter).map(Ok))
        .await?;
    // A worker that misses data cannot tell damage from a prune.
    if offer
        .outcome()
        .is_err_and(|failure| failure.kind == ErrorKind::NotFound)
    {
        check(nodes, &store, &found.target, Extent::Structure, reporter).await??;
    }
    judged(nodes, &repository_id, Extent::All, &offer).await?;
    Ok(Filled {
        offer,
        runner,
        repository_id,
    })
}

/// Makes the data of a backup the current one of these volumes, on `node`. Each volume has its name in the backup.
pub async fn restore(
    nodes: &Nodes,
    found: &Found,
    volumes: &[(String, Arc<Volume>)],
    node: NodeId,
    reporter: &Reporter,
) -> Result<(), Failure> {
    let at = nodes.manager.now();
    let item = |(saved, volume): &(String, Arc<Volume>)| {
        let item = Item {
            name: volume.name.clone(),
            mark: volume.mark(),
            description: Description::default(),
        };
        (saved.clone(), item)
    };
    let items = volumes.iter().map(item).collect();
    let Filled { offer, runner, .. } =
        fill(nodes, found, items, (node, true), at, reporter).await?;
    if runner != node {
        let order = Order::TakeRestored(nodes.point_for(offer.point()?, runner, node));
        nodes.order(node, order, reporter).await.result?;
    }
    drop(offer);

    let names = volumes.iter().map(|(_, one)| (one.id, one.name.clone()));
    let switch = BackupRequest::Switch {
        volumes: names.collect(),
        node,
        at,
    };
    nodes.request(switch).await?;

    let is_pending = |store: &Store| {
        !volumes.iter().all(|(_, old)| {
            let new = store.volume(old.id);
            new.is_some_and(|new| new.epoch > old.epoch && new.is_confirmed())
        })
    };
    nodes.manager.wait_while(SWITCH, is_pending).await;
    if is_pending(&nodes.manager.local()) {
        return Err(Failure::unavailable(
            "the data is restored, but its node has not opened it yet: stop the plain containers that use the volume",
        ));
    }
    Ok(())
}

/// Restores all volumes of a backup into hidden copies, drops these, and stores the time. Returns the node that did it.
pub async fn try_out(
    nodes: &Nodes,
    found: &Found,
    node: NodeId,
    reporter: &Reporter,
) -> Result<NodeId, Failure> {
    let Snapshot {
        id,
        service,
        volumes,
        ..
    } = &found.snapshot;
    // With the volume's own id, the trial would discard the copy of a real restore.
    let item = |name: &String| (name.clone(), pseudo_item(name, &format!("a trial of {id}")));
    let items = volumes.keys().map(item).collect();
    let at = nodes.manager.now();
    let Filled {
        runner,
        repository_id,
        ..
    } = fill(nodes, found, items, (node, false), at, reporter).await?;

    let finding = Finding::Tried {
        service: service.clone(),
        snapshot: id.clone(),
    };
    nodes.note(&repository_id, finding).await?;
    Ok(runner)
}
