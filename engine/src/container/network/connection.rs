//! Connects an existing container to another network, or disconnects it from one.

use std::sync::Arc;

use shoal_model::EndpointSettings;
use shoal_model::network::NetworkInspect;
use shoal_proto::error::{ErrorKind, Failure};

use super::assigned::{fill, store_ports};
use super::names::{self, replace_ids};
use super::{Mode, attach_one, attachment, endpoint, files, host, links, mode, tell};
use crate::cluster::Cluster;
use crate::container::instance::Container;
use crate::container::record::Record;
use crate::engine::Inner;

/// Connects a container to another network: immediately if it is running, otherwise at its next
/// start.
pub(crate) async fn connect(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    network: &str,
    settings: EndpointSettings,
) -> Result<(), Failure> {
    let _turn = container.operation.lock().await;
    replace_ids(inner, &mut container.record());
    let found = inner.networks.inspect_network(network);
    let mode = mode(&container.record());
    // Scripts that create a container anew connect it to all its former networks.
    let returns_to_host = matches!(mode, Mode::Host)
        && !container.phase().has_process()
        && found.as_ref().is_ok_and(|found| found.name == "host");
    if !returns_to_host {
        check_mode(&mode)?;
    }
    container.check_saving().await?;
    let _keeps_attachments =
        attachment::is_doubtful(inner, network).then(|| Cluster::hold(inner, &container.id));
    let is_overlay = match &found {
        Err(failure) if failure.kind == ErrorKind::NotFound => inner.cluster.is_inside(),
        _ => attachment::namesake(inner, container, network)
            .await?
            .is_some(),
    };
    if is_overlay {
        check_alone(&container.record(), network)?;
        return attachment::connect(inner, container, network, settings).await;
    }
    let found = found?;

    if !returns_to_host {
        check_alone(&container.record(), &found.name)?;
    }
    connect_local(inner, container, network, &found, settings).await
}

/// Connects a container to the local network that the client has called `asked`.
async fn connect_local(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    asked: &str,
    found: &NetworkInspect,
    mut settings: EndpointSettings,
) -> Result<(), Failure> {
    let running = container.phase().has_process();
    let taken = container.record().networks.contains_key(&found.name);
    if taken && running {
        return Err(Failure::new(
            ErrorKind::PermissionDenied,
            format!(
                "endpoint with name {} already exists in network {}",
                container.name(),
                found.name
            ),
        ));
    }

    endpoint::check(&found.name, &settings)?;
    {
        let mut record = container.record();
        if let Some(earlier) = record.networks.get(&found.name) {
            names::complete(&mut settings, earlier);
        }
        record
            .asked_macs
            .insert(found.name.clone(), settings.mac_address.clone());
        record.networks_before = running.then(|| record.networks.keys().cloned().collect());
        record.networks.insert(found.name.clone(), settings);
        names::note_id(&mut record, asked, &found.id, &found.name);
        replace_ids(inner, &mut record);
    }

    if running {
        let record = container.record().clone();
        inner
            .networks
            .set_links(&container.id, links::names(&record));
        match attach_one(inner, &record, &found.name, Vec::new()).await {
            Ok(endpoint) => {
                if let Some(settings) = container.record().networks.get_mut(&found.name) {
                    fill(settings, &endpoint);
                }
                store_ports(inner, container);
                container.record().networks_before = None;
                files::rewrite_hosts(inner, container);
                tell(inner, "connect", &found.id, &found.name, &container.id);
            }
            Err(failure) => {
                let mut record = container.record();
                record.networks.remove(&found.name);
                record.networks_before = None;
                return Err(failure);
            }
        }
    }

    container.store().await;
    Ok(())
}

/// Fails if a container in this network mode cannot be connected to another network.
fn check_mode(mode: &Mode) -> Result<(), Failure> {
    match mode {
        Mode::Host => Err(Failure::conflict(
            "cannot connect container to network: it was created with host network mode",
        )),
        Mode::Shared(_) => Err(Failure::conflict(
            "container sharing network namespace with another container or host cannot be \
             connected to any other network",
        )),
        Mode::Own(_) => Ok(()),
    }
}

/// Fails if the connection would combine the network `host` or `none` with another network.
fn check_alone(record: &Record, network: &str) -> Result<(), Failure> {
    let has_none = record.networks.contains_key("none");
    match network {
        "host" => Err(Failure::invalid(
            "container cannot be disconnected from host network or connected to host network",
        )),
        _ if record.networks.is_empty() => Ok(()),
        _ if network == "none" || has_none => Err(Failure::invalid(
            "container cannot be connected to multiple networks with one of the networks in \
             private (none) mode",
        )),
        _ => Ok(()),
    }
}

pub(crate) async fn disconnect(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    network: &str,
    force: bool,
) -> Result<(), Failure> {
    let _turn = container.operation.lock().await;
    replace_ids(inner, &mut container.record());
    if !force {
        container.check_saving().await?;
    }
    let is_listed = container.record().networks.contains_key(network);
    let is_overlay = names::overlay_id(&container.record(), network).is_some();
    let found = if is_listed && (is_overlay || names::is_prefix(inner, network)) {
        Err(Failure::not_found(format!("network {network} not found")))
    } else {
        inner.networks.inspect_network(network)
    };
    let found = match found {
        Ok(found) => found,
        Err(failure) => {
            return attachment::disconnect(inner, container, network, force, failure).await;
        }
    };

    let running = container.phase().has_process();
    if !container.record().networks.contains_key(&found.name) {
        return Err(Failure::conflict(format!(
            "container {} is not connected to network {}",
            container.id, found.name
        )));
    }

    if running && found.name == host::NAME {
        return Err(Failure::invalid(
            "cannot disconnect container from host network - container was created in host network mode",
        ));
    }
    if running {
        let left = inner.networks.detach(&container.id, &found.name).await;
        if let Err(failure) = left
            && !force
        {
            return Err(failure);
        }
        tell(inner, "disconnect", &found.id, &found.name, &container.id);
    }

    {
        let mut record = container.record();
        record.networks.remove(&found.name);
        record.asked_macs.remove(&found.name);
        record.former_addresses.remove(&found.name);
    }

    if running {
        store_ports(inner, container);
        files::rewrite_hosts(inner, container);
    }
    container.store().await;
    Ok(())
}
