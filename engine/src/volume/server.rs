//! Finds the server of a network file system, and a version of the protocol that it speaks.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

use rustix::io::Errno;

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

/// Calls `mount` with the options, and then with later versions of NFS 4 if the options leave that open. The kernel
/// reads 4 as 4.0, which newer kernels and servers may lack.
pub(super) fn with_any_version(
    kind: &str,
    options: &str,
    mut mount: impl FnMut(&str) -> io::Result<()>,
) -> io::Result<()> {
    let value = |names: &[&str]| {
        let mut pairs = options
            .rsplit(',')
            .filter_map(|option| option.split_once('='));
        pairs.find_map(|(name, value)| names.contains(&name).then_some(value))
    };
    let is_open = matches!(
        (kind, value(&["vers", "nfsvers"])),
        ("nfs" | "nfs4", Some("4")) | ("nfs4", None)
    ) && value(&["minorversion"]).is_none();
    let mut result = mount(options);
    for version in ["4.2", "4.1"] {
        let errno = result.as_ref().err().and_then(Errno::from_io_error);
        if is_open && errno == Some(Errno::PROTONOSUPPORT) {
            result = mount(&format!("{options},vers={version}"));
        }
    }
    result
}

/// Returns the first IPv4 address, or else the first address. Exports of NFS are often limited to IPv4.
pub(super) fn preferred(found: impl Iterator<Item = SocketAddr>) -> Option<IpAddr> {
    let found: Vec<_> = found.map(|address| address.ip()).collect();
    let first = found.iter().find(|address| address.is_ipv4());
    first.or(found.first()).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_open_version_of_nfs_is_raised() {
        for (kind, options, works) in [
            ("nfs", "vers=4", true),
            ("nfs", "rw,nfsvers=4,soft", true),
            ("nfs4", "rw", true),
            ("nfs", "rw", false),
            ("nfs4", "vers=4.0", false),
            ("nfs", "vers=4,minorversion=0", false),
            ("cifs", "vers=4", false),
        ] {
            let only_4_1 = |options: &str| match options.ends_with(",vers=4.1") {
                true => Ok(()),
                false => Err(Errno::PROTONOSUPPORT.into()),
            };
            assert_eq!(
                with_any_version(kind, options, only_4_1).is_ok(),
                works,
                "{kind} {options}"
            );
        }
    }
}
