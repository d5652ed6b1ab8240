//! Finds the server of a network file system.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

/// Returns the options of a network file system with the address of its server, because the kernel resolves
/// no names. The name is in the option `addr`, or for CIFS in the device, as in `//server/share`.
pub(super) fn with_address(kind: &str, device: &str, options: &str) -> io::Result<String> {
    let is_cifs = matches!(kind, "cifs" | "smb3");
    if !is_cifs && !matches!(kind, "nfs" | "nfs4") {
        return Ok(options.to_owned());
    }
    let mut options: Vec<String> = options.split(',').map(str::to_owned).collect();
    let is_address = |option: &String| option.starts_with("addr=") || option.starts_with("ip=");
    if is_cifs
        && !options.iter().any(is_address)
        && let Some(server) = device.split(['/', '\\']).nth(2)
        && server.parse::<IpAddr>().is_err()
    {
        options.insert(0, format!("addr={server}"));
    }
    for option in &mut options {
        if let Some(host) = option.strip_prefix("addr=")
            && host.parse::<IpAddr>().is_err()
        {
            let address = preferred((host, 0).to_socket_addrs()?).ok_or(io::ErrorKind::NotFound)?;
            *option = format!("addr={address}");
        }
    }
    Ok(options.join(","))
}

/// Returns the first IPv4 address, or else the first address. Exports of NFS are often limited to IPv4.
pub(super) fn preferred(found: impl Iterator<Item = SocketAddr>) -> Option<IpAddr> {
    let found: Vec<_> = found.map(|address| address.ip()).collect();
    let first = found.iter().find(|address| address.is_ipv4());
    first.or(found.first()).copied()
}
