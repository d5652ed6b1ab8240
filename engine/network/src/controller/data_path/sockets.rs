//! The sockets through which probes leave and arrive.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::AsFd;

use rustix::net::sockopt::{Ipv4PathMtuDiscovery, set_ip_mtu_discover};
use shoal_engine_sys::netlink::link::{self, Vxlan};
use shoal_engine_sys::netns::Namespace;
use shoal_proto::object::host_network::ETHERNET_MTU;

use super::Path;
use super::packet::{INNER_PORT, MESSAGE_BYTES, Message};
use crate::error::{NetworkError, Result};
use crate::overlay::encrypted::no_tunnel;
use crate::rules::members::PROBE_VNI;
use crate::state::core::Core;

fn bind(addr: IpAddr, port: u16) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((addr, port))?;
    socket.set_nonblocking(true)?;
    // The kernel's VXLAN packets may be fragmented, too.
    if addr.is_ipv4() {
        set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::DONT)?;
    }
    Ok(socket)
}

/// A socket on the host, or in the namespace of the tunnel.
pub(super) struct Sender(UdpSocket);

impl Sender {
    pub(super) fn open(core: &Core, path: Path) -> Result<Self> {
        let local = path.local;
        let socket = match path.transit {
            Some(_) => core
                .tunnel
                .with_transit(|transit| transit.namespace.enter(|| bind(local, 0))?)
                .ok_or_else(no_tunnel)?,
            None => core.host.enter(|| bind(local, 0))?,
        };
        socket
            .map(Self)
            .map_err(NetworkError::io(format!("send from {local}")))
    }

    /// A packet that the host's routes or firewall refuse gets no answer, like one that is lost.
    pub(super) fn send(&self, target: SocketAddr, packet: &[u8]) {
        let _ = self.0.send_to(packet, target);
    }
}

/// A socket behind a VXLAN device. Only the socket holds their namespace, so even a killed daemon leaves nothing.
#[derive(Debug)]
pub(super) struct Receiver(tokio::net::UdpSocket);

impl Receiver {
    pub(super) fn open(core: &Core, path: Path) -> Result<Self> {
        let any = Ipv4Addr::UNSPECIFIED.into();
        let (namespace, socket) = Namespace::create(|| bind(any, INNER_PORT))
            .map_err(NetworkError::io("create a network namespace"))?;
        let request = link::create_vxlan(&Vxlan {
            name: "probes",
            vni: PROBE_VNI,
            local: path.local,
            port: path.port,
            mtu: ETHERNET_MTU,
            netns: namespace.as_fd(),
            group: core.host.group,
        });
        core.with_home(path.transit.is_some(), |home| Ok(home.request(request)?))?;

        let socket = socket.and_then(tokio::net::UdpSocket::from_std);
        socket
            .map(Self)
            .map_err(NetworkError::io("open the socket for probes"))
    }

    /// Waits for a packet. Returns `None` if the packet is no message.
    pub(super) async fn receive(&self) -> Option<Message> {
        let mut payload = [0; MESSAGE_BYTES];
        let length = self.0.recv(&mut payload).await.ok()?;
        Message::decode(&payload[..length])
    }
}
