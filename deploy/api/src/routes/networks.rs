//! Routes of networks. Networks of this node and of the cluster form one list.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::StatusCode;
use serde::Serialize;
use shoal_engine::model::network::{
    NetworkConnect, NetworkContainer, NetworkCreate, NetworkDisconnect, NetworkInspect,
};
use shoal_proto::error::{ErrorKind, Failure};

use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Answer, empty, json, json_status, no_content};
use crate::swarm::access::Cluster;
use crate::swarm::networks as cluster_networks;
use crate::swarm::networks::ServiceInfo;

pub(super) async fn list(context: Arc<Context>, request: Request) -> Answer {
    let filters = request.query.filters()?;
    let mut networks = context.engine.networks().list(&filters)?;
    let shared = match Cluster::look(&context).await {
        Some(cluster) => cluster_networks::list(&cluster, &filters)?,
        // A worker knows only the cluster networks that its containers use.
        None => cluster_networks::list_known(
            &context.engine.networks().controller().cluster_networks(),
            &filters,
        )?,
    };
    networks.retain(|local| !shared.iter().any(|network| network.id == local.id));
    networks.extend(shared);
    if !request.version.at_least(28) {
        // Before API 1.28, the list includes each network's containers.
        for network in &mut networks {
            network.containers = containers_on(&context, network);
        }
    }
    json(&networks)
}

fn containers_on(
    context: &Context,
    network: &NetworkInspect,
) -> BTreeMap<String, NetworkContainer> {
    let networks = context.engine.networks();
    if network.scope == "swarm" {
        return network
            .id
            .parse()
            .map(|id| networks.controller().cluster_containers(id))
            .unwrap_or_default();
    }
    // If the network was removed after it was listed, show it without containers.
    networks
        .inspect(&network.id)
        .map(|found| found.containers)
        .unwrap_or_default()
}

/// A network and, if the request asks for them, the services that use it.
#[derive(Serialize)]
struct Verbose {
    #[serde(flatten)]
    network: NetworkInspect,
    #[serde(rename = "Services", skip_serializing_if = "Option::is_none")]
    services: Option<BTreeMap<String, ServiceInfo>>,
}

pub(super) async fn inspect(context: Arc<Context>, request: Request) -> Answer {
    let text = request.id();
    let scope = request.query.text("scope");
    let missing = || ApiError::not_found(format!("network {text} not found"));
    if scope == "local" || scope != "swarm" && !names_overlay(&context, text) {
        match context.engine.networks().inspect(text) {
            Ok(network) if network.scope != "swarm" && matches!(scope, "" | "local") => {
                return json(&network);
            }
            Ok(_) => {}
            Err(failure) if failure.kind == ErrorKind::NotFound => {}
            Err(failure) => return Err(failure.into()),
        }
    }
    if !matches!(scope, "" | "swarm") {
        return Err(missing());
    }
    let networks = context.engine.networks();
    let controller = networks.controller();
    let Some(cluster) = Cluster::look(&context).await else {
        let known = controller.cluster_networks();
        let found = cluster_networks::find_known(&known, text)?;
        let mut network = cluster_networks::inspect_known(found);
        network.containers = controller.cluster_containers(found.id);
        add_instance(&mut network, controller.instance(found.id));
        return json(&network);
    };
    let found = match cluster_networks::find(&cluster, text) {
        Ok(found) => found,
        // The cluster's predefined networks `host` and `bridge` exist for services, so `find` does
        // not find them by name. A request must have the scope `swarm` to get them.
        Err(_) if scope == "swarm" => cluster.network_by_name(text).ok_or_else(missing)?,
        Err(error) => return Err(error),
    };
    let mut network = cluster_networks::inspect(&cluster, found);
    network.containers = controller.cluster_containers(found.id);
    add_instance(&mut network, controller.instance(found.id));
    let services = request
        .query
        .flag("verbose")
        .then(|| cluster_networks::services(&cluster, found.id));
    json(&Verbose { network, services })
}

/// Shows the settings with which this node has created a macvlan network or a bridge of the cluster.
fn add_instance(network: &mut NetworkInspect, instance: Option<NetworkInspect>) {
    if let Some(instance) = instance {
        network.ipam = instance.ipam;
        network.options = instance.options;
        network.enable_ipv4 = instance.enable_ipv4;
        network.enable_ipv6 = instance.enable_ipv6;
    }
}

pub(super) async fn create(context: Arc<Context>, mut request: Request) -> Answer {
    let mut body: NetworkCreate = request.json().await?;
    request.record.name_object(&body.name);
    body.enable_ipv4 = body.enable_ipv4.filter(|_| request.version.at_least(48));
    if body.name.trim().is_empty() {
        return Err(ApiError::invalid("network name cannot be empty"));
    }
    let taken = || Failure::conflict(format!("network with name {} already exists", body.name));
    let is_cluster_network = body.driver == "overlay" || body.scope == "swarm" || body.ingress;
    let created = if is_cluster_network && !body.config_only {
        let cluster = Cluster::open(&context).await?;
        if context
            .engine
            .networks()
            .inspect(&body.name)
            .is_ok_and(|network| network.name == body.name)
        {
            return Err(taken().into());
        }
        cluster_networks::create(&cluster, &request.caller, body).await?
    } else {
        request.caller.require_admin("a local network")?;
        if Cluster::look(&context).await.is_some_and(|cluster| {
            cluster
                .network_by_name(&body.name)
                .is_some_and(|one| one.spec.name == body.name)
        }) {
            return Err(taken().into());
        }
        context.engine.networks().create(body).await?
    };
    json_status(StatusCode::CREATED, &created)
}

/// Each parameter `subnet` names a further subnet for an overlay network.
pub(super) async fn add_subnets(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let network = cluster_networks::find(&cluster, request.id())?;
    let texts = request.query.all("subnet");
    let is_forced = request.query.flag("force");
    cluster_networks::add_subnets(&cluster, &request.caller, network, &texts, is_forced).await?;
    Ok(no_content())
}

pub(super) async fn remove(context: Arc<Context>, request: Request) -> Answer {
    let text = request.id();
    let removed = if names_overlay(&context, text) {
        Err(Failure::not_found(format!("network {text} not found")))
    } else {
        context.engine.networks().remove(text).await
    };
    match removed {
        Err(failure) if failure.kind == ErrorKind::NotFound => {
            let missing = ApiError::from(failure);
            // A worker knows some networks of the cluster, and `open` says that it cannot remove them.
            let known = context.engine.networks().controller().cluster_networks();
            if context.node.manager().is_none()
                && cluster_networks::find_known(&known, request.id()).is_err()
            {
                return Err(missing);
            }
            let cluster = Cluster::open(&context).await?;
            let id = cluster_networks::find(&cluster, request.id())?.id;
            cluster_networks::remove(&cluster, &request.caller, id).await?;
        }
        other => drop(other?),
    }
    Ok(no_content())
}

pub(super) async fn connect(context: Arc<Context>, mut request: Request) -> Answer {
    let body: NetworkConnect = request.json().await?;
    context
        .engine
        .networks()
        .connect(request.id(), &body.container, body.endpoint_config)
        .await?;
    Ok(empty(StatusCode::OK))
}

/// Returns whether a text such as `db` begins the id of a local network, but is the name of an
/// overlay network, which has priority.
fn names_overlay(context: &Context, text: &str) -> bool {
    let networks = context.engine.networks();
    let controller = networks.controller();
    if !controller.is_id_prefix(text) {
        return false;
    }
    match context.node.manager() {
        Some(manager) => manager
            .local()
            .network_by_name(text)
            .is_some_and(|one| one.spec.name == text),
        None => controller
            .cluster_networks()
            .iter()
            .any(|one| one.name == text),
    }
}

pub(super) async fn disconnect(context: Arc<Context>, mut request: Request) -> Answer {
    let body: NetworkDisconnect = request.json().await?;
    context
        .engine
        .networks()
        .disconnect(request.id(), &body.container, body.force)
        .await?;
    Ok(empty(StatusCode::OK))
}

pub(super) async fn prune(context: Arc<Context>, request: Request) -> Answer {
    let filters = request.query.filters()?;
    let mut report = context.engine.networks().prune(&filters).await?;
    if let Some(cluster) = Cluster::look(&context).await {
        let until = filters.instant("until", context.engine.options().clock.now())?;
        let is_spared = |network: &shoal_proto::object::Network| {
            until.is_some_and(|until| network.meta.created_at > until)
                || !filters.prunes_labels(&network.spec.labels)
        };
        let unused = filters
            .clone()
            .with("dangling", "true")
            .with("type", "custom");
        for network in cluster_networks::list(&cluster, &unused)? {
            let Ok(id) = network.id.parse() else { continue };
            if cluster.network(id).is_none_or(|network| is_spared(network)) {
                continue;
            }
            // Removing fails if a service has begun to use the network since it was listed. The
            // network then stays.
            if cluster_networks::remove(&cluster, &request.caller, id)
                .await
                .is_ok()
            {
                report
                    .networks_deleted
                    .get_or_insert_default()
                    .push(network.name);
            }
        }
    }
    json(&report)
}
