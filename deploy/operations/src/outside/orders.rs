//! Carries an order about backups to the worker of a node, and its events back.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use http::Request;
use http_body_util::{BodyExt, Full};
use shoal_backup::{Order, Worker};
use shoal_manager::ManagerHandle;
use shoal_manager::duty::Events;
use shoal_proto::error::{Failure, chain};
use shoal_proto::id::NodeId;
use tokio_util::codec::{FramedRead, LinesCodec};
use tokio_util::io::StreamReader;

use crate::remote;

const LONGEST_LINE_BYTES: usize = 64 << 20;

pub(crate) fn start_here(worker: &Arc<Worker>, order: Order) -> Events {
    worker.start(order).map(Ok).boxed()
}

pub(super) async fn start_there(
    manager: &ManagerHandle,
    node: NodeId,
    order: Order,
) -> Result<Events, Failure> {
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
