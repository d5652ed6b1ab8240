//! Reads and changes an overlay network in the kernel: its namespace, its bridge and its VXLAN
//! device.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use imbl::{OrdMap, OrdSet};
use shoal_engine_sys::netlink::link::{self, Link, Mac, Vxlan};
use shoal_engine_sys::netlink::{Family, NetlinkError, NetlinkSocket, Request, neighbour};
use shoal_engine_sys::netns::{self, Namespace};
use shoal_proto::object::host_network::{ETHERNET_MTU, VXLAN_BYTES};

use super::plan::{Device, Observed};
use crate::error::{NetworkError, Result, vanished};

pub(crate) const BRIDGE: &str = "br0";
const PLAIN_DEVICE: &str = "vxlan0";
/// The name tells the next daemon that the device sends through the tunnel.
const ENCRYPTED_DEVICE: &str = "vxlan-tunnel";
const DEVICES: [&str; 2] = [PLAIN_DEVICE, ENCRYPTED_DEVICE];

/// An overlay network that exists in the kernel.
#[derive(Debug)]
pub struct Overlay {
    /// Path at which the network's namespace is bind-mounted.
    pub path: PathBuf,
    namespace: Namespace,
    /// Netlink socket in the network's namespace.
    pub route: NetlinkSocket,
    /// Interface index of the bridge.
    pub bridge: u32,
    device: u32,
    /// Whether IPv6 is known to be on for the VXLAN device.
    has_ipv6: bool,
    group: u32,
    /// State of the kernel as it was last read or written; `None` if the kernel must be read again.
    pub known: Option<Observed>,
    /// Whether the links of containers may have another MTU than the device.
    pub(crate) may_have_other_mtus: bool,
    /// Names of veth links that had no endpoint when the kernel was last read.
    /// [`Self::repair_ports`] removes these links if they still have no endpoint at its next call.
    strays: BTreeSet<String>,
}

fn open_socket() -> Result<NetlinkSocket> {
    NetlinkSocket::open(Family::Route).map_err(NetworkError::io("open a netlink socket"))
}

impl Overlay {
    /// Creates the network's namespace and bridge, or takes over those of an earlier daemon.
    pub fn open(path: &Path, mtu: u32, group: u32) -> Result<Self> {
        let (namespace, mut route) = if netns::is_bound(path) {
            let namespace = Namespace::open(path)
                .map_err(NetworkError::io(format!("open {}", path.display())))?;
            let route = namespace
                .enter(open_socket)
                .map_err(NetworkError::io(format!("enter {}", path.display())))??;
            (namespace, route)
        } else {
            netns::unbind(path).map_err(NetworkError::io(format!("remove {}", path.display())))?;
            let (namespace, route) = Namespace::create(|| {
                settings();
                open_socket()
            })
            .map_err(NetworkError::io("create a network namespace"))?;
            namespace
                .bind(path)
                .map_err(NetworkError::io(format!("bind {}", path.display())))?;
            (namespace, route?)
        };

        let _ = route.request(link::set_up(1));
        let bridge = ensure_bridge(&mut route, mtu, group)?;
        Ok(Self {
            path: path.to_owned(),
            namespace,
            route,
            bridge,
            device: 0,
            has_ipv6: false,
            group,
            known: None,
            may_have_other_mtus: false,
            strays: BTreeSet::new(),
        })
    }

    pub fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    /// Reads the state of the VXLAN device and its tables.
    ///
    /// Also repairs the bridge: creates it again if it is missing, and attaches the links named by
    /// `ports` to it. Adds the number of repairs to `repaired`.
    pub fn observe(
        &mut self,
        ports: impl FnOnce() -> BTreeSet<String>,
        repaired: &mut usize,
    ) -> Result<Observed> {
        let links = link::list(&mut self.route)?;
        let device = links
            .iter()
            .find(|link| DEVICES.contains(&link.name.as_str()));
        if !links
            .iter()
            .any(|link| link.index == self.bridge && link.name == BRIDGE && link.up)
        {
            let mtu = device.map_or(ETHERNET_MTU - VXLAN_BYTES, |device| device.mtu);
            self.bridge = ensure_bridge(&mut self.route, mtu, self.group)?;
        }

        // Call `ports` only after the links were listed. An endpoint is stored before its link is
        // created, so `ports` then returns the name of every listed link that has an endpoint. In
        // the opposite order, a new link could be removed as a stray.
        *repaired += self.repair_ports(&links, &ports())?;
        let Some(device) = device else {
            self.device = 0;
            return Ok(Observed::default());
        };

        self.device = device.index;
        self.has_ipv6 = false;
        let mut ports = links.iter().filter(|link| link.master == self.bridge);
        self.may_have_other_mtus = ports.any(|port| port.mtu != device.mtu);
        Ok(Observed {
            device: Some(self.describe(device)),
            tables: super::plan::Tables {
                forwarding: OrdSet::from_iter(neighbour::list_forwarding(
                    &mut self.route,
                    device.index,
                )?),
                neighbours: OrdMap::from_iter(neighbour::list(&mut self.route, device.index)?),
            },
        })
    }

    /// Attaches the links in `ports` to the bridge, and removes veth links that have no endpoint
    /// and had none at the previous call.
    ///
    /// A link without an endpoint is not removed at the first call, because the kernel usually
    /// removes the link itself, together with the namespace of a container that exited.
    ///
    /// Returns the number of attached links. A removal is no repair: the namespace outlives its container
    /// while another container shares it.
    fn repair_ports(&mut self, links: &[Link], ports: &BTreeSet<String>) -> Result<usize> {
        let mut strays = BTreeSet::new();
        let mut requests = Vec::new();
        let mut attached = 0;
        for link in links.iter().filter(|link| link.kind == "veth") {
            if ports.contains(&link.name) {
                if link.master != self.bridge {
                    requests.push(link::set_master(link.index, self.bridge));
                    attached += 1;
                }
            } else if self.strays.contains(&link.name) {
                requests.push(link::delete(link.index));
            } else {
                strays.insert(link.name.clone());
            }
        }

        self.strays = strays;
        self.request_all(&requests).map(|()| attached)
    }

    /// Describes the VXLAN device. If the device is down or detached from the bridge, the result
    /// has the VNI 0. No network has this VNI, so the next plan replaces the device.
    fn describe(&self, device: &Link) -> Device {
        let usable = device.up && device.master == self.bridge;
        Device {
            vni: if usable { device.vni } else { 0 },
            port: device.vxlan_port,
            local: device
                .vxlan_local
                .unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)),
            is_encrypted: device.name == ENCRYPTED_DEVICE,
            mtu: device.mtu,
        }
    }

    /// Creates the VXLAN device and attaches it to the bridge. `home` is a netlink socket in the
    /// namespace from which the device sends: that of the tunnel or that of the host.
    ///
    /// Fails if another VXLAN device of the host has the same VNI.
    pub fn create_device(&mut self, home: &mut NetlinkSocket, device: Device) -> Result<()> {
        let name = match device.is_encrypted {
            true => ENCRYPTED_DEVICE,
            false => PLAIN_DEVICE,
        };
        let request = link::create_vxlan(&Vxlan {
            name,
            vni: device.vni,
            local: device.local,
            port: device.port,
            mtu: device.mtu,
            netns: self.namespace.as_fd(),
            group: self.group,
        });

        home.request(request)?;
        let made = link::find(&mut self.route, name)?.ok_or_else(|| vanished(name))?;
        self.may_have_other_mtus = true;
        self.device = made.index;
        self.has_ipv6 = false;
        self.route
            .batch(&[
                link::set_mtu(self.bridge, device.mtu),
                link::set_master(made.index, self.bridge),
            ])
            .into_iter()
            .collect::<Result<(), NetlinkError>>()?;

        Ok(())
    }

    pub fn remove_device(&mut self) -> Result<()> {
        self.request_all(&DEVICES.map(link::delete_by_name))
    }

    /// Changes forwarding and neighbour entries of the VXLAN device. The flag of each entry is
    /// `true` to add the entry and `false` to remove it.
    ///
    /// All entries are tried, and the first error is returned. Removing a missing entry is not an
    /// error.
    pub fn change(
        &mut self,
        forwarding: &[(Mac, IpAddr, bool)],
        neighbours: &[(IpAddr, Mac, bool)],
    ) -> Result<()> {
        let needs_ipv6 = neighbours
            .iter()
            .any(|(addr, _, put)| *put && addr.is_ipv6());
        let enabled = if needs_ipv6 {
            self.enable_ipv6()
        } else {
            Ok(())
        };

        let device = self.device;
        let forwarding = forwarding.iter().map(|(mac, node, put)| match put {
            true => neighbour::put_forwarding(device, *mac, *node),
            false => neighbour::remove_forwarding(device, *mac, *node),
        });

        let neighbours = neighbours.iter().map(|(addr, mac, put)| match put {
            true => neighbour::put(device, *addr, *mac),
            false => neighbour::remove(device, *addr),
        });

        let requests: Vec<_> = forwarding.chain(neighbours).collect();
        enabled.and(self.request_all(&requests))
    }

    /// Tries all requests, and returns the first error that is not about a missing link or entry.
    fn request_all(&mut self, requests: &[Request]) -> Result<()> {
        let refusals = self
            .route
            .batch(requests)
            .into_iter()
            .filter_map(Result::err);

        refusals
            .filter(|error| !error.missing())
            .map(Into::into)
            .next()
            .map_or(Ok(()), Err)
    }

    /// Switches IPv6 on for the VXLAN device, because the kernel refuses IPv6 neighbours otherwise. The device
    /// gets no address, and so sends no packets of its own.
    fn enable_ipv6(&mut self) -> Result<()> {
        if self.has_ipv6 {
            return Ok(());
        }

        let device = link::find_index(&mut self.route, self.device)?;
        let device = device.ok_or_else(|| vanished(PLAIN_DEVICE))?.name;
        let write =
            |name, value| netns::write_setting(&format!("ipv6/conf/{device}/{name}"), value);
        let enable = || write("addr_gen_mode", "1").and_then(|()| write("disable_ipv6", "0"));
        self.namespace
            .enter(enable)
            .and_then(|written| written)
            .map_err(NetworkError::io("switch IPv6 on for an overlay network"))?;
        self.has_ipv6 = true;
        Ok(())
    }

    /// Removes the VXLAN device, the bridge and the namespace of the network.
    pub fn remove(mut self) -> Result<()> {
        // The kernel removes an unbound namespace with a delay. Removing the device first frees its
        // VNI at once.
        let _ = self.remove_device();
        let _ = self.route.request(link::delete_by_name(BRIDGE));
        netns::unbind(&self.path)
            .map_err(NetworkError::io(format!("unbind {}", self.path.display())))
    }
}

/// Disables IPv6 and the iptables filtering of bridged packets in the namespace of the calling
/// thread.
fn settings() {
    for (name, value) in [
        ("ipv6/conf/default/disable_ipv6", "1"),
        ("ipv6/conf/all/disable_ipv6", "1"),
        ("bridge/bridge-nf-call-iptables", "0"),
        ("bridge/bridge-nf-call-ip6tables", "0"),
    ] {
        // Ignore errors, because kernels without IPv6 or bridge filtering do not have these
        // settings.
        let _ = netns::write_setting(name, value);
    }
}

fn ensure_bridge(route: &mut NetlinkSocket, mtu: u32, group: u32) -> Result<u32> {
    if let Some(found) = link::find(route, BRIDGE)? {
        if !found.up {
            route.request(link::set_up(found.index))?;
        }

        return Ok(found.index);
    }

    route.request(link::create_bridge(BRIDGE, None, mtu, group))?;
    Ok(link::find(route, BRIDGE)?
        .ok_or_else(|| vanished(BRIDGE))?
        .index)
}
