//! Routes of the cluster itself: inspect, init, join, leave, update and unlock.

use std::sync::Arc;

use http::StatusCode;
use shoal_manager_core::store::newer::specs;
use shoal_node::control::LocalNodeState;
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;

use super::access::Cluster;
use super::{convert, gate, model};
use crate::access::hide;
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Answer, empty, json};

const MEMBER: &str = "\
    This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm and join \
    another one.";
const NOT_MEMBER: &str = "This node is not part of a swarm";

pub(super) fn no_cluster() -> ApiError {
    Failure::unavailable("the cluster has not been set up yet: try again in a moment").into()
}

pub(crate) async fn inspect(context: Arc<Context>, _: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let object = cluster.cluster().ok_or_else(no_cluster)?;
    json(&model::Swarm {
        info: convert::cluster_info(object),
        join_tokens: model::JoinTokens {
            worker: object.root_ca.worker_token.clone(),
            manager: object.root_ca.manager_token.clone(),
        },
    })
}

pub(crate) async fn init(context: Arc<Context>, mut request: Request) -> Answer {
    let mut body: model::InitBody = request.json_without_nulls().await?;
    gate::init(&mut body, request.version);
    let init = convert::init_request(body)?;
    let state = context.node.status().state;
    if state != LocalNodeState::Inactive && !init.force_new_cluster {
        return Err(Failure::unavailable(MEMBER).into());
    }
    let id = context.node.init(init).await?;
    context.operations.membership_changed.notify_one();
    json(&id.to_string())
}

pub(crate) async fn join(context: Arc<Context>, mut request: Request) -> Answer {
    let body: model::JoinBody = request.json_without_nulls().await?;
    let join = convert::join_request(body)?;
    let status = context.node.status();
    let is_lost_worker = status.state == LocalNodeState::Active
        && !status.control_available
        && !status.error.is_empty();
    if is_lost_worker {
        let hint = "If its manager has a new address, run \"shoal swarm reconnect HOST:PORT\".";
        return Err(Failure::unavailable(format!("{MEMBER} {hint}")).into());
    }
    if status.state != LocalNodeState::Inactive {
        return Err(Failure::unavailable(MEMBER).into());
    }
    context.node.join(join).await?;
    context.operations.membership_changed.notify_one();
    Ok(empty(StatusCode::OK))
}

pub(crate) async fn reconnect(context: Arc<Context>, mut request: Request) -> Answer {
    let body: model::ReconnectBody = request.json_without_nulls().await?;
    context.node.reconnect(body.remote_addrs).await?;
    Ok(empty(StatusCode::OK))
}

pub(crate) async fn leave(context: Arc<Context>, request: Request) -> Answer {
    // A node in no cluster may still have tasks to remove.
    if context.node.status().state == LocalNodeState::Inactive
        && context.engine.list_task_containers().is_empty()
    {
        return Err(Failure::unavailable(NOT_MEMBER).into());
    }
    context.node.leave(request.query.flag("force")).await?;
    Ok(empty(StatusCode::OK))
}

pub(crate) async fn update(context: Arc<Context>, mut request: Request) -> Answer {
    let version = request.query.version("swarm")?;
    let mut body: model::ClusterSpec = request.json_without_nulls().await?;
    let cluster = Cluster::open(&context).await?;
    let object = cluster.cluster().ok_or_else(no_cluster)?;
    hide::restore_cluster(&mut body, convert::cluster_spec_json(object))?;
    let ca = convert::ca_config(&body.ca_config, &object.spec)?;
    let spec = convert::cluster_spec(body, &object.spec)?;
    specs::check_cluster(&spec, &cluster)?;

    let root = cluster.manager().prepare_root(&ca).await?;
    let change = ControlRequest::UpdateCluster {
        version,
        spec: Box::new(spec),
        root,
        rotate_worker_token: request.query.flag("rotateWorkerToken"),
        rotate_manager_token: request.query.flag("rotateManagerToken"),
        rotate_unlock_key: request.query.flag("rotateManagerUnlockKey"),
    };
    cluster.submit(&request.caller, change).await?;
    Ok(empty(StatusCode::OK))
}

pub(crate) async fn unlock_key(context: Arc<Context>, _: Request) -> Answer {
    Cluster::open(&context).await?;
    json(&model::UnlockBody {
        unlock_key: context.node.unlock_key().await?,
    })
}

pub(crate) async fn unlock(context: Arc<Context>, mut request: Request) -> Answer {
    let body: model::UnlockBody = request.json_without_nulls().await?;
    match context.node.status().state {
        LocalNodeState::Locked => {}
        LocalNodeState::Inactive => return Err(Failure::unavailable(NOT_MEMBER).into()),
        _ => return Err(Failure::conflict("swarm is not locked").into()),
    }
    context.node.unlock(body.unlock_key).await?;
    context.operations.membership_changed.notify_one();
    Ok(empty(StatusCode::OK))
}
