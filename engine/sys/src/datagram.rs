//! Lets a UDP socket that listens on all addresses answer from the address that a client has written to. The
//! kernel would select the sender by the route, and clients drop answers from another address.
//!
//! A batch is a series of datagrams of one flow that passes the kernel as one packet. All datagrams
//! but the last have the same size.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt,
    sockopt,
};
use rustix::net::{AddressFamily, SocketFlags, SocketType};

use crate::netlink::set_option;

/// Size of each buffer of a socket for batches, in bytes. The default holds only three batches.
const BATCH_BUFFER_BYTES: i32 = 4 << 20;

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

/// Opens a socket for batches on all addresses of both families.
pub fn open_for_batches(port: u16) -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let open = |family| rustix::net::socket_with(family, SocketType::DGRAM, flags, None);
    let (socket, everywhere) = match open(AddressFamily::INET6) {
        Ok(socket) => {
            rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
            (socket, IpAddr::from(Ipv6Addr::UNSPECIFIED))
        }
        Err(rustix::io::Errno::AFNOSUPPORT) => {
            (open(AddressFamily::INET)?, Ipv4Addr::UNSPECIFIED.into())
        }
        Err(error) => return Err(error.into()),
    };
    rustix::net::bind(&socket, &SocketAddr::new(everywhere, port))?;

    // The socket works without these options: more slowly, or only on paths with the link's MTU.
    for (level, option, value) in [
        (libc::SOL_UDP, libc::UDP_GRO, 1),
        (libc::SOL_SOCKET, libc::SO_RCVBUFFORCE, BATCH_BUFFER_BYTES),
        (libc::SOL_SOCKET, libc::SO_SNDBUFFORCE, BATCH_BUFFER_BYTES),
        (libc::SOL_IP, libc::IP_MTU_DISCOVER, libc::IP_PMTUDISC_DONT),
    ] {
        let _ = set_option(&socket, level, option, value);
    }

    let socket = std::net::UdpSocket::from(socket);
    report_addresses(&socket)?;
    Ok(socket.into())
}

/// Receives a datagram without waiting, and returns its length.
pub fn receive(socket: impl AsFd, buffer: &mut [u8]) -> io::Result<(usize, Flow)> {
    receive_batch(socket, buffer).map(|(length, _, flow)| (length, flow))
}

/// Receives a batch without waiting. Returns its length, and the size of its datagrams.
pub fn receive_batch(socket: impl AsFd, buffer: &mut [u8]) -> io::Result<(usize, usize, Flow)> {
    let mut control = nix::cmsg_space!(libc::in6_pktinfo, libc::c_int);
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
    let size = message.cmsgs()?.find_map(|told| match told {
        ControlMessageOwned::UdpGroSegments(size) => usize::try_from(size).ok(),
        _ => None,
    });
    Ok((message.bytes, size.unwrap_or(message.bytes), flow))
}

/// Sends a datagram to the client of a flow without waiting.
pub fn answer(socket: impl AsFd, flow: Flow, bytes: &[u8]) -> io::Result<()> {
    send_batch(socket, flow, bytes, bytes.len())
}

/// Sends a batch of datagrams with `size` bytes each without waiting. The kernel refuses a batch of
/// several datagrams if they need fragments, and some links refuse all such batches.
pub fn send_batch(socket: impl AsFd, flow: Flow, bytes: &[u8], size: usize) -> io::Result<()> {
    let segment = u16::try_from(size).map_err(io::Error::other)?;
    let send = |source: &[ControlMessage<'_>]| {
        let mut control = source.to_vec();
        if size < bytes.len() {
            control.push(ControlMessage::UdpGsoSegments(&segment));
        }
        let client = SockaddrStorage::from(flow.client);
        let socket = socket.as_fd().as_raw_fd();
        sendmsg(
            socket,
            &[IoSlice::new(bytes)],
            &control,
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
