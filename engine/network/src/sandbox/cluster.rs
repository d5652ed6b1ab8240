//! Connects sandboxes to overlay networks.

use ipnet::IpNet;
use shoal_engine_sys::netlink::{link, neighbour};
use shoal_engine_sys::netns::Namespace;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::id::NetworkId;

use super::endpoint::{already_connected, dns_names, interface_name, store_endpoint};
use super::veth;
use crate::addresses::{format_mac, is_host, mac_of, parse_mac};
use crate::error::{NetworkError, Result, vanished};
use crate::local::definition::GATEWAY_NETWORK;
use crate::state::core::Core;
use crate::state::{Endpoint, State, Target};
use crate::types::endpoint_addresses::EndpointAddress;
use crate::types::{EndpointInfo, EndpointOptions, OverlayAttachment, PortPublish};

impl Core {
    /// Connects a sandbox to overlay networks, and to the gateway network if ports are published or
    /// the sandbox needs a route out of the cluster. If a step fails, the sandbox is disconnected
    /// from all these networks again.
    pub(crate) fn attach_cluster(
        &self,
        id: &str,
        attachments: &[OverlayAttachment],
        ports: &[PortPublish],
    ) -> Result<Vec<EndpointInfo>> {
        let mut infos = Vec::new();
        match self.attach_each(id, attachments, ports, &mut infos) {
            Ok(()) => Ok(infos),
            Err(error) => {
                for info in &infos {
                    let _ = self.detach_endpoint(id, &info.endpoint_id);
                }

                Err(error)
            }
        }
    }

    fn attach_each(
        &self,
        id: &str,
        attachments: &[OverlayAttachment],
        ports: &[PortPublish],
        infos: &mut Vec<EndpointInfo>,
    ) -> Result<()> {
        for attachment in attachments {
            infos.push(self.attach_overlay(id, attachment)?);
        }

        let (leads_out, has_way) = {
            let state = self.state.lock();
            let leads_out = |a: &OverlayAttachment| {
                state
                    .cluster_network(a.network)
                    .is_some_and(|network| !network.record.internal)
            };

            (
                attachments.iter().any(leads_out),
                state
                    .records
                    .get(id)
                    .is_some_and(|r| state.gateway(r).is_some()),
            )
        };

        if !leads_out {
            // A published port must not open an internal network.
            self.state.lock().keep_waiting(id, ports.to_vec());
        } else if !has_way || !ports.is_empty() {
            self.ensure_gateway_network()?;
            let options = EndpointOptions {
                ports: ports.to_vec(),
                ..EndpointOptions::default()
            };

            infos.push(self.attach_local(id, GATEWAY_NETWORK, &options)?);
        }

        self.finish_attach(id)
    }

    fn attach_overlay(&self, id: &str, attachment: &OverlayAttachment) -> Result<EndpointInfo> {
        let link = self.veth_name();
        let endpoint_id = self.fresh_id();
        let endpoint =
            add_overlay_endpoint(&mut self.state.lock(), id, attachment, link, endpoint_id)?;
        let work = || {
            self.create_overlay_link(id, attachment, &endpoint)?;
            self.route_subnets(id, &mut self.live(id)?.kernel.lock())?;
            let mut options = EndpointOptions {
                sysctls: attachment.sysctls.clone(),
                ..EndpointOptions::default()
            };
            options
                .sysctls
                .extend(self.state.lock().expect_clients(id, attachment));

            self.apply_link_options(id, &endpoint, &options)?;
            self.state.lock().rebuild_zone(&endpoint.info.network_id);
            Ok(())
        };

        self.detach_on_error(work(), id, endpoint.info)
    }

    fn create_overlay_link(
        &self,
        id: &str,
        attachment: &OverlayAttachment,
        endpoint: &Endpoint,
    ) -> Result<()> {
        let live = self.live(id)?;
        let namespace = live
            .namespace()
            .map_err(NetworkError::io(format!("open {}", live.path.display())))?;
        self.plug_into_overlay(endpoint, attachment.network, &namespace)?;
        self.configure(id, &live, endpoint)
    }

    /// Creates a veth pair from the bridge of an overlay network to the namespace `peer`.
    pub(super) fn plug_into_overlay(
        &self,
        endpoint: &Endpoint,
        network: NetworkId,
        peer: &Namespace,
    ) -> Result<()> {
        let mut overlays = self.overlays.lock();
        let overlay = overlays
            .get_mut(&network)
            .ok_or_else(|| not_ready(network))?;
        let mtu = link::find(&mut overlay.route, "br0")?
            .ok_or_else(|| vanished("br0"))?
            .mtu;
        let mac = parse_mac(&endpoint.info.mac)?;
        let veth = veth(endpoint, overlay.bridge, mac, peer, mtu, self.host.group);
        overlay.route.request(link::create_veth(&veth))?;
        // The address may have belonged to a container on another node. That container may even
        // still send, for example after a restore. Without a fixed entry for the new link, the
        // bridge would send frames for the address to that node.
        let port = link::find(&mut overlay.route, &endpoint.link)?
            .ok_or_else(|| vanished(&endpoint.link))?;
        overlay
            .route
            .request(neighbour::put_port(port.index, mac))?;
        Ok(())
    }

    pub(super) fn detach_from_overlay_bridge(&self, network: NetworkId, name: &str) -> Result<()> {
        let mut overlays = self.overlays.lock();
        let Some(overlay) = overlays.get_mut(&network) else {
            return Ok(());
        };

        Ok(overlay.route.request_if_present(link::take_off(name))?)
    }
}

fn not_ready(network: NetworkId) -> Failure {
    Failure::unavailable(format!(
        "overlay network {network} is not ready on this node yet"
    ))
}

fn add_overlay_endpoint(
    state: &mut State,
    id: &str,
    attachment: &OverlayAttachment,
    link: String,
    endpoint_id: String,
) -> Result<Endpoint> {
    let network_id = attachment.network.to_string();
    let network = state
        .cluster_network(attachment.network)
        .ok_or_else(|| not_ready(attachment.network))?;
    let name = network.record.name.clone();
    let ingress = network.record.ingress;
    let subnets = network
        .record
        .subnets()
        .ok_or_else(|| Failure::invalid(format!("network {name} has no subnet")))?;
    let own = subnets.with_prefix(attachment.addr);
    let Some(subnet) = own.filter(|own| is_host(own, attachment.addr)) else {
        let message = format!(
            "address {} is not in subnet {} of network {name}",
            attachment.addr, subnets.first.subnet
        );

        return Err(Failure::invalid(message).into());
    };

    let ipv6 = subnets.ipv6_of(attachment.addr).map(IpNet::V6);
    let addresses = [IpNet::V4(subnet)].into_iter().chain(ipv6);
    let addresses = addresses
        .map(|net| EndpointAddress { net, gateway: None })
        .collect();

    if state
        .on_network(&network_id)
        .any(|(_, other)| other.info.addresses.ipv4() == Some(attachment.addr))
    {
        let message = format!(
            "Address {} already in use on network {name}",
            attachment.addr
        );

        return Err(Failure::new(ErrorKind::PermissionDenied, message).into());
    }

    let record = state.record(id)?;
    if !record.own_namespace {
        return Err(Failure::invalid(
            "a container on the host's network cannot join an overlay network",
        )
        .into());
    }

    if record
        .endpoints
        .iter()
        .any(|other| other.info.network_id == network_id)
    {
        return Err(already_connected(id, &name).into());
    }

    let aliases = attachment.aliases.clone();
    let hostname = attachment.hostname.clone();
    let options = EndpointOptions {
        aliases,
        hostname,
        ..EndpointOptions::default()
    };

    let endpoint = Endpoint {
        target: Target::Cluster {
            network: attachment.network,
            task: attachment.task,
            service: attachment.service,
        },
        info: EndpointInfo {
            network_id,
            network_name: name,
            endpoint_id,
            interface: interface_name(record, attachment.interface.as_ref())?,
            addresses,
            mac: format_mac(mac_of(attachment.addr)),
            aliases: attachment.aliases.clone(),
            dns_names: if ingress {
                Vec::new()
            } else {
                dns_names(record, &options)
            },
            ports: Vec::new(),
        },
        link,
        gateway_priority: 0,
    };

    store_endpoint(state, id, endpoint.clone());
    Ok(endpoint)
}
