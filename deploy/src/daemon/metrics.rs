//! Prometheus metrics at `--metrics-addr`.
//!
//! ## Design notes
//! Each series has one source, so that sums need no care. A node reports its own usage, that of its tasks, and the
//! requests that it has received. The leader reports the state of the cluster.

mod backups;
mod cluster;
mod discovery;
mod dockerd;
mod exposure;
mod page;
mod problems;
mod restarts;
mod routes;
mod usage;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use bytes::Bytes;
use http::{Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use shoal_api::Operations;
use shoal_engine::Engine;
use shoal_manager::ManagerHandle;
use shoal_node::Node;
use shoal_node::control::NodeControl;
use shoal_operations::exposure::Monitor;
use shoal_operations::requests::Counters;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use page::Page;
use restarts::Restarts;

const TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Maximum number of clients that are served at the same time. Further clients wait.
const CLIENTS: usize = 16;

/// The parts of the daemon that have metrics.
#[derive(Clone)]
struct Sources {
    engine: Engine,
    node: Node,
    exposure: Arc<Monitor>,
    requests: Counters,
    restarts: Arc<Restarts>,
}

pub(crate) async fn bind(addr: SocketAddr) -> anyhow::Result<TcpListener> {
    let listener = super::sockets::bind_tcp(addr)
        .await
        .with_context(|| format!("cannot serve metrics at {addr}"))?;
    tracing::info!(%addr, "serving metrics");
    Ok(listener)
}

/// Serves `/metrics` and `/discovery` in the background until `shutdown` is cancelled, if there is a listener.
pub(crate) fn start(
    listener: Option<TcpListener>,
    engine: &Engine,
    node: &Node,
    operations: &Operations,
    shutdown: &CancellationToken,
) {
    if let Some(listener) = listener {
        let sources = Sources {
            engine: engine.clone(),
            node: node.clone(),
            exposure: Arc::clone(&operations.exposure),
            requests: Arc::clone(&operations.requests),
            restarts: Arc::default(),
        };
        let counting = Arc::clone(&sources.restarts).follow(node.clone());
        tokio::spawn(shutdown.clone().run_until_cancelled_owned(counting));
        tokio::spawn(serve(listener, sources, shutdown.clone()));
    }
}

async fn serve(listener: TcpListener, sources: Sources, shutdown: CancellationToken) {
    let clients = Arc::new(tokio::sync::Semaphore::new(CLIENTS));
    loop {
        let Ok(permit) = Arc::clone(&clients).acquire_owned().await else {
            return;
        };
        let stream = tokio::select! {
            () = shutdown.cancelled() => return,
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection from a client of the \
                        metrics");
                    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                    continue;
                }
            },
        };
        let sources = sources.clone();
        let shutdown = shutdown.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = connection(stream, sources) => {}
            }
            drop(permit);
        });
    }
}

async fn connection(stream: TcpStream, sources: Sources) {
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let sources = sources.clone();
        async move { Ok::<_, Infallible>(answer(&request, &sources).await) }
    });
    let served = hyper::server::conn::http1::Builder::new()
        .serve_connection(TokioIo::new(stream), service)
        .await;
    if let Err(error) = served {
        tracing::debug!(%error, "the connection to a client of the metrics failed");
    }
}

async fn answer(request: &Request<Incoming>, sources: &Sources) -> Response<Full<Bytes>> {
    let answered = match request.uri().path() {
        "/metrics" => render(sources).await.map(|text| (TEXT, text)),
        "/discovery" => discovery::render(&sources.node).map(|text| ("application/json", text)),
        _ => {
            return response(
                StatusCode::NOT_FOUND,
                TEXT,
                "404 page not found\n".to_owned(),
            );
        }
    };
    match answered {
        Ok((kind, text)) => response(StatusCode::OK, kind, text),
        Err(error) => response(
            StatusCode::SERVICE_UNAVAILABLE,
            TEXT,
            format!("{error:#}\n"),
        ),
    }
}

fn response(status: StatusCode, kind: &'static str, text: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = status;
    let kind = header::HeaderValue::from_static(kind);
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    response
}

async fn render(sources: &Sources) -> anyhow::Result<String> {
    let mut page = Page::default();
    dockerd::add(&mut page, &sources.engine, &sources.node).await;
    usage::add(&mut page, &sources.engine, sources.node.status().node_addr).await;
    routes::add_requests(&mut page, &sources.requests).await;
    let Some(leader) = sources
        .node
        .running_manager()
        .filter(ManagerHandle::is_leader)
    else {
        return Ok(page.0);
    };

    // Counting the tasks of a large cluster would delay the heartbeats on this thread.
    let members = leader.members().await;
    let restarts = Arc::clone(&sources.restarts);
    let exposure = sources.exposure.latest();
    let rendering = tokio::task::spawn_blocking(move || {
        cluster::add(&mut page, &leader.local(), &members, &restarts);
        problems::add(&mut page, &leader.local(), &members, leader.now());
        exposure::add(&mut page, &leader.local(), &exposure, leader.now());
        routes::add_certificates(&mut page, &leader.local(), leader.now());
        page.0
    });
    Ok(rendering.await?)
}
