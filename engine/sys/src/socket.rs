//! Reserves and opens host ports, and controls how data reaches the peer of a socket.

use std::io;
use std::mem::MaybeUninit;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::fd::{AsFd, OwnedFd};

use rustix::ioctl::{Getter, Opcode, ioctl};
use rustix::net::{
    AddressFamily, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags, Shutdown,
    SocketFlags, SocketType, ipproto, sockopt,
};

/// Transport protocol of a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    Tcp,
    Udp,
    Sctp,
}

/// Reserves a port without serving it, so that no other process can use it. TCP connections to the
/// port are refused. Closing the file descriptor releases the port.
///
/// Fails with `AddrInUse` if another process uses the port, and with `Unsupported` if the kernel
/// does not support the protocol.
pub fn hold_port(transport: Transport, addr: Ipv4Addr, port: u16) -> io::Result<OwnedFd> {
    let (kind, protocol) = match transport {
        Transport::Tcp => (SocketType::STREAM, Some(ipproto::TCP)),
        Transport::Udp => (SocketType::DGRAM, Some(ipproto::UDP)),
        Transport::Sctp => (SocketType::STREAM, Some(ipproto::SCTP)),
    };

    let socket =
        rustix::net::socket_with(AddressFamily::INET, kind, SocketFlags::CLOEXEC, protocol)
            .map_err(|error| match error {
                rustix::io::Errno::PROTONOSUPPORT | rustix::io::Errno::SOCKTNOSUPPORT => {
                    io::ErrorKind::Unsupported.into()
                }
                other => io::Error::from(other),
            })?;

    if transport == Transport::Udp {
        // The socket never reads data, so it needs no buffer space.
        let _ = sockopt::set_socket_recv_buffer_size(&socket, 1);
        rustix::net::bind(&socket, &SocketAddrV4::new(addr, port))?;
        return Ok(socket);
    }

    // With address reuse, closed connections in the state TIME_WAIT do not block the port. `listen`
    // makes the kernel check for other users of the port.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    rustix::net::bind(&socket, &SocketAddrV4::new(addr, port))?;
    rustix::net::listen(&socket, 1)?;
    stop_listening(&socket)?;
    Ok(socket)
}

/// Makes a socket refuse connections, but keep its port. Not for UDP sockets, which could never receive
/// datagrams again.
pub fn stop_listening(socket: impl AsFd) -> io::Result<()> {
    match rustix::net::shutdown(&socket, Shutdown::Read) {
        Ok(()) | Err(rustix::io::Errno::NOTCONN) => {}
        Err(error) => return Err(error.into()),
    }

    // With address reuse, another program could listen on the port now.
    Ok(sockopt::set_socket_reuseaddr(&socket, false)?)
}

/// Makes a bound TCP socket accept connections, also after [`stop_listening`].
pub fn listen(socket: impl AsFd) -> io::Result<()> {
    // Without address reuse, connections from before would block the port.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    Ok(rustix::net::listen(socket, BACKLOG)?)
}

/// Discards the datagrams that a UDP socket has received. Ends even if more of them arrive all the time.
pub fn discard_datagrams(socket: impl AsFd) {
    for _ in 0..MAX_DATAGRAMS {
        if rustix::net::recv(&socket, &mut [0_u8; 1], RecvFlags::DONTWAIT).is_err() {
            return;
        }
    }
}

/// Request number of `SIOCOUTQ`. The libc crate defines the same number only as `TIOCOUTQ`.
#[expect(
    clippy::cast_possible_truncation,
    reason = "the number of a request has 32 bits"
)]
const OUTPUT_LEFT: Opcode = libc::TIOCOUTQ as Opcode;

/// Returns whether a TCP socket holds data that has not yet arrived at its peer.
#[expect(unsafe_code, reason = "this request has no safe wrapper")]
pub fn has_undelivered_data(socket: impl AsFd) -> io::Result<bool> {
    // SAFETY: this request writes one `int`.
    let left = unsafe { ioctl(socket, Getter::<OUTPUT_LEFT, libc::c_int>::new()) }?;
    Ok(left > 0)
}

/// Sends data on a Unix socket so that the peer's read ends with it, even if more data has arrived by then.
/// Returns the number of bytes that were sent.
///
/// The kernel ends a read at data that carries a file descriptor. The descriptor is an empty pipe, which the
/// kernel closes unless the peer asks for it.
pub fn send_separately(socket: impl AsFd, data: &[u8]) -> io::Result<usize> {
    let (empty, _) = rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC)?;
    send_with_descriptor(socket, data, empty)
}

/// Sends data and a file descriptor on a Unix socket. Returns the number of bytes that were sent.
pub(crate) fn send_with_descriptor(
    socket: impl AsFd,
    data: &[u8],
    descriptor: impl AsFd,
) -> io::Result<usize> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    let descriptors = [descriptor.as_fd()];
    ancillary.push(SendAncillaryMessage::ScmRights(&descriptors));
    let data = [io::IoSlice::new(data)];
    let sent = rustix::net::sendmsg(socket, &data, &mut ancillary, SendFlags::NOSIGNAL)?;
    Ok(sent)
}

/// More datagrams than the kernel keeps for a socket.
const MAX_DATAGRAMS: u32 = 4096;

/// Maximum number of TCP connections that wait to be accepted. `net.core.somaxconn` may lower it.
const BACKLOG: i32 = 65_535;

/// Opens a non-blocking socket and binds it to an IPv6 port. A TCP socket also starts to listen.
/// The same port remains free for IPv4.
///
/// Fails with `AddrInUse` if another process uses the port, and with `Unsupported` for SCTP or if
/// the kernel has no IPv6.
pub fn serve_port(transport: Transport, addr: IpAddr, port: u16) -> io::Result<OwnedFd> {
    let (kind, protocol) = match transport {
        Transport::Tcp => (SocketType::STREAM, ipproto::TCP),
        Transport::Udp => (SocketType::DGRAM, ipproto::UDP),
        Transport::Sctp => return Err(io::ErrorKind::Unsupported.into()),
    };

    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let family = if addr.is_ipv6() {
        AddressFamily::INET6
    } else {
        AddressFamily::INET
    };
    let socket = rustix::net::socket_with(family, kind, flags, Some(protocol)).map_err(
        |error| match error {
            rustix::io::Errno::AFNOSUPPORT => io::ErrorKind::Unsupported.into(),
            other => io::Error::from(other),
        },
    )?;

    if addr.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, true)?;
    }
    if transport == Transport::Tcp {
        sockopt::set_socket_reuseaddr(&socket, true)?;
    }

    rustix::net::bind(&socket, &SocketAddr::new(addr, port))?;
    if transport == Transport::Tcp {
        rustix::net::listen(&socket, BACKLOG)?;
    }

    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream, UdpSocket};

    use super::*;

    const HOST: Ipv4Addr = Ipv4Addr::LOCALHOST;

    fn free_port() -> u16 {
        TcpListener::bind((HOST, 0))
            .unwrap()
            .local_addr()
            .unwrap()
            .port()
    }

    #[test]
    fn a_read_ends_with_data_that_was_sent_separately() {
        let (mut here, mut there) = std::os::unix::net::UnixStream::pair().unwrap();
        assert_eq!(send_separately(&here, b"head").unwrap(), 4);
        here.write_all(b"one").unwrap();
        here.write_all(b"two").unwrap();
        let mut buffer = [0; 64];
        for expected in [&b"head"[..], b"onetwo"] {
            let length = there.read(&mut buffer).unwrap();
            assert_eq!(&buffer[..length], expected);
        }
    }

    #[test]
    fn a_held_port_is_taken_and_refuses() {
        let port = free_port();
        let held = hold_port(Transport::Tcp, Ipv4Addr::UNSPECIFIED, port).unwrap();
        assert_eq!(
            hold_port(Transport::Tcp, HOST, port).unwrap_err().kind(),
            io::ErrorKind::AddrInUse
        );

        assert_eq!(
            TcpListener::bind((HOST, port)).unwrap_err().kind(),
            io::ErrorKind::AddrInUse
        );

        assert_eq!(
            TcpStream::connect((HOST, port)).unwrap_err().kind(),
            io::ErrorKind::ConnectionRefused
        );

        listen(&held).unwrap();
        TcpStream::connect((HOST, port)).unwrap();
        stop_listening(&held).unwrap();
        assert!(TcpStream::connect((HOST, port)).is_err());
        drop(held);
        TcpListener::bind((HOST, port)).unwrap();
    }

    #[test]
    fn a_listened_port_cannot_be_held() {
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        assert_eq!(
            hold_port(Transport::Tcp, HOST, port).unwrap_err().kind(),
            io::ErrorKind::AddrInUse
        );
    }

    #[test]
    fn connections_that_wait_to_die_do_not_count() {
        let listener = TcpListener::bind((HOST, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let client = TcpStream::connect((HOST, port)).unwrap();
        drop(listener.accept().unwrap());
        drop(client);
        drop(listener);
        hold_port(Transport::Tcp, HOST, port).unwrap();
    }

    #[test]
    fn udp_ports_are_held_too() {
        let socket = UdpSocket::bind((HOST, 0)).unwrap();
        let port = socket.local_addr().unwrap().port();
        assert_eq!(
            hold_port(Transport::Udp, HOST, port).unwrap_err().kind(),
            io::ErrorKind::AddrInUse
        );

        drop(socket);
        let _held = hold_port(Transport::Udp, HOST, port).unwrap();
        assert!(UdpSocket::bind((HOST, port)).is_err());
    }
}
