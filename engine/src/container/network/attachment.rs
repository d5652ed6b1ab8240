//! Attaches standalone containers (containers that do not run a task) to cluster networks.
//!
//! The manager assigns an address to each attachment. The container's record keeps the attachments
//! in `places`.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::control::AttachmentSpec;
use shoal_proto::error::{ErrorKind, Failure};

use super::super::instance::Container;
use super::super::lifecycle::Phase;
use super::super::record::{ClusterEndpoint, Record};
use super::assigned::undo_connection;
use super::names::{SHORT_ID, gone, is_local, is_prefix, note_overlay, overlay_id};
use super::{Mode, attach_one, endpoint, files, fill, mode, store_ports, tell};
use crate::cluster::{Busy, Cluster, ClusterAddress};
use crate::engine::Inner;
use shoal_engine_sys::ip;
use shoal_model::EndpointSettings;
use shoal_network::{EndpointInfo, OverlayAttachment, PortPublish};

/// Pause before a lost attachment is requested again.
const REGAIN_DELAY: Duration = Duration::from_secs(5);

/// Returns whether the container is standalone and uses a network that is not local to this node.
pub(crate) fn joins_cluster(inner: &Inner, record: &Record) -> bool {
    if record.internal.task.is_some() {
        return false;
    }
    let Mode::Own(networks) = mode(record) else {
        return false;
    };
    networks
        .iter()
        .any(|name| !is_local(inner, record, name) || is_doubtful(inner, name))
}

/// Returns whether only the managers can tell if `name` means a local network.
pub(super) fn is_doubtful(inner: &Inner, name: &str) -> bool {
    inner.cluster.is_inside() && is_prefix(inner, name)
}

/// Returns an address for a standalone container if `name` begins the id of a local network, but is the name of an
/// overlay network. A worker can only find this out by asking for an address. The caller holds the attachments.
pub(super) async fn namesake(
    inner: &Inner,
    container: &Container,
    name: &str,
) -> Result<Option<ClusterEndpoint>, Failure> {
    if !is_prefix(inner, name) || container.record().internal.task.is_some() {
        return Ok(None);
    }
    if let Some(known) = container.record().places.get(name) {
        return Ok(Some(*known));
    }
    let record = container.record().clone();
    attach_by_name(inner, &record, name).await
}

/// Asks the managers for an address on the overlay network with exactly this name, if there is one.
async fn attach_by_name(
    inner: &Inner,
    record: &Record,
    name: &str,
) -> Result<Option<ClusterEndpoint>, Failure> {
    let Some(cluster) = inner.cluster.networks().await else {
        return Ok(None);
    };
    let request = AttachmentSpec {
        network: name.to_owned(),
        container_id: record.id.clone(),
        name: record.name.clone(),
        aliases: Vec::new(),
        addr: None,
        ipv6_addr: None,
        last_addr: None,
    };
    match cluster.attach(request).await {
        Ok(place) => Ok((place.network_name == name).then_some(ClusterEndpoint {
            network: place.network,
            addr: place.addr,
        })),
        Err(failure) if failure.kind == ErrorKind::NotFound => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// Returns dockerd's failure for an attachment. Clients would take "not found" for a missing container.
fn refusal(failure: Failure) -> Failure {
    match failure.kind {
        ErrorKind::NotFound => Failure::new(ErrorKind::Internal, failure.message),
        _ => failure,
    }
}

/// Keeps the container's attachments to cluster networks until the returned value is dropped.
/// Returns `None` if the container is on no cluster network.
pub(crate) fn hold(inner: &Arc<Inner>, container: &Container) -> Option<Busy> {
    // The manager keeps the attachments of a task, so there is nothing to do. Returning early
    // avoids a copy of the record at each start of a task.
    if container.record().internal.task.is_some() {
        return None;
    }
    let record = container.record().clone();
    joins_cluster(inner, &record).then(|| Cluster::hold(inner, &container.id))
}

/// Waits until the manager has released the attachments of a container that a user has stopped or
/// removed, but at most some seconds. Without the wait, removing the network right afterwards could
/// fail because the network is still in use.
pub(super) async fn given_back(inner: &Arc<Inner>, container: &Container) {
    if container.record().places.is_empty() {
        return;
    }
    inner.teardowns.of(&container.id).await;
    inner.cluster.released(&container.id).await;
}

/// Fails if a container asks for a MAC address on an overlay network.
fn check_mac(record: &Record, name: &str, settings: &EndpointSettings) -> Result<(), Failure> {
    // Other nodes derive the MAC address of an endpoint from its IP address, so users cannot choose
    // the MAC address. Tools that recreate a container only copy the one that it had.
    let is_chosen = |mac: &String| !mac.is_empty() && !mac.starts_with("02:42:");
    if is_chosen(&settings.mac_address) || is_chosen(&record.config.mac_address) {
        return Err(Failure::invalid(format!(
            "cannot set a MAC address on network {name}: cluster networks derive it from the IP \
             address"
        )));
    }

    Ok(())
}

/// Builds the request to attach a container to a network.
fn request(
    record: &Record,
    name: &str,
    settings: &EndpointSettings,
) -> Result<AttachmentSpec, Failure> {
    let mut options = endpoint::options(settings, &[&record.id[..12]])?;
    let hostname = &record.config.hostname;
    if !hostname.is_empty() && !options.aliases.contains(hostname) {
        options.aliases.push(hostname.clone());
    }
    let own = record.places.get(name).map(|endpoint| endpoint.addr);
    let inherited = super::former::addresses(record, name)
        .into_iter()
        .find_map(ip::v4);
    Ok(AttachmentSpec {
        network: overlay_id(record, name).unwrap_or(name).to_owned(),
        container_id: record.id.clone(),
        name: record.name.clone(),
        aliases: options.aliases,
        addr: options.ips.iter().copied().find_map(ip::v4),
        ipv6_addr: options.ips.iter().copied().find_map(ip::v6),
        last_addr: own.or(inherited),
    })
}

/// Attaches a container's sandbox to a cluster network. Returns the endpoint on that network and,
/// if the container needs one, an endpoint on the gateway bridge.
///
/// `asked` may be a name or an id. The record stores the network under its name.
pub(super) async fn join(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    asked: &str,
    ports: Vec<PortPublish>,
) -> Result<Vec<EndpointInfo>, Failure> {
    let record = container.record().clone();
    let attachment = obtain_for(inner, container, &record, asked).await?;
    // The record now lists the network under its name.
    let record = container.record().clone();
    plug_in(inner, &record, attachment, ports).await
}

/// Asks the managers what a key in the networks of a starting container means, where this node
/// cannot tell.
pub(super) async fn resolve(
    inner: &Inner,
    container: &Container,
    asked: &str,
) -> Result<(), Failure> {
    if let Some(place) = namesake(inner, container, asked).await? {
        container.record().places.insert(asked.to_owned(), place);
    }

    // A new id may replace a removed network that the container lists by name.
    let record = {
        let record = container.record();
        if record.places.is_empty() || record.places.contains_key(asked) {
            return Ok(());
        }
        record.clone()
    };
    if asked.len() >= SHORT_ID
        && !inner.networks.has_network(asked)
        && !record.network_ids.contains_key(asked)
    {
        obtain_for(inner, container, &record, asked).await?;
    }
    Ok(())
}

/// Attaches the sandbox of a build step to a local or a cluster network. The caller holds the
/// step's attachments.
pub(crate) async fn join_step(
    inner: &Arc<Inner>,
    record: &Record,
    asked: &str,
) -> Result<(), Failure> {
    // A step has no name, but other nodes need one for its address.
    let named = Record {
        name: format!("build-{}", &record.id[..SHORT_ID]),
        ..record.clone()
    };
    let is_overlay =
        is_doubtful(inner, asked) && attach_by_name(inner, &named, asked).await?.is_some();
    if !is_overlay && inner.networks.has_network(asked) {
        let attach = || attach_one(inner, record, asked, Vec::new());
        return inner.teardowns.patiently(attach).await.map(drop);
    }

    let (_, attachment) = obtain(inner, &named, asked).await?;
    plug_in(inner, record, attachment, Vec::new())
        .await
        .map(drop)
}

/// Does the same as [`obtain`], and stores the address in the container's record, of which `record`
/// is a copy.
async fn obtain_for(
    inner: &Inner,
    container: &Container,
    record: &Record,
    asked: &str,
) -> Result<OverlayAttachment, Failure> {
    let (attached, attachment) = obtain(inner, record, asked).await?;
    let endpoint = ClusterEndpoint {
        network: attached.network,
        addr: attached.addr,
    };
    note_overlay(
        &mut container.record(),
        asked,
        &attached.network_name,
        endpoint,
    );
    Ok(attachment)
}

/// Asks the managers for a container's address on a network. Returns it with the settings of its endpoint.
async fn obtain(
    inner: &Inner,
    record: &Record,
    asked: &str,
) -> Result<(ClusterAddress, OverlayAttachment), Failure> {
    let settings = record.networks.get(asked).cloned().unwrap_or_default();
    let request = request(record, asked, &settings)?;
    let aliases = request.aliases.clone();
    let cluster = inner.cluster.networks().await;
    let cluster = cluster.ok_or_else(|| outside_cluster(record, asked))?;
    let attached = match (cluster.attach(request).await, overlay_id(record, asked)) {
        (Err(failure), Some(id)) if failure.kind == ErrorKind::NotFound => {
            Err(gone(record, asked, id))
        }
        (other, _) => other,
    };
    let attached = attached.map_err(refusal)?;
    if !inner.networks.has_instances(attached.network) {
        check_mac(record, asked, &settings)?;
    }

    let link = endpoint::link_options(settings.driver_opts.iter().flatten())?;
    let attachment = OverlayAttachment {
        network: attached.network,
        addr: attached.addr,
        task: None,
        service: None,
        aliases,
        hostname: record.config.hostname.clone(),
        interface: link.interface,
        sysctls: link.sysctls,
        sees_clients: false,
    };
    Ok((attached, attachment))
}

/// Returns the failure for a network that is not local, on a node without a cluster.
fn outside_cluster(record: &Record, name: &str) -> Failure {
    if !record.places.contains_key(name) {
        return Failure::not_found(format!("network {name} not found"));
    }
    Failure::not_found(format!(
        "network {name} not found: join its cluster again, or run 'docker network disconnect {name} {}'",
        record.name
    ))
}

/// Creates the endpoints of an attachment in a container's sandbox.
async fn plug_in(
    inner: &Arc<Inner>,
    record: &Record,
    attachment: OverlayAttachment,
    ports: Vec<PortPublish>,
) -> Result<Vec<EndpointInfo>, Failure> {
    let network = attachment.network;
    if inner.networks.has_instances(network) {
        let name = stored_name(record, &network.to_string()).unwrap_or_default();
        return Ok(vec![
            super::instance::attach(inner, record, &name, network, ports).await?,
        ]);
    }

    let id = &record.id;
    let attach = || {
        inner
            .networks
            .attach_cluster(id, vec![attachment.clone()], ports.clone())
    };

    inner.teardowns.patiently(attach).await
}

/// Connects a container to a cluster network: immediately if it is running, otherwise at its next
/// start. The caller holds the container's operation lock.
pub(super) async fn connect(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    network: &str,
    mut settings: EndpointSettings,
) -> Result<(), Failure> {
    endpoint::options(&settings, &[])?;
    let (running, stored) = {
        let record = container.record();
        // A short text is rather the name of another network than the beginning of an id.
        let is_meant = |name: &String| name == network || network.len() >= SHORT_ID;
        let stored = stored_name(&record, network).filter(is_meant);
        if let Some(earlier) = stored.as_ref().and_then(|name| record.networks.get(name)) {
            super::names::complete(&mut settings, earlier);
        }
        (record.state.phase.has_process(), stored)
    };
    let asked = network;
    let network = stored.as_deref().unwrap_or(network);

    if stored.is_some() && running {
        return Err(Failure::conflict(format!(
            "{} is already attached to network {network}",
            container.name()
        )));
    }

    let _keeps_attachments = Cluster::hold(inner, &container.id);
    {
        let mut record = container.record();
        record.networks_before = running.then(|| record.networks.keys().cloned().collect());
        record
            .asked_macs
            .insert(network.to_owned(), settings.mac_address.clone());
        record.networks.insert(network.to_owned(), settings);
        let known = record
            .places
            .get(network)
            .map(|place| place.network.to_string());
        super::names::note_id(&mut record, asked, &known.unwrap_or_default(), network);
    }

    if running {
        match join(inner, container, network, Vec::new()).await {
            Ok(got) => publish_endpoints(inner, container, &got),
            Err(failure) => {
                undo_connection(&mut container.record(), &[]);
                return Err(failure);
            }
        }
        container.record().networks_before = None;
    }

    container.store().await;
    Ok(())
}

/// Writes the new endpoints of a running container to its record and its files, and sends their events.
fn publish_endpoints(inner: &Arc<Inner>, container: &Arc<Container>, got: &[EndpointInfo]) {
    for endpoint in got {
        if let Some(settings) = container.record().networks.get_mut(&endpoint.network_name) {
            fill(settings, endpoint);
        }
    }
    store_ports(inner, container);
    files::rewrite_hosts(inner, container);
    for endpoint in got {
        let id = &endpoint.network_id;
        tell(inner, "connect", id, &endpoint.network_name, &container.id);
    }
}

/// Returns the name under which the record stores a network. `network` may be a name, an id or a
/// prefix of an id.
fn stored_name(record: &Record, network: &str) -> Option<String> {
    if record.networks.contains_key(network) {
        return Some(network.to_owned());
    }
    let matches_id = |endpoint: &ClusterEndpoint| {
        !network.is_empty() && endpoint.network.to_string().starts_with(network)
    };
    record
        .places
        .iter()
        .find(|(_, endpoint)| matches_id(endpoint))
        .map(|(name, _)| name.clone())
}

/// Disconnects a container from a cluster network. `unknown` is the failure to return if the
/// network is not known and this node is in no cluster.
pub(super) async fn disconnect(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    network: &str,
    force: bool,
    unknown: Failure,
) -> Result<(), Failure> {
    let Some(name) = stored_name(&container.record(), network) else {
        if !inner.cluster.is_inside() {
            return Err(unknown);
        }
        return Err(Failure::conflict(format!(
            "container {} is not connected to network {network}",
            container.id
        )));
    };

    let running = container.phase().has_process();
    // The managers would go on sending clients to the task's address.
    let of_task = container
        .record()
        .internal
        .attachments
        .iter()
        .any(|one| one.network_name == name);
    if running && of_task {
        return Err(Failure::conflict(format!(
            "container {} is a task, and its service has the network {name}: stop the container to have it replaced, \
             or use 'docker service update --network-rm'",
            container.id
        )));
    }
    if running && let Err(failure) = inner.networks.detach(&container.id, &name).await {
        // `PermissionDenied` means that the cluster has already removed the endpoint. Only the
        // record still contains the connection, and the next step removes it there. With `force`,
        // ignore every failure.
        if !force && failure.kind != ErrorKind::PermissionDenied {
            return Err(failure);
        }
        tracing::warn!(
            container = %container.id,
            network = name,
            error = failure.message,
            "cannot remove the endpoint; disconnecting the container in its record only"
        );
    }

    let endpoint = {
        let mut record = container.record();
        record.networks.remove(&name);
        record.places.remove(&name)
    };

    if running {
        let id = endpoint
            .map(|endpoint| endpoint.network.to_string())
            .unwrap_or_default();
        tell(inner, "disconnect", &id, &name, &container.id);
        store_ports(inner, container);
        files::rewrite_hosts(inner, container);
    }

    container.store().await;
    inner.cluster.released(&container.id).await;
    Ok(())
}

/// Records that the cluster has removed a running container's endpoint on a network. See also [`regain`].
pub(crate) async fn lost(inner: &Arc<Inner>, container: &Arc<Container>, name: &str) {
    {
        let mut record = container.record();
        if let Some(settings) = record.networks.get_mut(name) {
            settings.endpoint_id.clear();
            settings.ip_address.clear();
            settings.mac_address.clear();
            settings.ip_prefix_len = 0;
            settings.global_ipv6_address.clear();
            settings.global_ipv6_prefix_len = 0;
        }
    }
    store_ports(inner, container);
    files::rewrite_hosts(inner, container);
    container.store().await;
}

/// Removes the cluster's networks from the record of a standalone container that has [`lost`] them for good.
/// As in dockerd, a stopped container keeps its networks, because the node may join again before the next start.
pub(crate) async fn forget_cluster(inner: &Arc<Inner>, container: &Arc<Container>) {
    let places = {
        let mut record = container.record();
        let lives = record.state.phase.has_process() || record.state.phase == Phase::Restarting;
        if !lives || record.internal.task.is_some() || record.places.is_empty() {
            return;
        }
        let places = std::mem::take(&mut record.places);
        record.networks.retain(|name, _| !places.contains_key(name));
        places
    };

    container.store().await;
    for (name, place) in places {
        // Only the endpoints on macvlan networks and bridges still exist.
        drop(
            inner
                .networks
                .detach(&container.id, &place.network.to_string())
                .await,
        );
        tell(
            inner,
            "disconnect",
            &place.network.to_string(),
            &name,
            &container.id,
        );
    }
}

/// Returns the names of the networks that a running standalone container has [`lost`].
pub(crate) fn lost_networks(record: &Record) -> Vec<String> {
    if record.internal.task.is_some() || !record.state.phase.has_process() {
        return Vec::new();
    }
    let is_lost = |name: &&String| {
        let settings = record.networks.get(*name);
        settings.is_some_and(|settings| settings.endpoint_id.is_empty())
    };
    record.places.keys().filter(is_lost).cloned().collect()
}

/// Connects a running container again to a network that it has [`lost`]. Tries again while no manager answers.
pub(crate) async fn regain(inner: Arc<Inner>, container: Arc<Container>, name: String) {
    let failure = loop {
        match join_again(&inner, &container, &name).await {
            Ok(()) => return,
            Err(failure) if failure.kind == ErrorKind::Unavailable => {}
            Err(failure) => break failure,
        }
        tokio::time::sleep(REGAIN_DELAY).await;
    };
    tracing::warn!(
        container = container.name(),
        network = name,
        error = failure.message,
        "cannot connect the container to the network again: restart it when the network exists"
    );
}

async fn join_again(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    name: &str,
) -> Result<(), Failure> {
    let _turn = container.operation.lock().await;
    // A user may have stopped, restarted or disconnected the container meanwhile.
    let lost = lost_networks(&container.record());
    if !lost.iter().any(|other| other == name) {
        return Ok(());
    }

    let _keeps_attachments = Cluster::hold(inner, &container.id);
    let got = join(inner, container, name, Vec::new()).await?;
    publish_endpoints(inner, container, &got);
    container.store().await;
    tracing::info!(
        container = container.name(),
        network = name,
        "connected the container to the network again"
    );
    Ok(())
}

/// Reports a container's new name to the manager in the background, because other containers
/// resolve that name.
pub(crate) fn rename_attachments(inner: &Arc<Inner>, container: &Arc<Container>) {
    let record = container.record().clone();
    if !record.state.phase.has_process() || record.places.is_empty() {
        return;
    }
    let inner = Arc::clone(inner);
    let tracker = inner.tasks.clone();
    tracker.spawn(async move {
        let Some(cluster) = inner.cluster.networks().await else {
            return;
        };
        for name in record.places.keys() {
            let settings = EndpointSettings {
                mac_address: String::new(),
                ..record.networks.get(name).cloned().unwrap_or_default()
            };
            let Ok(request) = request(&record, name, &settings) else {
                continue;
            };
            let attached = tokio::select! {
                () = inner.stopping.cancelled() => return,
                attached = cluster.attach(request) => attached,
            };
            match attached {
                Err(failure) if failure.kind != ErrorKind::NotFound => {
                    let network = name.as_str();
                    tracing::warn!(
                        container = record.id,
                        network,
                        error = failure.message,
                        "cannot update the container's name on a cluster network"
                    );
                }
                _ => {}
            }
        }
    });
}
