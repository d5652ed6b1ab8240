//! Sends a build to the daemon, and waits for the result.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use shoal_buildkit::control::{ListWorkersRequest, StatusRequest, StatusResponse};
use shoal_buildkit::{gateway, rpc};
use tonic::{Status, Streaming};

use crate::connection::{Connection, Gateway};
use crate::debug::Debugger;
use crate::request::Build;

/// Label of the daemon with the address of its host.
const GATEWAY: &str = "org.mobyproject.buildkit.worker.moby.host-gateway-ip";

/// Label of daemons that have all exporters.
const SNAPSHOTTER: &str = "org.mobyproject.buildkit.worker.snapshotter";

/// Result of a successful build.
#[derive(Debug, Clone, Default)]
pub struct Outcome {
    /// What the outputs tell, such as `containerimage.digest`.
    pub response: BTreeMap<String, String>,
    /// What the frontend tells, such as `result.txt` for a question about the Dockerfile.
    pub metadata: BTreeMap<String, Bytes>,
}

/// Runs a build with a session that is open already. Dropping the future cancels the build. If a step fails, the
/// build waits for the debugger.
///
/// # Errors
/// Fails with the daemon's reason, which [`crate::failure`] explains.
pub async fn run(
    connection: &Connection,
    build: &Build,
    id: &str,
    session: &str,
    debugger: Option<&dyn Debugger>,
) -> Result<Outcome, Status> {
    let invalid = |error: anyhow::Error| Status::invalid_argument(format!("{error:#}"));
    let mut control = connection.control();
    let gateway = connection.gateway(id).map_err(invalid)?;
    let mut solve = std::pin::pin!(control.solve(build.announcement(id, session)));

    // The daemon answers this call when everything is done, or at once if it refuses the build.
    let answer = tokio::select! {
        biased;
        solved = &mut solve => return Ok(outcome(solved?.into_inner().exporter_response, None)),
        answer = ask(gateway.clone(), build, debugger) => answer,
    };
    let result = give_back(gateway, answer.clone());
    let (solved, _) = tokio::join!(solve, result);
    let response = solved?.into_inner().exporter_response;
    Ok(outcome(response, answer.ok()))
}

fn outcome(response: BTreeMap<String, String>, result: Option<gateway::Result>) -> Outcome {
    Outcome {
        response,
        metadata: result.map(|result| result.metadata).unwrap_or_default(),
    }
}

/// Lets the frontend read the Dockerfile. With a debugger, runs the steps, too.
async fn ask(
    mut gateway: Gateway,
    build: &Build,
    debugger: Option<&dyn Debugger>,
) -> Result<gateway::Result, Status> {
    // This call waits until the daemon knows the build.
    gateway.ping(gateway::PingRequest {}).await?;
    let answer = gateway.solve(build.question(debugger.is_some())).await;
    if let (Err(error), Some(debugger)) = (&answer, debugger) {
        debugger.enter(gateway, error).await;
    }
    let result = answer?.into_inner().result;
    result.ok_or_else(|| Status::internal("the daemon has sent no result"))
}

/// Returns the result, which the daemon then exports, or the error, with which the build ends.
async fn give_back(
    mut gateway: Gateway,
    answer: Result<gateway::Result, Status>,
) -> Result<(), Status> {
    let request = match answer {
        Ok(result) => gateway::ReturnRequest {
            result: Some(result),
            error: None,
        },
        Err(status) => gateway::ReturnRequest {
            result: None,
            error: Some(with_details(&status)),
        },
    };
    gateway.r#return(request).await.map(drop)
}

/// Returns an error with the details that the daemon has added.
pub(crate) fn with_details(status: &Status) -> rpc::Status {
    let full = rpc::Status::decode(status.details()).ok();
    full.filter(|full| full.code != 0)
        .unwrap_or_else(|| rpc::Status {
            code: status.code().into(),
            message: status.message().to_owned(),
            details: Vec::new(),
        })
}

/// Returns the messages about the steps of the build `id`, until it has ended.
///
/// # Errors
/// Fails if the daemon does not know the build.
pub async fn statuses(
    connection: &Connection,
    id: &str,
) -> Result<Streaming<StatusResponse>, Status> {
    let request = StatusRequest {
        r#ref: id.to_owned(),
    };
    let answer = connection.control().status(request).await?;
    Ok(answer.into_inner())
}

/// What the daemon tells of itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Worker {
    /// Address of the daemon's host for the steps.
    pub gateway: Option<String>,
    /// Such as `linux/amd64`.
    pub platform: String,
    /// Whether exports push images. Otherwise the client pushes them after the build.
    pub pushes: bool,
}

/// Returns facts about the daemon that options of a build can contain.
///
/// # Errors
/// Fails if the connection breaks.
pub async fn worker(connection: &Connection) -> Result<Worker, Status> {
    let request = ListWorkersRequest::default();
    let workers = connection.control().list_workers(request).await?;
    let worker = workers.into_inner().record.into_iter().next();
    let mut worker = worker.unwrap_or_default();
    let platform = worker.platforms.into_iter().next().unwrap_or_default();
    let parts = [platform.os, platform.architecture, platform.variant];
    let parts: Vec<_> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    Ok(Worker {
        gateway: worker.labels.remove(GATEWAY),
        platform: parts.join("/"),
        pushes: worker.labels.contains_key(SNAPSHOTTER),
    })
}
