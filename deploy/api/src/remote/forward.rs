//! The routes of a manager that pass a request on to the node of a task.

use std::sync::Arc;

use http::{HeaderName, Method, StatusCode, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use shoal_engine::model::{ExecCreate, ExecStart};
use shoal_operations::remote;
use shoal_proto::error::Failure;

use super::splice;
use crate::body::cut_short;
use crate::context::Context;
use crate::hijack::{self, MULTIPLEXED_STREAM, RAW_STREAM};
use crate::query;
use crate::request::Request;
use crate::response::{Answer, Body, Response, json};
use crate::routes::files::PATH_STAT;
use crate::server::Upgrade;
use crate::swarm::access::Cluster;
use crate::swarm::find;

/// The headers of a node's response that reach the client.
const PASSED: [HeaderName; 2] = [header::CONTENT_TYPE, PATH_STAT];

pub(crate) async fn create_exec(context: Arc<Context>, mut request: Request) -> Answer {
    let exec: ExecCreate = request.json().await?;
    if exec.privileged {
        request.caller.require_admin("a privileged exec")?;
    }
    let body = json(&exec)?.into_body();
    forward(&context, request, Method::POST, "exec", Some(body)).await
}

pub(crate) async fn start_exec(context: Arc<Context>, mut request: Request) -> Answer {
    let start: ExecStart = request.json_or_default().await?;
    let body = json(&start)?.into_body();
    let path = exec_path(&request, "start");
    forward(&context, request, Method::POST, &path, Some(body)).await
}

pub(crate) async fn resize_exec(context: Arc<Context>, request: Request) -> Answer {
    let path = exec_path(&request, "resize");
    forward(&context, request, Method::POST, &path, None).await
}

pub(crate) async fn inspect_exec(context: Arc<Context>, request: Request) -> Answer {
    let path = exec_path(&request, "json");
    forward(&context, request, Method::GET, &path, None).await
}

pub(crate) async fn stat(context: Arc<Context>, request: Request) -> Answer {
    forward(&context, request, Method::HEAD, "archive", None).await
}

pub(crate) async fn archive(context: Arc<Context>, request: Request) -> Answer {
    forward(&context, request, Method::GET, "archive", None).await
}

pub(crate) async fn extract(context: Arc<Context>, request: Request) -> Answer {
    forward(&context, request, Method::PUT, "archive", None).await
}

pub(crate) async fn top(context: Arc<Context>, request: Request) -> Answer {
    forward(&context, request, Method::GET, "top", None).await
}

pub(crate) async fn connect(context: Arc<Context>, request: Request) -> Answer {
    forward(&context, request, Method::POST, "connect", None).await
}

fn exec_path(request: &Request, verb: &str) -> String {
    let exec = request.params.get(1).map_or("", String::as_str);
    format!("exec/{}/{verb}", query::encode(exec.as_bytes()))
}

/// `path` follows the task's id. With `body` as `None`, the client's body is passed on while it arrives.
async fn forward(
    context: &Context,
    request: Request,
    method: Method,
    path: &str,
    body: Option<Body>,
) -> Answer {
    let cluster = Cluster::open(context).await?;
    let task = find::task(&cluster, request.id())?;
    let node = task
        .node_id
        .ok_or_else(|| Failure::conflict(format!("task {} has no node yet", task.name())))?;

    let uri = format!(
        "/v{}/tasks/{}/{path}?{}",
        request.version,
        task.id,
        request.query.encoded()
    );
    let mut head = http::Request::builder().method(method).uri(uri);
    if request.upgrade.is_some() {
        head = head
            .header(header::CONNECTION, "Upgrade")
            .header(header::UPGRADE, "tcp");
    }
    let body = body.unwrap_or_else(|| {
        request
            .body
            .map_err(|error| cut_short(&error))
            .boxed_unsync()
    });
    let outgoing = head.body(body).map_err(|error| Failure::internal(&error))?;

    // An upload can take hours, and an old store would keep all objects that have changed since.
    let manager = cluster.manager().clone();
    drop(cluster);
    let response = remote::send(&manager, node, outgoing).await?;
    match request.upgrade {
        Some(upgrade) if response.status() == StatusCode::SWITCHING_PROTOCOLS => {
            take_over(upgrade, response).await
        }
        _ => Ok(pass_on(response)),
    }
}

async fn take_over(upgrade: Upgrade, response: http::Response<Incoming>) -> Answer {
    let content_type = response.headers().get(header::CONTENT_TYPE);
    let is_multiplexed = content_type.is_some_and(|kind| kind == MULTIPLEXED_STREAM);
    let node = hyper::upgrade::on(response).await;
    let node = TokioIo::new(node.map_err(|error| Failure::internal(&error))?);

    Ok(match is_multiplexed {
        true => hijack::take_over(MULTIPLEXED_STREAM, upgrade, |client| {
            splice::frames(client, node)
        }),
        false => hijack::take_over(RAW_STREAM, upgrade, |client| splice::bytes(client, node)),
    })
}

fn pass_on(response: http::Response<Incoming>) -> Response {
    let (mut head, body) = response.into_parts();
    let mut answer = Response::new(
        body.map_err(|error| Failure::internal(&error))
            .boxed_unsync(),
    );
    *answer.status_mut() = head.status;
    for name in PASSED {
        if let Some(value) = head.headers.remove(&name) {
            answer.headers_mut().insert(name, value);
        }
    }
    answer
}
