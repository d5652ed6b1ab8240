//! Creates endpoints in the state and reserves their addresses, interface names and ports. The
//! links in the kernel are created later.

use std::collections::BTreeSet;

use shoal_proto::error::{ErrorKind, Failure};

use super::check_id;
use crate::addresses::layout::{AddressRequest, Layout};
use crate::addresses::{format_mac, parse_mac};
use crate::error::Result;
use crate::host::settings::has_ipv6;
use crate::local::definition::LocalNetwork;
use crate::state::{Endpoint, SandboxRecord, State, Target};
use crate::types::endpoint_addresses::EndpointAddresses;
use crate::types::{EndpointInfo, EndpointOptions, SandboxOptions};

/// Records that a container uses the network `host` or `none`.
pub(super) fn add_plain_endpoint(
    state: &mut State,
    id: &str,
    network: &LocalNetwork,
    endpoint_id: String,
) -> Result<Endpoint> {
    check_id(id)?;
    let info = EndpointInfo {
        network_id: network.id.clone(),
        network_name: network.name.clone(),
        endpoint_id,
        interface: String::new(),
        addresses: EndpointAddresses::default(),
        mac: String::new(),
        aliases: Vec::new(),
        dns_names: Vec::new(),
        ports: Vec::new(),
    };

    let endpoint = Endpoint {
        target: Target::Local(network.id.clone()),
        info,
        link: String::new(),
        gateway_priority: 0,
    };

    let fresh = || SandboxRecord {
        id: id.to_owned(),
        own_namespace: false,
        options: SandboxOptions::default(),
        endpoints: Vec::new(),
        name_ports: None,
        waiting_ports: Vec::new(),
        keeps_off_mesh: false,
        sees_clients: false,
    };

    let record = state.records.entry(id.to_owned()).or_insert_with(fresh);
    if record
        .endpoints
        .iter()
        .any(|other| other.info.network_id == network.id)
    {
        return Err(already_connected(id, &network.name).into());
    }

    record.endpoints.push(endpoint.clone());
    Ok(endpoint)
}

pub(super) fn interface_name(record: &SandboxRecord, wanted: Option<&String>) -> Result<String> {
    let taken: BTreeSet<&str> = record
        .endpoints
        .iter()
        .map(|endpoint| endpoint.info.interface.as_str())
        .collect();

    match wanted {
        Some(name)
            if name.is_empty() || name.len() > 15 || name == "lo" || name.contains(['/', ' ']) =>
        {
            Err(Failure::invalid(format!(
                "invalid interface name {name:?}: use 1 to 15 characters without slash or space, \
                 and not \"lo\""
            ))
            .into())
        }

        Some(name) if taken.contains(name.as_str()) => Err(Failure::conflict(format!(
            "the container already has an interface named {name}"
        ))
        .into()),
        Some(name) => Ok(name.clone()),
        None => Ok((0..)
            .map(|n| format!("eth{n}"))
            .find(|name| !taken.contains(name.as_str()))
            .unwrap_or_default()),
    }
}

pub(super) fn dns_names(record: &SandboxRecord, options: &EndpointOptions) -> Vec<String> {
    let short = record.id.get(..12).unwrap_or(&record.id);
    let mut names: Vec<String> = Vec::new();
    let all = std::iter::once(record.options.name.as_str())
        .chain(options.aliases.iter().map(String::as_str))
        .chain([short, options.hostname.as_str()]);
    for name in all {
        if !name.is_empty() && !names.iter().any(|known| known == name) {
            names.push(name.to_owned());
        }
    }

    names
}

/// Selects the addresses of a new endpoint of the sandbox `record`.
fn choose_addresses(
    state: &State,
    record: &SandboxRecord,
    network: &LocalNetwork,
    layout: &Layout,
    options: &EndpointOptions,
) -> Result<EndpointAddresses> {
    for wanted in &options.ips {
        network.check_choice(*wanted)?;
    }

    let is_off = |(path, value): &(String, String)| path.ends_with("/disable_ipv6") && value == "1";
    let request = AddressRequest {
        fixed: &options.ips,
        former: &options.former,
        former_of_others: &options.former_of_others,
        spared: &options.spared,
        without_ipv6: record.options.without_ipv6
            || options.sysctls.iter().any(is_off)
            || !has_ipv6(),
        internal: !network.leads_out(),
    };
    let used = state
        .on_network(&network.id)
        .flat_map(|(_, other)| other.info.addresses.ips());
    Ok(layout.assign(&network.name, request, used.collect())?)
}

pub(super) fn add_endpoint(
    state: &mut State,
    id: &str,
    network: &LocalNetwork,
    options: &EndpointOptions,
    link: String,
    endpoint_id: String,
) -> Result<Endpoint> {
    let layout = network.layout();
    let layout = layout.ok_or_else(|| Failure::invalid("the network has no addresses"))?;

    let record = state.record(id)?;
    if !record.own_namespace {
        let message =
            "container cannot be disconnected from host network or connected to host network";
        return Err(Failure::new(ErrorKind::PermissionDenied, message).into());
    }

    if record
        .endpoints
        .iter()
        .any(|other| other.info.network_id == network.id)
    {
        return Err(already_connected(id, &network.name).into());
    }

    let interface = interface_name(record, options.interface.as_ref())?;
    let addresses = choose_addresses(state, record, network, layout, options)?;
    let others = || state.on_network(&network.id).map(|(_, other)| &other.info);
    let mac = match (&network.macvlan, options.mac.as_deref()) {
        (Some(_), Some(chosen)) => parse_mac(chosen)?,
        (_, wanted) => super::mac::choose(others(), &addresses, wanted)?,
    };

    let dns_names = if network.has_names() {
        dns_names(record, options)
    } else {
        Vec::new()
    };

    let publisher = network.bridge.as_ref().filter(|_| !network.internal);
    let ports = match publisher {
        Some(bridge) => {
            let place = super::publish::port_place(network, &addresses, bridge.port_address());
            state.ports.reserve(&options.ports, place)?
        }
        None => Vec::new(),
    };
    let endpoint = Endpoint {
        target: Target::Local(network.id.clone()),
        info: EndpointInfo {
            network_id: network.id.clone(),
            network_name: network.name.clone(),
            endpoint_id,
            interface,
            addresses,
            mac: format_mac(mac),
            aliases: options.aliases.clone(),
            dns_names,
            ports,
        },
        link,
        gateway_priority: options.gateway_priority,
    };

    store_endpoint(state, id, endpoint.clone());
    if publisher.is_none() && !options.ports.is_empty() {
        state.keep_waiting(id, options.ports.clone());
    }
    Ok(endpoint)
}

pub(super) fn store_endpoint(state: &mut State, id: &str, endpoint: Endpoint) {
    if let Some(record) = state.records.get_mut(id) {
        record.endpoints.push(endpoint);
    }
}

pub(super) fn already_connected(id: &str, network: &str) -> Failure {
    let message = format!("endpoint with name {id} already exists in network {network}");
    Failure::new(ErrorKind::PermissionDenied, message)
}
