//! The networks of a stack, and the attachments and published ports of its services.

use std::collections::BTreeSet;
use std::net::IpAddr;

use shoal_api_types::{
    EndpointSpec, Ipam, IpamPool, NetworkAttachmentConfig, NetworkCreate, PortConfig,
};
use shoal_proto::network::encryption;

use super::{Converter, text};
use crate::Project;
use crate::diagnostic::{Diagnostic, Result};
use crate::model::{self, Network, Port};

const INTERFACE_OPTION: &str = "com.docker.network.endpoint.ifname";
const MTU_OPTION: &str = "com.docker.network.driver.mtu";
/// The address of the ports that name none.
const BINDING_OPTION: &str = "com.docker.network.bridge.host_binding_ipv4";

/// The networks that each node has. They resolve no names, so they take no aliases.
const PREDEFINED: [&str; 2] = ["host", "bridge"];

/// Returns the networks that the stack creates: those that a service uses, unless they are external.
pub(super) fn requests(project: &Project, warnings: &mut Vec<Diagnostic>) -> Vec<NetworkCreate> {
    let mut requests: Vec<NetworkCreate> = Vec::new();
    for (key, network) in &project.networks {
        let is_used = project
            .services
            .values()
            .any(|one| one.networks.contains_key(key));
        let is_listed = requests.iter().any(|other| other.name == network.name);
        if network.external || !is_used || is_listed {
            continue;
        }
        if network.driver.as_deref() == Some("bridge") {
            let message = "a bridge does not connect nodes, so the stack gets an overlay network";
            warnings.push(project.diagnostic(&["networks", key, "driver"], message));
        }
        for name in network.driver_opts.keys() {
            if is_bridge_option(network, name) && name != BINDING_OPTION {
                let path = ["networks", key.as_str(), "driver_opts", name.as_str()];
                let message = "an option of bridges has no effect on the stack's overlay network";
                warnings.push(project.diagnostic(&path, message));
            }
        }
        requests.push(request(network));
    }
    requests
}

/// Returns whether a driver option is meant for the bridge that the network is on one machine.
/// Other unknown options reach the managers, which refuse a misspelled `encrypted`.
fn is_bridge_option(network: &Network, name: &str) -> bool {
    match network.driver.as_deref() {
        Some("bridge") => name != MTU_OPTION && name != encryption::OPTION,
        None | Some("overlay") => name
            .strip_prefix("com.docker.network.")
            .is_some_and(|rest| !rest.starts_with("driver.")),
        Some(_) => false,
    }
}

fn request(network: &Network) -> NetworkCreate {
    let driver = network.driver.as_deref().filter(|name| *name != "bridge");
    let mut options = network.driver_opts.clone();
    options.retain(|name, _| !is_bridge_option(network, name));

    NetworkCreate {
        name: network.name.clone(),
        driver: driver.unwrap_or("overlay").to_owned(),
        options: Some(options),
        labels: Some(network.labels.clone()),
        internal: network.internal,
        attachable: network.attachable,
        enable_ipv4: network.enable_ipv4,
        enable_ipv6: network.enable_ipv6,
        ipam: Some(Ipam {
            driver: text(&network.ipam.driver),
            options: Some(network.ipam.options.clone()),
            config: Some(network.ipam.config.iter().map(pool).collect()),
        }),
        ..NetworkCreate::default()
    }
}

fn pool(pool: &model::IpamPool) -> IpamPool {
    IpamPool {
        subnet: text(&pool.subnet),
        ip_range: text(&pool.ip_range),
        gateway: text(&pool.gateway),
        auxiliary_addresses: Some(pool.aux_addresses.clone()),
    }
}

impl Converter<'_> {
    pub(super) fn attachments(&mut self) -> Result<Vec<NetworkAttachmentConfig>> {
        self.warn_of_links();
        if let Some(mode) = self.service.network_mode.as_deref() {
            if !PREDEFINED.contains(&mode) {
                let message = format!("a stack supports host and bridge, not {mode:?}");
                return Err(self.diagnostic(&["network_mode"], message));
            }
            return Ok(vec![NetworkAttachmentConfig {
                target: mode.to_owned(),
                ..NetworkAttachmentConfig::default()
            }]);
        }

        let mut attachments = Vec::new();
        for (key, given) in &self.service.networks {
            let network = self.object("networks", &self.project.networks, key)?;
            let mut attachment = NetworkAttachmentConfig {
                target: network.name.clone(),
                aliases: given.aliases.clone(),
                driver_opts: given.driver_opts.clone(),
            };
            if !PREDEFINED.contains(&network.name.as_str()) {
                attachment.aliases.push(self.key.to_owned());
            }
            if let Some(name) = given.interface_name.clone() {
                attachment
                    .driver_opts
                    .insert(INTERFACE_OPTION.to_owned(), name);
            }
            attachments.push(attachment);
        }
        attachments.sort_by(|left, right| left.target.cmp(&right.target));
        Ok(attachments)
    }

    /// A link orders the services like `depends_on`, but the cluster has no names that only one
    /// service sees.
    fn warn_of_links(&mut self) {
        let service = self.service;
        let links = service.links.iter().filter_map(|link| link.split_once(':'));
        for (name, alias) in links.filter(|(name, alias)| name != alias) {
            let advice = format!("add it to the aliases of {name} on its network");
            self.warn(
                &["links"],
                format!("the alias {alias} has no effect in a stack: {advice}"),
            );
        }
    }

    /// Returns the entries of `shoal.publish-on` for the ports that have an address. Docker drops the address, and
    /// thereby opens a port for `127.0.0.1` to the whole network.
    pub(super) fn port_scopes(&self) -> Result<Vec<String>> {
        let mut scopes = BTreeSet::new();
        let mut public = BTreeSet::new();
        let default_address = self.default_address();
        for (index, port) in self.service.ports.iter().enumerate() {
            let refusal = |message| self.diagnostic(&["ports", &index.to_string()], message);
            for one in published(port).map_err(refusal)? {
                let name = format!("{}/{}", one.published_port, one.protocol);
                match address(port, default_address) {
                    Some(address) if one.published_port == 0 => {
                        let origin = match port.host_ip {
                            Some(_) => "",
                            None => ", its network's host_binding_ipv4,",
                        };
                        return Err(refusal(format!(
                            "in a stack, a port on {address}{origin} needs a published number"
                        )));
                    }
                    Some(address) => scopes.insert((name, address)),
                    None => public.insert(name),
                };
            }
        }

        let scopes = scopes.iter().filter(|(name, _)| !public.contains(name));
        Ok(scopes
            .map(|(name, address)| format!("{name}={address}"))
            .collect())
    }

    /// Returns the address to which a network of the service binds ports. Without that option, a
    /// port that is private on one machine would open to the whole network.
    fn default_address(&self) -> Option<&str> {
        let keys = self.service.networks.keys();
        keys.filter_map(|key| self.project.networks.get(key))
            .filter(|network| !network.external)
            .filter_map(|network| network.driver_opts.get(BINDING_OPTION))
            .map(String::as_str)
            .find(|text| !text.is_empty())
    }

    pub(super) fn endpoint(&self) -> Result<EndpointSpec> {
        let mut ports = Vec::new();
        for (index, port) in self.service.ports.iter().enumerate() {
            let refusal = |message| self.diagnostic(&["ports", &index.to_string()], message);
            ports.extend(published(port).map_err(refusal)?);
        }
        ports.sort_by_key(|port| port.published_port);
        // A file may name a port once for each address.
        let mut seen = BTreeSet::new();
        ports.retain(|port| {
            let PortConfig {
                name,
                protocol,
                target_port,
                published_port,
                publish_mode,
            } = port.clone();
            seen.insert((name, protocol, target_port, published_port, publish_mode))
        });

        Ok(EndpointSpec {
            mode: text(&self.service.deploy.endpoint_mode).to_lowercase(),
            ports,
        })
    }
}

/// Returns the address of a port; `None` means all addresses.
fn address<'a>(port: &'a Port, default: Option<&'a str>) -> Option<&'a str> {
    let is_any = |text: &str| text.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
    let given = port.host_ip.as_deref().or(default);
    given.filter(|text| !is_any(text))
}

/// As in `docker stack deploy`, every port of a published range leads to the target.
fn published(port: &Port) -> Result<Vec<PortConfig>, String> {
    let range = port.published.as_deref().unwrap_or("0");
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    let number = |text: &str| {
        text.parse::<u16>()
            .map_err(|_| format!("invalid port {text:?}"))
    };

    let mut ports = Vec::new();
    for published in number(first)?..=number(last)? {
        ports.push(PortConfig {
            name: text(&port.name),
            protocol: port.protocol.to_lowercase(),
            target_port: port.target.into(),
            published_port: published.into(),
            publish_mode: port.mode.clone(),
        });
    }
    Ok(ports)
}
