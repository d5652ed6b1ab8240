//! The routes that a node serves to the managers of its cluster.

use std::sync::Arc;

use futures::FutureExt;
use http::{HeaderValue, StatusCode};
use shoal_kit::byte_stream::ByteStream;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{admission, evidence, splice, task};
use crate::access::{Caller, Peer};
use crate::audit;
use crate::context::Context;
use crate::doctor;
use crate::error::ApiError;
use crate::hijack::{self, RAW_STREAM};
use crate::request::Request;
use crate::response::{Answer, empty, json};
use crate::router::{Router, route};
use crate::routes::{advisories, exposure, signatures, software, usage};
use crate::server::{Server, Transport, serve_connection};
use crate::swarm::{backups, logs, managers, volumes};

fn router() -> Router<Context> {
    Router::new(vec![
        route!(POST "/tasks/{id}/exec", EnterTask => task::create_exec),
        route!(POST "/tasks/{id}/exec/{exec}/start", InspectTask => task::start_exec),
        route!(POST "/tasks/{id}/exec/{exec}/resize", InspectTask => task::resize_exec),
        route!(GET "/tasks/{id}/exec/{exec}/json", InspectTask => task::inspect_exec),
        route!(HEAD "/tasks/{id}/archive", InspectTask => task::stat),
        route!(GET "/tasks/{id}/archive", EnterTask => task::archive),
        route!(PUT "/tasks/{id}/archive", EnterTask => task::extract),
        route!(GET "/tasks/images", Read => exposure::task_images),
        route!(GET "/tasks/{id}/top", InspectTask => task::top),
        route!(GET "/tasks/{id}/evidence", ReadLogs => evidence::of_task),
        route!(POST "/tasks/{id}/connect", EnterTask => task::connect),
        route!(GET "/signatures/{id}", Read => signatures::list_local),
        route!(POST "/signatures/{id}", Admin => signatures::add_local),
        route!(GET "/advisories/digest", Read => advisories::show_digest),
        route!(POST "/advisories", Admin => advisories::receive),
        route!(GET "/audit", AdminRead => audit::routes::list_local),
        route!(POST "/volumes/lookup", Admin => admission::volumes),
        route!(POST "/volumes/writers", Admin => admission::writers),
        route!(GET "/images/software", Read => software::list),
        route!(GET "/images/platforms/software", Read => software::list_platforms),
        route!(GET "/user-address", Read => managers::show_own),
        route!(GET "/doctor", AdminRead => doctor::answer),
        route!(GET "/volumes/usage", Read => volumes::measure),
        route!(POST "/backups/orders", Admin => backups::obey),
        route!(POST "/backups/gateways/{id}", Admin => connect_restic),
        route!(POST "/backups/gateways/{id}/progress", Admin => note_progress),
        route!(GET "/stats", Read => usage::measure_tasks),
        route!(GET "/usage", Read => usage::measure_node),
        route!(GET "/services/{id}/ended-logs", ReadLogs => logs::ended::list),
        route!(GET "/services/{id}/usage", Read => usage::recall_service),
        route!(GET "/services/{id}/requests", Read => usage::recall_requests),
        route!(GET "/requests", Read => usage::count_requests),
    ])
}

/// Answers when the restic of an order connects to its gateway, and hands that connection to the manager.
async fn connect_restic(context: Arc<Context>, request: Request) -> Answer {
    let invalid = || ApiError::invalid("the request needs a number, and the header `Upgrade: tcp`");
    let (gateway, upgrade) = request
        .id()
        .parse()
        .ok()
        .zip(request.upgrade)
        .ok_or_else(invalid)?;
    let restic = context.operations.backups.worker.accept(gateway).await?;
    Ok(hijack::take_over(RAW_STREAM, upgrade, |manager| {
        splice::bytes(manager, restic)
    }))
}

async fn note_progress(context: Arc<Context>, request: Request) -> Answer {
    let gateway = request.id().parse().unwrap_or_default();
    json(&context.operations.backups.worker.note_progress(gateway)?)
}

impl Transport for ByteStream {
    fn is_gone(&self) -> Option<bool> {
        Some(self.is_abandoned())
    }
}

/// Serves the streams that the agent has opened, until `shutdown` is cancelled.
pub(crate) async fn serve(
    context: Arc<Context>,
    mut streams: mpsc::Receiver<ByteStream>,
    shutdown: CancellationToken,
) {
    let server = Arc::new(Server {
        context,
        router: router(),
        auditor: None,
        grpc: Arc::new(|_| async { empty(StatusCode::NOT_FOUND) }.boxed()),
        name: HeaderValue::from_static("Shoal"),
        experimental: false,
    });
    while let Some(Some(stream)) = shutdown.run_until_cancelled(streams.recv()).await {
        let manager = Peer::Known(Caller::Manager);
        tokio::spawn(serve_connection(
            Box::new(stream),
            manager,
            Arc::clone(&server),
            shutdown.clone(),
        ));
    }
}
