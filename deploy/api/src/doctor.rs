//! The routes of `shoal doctor`. They gather facts, and leave the judgement to the crate `shoal-doctor`.

mod facts;
pub(crate) mod knocks;
mod outside;

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use shoal_doctor::Report;
use shoal_doctor::cluster::{Answer, FailedDial, Offset, Outcome, plan_dials, plan_own_dials};
use shoal_doctor::host::Memory;
use shoal_engine::Engine;
use shoal_manager::ManagerHandle;
use shoal_operations::{problems, remote};
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::context::Context;
use crate::error::ApiError;
use crate::query;
use crate::request::Request;
use crate::response::{Response, json};

/// Lets the kernel repeat a lost first packet.
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);
const HOST_TIMEOUT: Duration = Duration::from_secs(8);

pub(crate) async fn report(context: Arc<Context>, _: Request) -> Result<Response, ApiError> {
    if let Some(manager) = context.node.manager() {
        return json(&of_cluster(&context, &manager).await?);
    }

    let status = context.node.status();
    let managers = status
        .remote_managers
        .iter()
        .filter_map(|one| one.addr.parse().ok());
    let targets = Vec::from_iter(managers);
    json(
        &examine(&context, targets)
            .await?
            .into_report(status.node_addr),
    )
}

/// Answers a manager. Each parameter `dial` names an address to try.
pub(crate) async fn answer(context: Arc<Context>, request: Request) -> Result<Response, ApiError> {
    let texts = request.query.all("dial");
    let targets: Result<_, _> = texts
        .iter()
        .map(|text| text.parse::<SocketAddr>())
        .collect();
    let targets = targets.map_err(|error| ApiError::invalid(format!("dial: {error}")))?;
    json(&examine(&context, targets).await?)
}

async fn of_cluster(context: &Context, manager: &ManagerHandle) -> Result<Report, Failure> {
    let has_leader = problems::has_leader(manager, context.alone().await.is_some()).await;
    let view = facts::View {
        members: manager.members().await,
        store: manager.local(),
        own_node: manager.node_id(),
        now: manager.now(),
        has_leader,
    };
    let mut cluster = off_thread(move || view.cluster()).await?;

    let own = plan_own_dials(&cluster);
    if !own.is_empty() {
        match outside::dial(&own).await {
            Ok(failed) => cluster.record_dials(&own, &failed),
            Err(error) => cluster.dial_error = Some(error.to_string()),
        }
    }

    let mut outcomes = stream::iter(plan_dials(&cluster))
        .map(|(id, targets)| async move {
            let outcome = ask(context, manager, id, targets.clone()).await;
            (id, targets, outcome)
        })
        .buffer_unordered(remote::FAN_OUT);
    while let Some((id, targets, outcome)) = outcomes.next().await {
        cluster.record(id, &targets, outcome);
    }

    off_thread(move || cluster.check()).await
}

/// The manager's own node needs no stream, so it answers without a leader, too.
async fn ask(
    context: &Context,
    manager: &ManagerHandle,
    node: NodeId,
    targets: Vec<SocketAddr>,
) -> Outcome {
    let sent = manager.now();
    let answer = if node == manager.node_id() {
        examine(context, targets).await
    } else {
        let pairs = Vec::from_iter(targets.iter().map(parameter));
        remote::fetch(manager, node, &format!("/doctor?{}", pairs.join("&"))).await
    };

    match answer {
        Ok(answer) => {
            let offset = Offset::of(&answer, sent, manager.now());
            Outcome::Answered(Box::new(answer), offset)
        }
        Err(error) => Outcome::Silent(error.message),
    }
}

fn parameter(target: &SocketAddr) -> String {
    format!("dial={}", query::encode(target.to_string().as_bytes()))
}

async fn examine(context: &Context, targets: Vec<SocketAddr>) -> Result<Answer, Failure> {
    let options = context.engine.options();
    let began = options.clock.now();

    let examine_host = Arc::clone(&context.examine_host);
    let host = timeout(HOST_TIMEOUT, off_thread(move || examine_host()));
    let dials = join_all(targets.into_iter().map(dial));
    let (host, dials, alone, memory) =
        tokio::join!(host, dials, context.alone(), memory(&context.engine));
    let mut host =
        host.map_err(|_| Failure::unavailable("a file system of the daemon hangs"))??;
    host.alone = alone;
    host.memory = memory?;

    let failed = dials.into_iter().flatten().collect();
    Ok(Answer::new(host, failed, (began, options.clock.now())))
}

async fn memory(engine: &Engine) -> Result<Memory, Failure> {
    let of_thread = engine.clone();
    let shared = off_thread(move || of_thread.shared_memory()).await?;
    let mut memory = Memory {
        limit_bytes: shared.limit_bytes,
        lacks_reserve: shared.lacks_reserve,
        ..Memory::default()
    };
    for (task, usage) in engine.task_usage().await {
        let largest = memory.task_bytes.entry(task.service_name).or_default();
        *largest = usage.memory_bytes.max(*largest);
    }
    Ok(memory)
}

async fn dial(addr: SocketAddr) -> Option<FailedDial> {
    failure(addr, TcpStream::connect(addr)).await
}

async fn failure(
    addr: SocketAddr,
    connecting: impl Future<Output = io::Result<TcpStream>>,
) -> Option<FailedDial> {
    let is_refused = match timeout(DIAL_TIMEOUT, connecting).await {
        Ok(connected) => connected.err()?.kind() == ErrorKind::ConnectionRefused,
        Err(_) => false,
    };
    Some(FailedDial { addr, is_refused })
}

/// Keeps slow disks and large clusters from holding up heartbeats.
async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(|error| Failure::internal(&error))
}
