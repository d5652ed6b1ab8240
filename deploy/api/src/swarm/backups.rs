//! Routes of backups. Docker has no such routes; `docs/reference/api.md` lists them.
//!
//! Long work answers with lines of `BackupEvent`, and ends when its client leaves.

use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt, StreamExt};
use http::StatusCode;
use serde::Serialize;
use shoal_api_types::{BackupAccess, NewBackupPassword, NewBackupTarget};
use shoal_manager_core::data::backups::Subject;
use shoal_manager_core::report::trouble::backups::acceptable;
use shoal_node::control::{LocalNodeState, RestoreRequest};
use shoal_operations::backups::{self, Backups, Reporter, Selection};
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::object::backup::{BackupRequest, Chore};
use shoal_proto::spec::{Cover, RegistryAuth};
use shoal_proto::time::Timestamp;

use super::access::Cluster;
use super::find;
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Answer, Response, empty, json, stream};

const LINES: &str = "application/x-ndjson";

fn line(value: &impl Serialize) -> Result<Bytes, Failure> {
    let mut line = serde_json::to_vec(value).map_err(|error| Failure::internal(&error))?;
    line.push(b'\n');
    Ok(line.into())
}

/// Runs the work while its events are sent.
pub(super) fn reporting<F>(work: impl FnOnce(Reporter) -> F) -> Response
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let (reporter, mut events) = Reporter::new();
    let working = work(reporter.clone())
        .boxed()
        .map(move |result| reporter.end(result));
    let nothing = working.into_stream().filter_map(async |()| None);
    let events = futures::stream::poll_fn(move |context| events.poll_recv(context));
    stream(
        LINES,
        futures::stream::select(events, nothing).map(|event| line(&event)),
    )
}

/// Lets work go on after its client has left.
async fn to_its_end(
    work: impl Future<Output = Result<(), Failure>> + Send + 'static,
) -> Result<(), Failure> {
    tokio::spawn(work)
        .await
        .map_err(|error| Failure::internal(&error))?
}

/// Returns the parameter `at`; `None` if it is missing.
pub(super) fn time(request: &Request) -> Result<Option<Timestamp>, ApiError> {
    let parse = |text| {
        let invalid =
            |_| ApiError::invalid(format!("the time {text:?} is not in the form of RFC 3339"));
        Timestamp::parse(text).map_err(invalid)
    };
    request.query.get("at").map(parse).transpose()
}

pub(crate) async fn list_targets(context: Arc<Context>, _: Request) -> Answer {
    json(&backups::list_targets(&*Cluster::open(&context).await?))
}

pub(crate) async fn add_target(context: Arc<Context>, mut request: Request) -> Answer {
    let wanted: NewBackupTarget = request.json().await?;
    let cluster = Cluster::open(&context).await?;
    let node = match wanted.node.as_str() {
        "" => None,
        name => Some(find::node(&cluster, name)?.id),
    };
    let auth = RegistryAuth::new(request.header("x-registry-auth"));
    Ok(reporting(|reporter| {
        to_its_end(async move {
            let backups = &context.operations.backups;
            backups
                .add_target(cluster.manager(), wanted, node, auth, &reporter)
                .await
        })
    }))
}

pub(crate) async fn change_password(context: Arc<Context>, mut request: Request) -> Answer {
    let wanted: NewBackupPassword = request.json().await?;
    let cluster = Cluster::open(&context).await?;
    let name = request.id().to_owned();
    Ok(reporting(|reporter| async move {
        let backups = &context.operations.backups;
        backups
            .change_password(cluster.manager(), &name, &wanted.password, &reporter)
            .await
    }))
}

pub(crate) async fn remove_target(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let name = request.id().to_owned();
    let mut targets = backups::list_targets(&cluster).into_iter();
    let used = targets.find(|target| target.name == name && !target.services.is_empty());
    if let Some(target) = used.filter(|_| !request.query.flag("force")) {
        let services = target.services.join(", ");
        return Err(Failure::conflict(format!(
            "the backups of {services} go to {name}: change their shoal.backup or the target's --all-services first, \
             or use --force"
        ))
        .into());
    }

    let removal = ControlRequest::Backups(BackupRequest::RemoveTarget(name));
    cluster.submit(&request.caller, removal).await?;
    Ok(empty(StatusCode::OK))
}

fn run(context: Arc<Context>, cluster: Cluster, subjects: Vec<Subject>) -> Response {
    reporting(|reporter| async move {
        let backups = &context.operations.backups;
        backups
            .run_now(cluster.manager(), &subjects, &reporter)
            .await
    })
}

pub(crate) async fn run_service(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let id = find::service(&cluster, request.id())?.id;
    let subjects = Backups::subjects_of_service(&cluster, &request.caller, id)?;
    Ok(run(context, cluster, subjects))
}

pub(crate) async fn run_target(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let subjects = Backups::subjects_of_target(&cluster, request.id(), Chore::Backup)?;
    Ok(run(context, cluster, subjects))
}

/// The body may have stronger keys of the bucket.
pub(crate) async fn prune(context: Arc<Context>, mut request: Request) -> Answer {
    let keys: BackupAccess = request.json_or_default().await?;
    let cluster = Cluster::open(&context).await?;
    let name = request.id().to_owned();
    Backups::subjects_of_target(&cluster, &name, Chore::Prune)?;
    Ok(reporting(|reporter| async move {
        let backups = &context.operations.backups;
        backups
            .prune(cluster.manager(), &name, keys, &reporter)
            .await
    }))
}

pub(crate) async fn update_target(context: Arc<Context>, request: Request) -> Answer {
    let missing = || ApiError::invalid("the parameter \"allServices\" is missing");
    request.query.get("allServices").ok_or_else(missing)?;
    let is_default = request.query.flag("allServices");
    let cluster = Cluster::open(&context).await?;
    let name = request.id().to_owned();
    Ok(reporting(|reporter| async move {
        let backups = &context.operations.backups;
        backups
            .set_default(cluster.manager(), &name, is_default, &reporter)
            .await
    }))
}

pub(crate) async fn check(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let name = request.id().to_owned();
    let reads_data = request.query.flag("readData");
    Ok(reporting(|reporter| async move {
        let backups = &context.operations.backups;
        backups
            .check(cluster.manager(), &name, reads_data, &reporter)
            .await
    }))
}

/// Without the parameter `force`, it only names what it would drop.
pub(crate) async fn repair(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let name = request.id().to_owned();
    let is_dry_run = !request.query.flag("force");
    Ok(reporting(|reporter| async move {
        let backups = &context.operations.backups;
        backups
            .repair(cluster.manager(), &name, is_dry_run, &reporter)
            .await
    }))
}

/// Answers with the troubles that have ended. The parameters `backups` and `copies` limit it to the end of these.
pub(crate) async fn accept(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let service = find::service(&cluster, request.id())?.id;
    let named = Cover {
        backups: request.query.flag("backups"),
        copies: request.query.flag("copies"),
    };
    let only = named.name().map(|_| named);
    let acceptance = ControlRequest::Backups(BackupRequest::Accept { service, only });
    cluster.submit(&request.caller, acceptance).await?;

    let left = acceptable(&cluster.manager().read().await?, service);
    let mut accepted = acceptable(&cluster, service);
    accepted.retain(|detail| !left.contains(detail));
    json(&accepted)
}

pub(crate) async fn list(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let selection = Selection {
        target: request.query.text("target").to_owned(),
        name: request.query.text("name").to_owned(),
    };
    let backups = &context.operations.backups;
    json(
        &backups
            .list(cluster.manager(), &request.caller, &selection)
            .await?,
    )
}

pub(crate) async fn restore_site(context: Arc<Context>, mut request: Request) -> Answer {
    let access: BackupAccess = request.json().await?;
    let until = time(&request)?;
    let text = |name: &str| request.query.text(name).to_owned();
    let wanted = RestoreRequest {
        listen_addr: text("listenAddr"),
        advertise_addr: text("advertiseAddr"),
        data_path_addr: text("dataPathAddr"),
        force: false,
    };
    if context.node.status().state != LocalNodeState::Inactive {
        return Err(Failure::conflict(
            "this node is part of a swarm: restore a target on a machine that is in none",
        )
        .into());
    }

    Ok(reporting(|reporter| {
        to_its_end(async move {
            let operations = &context.operations;
            let restored = operations
                .backups
                .restore_site(&access, until, wanted, &reporter)
                .await;
            operations.membership_changed.notify_one();
            restored
        })
    }))
}

pub(crate) async fn restore_awaited(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let until = time(&request)?;
    Ok(reporting(|reporter| async move {
        let backups = &context.operations.backups;
        backups
            .restore_awaited(cluster.manager(), until, &reporter)
            .await
    }))
}

pub(crate) async fn confirm(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let backups = &context.operations.backups;
    backups
        .confirm(cluster.manager(), request.query.flag("force"))
        .await?;
    Ok(empty(StatusCode::OK))
}

/// The answer of a node to its managers.
pub(crate) async fn obey(context: Arc<Context>, mut request: Request) -> Answer {
    let events = context
        .operations
        .backups
        .worker
        .start(request.json().await?);
    Ok(stream(LINES, events.map(|event| line(&event))))
}
