//! The non-blocking socket to a log service.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::net::{AddressFamily, SendFlags, SocketAddrUnix, SocketFlags, SocketType};

use super::Target;

#[derive(Debug)]
pub(super) struct Socket {
    pub(super) fd: OwnedFd,
    pub(super) is_stream: bool,
}

impl Socket {
    pub(super) fn send(&self, bytes: &[u8]) -> rustix::io::Result<usize> {
        rustix::net::send(&self.fd, bytes, SendFlags::NOSIGNAL | SendFlags::DONTWAIT)
    }

    /// Fails if the connection was refused or reset.
    pub(super) fn check(&self) -> io::Result<()> {
        Ok(rustix::net::sockopt::socket_error(&self.fd)??)
    }

    pub(super) fn is_connected(&self) -> bool {
        rustix::net::getpeername(&self.fd).is_ok()
    }

    /// Returns whether the peer has closed the connection, or at least its own direction.
    pub(super) fn has_ended(&self) -> bool {
        let mut fds = [PollFd::new(&self.fd, PollFlags::RDHUP)];
        rustix::event::poll(&mut fds, Some(&timespec(Duration::ZERO))) == Ok(1)
    }
}

/// Waits up to `timeout`, and returns whether the socket takes data. Without a socket, the whole time passes.
pub(super) fn wait_writable(fd: Option<BorrowedFd<'_>>, timeout: Duration) -> io::Result<bool> {
    let mut fds = fd.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::OUT));
    let timeout = timespec(timeout);
    let ready =
        rustix::io::retry_on_intr(|| rustix::event::poll(fds.as_mut_slice(), Some(&timeout)))?;
    Ok(ready > 0)
}

fn timespec(time: Duration) -> Timespec {
    Timespec {
        tv_sec: i64::try_from(time.as_secs()).unwrap_or(i64::MAX),
        tv_nsec: i64::from(time.subsec_nanos()),
    }
}

/// Opens a socket without blocking. A TCP connection may still be in progress when this returns.
pub(super) fn open(target: &Target) -> io::Result<Socket> {
    match target {
        Target::Unix(paths) => {
            let mut failure = io::Error::from(io::ErrorKind::NotFound);
            for path in paths {
                match open_unix(path) {
                    Ok(socket) => return Ok(socket),
                    Err(error) => failure = error,
                }
            }
            Err(failure)
        }
        Target::Udp(address) => open_ip(*address, SocketType::DGRAM),
        Target::Tcp(address) => open_ip(*address, SocketType::STREAM),
    }
}

fn open_unix(path: &Path) -> io::Result<Socket> {
    let address = SocketAddrUnix::new(path)?;
    let connect = |kind: SocketType| -> rustix::io::Result<OwnedFd> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let fd = rustix::net::socket_with(AddressFamily::UNIX, kind, flags, None)?;
        rustix::net::connect(&fd, &address)?;
        Ok(fd)
    };
    match connect(SocketType::DGRAM) {
        Ok(fd) => Ok(Socket {
            fd,
            is_stream: false,
        }),
        Err(rustix::io::Errno::PROTOTYPE) => Ok(Socket {
            fd: connect(SocketType::STREAM)?,
            is_stream: true,
        }),
        Err(error) => Err(error.into()),
    }
}

fn open_ip(address: SocketAddr, kind: SocketType) -> io::Result<Socket> {
    let family = if address.is_ipv4() {
        AddressFamily::INET
    } else {
        AddressFamily::INET6
    };
    let fd = rustix::net::socket_with(
        family,
        kind,
        SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
        None,
    )?;
    match rustix::net::connect(&fd, &address) {
        Ok(()) | Err(rustix::io::Errno::INPROGRESS) => Ok(Socket {
            fd,
            is_stream: kind == SocketType::STREAM,
        }),
        Err(error) => Err(error.into()),
    }
}
