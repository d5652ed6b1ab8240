//! The listening sockets. The daemon keeps them open too, so that clients wait in the backlog while
//! it replaces a crashed process.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::sync::Arc;

use socket2::{Domain, Socket, Type};

use crate::limits;
use crate::protocol::Role;
use crate::table::Wanted;

pub(super) type Listeners = BTreeMap<Role, Arc<TcpListener>>;

/// Opens and closes sockets as wanted. Returns a message for each port that cannot be opened.
pub(super) fn adjust(listeners: &mut Listeners, wanted: &Wanted) -> Vec<String> {
    let mut before = std::mem::take(listeners);
    listeners.extend(wanted.hop.clone().map(|hop| (Role::Hop, hop)));

    let mut refusals = Vec::new();
    let ports = wanted
        .public
        .map(|ports| [(Role::Http, ports.http), (Role::Https, ports.https)]);
    for (role, port) in ports.into_iter().flatten() {
        let has_port =
            |open: &Arc<TcpListener>| open.local_addr().is_ok_and(|own| own.port() == port);
        let kept = before.remove(&role).filter(has_port);
        match kept.map_or_else(|| open(port).map(Arc::new), Ok) {
            Ok(listener) => drop(listeners.insert(role, listener)),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => refusals.push(format!(
                "cannot open port {port} for routes: another program or container uses it"
            )),
            Err(error) => refusals.push(format!("cannot open port {port} for routes: {error}")),
        }
    }
    refusals
}

/// One socket takes IPv6 and IPv4, unless the kernel has no IPv6.
fn open(port: u16) -> io::Result<TcpListener> {
    let (socket, address) = match Socket::new(Domain::IPV6, Type::STREAM, None) {
        Ok(socket) => {
            socket.set_only_v6(false)?;
            (socket, SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)))
        }
        Err(error)
            if error.raw_os_error() == Some(rustix::io::Errno::AFNOSUPPORT.raw_os_error()) =>
        {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
            (socket, SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)))
        }
        Err(error) => return Err(error),
    };

    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(limits::BACKLOG)?;
    Ok(socket.into())
}
