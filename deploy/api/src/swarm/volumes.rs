//! Routes of the volumes that the cluster knows. Docker has no such routes; `docs/reference/api.md` lists them.

mod selection;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::maybe_done;
use http::StatusCode;
use shoal_manager_core::data::mover::group_of;
use shoal_operations::backups::{Wish, promotion};
use shoal_operations::volumes::{Measurements, Sizes, drain};
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::object::backup::BackupRequest;
use shoal_proto::object::{Volume, VolumeKind, saved_name};

use super::access::Cluster;
use super::{backups, find};
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Answer, empty, json};
use selection::Selection;

/// Time for which a move waits for the sizes of its volumes.
const HEAD_START: Duration = Duration::from_millis(50);

fn named(
    cluster: &Cluster,
    request: &Request,
    is_likely: impl Fn(&Volume) -> bool,
) -> Result<Arc<Volume>, ApiError> {
    selection::one(cluster, request.id(), request.query.get("node"), is_likely)
}

fn node_in(cluster: &Cluster, request: &Request, parameter: &str) -> Result<NodeId, ApiError> {
    match request.query.text(parameter) {
        "" => Err(ApiError::invalid(format!(
            "the parameter {parameter:?} must name a node"
        ))),
        text => Ok(find::node(cluster, text)?.id),
    }
}

async fn submit(cluster: &Cluster, request: Request, change: ControlRequest) -> Answer {
    cluster.submit(&request.caller, change).await?;
    Ok(empty(StatusCode::OK))
}

pub(crate) async fn list(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let selection = Selection::new(&cluster, request.query.filters()?)?;
    let sizes = match (request.query.flag("copies"), request.query.flag("size")) {
        (true, _) => Sizes::OfAllNodes,
        (false, true) => Sizes::OfVolumes,
        (false, false) => Sizes::None,
    };

    let volumes = selection.candidates(&cluster);
    let measured = Measurements::take(cluster.manager(), &volumes, sizes).await;
    let mut shown = measured.show_all(&cluster, &volumes);
    if sizes == Sizes::OfAllNodes {
        shown.extend(measured.other_copies(&cluster));
    }
    shown.retain(|volume| selection.includes(volume));
    json(&shown)
}

pub(crate) async fn inspect(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let found = [named(&cluster, &request, |_| true)?];
    let measured = Measurements::take(cluster.manager(), &found, Sizes::OfVolumes).await;
    json(&measured.show(&cluster, &found[0]))
}

/// Answers with all volumes that move together, as they were before the request.
pub(crate) async fn begin_move(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let to = node_in(&cluster, &request, "to")?;
    let is_used = |volume: &Volume| cluster.slots_of_volume(volume).next().is_some();
    let id = named(&cluster, &request, is_used)?.id;

    // A small volume could be gone from its node before a later question, and a large one need not wait for the answer.
    let group = group_of(&cluster, id);
    let measuring = Measurements::take(cluster.manager(), &group, Sizes::OfVolumes);
    let mut measuring = std::pin::pin!(maybe_done(measuring));
    let _ = tokio::time::timeout(HEAD_START, &mut measuring).await;
    cluster
        .submit(&request.caller, ControlRequest::MoveVolume { id, to })
        .await?;
    measuring.as_mut().await;
    let measured = measuring.take_output().unwrap_or_default();
    json(&measured.show_all(&cluster, &group))
}

pub(crate) async fn cancel_move(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let id = named(&cluster, &request, |volume| volume.moving.is_some())?.id;
    submit(&cluster, request, ControlRequest::CancelVolumeMove(id)).await
}

pub(crate) async fn choose(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let name = request.id().to_owned();
    let node = node_in(&cluster, &request, "node")?;
    submit(&cluster, request, ControlRequest::UseVolume { name, node }).await
}

pub(crate) async fn forget(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let id = named(&cluster, &request, |_| true)?.id;
    submit(&cluster, request, ControlRequest::ForgetVolume(id)).await
}

/// Returns the volume of a name that a service uses. One that the cluster does not know has only its name.
/// A bind has the name that its backups have.
fn for_restore(cluster: &Cluster, name: &str, node: Option<&str>) -> Result<Arc<Volume>, ApiError> {
    let is_used = |volume: &Volume| cluster.slots_of_volume(volume).next().is_some();
    let mut volume = match cluster.volumes_named(name).next() {
        Some(_) => selection::one(cluster, name, node, is_used)?,
        None => Arc::default(),
    };
    Arc::make_mut(&mut volume).name = saved_name(name);
    if name.starts_with('/') {
        Arc::make_mut(&mut volume).kind = VolumeKind::Bind;
    }
    Ok(volume)
}

/// The parameter `with` names further volumes of the same backup, and `as` their new names, with commas between them.
fn wish(cluster: &Cluster, request: &Request) -> Result<Wish, ApiError> {
    let query = &request.query;
    let listed = |key| query.text(key).split(',').filter(|name| !name.is_empty());
    let mut seen = BTreeSet::new();
    let names = [request.id()].into_iter().chain(listed("with"));
    let volumes = names
        .filter(|name| seen.insert(*name))
        .map(|name| for_restore(cluster, name, query.get("from")));
    let others = listed("as").map(|name| for_restore(cluster, name, None));
    if query.get("as").is_some() && listed("as").next().is_none() {
        return Err(ApiError::invalid("the parameter \"as\" must name a volume"));
    }

    Ok(Wish {
        volumes: volumes.collect::<Result<_, _>>()?,
        until: backups::time(request)?,
        id: query.get("id").map(str::to_owned),
        others: others.collect::<Result<_, _>>()?,
        node: optional_node(cluster, request, "node")?,
        target: query.get("target").map(str::to_owned),
    })
}

pub(crate) async fn restore(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let wish = wish(&cluster, &request)?;
    wish.check_rights(&cluster, &request.caller)?;
    if let Some(other) = wish.others.iter().find(|other| other.epoch > 0)
        && !request.query.flag("replace")
    {
        return Err(Failure::conflict(format!(
            "a volume named {} exists: choose another name, or add --replace",
            other.name
        ))
        .into());
    }
    wish.check(&cluster)?;

    let caller = request.caller;
    Ok(backups::reporting(|reporter| async move {
        let backups = &context.operations.backups;
        backups
            .restore(cluster.manager(), &caller, &wish, &reporter)
            .await
    }))
}

/// Unlike [`restore`], never falls back to the newest backup.
pub(crate) async fn restore_id(context: Arc<Context>, request: Request) -> Answer {
    if request.query.text("id").is_empty() {
        return Err(ApiError::invalid("the parameter \"id\" must name a backup"));
    }
    restore(context, request).await
}

pub(crate) async fn try_backup(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let wish = wish(&cluster, &request)?;
    wish.check_rights(&cluster, &request.caller)?;

    let caller = request.caller;
    Ok(backups::reporting(|reporter| async move {
        let backups = &context.operations.backups;
        backups
            .try_out(cluster.manager(), &caller, &wish, &reporter)
            .await
    }))
}

fn optional_node(
    cluster: &Cluster,
    request: &Request,
    parameter: &str,
) -> Result<Option<NodeId>, ApiError> {
    let is_given = request.query.get(parameter).is_some();
    is_given
        .then(|| node_in(cluster, request, parameter))
        .transpose()
}

fn has_standby(volume: &Volume) -> bool {
    volume.spare_copies().next().is_some()
}

pub(crate) async fn standby(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let volume = named(&cluster, &request, has_standby)?;
    json(&promotion(
        &cluster,
        &volume,
        optional_node(&cluster, &request, "to")?,
    )?)
}

pub(crate) async fn promote(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let missing = || ApiError::invalid("the parameter \"at\" must name the time of the copy");
    let promotion = BackupRequest::Promote {
        id: named(&cluster, &request, has_standby)?.id,
        node: node_in(&cluster, &request, "to")?,
        at: backups::time(&request)?.ok_or_else(missing)?,
    };
    submit(&cluster, request, ControlRequest::Backups(promotion)).await
}

pub(crate) async fn of_node(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let node = find::node(&cluster, request.id())?.id;
    json(&drain::outlook(cluster.manager(), &cluster, node).await)
}

/// The answer of a node to its managers.
pub(crate) async fn measure(context: Arc<Context>, request: Request) -> Answer {
    let volumes = context.engine.volumes();
    json(&match request.query.flag("progress") {
        true => volumes.copies_in_work().await?,
        false => volumes.copy_usage().await?,
    })
}
