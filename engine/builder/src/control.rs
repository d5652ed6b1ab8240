//! The service `Control` of BuildKit, which build clients call.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use shoal_buildkit::content::content_server::ContentServer;
use shoal_buildkit::control::control_server::{Control, ControlServer};
use shoal_buildkit::control::{
    BuildHistoryEvent, BuildHistoryRequest, BytesMessage, DiskUsageRequest, DiskUsageResponse,
    Exporter, InfoRequest, InfoResponse, ListWorkersRequest, ListWorkersResponse, PruneRequest,
    SolveRequest, SolveResponse, StatusRequest, StatusResponse, UpdateBuildHistoryRequest,
    UpdateBuildHistoryResponse, UsageRecord,
};
use shoal_buildkit::gateway::llb_bridge_server::LlbBridgeServer;
use tonic::metadata::MetadataValue;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

use crate::Services;
use crate::export::ExportRequest;
use crate::gateway::worker::{self, worker_record};
use crate::gateway::{Gateway, MAX_MESSAGE};
use crate::job::BuildRequest;
use crate::run;

mod content;
mod session;
#[cfg(test)]
pub(crate) mod tests;
mod usage;

/// Frontend options that name a session for a folder, such as `local-sessionid:context`.
const FOLDER_SESSION: &str = "local-sessionid:";

type Answer<T> = Result<Response<T>, Status>;
type Events<T> = BoxStream<'static, Result<T, Status>>;

/// Returns all gRPC services that build clients call.
pub fn routes(services: &Arc<Services>) -> Routes {
    let control = ControlServer::new(Service(Arc::clone(services)));
    let gateway = LlbBridgeServer::new(Gateway::Clients(Arc::clone(services)));
    let content = ContentServer::new(content::Service(Arc::clone(services)));
    Routes::new(control.max_decoding_message_size(MAX_MESSAGE))
        .add_service(content)
        .add_service(gateway.max_decoding_message_size(MAX_MESSAGE))
}

#[derive(Debug)]
struct Service(Arc<Services>);

impl Service {
    /// Adds the time of this host to a stream, with which clients correct the times of steps.
    fn with_time<T>(&self, stream: Events<T>) -> Answer<Events<T>> {
        let mut response = Response::new(stream);
        let now = self.0.options.clock.now().to_string();
        let now = MetadataValue::try_from(now)
            .map_err(|error| Status::internal(format!("cannot send the time: {error}")))?;
        response
            .metadata_mut()
            .insert("buildkit-current-timestamp", now);
        Ok(response)
    }
}

#[tonic::async_trait]
impl Control for Service {
    async fn disk_usage(&self, request: Request<DiskUsageRequest>) -> Answer<DiskUsageResponse> {
        let record = usage::list(&self.0, &request.into_inner()).await?;
        Ok(Response::new(DiskUsageResponse { record }))
    }

    type PruneStream = Events<UsageRecord>;

    async fn prune(&self, request: Request<PruneRequest>) -> Answer<Self::PruneStream> {
        let deleted = usage::prune(&self.0, request.into_inner()).await?;
        let deleted = deleted.into_iter().map(Ok);
        Ok(Response::new(stream::iter(deleted).boxed()))
    }

    async fn solve(&self, request: Request<SolveRequest>) -> Answer<SolveResponse> {
        let build = run::start(&self.0, build_request(request.into_inner()))?;
        let progress = Arc::clone(&build.job.progress);
        // A client that ends the call drops the build, and thereby cancels it.
        let finished = build.finish().await;
        // Docker's client stops to read the messages three seconds after this answer, and then reports a failure.
        progress.until_read().await;
        let exporter_response = finished?;
        Ok(Response::new(SolveResponse { exporter_response }))
    }

    type StatusStream = Events<StatusResponse>;

    async fn status(&self, request: Request<StatusRequest>) -> Answer<Self::StatusStream> {
        let id = request.into_inner().r#ref;
        if let Some(record) = self.0.history.get(&id) {
            return self.with_time(content::messages(&self.0, &record)?);
        }
        let progress = self.0.history.running.progress(&id).await?;
        self.with_time(progress.subscribe().map(Ok).boxed())
    }

    type SessionStream = Events<BytesMessage>;

    async fn session(
        &self,
        request: Request<Streaming<BytesMessage>>,
    ) -> Answer<Self::SessionStream> {
        let stream = session::serve(&self.0, request)?;
        Ok(Response::new(stream))
    }

    async fn list_workers(&self, _: Request<ListWorkersRequest>) -> Answer<ListWorkersResponse> {
        Ok(Response::new(ListWorkersResponse {
            record: vec![worker_record(&self.0)],
        }))
    }

    async fn info(&self, _: Request<InfoRequest>) -> Answer<InfoResponse> {
        Ok(Response::new(InfoResponse {
            buildkit_version: Some(worker::version()),
        }))
    }

    type ListenBuildHistoryStream = Events<BuildHistoryEvent>;

    async fn listen_build_history(
        &self,
        request: Request<BuildHistoryRequest>,
    ) -> Answer<Self::ListenBuildHistoryStream> {
        self.with_time(self.0.history.listen(&request.into_inner())?)
    }

    async fn update_build_history(
        &self,
        request: Request<UpdateBuildHistoryRequest>,
    ) -> Answer<UpdateBuildHistoryResponse> {
        self.0.history.update(&request.into_inner())?;
        Ok(Response::new(UpdateBuildHistoryResponse {}))
    }
}

fn build_request(request: SolveRequest) -> BuildRequest {
    BuildRequest {
        id: request.r#ref,
        sessions: sessions(request.session, &request.frontend_attrs),
        frontend: request.frontend,
        options: request.frontend_attrs,
        definition: request.definition,
        inputs: request.frontend_inputs,
        exports: exports(
            request.exporters,
            request.exporter_deprecated,
            request.exporter_attrs_deprecated,
        ),
        has_late_exports: request.enable_session_exporter,
        cache: request.cache.unwrap_or_default(),
        entitlements: request.entitlements,
        network: None,
        policies: request.source_policy.into_iter().collect(),
        is_internal: request.internal,
    }
}

/// Returns the client's own session, and those that have its folders.
fn sessions(own: String, options: &BTreeMap<String, String>) -> Vec<String> {
    let of_folders = options
        .iter()
        .filter(|(name, _)| name.starts_with(FOLDER_SESSION));
    let of_folders: BTreeSet<_> = of_folders
        .map(|(_, session)| session)
        .filter(|session| **session != own)
        .cloned()
        .collect();
    let own = Some(own).filter(|own| !own.is_empty());
    own.into_iter().chain(of_folders).collect()
}

/// Returns the wanted exports. Clients also send the first one in fields for old daemons.
fn exports(
    exporters: Vec<Exporter>,
    old_kind: String,
    old_attributes: BTreeMap<String, String>,
) -> Vec<ExportRequest> {
    let mut exporters = exporters;
    if exporters.is_empty() && !old_kind.is_empty() {
        exporters.push(Exporter {
            r#type: old_kind,
            attrs: old_attributes,
        });
    }
    let numbered = exporters.into_iter().enumerate();
    numbered
        .map(|(number, exporter)| ExportRequest {
            number,
            kind: exporter.r#type,
            attributes: exporter.attrs,
        })
        .collect()
}
