//! [`Gateway`], the gRPC service. Each call is answered by the [`Bridge`] of its build.

use std::sync::Arc;

use futures::StreamExt;
use futures::stream::BoxStream;
use shoal_buildkit::control::VertexWarning;
use shoal_buildkit::gateway::llb_bridge_server::LlbBridge;
use shoal_buildkit::gateway::{
    EvaluateRequest, EvaluateResponse, ExecMessage, InputsRequest, InputsResponse,
    NewContainerRequest, NewContainerResponse, PingRequest, PongResponse, ReadDirRequest,
    ReadDirResponse, ReadFileRequest, ReadFileResponse, ReleaseContainerRequest,
    ReleaseContainerResponse, ResolveImageConfigRequest, ResolveImageConfigResponse,
    ResolveSourceMetaRequest, ResolveSourceMetaResponse, ReturnRequest, ReturnResponse,
    SolveRequest, SolveResponse, StatFileRequest, StatFileResponse, WarnRequest, WarnResponse,
};
use tonic::{Request, Response, Status, Streaming};

use super::{Bridge, capabilities};
use crate::{BuildError, Services};

/// Metadata with which a client names its build.
const BUILD_ID: &str = "buildkit-controlapi-buildid";

/// The service `LLBBridge`.
#[derive(Debug, Clone)]
pub enum Gateway {
    /// For clients, which name their build in each call.
    Clients(Arc<Services>),
    /// For the frontend at the other end of the connection.
    Frontend(Arc<Bridge>),
}

type Answer<T> = Result<Response<T>, Status>;

impl Gateway {
    async fn bridge<T>(&self, request: &Request<T>) -> Result<Arc<Bridge>, Status> {
        match self {
            Self::Frontend(bridge) => Ok(Arc::clone(bridge)),
            Self::Clients(services) => {
                let id = request.metadata().get(BUILD_ID);
                let id = id.and_then(|id| id.to_str().ok()).ok_or_else(|| {
                    Status::invalid_argument(format!("the call has no metadata {BUILD_ID}"))
                })?;
                let build = services.history.running.wait(id).await?;
                Ok(Arc::clone(&build.bridge))
            }
        }
    }

    /// Answers a call, and stops when its build ends.
    async fn answer<T, U, F>(
        &self,
        request: Request<T>,
        handle: impl FnOnce(Arc<Bridge>, T) -> F,
    ) -> Answer<U>
    where
        F: Future<Output = Result<U, BuildError>>,
    {
        let bridge = self.bridge(&request).await?;
        let cancel = bridge.job.cancel.clone();
        let result = tokio::select! {
            biased;
            () = cancel.cancelled() => Err(BuildError::cancelled()),
            result = handle(Arc::clone(&bridge), request.into_inner()) => result,
        };
        result
            .map(Response::new)
            .map_err(|error| bridge.explain(&error))
    }
}

#[tonic::async_trait]
impl LlbBridge for Gateway {
    async fn resolve_image_config(
        &self,
        request: Request<ResolveImageConfigRequest>,
    ) -> Answer<ResolveImageConfigResponse> {
        self.answer(request, |bridge, request| async move {
            bridge.resolve_image_config(request).await
        })
        .await
    }

    async fn resolve_source_meta(
        &self,
        request: Request<ResolveSourceMetaRequest>,
    ) -> Answer<ResolveSourceMetaResponse> {
        self.answer(request, |bridge, request| async move {
            bridge.resolve_source_meta(request).await
        })
        .await
    }

    async fn solve(&self, request: Request<SolveRequest>) -> Answer<SolveResponse> {
        self.answer(request, |bridge, request| async move {
            let takes_arrays = request.allow_result_array_ref;
            let result = bridge.solve(request).await?;
            Ok(SolveResponse {
                r#ref: String::new(),
                result: Some(super::result::for_client(result, takes_arrays)),
            })
        })
        .await
    }

    async fn read_file(&self, request: Request<ReadFileRequest>) -> Answer<ReadFileResponse> {
        self.answer(request, |bridge, request| async move {
            let tree = bridge.tree(&request.r#ref).await?;
            bridge.read_file(tree, request).await
        })
        .await
    }

    async fn read_dir(&self, request: Request<ReadDirRequest>) -> Answer<ReadDirResponse> {
        self.answer(request, |bridge, request| async move {
            let tree = bridge.tree(&request.r#ref).await?;
            bridge.read_dir(tree, request).await
        })
        .await
    }

    async fn stat_file(&self, request: Request<StatFileRequest>) -> Answer<StatFileResponse> {
        self.answer(request, |bridge, request| async move {
            let tree = bridge.tree(&request.r#ref).await?;
            bridge.stat_file(tree, request).await
        })
        .await
    }

    async fn evaluate(&self, request: Request<EvaluateRequest>) -> Answer<EvaluateResponse> {
        self.answer(request, |bridge, request| async move {
            bridge.tree(&request.r#ref).await?;
            Ok(EvaluateResponse {})
        })
        .await
    }

    async fn ping(&self, request: Request<PingRequest>) -> Answer<PongResponse> {
        self.answer(request, |bridge, _| async move {
            Ok(PongResponse {
                frontend_api_caps: capabilities::of_gateway(),
                llb_caps: capabilities::of_graphs(),
                workers: vec![super::worker::worker_record(&*bridge.services()?)],
            })
        })
        .await
    }

    async fn r#return(&self, request: Request<ReturnRequest>) -> Answer<ReturnResponse> {
        self.answer(request, |bridge, request| async move {
            bridge.end(request)?;
            Ok(ReturnResponse {})
        })
        .await
    }

    async fn inputs(&self, request: Request<InputsRequest>) -> Answer<InputsResponse> {
        self.answer(request, |bridge, _| async move {
            let mut definitions = bridge.inputs.clone();
            definitions
                .values_mut()
                .for_each(super::solve::drop_empty_locations);
            Ok(InputsResponse { definitions })
        })
        .await
    }

    async fn new_container(
        &self,
        request: Request<NewContainerRequest>,
    ) -> Answer<NewContainerResponse> {
        self.answer(request, |bridge, request| async move {
            bridge.new_container(request).await?;
            Ok(NewContainerResponse {})
        })
        .await
    }

    async fn release_container(
        &self,
        request: Request<ReleaseContainerRequest>,
    ) -> Answer<ReleaseContainerResponse> {
        self.answer(request, |bridge, request| async move {
            bridge.release_container(&request.container_id).await?;
            Ok(ReleaseContainerResponse {})
        })
        .await
    }

    type ExecProcessStream = BoxStream<'static, Result<ExecMessage, Status>>;

    async fn exec_process(
        &self,
        request: Request<Streaming<ExecMessage>>,
    ) -> Answer<Self::ExecProcessStream> {
        let bridge = self.bridge(&request).await?;
        let answers = super::exec::serve(bridge, request.into_inner());
        Ok(Response::new(answers.boxed()))
    }

    async fn read_file_container(
        &self,
        request: Request<ReadFileRequest>,
    ) -> Answer<ReadFileResponse> {
        self.answer(request, |bridge, request| async move {
            let tree = bridge
                .container(&request.r#ref)?
                .files(request.mount_index)?;
            bridge.read_file(tree, request).await
        })
        .await
    }

    async fn read_dir_container(
        &self,
        request: Request<ReadDirRequest>,
    ) -> Answer<ReadDirResponse> {
        self.answer(request, |bridge, request| async move {
            let tree = bridge
                .container(&request.r#ref)?
                .files(request.mount_index)?;
            bridge.read_dir(tree, request).await
        })
        .await
    }

    async fn stat_file_container(
        &self,
        request: Request<StatFileRequest>,
    ) -> Answer<StatFileResponse> {
        self.answer(request, |bridge, request| async move {
            let tree = bridge
                .container(&request.r#ref)?
                .files(request.mount_index)?;
            bridge.stat_file(tree, request).await
        })
        .await
    }

    async fn warn(&self, request: Request<WarnRequest>) -> Answer<WarnResponse> {
        self.answer(request, |bridge, request| async move {
            bridge.job.progress.warn(VertexWarning {
                vertex: request.digest,
                level: request.level,
                short: request.short,
                detail: request.detail,
                url: request.url,
                info: request.info,
                ranges: request.ranges,
            });
            Ok(WarnResponse {})
        })
        .await
    }
}
