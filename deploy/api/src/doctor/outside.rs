//! Dials the ports of this host from a network namespace, so that the connections pass its input rules as a
//! stranger's do. The host's own connections would take the loopback interface, which every firewall admits.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd as _;

use futures::future::join_all;
use shoal_doctor::cluster::FailedDial;
use shoal_engine_sys::netlink::address::{self, Address, Route};
use shoal_engine_sys::netlink::link::{self, Link, Mac, Veth};
use shoal_engine_sys::netlink::{Family, NetlinkSocket, neighbour};
use shoal_engine_sys::netns::Namespace;
use tokio::net::TcpSocket;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

/// The name of both ends. It matches no rule for the links of containers.
const LINK: &str = "doctor-probe";
/// No real sender has these addresses: the dummy of RFC 7600, and one for benchmarks (RFC 5180).
const SENDER_V4: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);
const SENDER_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 2, 0, 0, 0, 0, 0, 8);
const HOST_MAC: Mac = [2, 0, 192, 0, 0, 8];

/// Held while the link exists.
static TURN: Mutex<()> = Mutex::const_new(());

/// Returns the failed dials. All `targets` have the same address.
pub(super) async fn dial(targets: &[SocketAddr]) -> io::Result<Vec<FailedDial>> {
    let Some(host) = targets.first().map(SocketAddr::ip) else {
        return Ok(Vec::new());
    };
    if !shoal_node::address::is_here(host) {
        return Err(io::Error::other(format!(
            "no interface has the address {host}"
        )));
    }

    let _turn = TURN.lock().await;
    let count = targets.len();
    // The kernel removes the link with the namespace, also if the request is cancelled or the daemon is killed.
    let (_namespace, sockets) = spawn_blocking(move || open(host, count)).await??;
    let mut dials = Vec::new();
    for (socket, &addr) in sockets.into_iter().zip(targets) {
        dials.push(super::failure(addr, socket.connect(addr)));
    }
    let failed = join_all(dials).await.into_iter().flatten().collect();

    // Closed connections keep their namespace for a minute.
    spawn_blocking(|| remove_link(&mut NetlinkSocket::open(Family::Route)?)).await??;
    Ok(failed)
}

/// Returns a namespace that has a link to the host, and `count` sockets in it.
fn open(host: IpAddr, count: usize) -> io::Result<(Namespace, Vec<TcpSocket>)> {
    let (namespace, inner) = Namespace::create(|| NetlinkSocket::open(Family::Route))?;
    connect(&namespace, &mut inner?, host)?;

    let socket = || match host {
        IpAddr::V4(_) => TcpSocket::new_v4(),
        IpAddr::V6(_) => TcpSocket::new_v6(),
    };
    let sockets =
        namespace.enter(|| (0..count).map(|_| socket()).collect::<io::Result<Vec<_>>>())??;
    Ok((namespace, sockets))
}

/// The host gets no address, only a route. With fixed neighbours, its settings for ARP do not matter.
fn connect(namespace: &Namespace, inner: &mut NetlinkSocket, host: IpAddr) -> io::Result<()> {
    let sender = match host {
        IpAddr::V4(_) => IpAddr::V4(SENDER_V4),
        IpAddr::V6(_) => IpAddr::V6(SENDER_V6),
    };
    let mut outer = NetlinkSocket::open(Family::Route)?;
    remove_link(&mut outer)?;
    let pair = link::create_veth(&Veth {
        name: LINK,
        master: 0,
        peer_name: LINK,
        peer_mac: None,
        peer_netns: namespace.as_fd(),
        mtu: 1500,
        group: 0,
    });
    outer.request(pair).map_err(io::Error::other)?;
    let near = find_link(&mut outer)?;
    let far = find_link(inner)?;

    // udev would replace a MAC address that the kernel has chosen.
    let own_mac = link::set_mac(near.index, HOST_MAC);
    outer.request(own_mac).map_err(io::Error::other)?;
    for request in [
        link::set_up(far.index),
        address::add(Address::new(far.index, sender)),
        address::put_route(Route::direct(far.index, host)),
        neighbour::put(far.index, host, HOST_MAC),
    ] {
        inner.request(request).map_err(io::Error::other)?;
    }
    for request in [
        address::put_route(Route::direct(near.index, sender)),
        neighbour::put(near.index, sender, far.mac),
    ] {
        outer.request(request).map_err(io::Error::other)?;
    }
    Ok(())
}

fn find_link(socket: &mut NetlinkSocket) -> io::Result<Link> {
    let found = link::find(socket, LINK).map_err(io::Error::other)?;
    found.ok_or_else(|| io::Error::other(format!("the link {LINK} has disappeared")))
}

fn remove_link(socket: &mut NetlinkSocket) -> io::Result<()> {
    let removed = socket.request_if_present(link::delete_by_name(LINK));
    removed.map_err(io::Error::other)
}
