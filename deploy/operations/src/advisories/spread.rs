//! Keeps the advisories of all managers equal.
//!
//! ## Design notes
//! Each manager asks the others for their digest, and sends the records in which they differ. The receiver keeps the
//! greater revisions. Managers send instead of fetching, so a cluster without advisories does nothing. Only managers
//! can open the streams that carry these requests.

use std::collections::BTreeMap;
use std::io::Seek;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::join_all;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use shoal_advisory::Digest;
use shoal_api_types::AdvisoryChange;
use shoal_manager::ManagerHandle;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::object::Node;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::io::ReaderStream;

use super::{Advisories, AdvisoryStore, internal};
use crate::remote;

/// Time between two looks for managers that are new or back.
const PAUSE: Duration = Duration::from_secs(2);
/// Time after which a manager is asked again, in case it has lost its records or could not store them.
const REPEAT_AFTER: Duration = Duration::from_secs(60);
const TRANSFER_TIMEOUT: Duration = Duration::from_mins(30);
/// Time for which a user's command waits for the other managers.
const PATIENCE: Duration = Duration::from_secs(30);
const CHUNK_BYTES: usize = 256 << 10;

/// The last delivery to each of the other managers. The lock allows one round at a time.
#[derive(Default)]
pub(super) struct Deliveries(Mutex<BTreeMap<NodeId, Delivery>>);

#[derive(Clone)]
struct Delivery {
    /// The checksum of this node's database at the start.
    checksum: u64,
    repeat_at: Instant,
    result: Result<(), Failure>,
}

pub(super) async fn follow(advisories: &Advisories) {
    let mut checksum = advisories.store.checksum();
    while checksum.wait_for(|sum| *sum != 0).await.is_ok() {
        round(advisories).await;
        sleep(PAUSE).await;
    }
}

/// Passes a user's change on, and returns a warning for each manager that lacks it.
pub(super) async fn after_change(advisories: Arc<Advisories>) -> Vec<String> {
    if advisories.node.manager().is_none() && advisories.node.agent().is_some() {
        let warning = "this worker uses its own advisories only if it gets none from a manager";
        return vec![warning.to_owned()];
    }

    let round = tokio::spawn(async move { round(&advisories).await });
    match timeout(PATIENCE, round).await {
        Ok(Ok(warnings)) => warnings,
        _ => vec!["the other managers are still receiving the change".to_owned()],
    }
}

async fn round(advisories: &Advisories) -> Vec<String> {
    let mut deliveries = advisories.deliveries.0.lock().await;
    let earlier = std::mem::take(&mut *deliveries);
    let Some(manager) = advisories.node.manager() else {
        return Vec::new();
    };

    let is_peer = |node: &&Arc<Node>| node.id != manager.node_id();
    let peers = Vec::from_iter(manager.local().manager_nodes().filter(is_peer).cloned());
    let mut sending = Vec::new();
    for peer in &peers {
        sending.push(deliver(
            &advisories.store,
            &manager,
            peer,
            earlier.get(&peer.id),
        ));
    }
    let sent = join_all(sending).await;

    let mut warnings = Vec::new();
    for (peer, delivery) in peers.iter().zip(sent) {
        if let Err(failure) = &delivery.result {
            let name = manager.local().node_name(peer.id);
            warnings.push(format!("manager {name} gets the change later: {failure}"));
            if earlier
                .get(&peer.id)
                .is_none_or(|last| last.result != delivery.result)
            {
                tracing::info!(manager = %name, %failure, "cannot pass on the advisories");
            }
        }
        deliveries.insert(peer.id, delivery);
    }
    warnings
}

async fn deliver(
    store: &Arc<AdvisoryStore>,
    manager: &ManagerHandle,
    peer: &Node,
    last: Option<&Delivery>,
) -> Delivery {
    let checksum = *store.checksum().borrow();
    if let Some(last) = last
        && last.checksum == checksum
        && Instant::now() < last.repeat_at
    {
        return last.clone();
    }

    let digest: Result<Digest, _> = remote::fetch(manager, peer.id, "/advisories/digest").await;
    let (result, pause) = match digest {
        Ok(digest) if digest.checksum() == checksum => (Ok(()), REPEAT_AFTER),
        Ok(digest) => (send(store, manager, peer.id, digest).await, REPEAT_AFTER),
        Err(failure) => (Err(failure), Duration::ZERO),
    };
    Delivery {
        checksum,
        repeat_at: Instant::now() + pause,
        result,
    }
}

async fn send(
    store: &Arc<AdvisoryStore>,
    manager: &ManagerHandle,
    peer: NodeId,
    digest: Digest,
) -> Result<(), Failure> {
    let mut file = store.temporary_file()?;
    let output = file.try_clone().map_err(internal)?;
    store.read(move |data| data.export(&digest, output)).await?;
    file.rewind().map_err(internal)?;

    let pieces = ReaderStream::with_capacity(tokio::fs::File::from_std(file), CHUNK_BYTES);
    let body = StreamBody::new(pieces.map_ok(Frame::data).map_err(internal));
    let request = http::Request::post("/advisories")
        .body(body.boxed_unsync())
        .map_err(internal)?;

    let sending = remote::exchange::<AdvisoryChange>(manager, peer, request);
    timeout(TRANSFER_TIMEOUT, sending)
        .await
        .map_err(internal)?
        .map(drop)
}
