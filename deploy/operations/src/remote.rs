//! The manager's side of a request to a node. `deploy/api/src/remote/routes.rs` lists the paths.

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use shoal_manager::ManagerHandle;
use shoal_proto::error::{Failure, chain};
use shoal_proto::id::NodeId;

const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const FETCH_LIMIT_BYTES: usize = 32 << 20;
/// Number of nodes that one request asks at the same time.
pub const FAN_OUT: usize = 128;

type Body = UnsyncBoxBody<Bytes, Failure>;

#[derive(Deserialize)]
struct ErrorBody {
    message: String,
}

/// Sends a request on a stream of its own, and returns when the head of the response has arrived.
pub async fn send(
    manager: &ManagerHandle,
    node: NodeId,
    request: Request<Body>,
) -> Result<Response<Incoming>, Failure> {
    let broken = |error: hyper::Error| no_answer(manager, node, &chain(&error));
    let stream = manager.connect_node(node).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream))
        .await
        .map_err(broken)?;
    tokio::spawn(connection.with_upgrades());
    sender.send_request(request).await.map_err(broken)
}

/// Returns the JSON answer of a node to a `GET` request.
pub async fn fetch<T: DeserializeOwned>(
    manager: &ManagerHandle,
    node: NodeId,
    path: &str,
) -> Result<T, Failure> {
    ask(manager, node, Request::get(path).body(Body::default())).await
}

/// Returns the JSON answer of a node to a `POST` request.
pub(crate) async fn post<T: DeserializeOwned>(
    manager: &ManagerHandle,
    node: NodeId,
    path: &str,
    body: &(impl Serialize + Sync),
) -> Result<T, Failure> {
    let body = Bytes::from(serde_json::to_vec(body).map_err(|error| Failure::internal(&error))?);
    let body = Body::new(Full::new(body).map_err(|never| match never {}));
    ask(manager, node, Request::post(path).body(body)).await
}

async fn ask<T: DeserializeOwned>(
    manager: &ManagerHandle,
    node: NodeId,
    request: http::Result<Request<Body>>,
) -> Result<T, Failure> {
    let request = request.map_err(|error| Failure::internal(&error))?;
    let answer = tokio::time::timeout(FETCH_TIMEOUT, exchange(manager, node, request)).await;
    answer.map_err(|_| no_answer(manager, node, "timed out"))?
}

/// Returns the JSON answer of a node to any request. The caller limits the time.
pub(crate) async fn exchange<T: DeserializeOwned>(
    manager: &ManagerHandle,
    node: NodeId,
    request: Request<Body>,
) -> Result<T, Failure> {
    let (head, body) = send(manager, node, request).await?.into_parts();

    let body = Limited::new(body, FETCH_LIMIT_BYTES).collect().await;
    let body = body
        .map_err(|error| no_answer(manager, node, &error.to_string()))?
        .to_bytes();
    let malformed = |error: serde_json::Error| no_answer(manager, node, &error.to_string());
    if head.status.is_success() {
        return serde_json::from_slice(&body).map_err(malformed);
    }

    let ErrorBody { message } = serde_json::from_slice(&body).map_err(malformed)?;
    let name = manager.local().node_name(node);
    Err(Failure::unavailable(format!("node {name}: {message}")))
}

fn no_answer(manager: &ManagerHandle, node: NodeId, reason: &str) -> Failure {
    let name = manager.local().node_name(node);
    Failure::unavailable(format!("no valid answer from node {name}: {reason}"))
}

/// Fetches the same path from several nodes. The answers are sorted by node.
pub(crate) async fn from_each<T: DeserializeOwned>(
    manager: &ManagerHandle,
    nodes: Vec<NodeId>,
    path: &str,
) -> Vec<(NodeId, Result<T, Failure>)> {
    let ask = |node| async move { (node, fetch(manager, node, path).await) };
    let mut answers: Vec<_> = stream::iter(nodes)
        .map(ask)
        .buffer_unordered(FAN_OUT)
        .collect()
        .await;
    answers.sort_by_key(|(node, _)| *node);
    answers
}

/// Posts the same JSON to several nodes, and returns their answers in any order.
pub(crate) async fn post_to_each<T: DeserializeOwned>(
    manager: &ManagerHandle,
    nodes: Vec<NodeId>,
    path: &str,
    body: &(impl Serialize + Sync),
) -> Result<Vec<Result<T, Failure>>, Failure> {
    let body = Bytes::from(serde_json::to_vec(body).map_err(|error| Failure::internal(&error))?);
    let body = Full::new(body).map_err(|never| match never {});
    let request = || Request::post(path).body(Body::new(body.clone()));
    let answers = stream::iter(nodes).map(|node| ask(manager, node, request()));
    Ok(answers.buffer_unordered(FAN_OUT).collect().await)
}
