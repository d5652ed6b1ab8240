//! Carries an order about backups to the worker of a node, and its events back.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join;
use futures::{StreamExt, TryStreamExt};
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt, Full};
use shoal_backup::{Event, Gateway, Order, Worker};
use shoal_kit::entropy::Entropy;
use shoal_manager::ManagerHandle;
use shoal_manager::duty::Events;
use shoal_proto::error::{Failure, chain};
use shoal_proto::id::NodeId;
use tokio::task::JoinSet;
use tokio_util::codec::{FramedRead, LinesCodec};
use tokio_util::io::StreamReader;
use tokio_util::task::AbortOnDropHandle;

use crate::remote;

const LONGEST_LINE_BYTES: usize = 64 << 20;
/// Restic has five connections for data, and a few for locks and lists.
const MAX_CONNECTIONS: usize = 16;
const PAUSE: Duration = Duration::from_millis(500);

pub(crate) fn start_here(worker: &Arc<Worker>, order: Order) -> Events {
    worker.start(order).map(Ok).boxed()
}

/// Only managers get the keys of a bucket. This one serves the bucket to a worker, as long as the events are read.
pub(super) async fn start_there(
    worker: &Worker,
    manager: &ManagerHandle,
    node: NodeId,
    order: Order,
) -> Result<Events, Failure> {
    let store = manager.local();
    let number = Entropy::from_system().next_u64();
    let (order, gateway) = match store.has_bucket_keys(node) {
        true => (order, None),
        false => worker.gateway(order, number).await?,
    };
    let events = send(manager, node, order).await?;
    let Some(gateway) = gateway.map(Arc::new) else {
        return Ok(events);
    };

    let serving = join(
        serve(manager.clone(), node, number, Arc::clone(&gateway)),
        vouch(manager.clone(), node, number, Arc::clone(&gateway)),
    );
    let serving = Arc::new(AbortOnDropHandle::new(tokio::spawn(serving)));
    let finish = move |mut event| {
        let (gateway, serving) = (Arc::clone(&gateway), Arc::clone(&serving));
        async move {
            if let Event::End { result, .. } = &mut event {
                serving.abort();
                *result = gateway.finish(result.clone()).await;
            }
            Ok(event)
        }
    };
    // The node's signs of life pass while the end waits for the bucket.
    Ok(events.map_ok(finish).try_buffer_unordered(2).boxed())
}

/// Tells the worker of the gateway's progress, because its restic sees none while a pack goes on to the bucket.
async fn vouch(manager: ManagerHandle, node: NodeId, number: u64, gateway: Arc<Gateway>) {
    loop {
        gateway.progressed().await;
        let path = format!("/backups/gateways/{number}/progress");
        drop(remote::post::<()>(&manager, node, &path, &()).await);
    }
}

/// Takes the connections of the worker's restic, one after the other.
async fn serve(manager: ManagerHandle, node: NodeId, number: u64, gateway: Arc<Gateway>) {
    let next = async || {
        let request = Request::post(format!("/backups/gateways/{number}"))
            .header(header::CONNECTION, "Upgrade")
            .header(header::UPGRADE, "tcp");
        let answer = remote::send(&manager, node, request.body(Default::default()).ok()?)
            .await
            .ok()?;
        (answer.status() == StatusCode::SWITCHING_PROTOCOLS).then_some(())?;
        hyper::upgrade::on(answer).await.ok()
    };
    let mut connections = JoinSet::new();
    loop {
        while connections.len() >= MAX_CONNECTIONS {
            connections.join_next().await;
        }
        match next().await {
            Some(connection) => drop(connections.spawn(Arc::clone(&gateway).serve(connection))),
            None => tokio::time::sleep(PAUSE).await,
        }
    }
}

async fn send(manager: &ManagerHandle, node: NodeId, order: Order) -> Result<Events, Failure> {
    let body = Bytes::from(serde_json::to_vec(&order).map_err(|error| Failure::internal(&error))?);
    let body = Full::new(body)
        .map_err(|never| match never {})
        .boxed_unsync();
    let request = Request::post("/backups/orders")
        .header("content-type", "application/json")
        .body(body);
    let request = request.map_err(|error| Failure::internal(&error))?;
    let answer = remote::send(manager, node, request).await?;
    if !answer.status().is_success() {
        return Err(Failure::unavailable(format!(
            "the node has refused the order: {}",
            answer.status()
        )));
    }

    let bytes = answer
        .into_body()
        .into_data_stream()
        .map_err(std::io::Error::other);
    let lines = FramedRead::new(
        StreamReader::new(bytes),
        LinesCodec::new_with_max_length(LONGEST_LINE_BYTES),
    );
    let events = lines.map(|line| {
        let broken = |error| {
            Failure::unavailable(format!(
                "the connection to the node broke: {}",
                chain(&error)
            ))
        };
        serde_json::from_str(&line.map_err(broken)?).map_err(|error| Failure::internal(&error))
    });
    Ok(events.boxed())
}
