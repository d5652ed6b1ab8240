//! Connects to a port inside a container, which need not be published.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use shoal_engine_sys::netns::Namespace;
use shoal_proto::error::Failure;
use tokio::net::{TcpSocket, TcpStream};

use crate::container::instance::Container;

const TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn dial(container: &Container, port: u16) -> Result<TcpStream, Failure> {
    container.running_shim()?;
    let pid = container.record().state.pid;
    let failure = match connect(pid, (Ipv4Addr::LOCALHOST, port).into()).await {
        Ok(stream) => return Ok(stream),
        Err(error) => Failure::conflict(format!(
            "cannot connect to port {port} on the loopback address of {}: {error}",
            container.record().name
        )),
    };

    // A program that listens on `localhost` may have chosen only IPv6.
    let over_ipv6 = connect(pid, (Ipv6Addr::LOCALHOST, port).into()).await;
    over_ipv6.map_err(|_| failure)
}

async fn connect(pid: u32, addr: SocketAddr) -> io::Result<TcpStream> {
    let socket = tokio::task::spawn_blocking(move || socket_beside(pid, addr)).await??;
    let stream = tokio::time::timeout(TIMEOUT, socket.connect(addr)).await??;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Opens a socket in the network namespace of a process. Blocks.
fn socket_beside(pid: u32, addr: SocketAddr) -> io::Result<TcpSocket> {
    let namespace = Namespace::open(format!("/proc/{pid}/ns/net").as_ref())?;
    namespace.enter(|| match addr {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    })?
}
