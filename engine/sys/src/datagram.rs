//! Lets a UDP socket that listens on all addresses answer from the address that a client has written to. The
//! kernel would select the sender by the route, and clients drop answers from another address.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd};

use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt,
    sockopt,
};

/// Both ends of a client's datagrams.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Flow {
    pub client: SocketAddr,
    /// The address from which to answer; `None` lets the kernel select it.
    pub local: Option<IpAddr>,
    /// The interface of a link-local address, which is valid only there; otherwise 0.
    pub interface: u32,
}

/// Makes the kernel tell [`receive`] the local address of each datagram.
pub fn report_addresses(socket: &std::net::UdpSocket) -> io::Result<()> {
    Ok(match socket.local_addr()? {
        SocketAddr::V4(_) => setsockopt(socket, sockopt::Ipv4PacketInfo, &true),
        SocketAddr::V6(_) => setsockopt(socket, sockopt::Ipv6RecvPacketInfo, &true),
    }?)
}

/// Receives a datagram without waiting, and returns its length.
pub fn receive(socket: impl AsFd, buffer: &mut [u8]) -> io::Result<(usize, Flow)> {
    let mut control = nix::cmsg_space!(libc::in6_pktinfo);
    let mut parts = [IoSliceMut::new(buffer)];
    let socket = socket.as_fd().as_raw_fd();
    let message = recvmsg::<SockaddrStorage>(
        socket,
        &mut parts,
        Some(&mut control),
        MsgFlags::MSG_DONTWAIT,
    )?;
    let client = message.address.and_then(|address| {
        let first = address.as_sockaddr_in().map(|one| SocketAddr::from(*one));
        first.or_else(|| address.as_sockaddr_in6().map(|one| SocketAddr::from(*one)))
    });
    let mut interface = 0;
    let local = message.cmsgs()?.find_map(|told| match told {
        // For a broadcast, this field has the address of the interface.
        ControlMessageOwned::Ipv4PacketInfo(info) => {
            Some(Ipv4Addr::from(info.ipi_spec_dst.s_addr.to_ne_bytes()).into())
        }
        ControlMessageOwned::Ipv6PacketInfo(info) => {
            let address = Ipv6Addr::from(info.ipi6_addr.s6_addr);
            if address.is_unicast_link_local() {
                interface = info.ipi6_ifindex;
            }
            Some(IpAddr::from(address))
        }
        _ => None,
    });
    let flow = Flow {
        client: client.ok_or(io::ErrorKind::InvalidData)?,
        local: local.filter(|address| !address.is_multicast()),
        interface,
    };
    Ok((message.bytes, flow))
}

/// Sends a datagram to the client of a flow without waiting.
pub fn answer(socket: impl AsFd, flow: Flow, bytes: &[u8]) -> io::Result<()> {
    let send = |control: &[ControlMessage<'_>]| {
        let client = SockaddrStorage::from(flow.client);
        let socket = socket.as_fd().as_raw_fd();
        sendmsg(
            socket,
            &[IoSlice::new(bytes)],
            control,
            MsgFlags::MSG_DONTWAIT,
            Some(&client),
        )
    };
    match flow.local {
        None => send(&[]),
        Some(IpAddr::V4(local)) => send(&[ControlMessage::Ipv4PacketInfo(&libc::in_pktinfo {
            ipi_ifindex: 0,
            ipi_spec_dst: libc::in_addr {
                s_addr: u32::from_ne_bytes(local.octets()),
            },
            ipi_addr: libc::in_addr { s_addr: 0 },
        })]),
        Some(IpAddr::V6(local)) => send(&[ControlMessage::Ipv6PacketInfo(&libc::in6_pktinfo {
            ipi6_addr: libc::in6_addr {
                s6_addr: local.octets(),
            },
            ipi6_ifindex: flow.interface,
        })]),
    }?;
    Ok(())
}
