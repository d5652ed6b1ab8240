//! Reads and changes the device if the companion runs it. The daemon opens the TUN device and the UDP
//! socket, because they belong to different namespaces.

use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;

use shoal_engine_sys::datagram;
use shoal_engine_sys::tun::Tun;
use shoal_wireguard::HEADER_BYTES;
use shoal_wireguard::plan::{Change, Settings};

use super::{DEVICE, Transit, port_in_use};
use crate::companion::Companion;
use crate::error::{NetworkError, Result};
use crate::host::Host;

fn unreachable(source: io::Error) -> NetworkError {
    NetworkError::io("run WireGuard in the network companion")(source)
}

/// Starts the device unless it runs on `port`, and returns its settings. Adds a start to `count`.
pub(super) fn observe(
    host: &Host,
    companion: &mut Companion,
    transit: &Transit,
    port: u16,
    count: &mut usize,
) -> Result<Settings> {
    companion.notice_end();
    companion
        .ensure(&host.namespace)
        .map_err(NetworkError::io("start the network companion"))?;
    if let Some(inherited) = companion.inherited_tunnel.take() {
        companion.open_tunnel(inherited).map_err(unreachable)?;
    }

    if let Some(running) = companion.read_tunnel().map_err(unreachable)?
        && running.port == port
    {
        return Ok(running.settings);
    }

    companion.close_tunnel();
    let descriptors = open_descriptors(host, transit, port)?;
    companion.open_tunnel(descriptors).map_err(unreachable)?;
    *count += 1;
    Ok(Settings::default())
}

fn open_descriptors(host: &Host, transit: &Transit, port: u16) -> Result<[OwnedFd; 2]> {
    let socket = match host.enter(|| datagram::open_for_batches(port))? {
        Err(error) if error.kind() == ErrorKind::AddrInUse => return Err(port_in_use(port)),
        other => other.map_err(NetworkError::io(format!("open UDP port {port}")))?,
    };

    let attach = || Tun::attach(DEVICE, HEADER_BYTES as u8);
    let tun = transit.namespace.enter(attach).flatten();
    let what = "open /dev/net/tun, which encrypted networks need without the kernel's WireGuard";
    Ok([tun.map_err(NetworkError::io(what))?, socket])
}

pub(super) fn change(companion: &mut Companion, mtu: u32, changes: Vec<Change>) -> Result<()> {
    companion.change_tunnel(mtu, changes).map_err(unreachable)
}
