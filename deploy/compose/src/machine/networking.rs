//! The networks, ports and name resolution of a container.

use std::cmp::Reverse;

use serde_json::{Value, json};

use super::Container;
use super::json::{compact, extend, push};
use crate::Project;
use crate::diagnostic::Result;
use crate::model::{Attachment, Service};

/// The option of an endpoint that names its interface in the container.
const INTERFACE_NAME: &str = "com.docker.network.endpoint.ifname";

/// Adds the network settings of a service to the request for a container.
pub(super) fn add(request: &mut Value, project: &Project, name: &str) -> Result<()> {
    let service = project.service(name)?;
    let hosts = service.extra_hosts.iter();
    let settings = json!({
        "Dns": service.dns,
        "DnsOptions": service.dns_opt,
        "DnsSearch": service.dns_search,
        "ExtraHosts": Value::from_iter(hosts.map(|entry| entry.replacen('=', ":", 1))),
        "NetworkMode": service.network_mode,
    });
    extend(&mut request["HostConfig"], settings);

    for port in &service.ports {
        let key = format!("{}/{}", port.target, port.protocol);
        let binding = compact(json!({"HostIp": port.host_ip, "HostPort": port.published}));
        push(&mut request["HostConfig"]["PortBindings"][&key], binding);
        request["ExposedPorts"][&key] = json!({});
    }

    if let Some(mode) = &service.network_mode {
        if let Some(address) = &service.mac_address {
            request["NetworkingConfig"]["EndpointsConfig"][mode] = json!({"MacAddress": address});
        }
        return Ok(());
    }

    let mut attachments = Vec::from_iter(&service.networks);
    attachments.sort_by_key(|(_, attachment)| Reverse(attachment.priority));
    for (index, (key, attachment)) in attachments.into_iter().enumerate() {
        let undefined = || project.diagnostic(&["networks", key], "is not defined");
        let network = &project.networks.get(key).ok_or_else(undefined)?.name;
        let mut endpoint = endpoint(name, attachment);
        if index == 0 {
            request["HostConfig"]["NetworkMode"] = json!(network);
            let address = attachment
                .mac_address
                .as_ref()
                .or(service.mac_address.as_ref());
            extend(&mut endpoint, json!({"MacAddress": address}));
        }
        // The predefined networks have no DNS server, and the daemon refuses aliases on them.
        if matches!(network.as_str(), "bridge" | "host" | "none") && attachment.aliases.is_empty() {
            endpoint["Aliases"] = Value::Null;
        }
        request["NetworkingConfig"]["EndpointsConfig"][network] = compact(endpoint);
    }
    Ok(())
}

fn endpoint(service: &str, attachment: &Attachment) -> Value {
    let aliases = attachment.aliases.iter().map(String::as_str);
    let addresses = json!({
        "IPv4Address": attachment.ipv4_address,
        "IPv6Address": attachment.ipv6_address,
        "LinkLocalIPs": attachment.link_local_ips,
    });
    let mut options = attachment.driver_opts.clone();
    if let Some(name) = &attachment.interface_name {
        options.insert(INTERFACE_NAME.to_owned(), name.clone());
    }

    json!({
        "Aliases": Value::from_iter(std::iter::once(service).chain(aliases)),
        "DriverOpts": options,
        "GwPriority": (attachment.gw_priority != 0).then_some(attachment.gw_priority),
        "IPAMConfig": compact(addresses),
        "MacAddress": attachment.mac_address,
    })
}

/// Adds `links` and `external_links`. `containers` are those of the project.
pub(super) fn add_links(request: &mut Value, service: &Service, containers: &[Container]) {
    let mut links = Vec::new();
    for link in &service.links {
        let (other, alias) = link.split_once(':').unwrap_or((link, link));
        let replicas = containers.iter().filter(|one| one.is_replica_of(other));
        links.extend(replicas.map(|replica| format!("{}:{alias}", replica.name)));
    }
    for link in &service.external_links {
        let (other, alias) = link.split_once(':').unwrap_or((link, link));
        links.push(format!("{other}:{alias}"));
    }

    let links = json!({"Links": links});
    if service.network_mode.is_some() {
        extend(&mut request["HostConfig"], links);
    } else if let Value::Object(endpoints) = &mut request["NetworkingConfig"]["EndpointsConfig"] {
        for endpoint in endpoints.values_mut() {
            extend(endpoint, links.clone());
        }
    }
}
