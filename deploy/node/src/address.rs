//! Parses the addresses of the cluster port. Users give an IP address or the name of a network
//! interface, optionally with a port. If the host loses such an address, [`Source::successor`] finds
//! the one that took its place.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use nix::ifaddrs::getifaddrs;
use serde::{Deserialize, Serialize};
use shoal_proto::error::Failure;

/// Default port of the cluster, the same as in Docker Swarm.
pub(crate) const DEFAULT_PORT: u16 = 2377;

/// IPv4 addresses of this host by interface name. Interfaces without one have an empty list.
pub type Interfaces = BTreeMap<String, Vec<Ipv4Addr>>;

/// Reads the IPv4 addresses of this host from the kernel.
pub fn interfaces() -> Result<Interfaces, Failure> {
    let mut interfaces = Interfaces::new();
    for entry in getifaddrs().map_err(|error| Failure::internal(&error))? {
        let addr = entry
            .address
            .and_then(|address| address.as_sockaddr_in().map(|addr| addr.ip()));
        interfaces
            .entry(entry.interface_name)
            .or_default()
            .extend(addr);
    }
    Ok(interfaces)
}

/// Splits `host[:port]`. Fails if the port is not a number from 1 to 65535.
fn split(text: &str, default_port: u16) -> Result<(&str, u16), Failure> {
    match text.rsplit_once(':') {
        None => Ok((text, default_port)),
        Some((host, port)) => match port.parse() {
            Ok(port) if port != 0 => Ok((host, port)),
            _ => Err(Failure::invalid(format!(
                "invalid port {port:?} in address {text:?}"
            ))),
        },
    }
}

/// Parses an IP address or the name of an interface. The interface must have exactly one IPv4
/// address, which is then returned.
fn host(host: &str, interfaces: &Interfaces, option: &str) -> Result<IpAddr, Failure> {
    if let Ok(addr) = host.parse() {
        return Ok(addr);
    }
    match interfaces.get(host).map(Vec::as_slice) {
        Some([addr]) => Ok((*addr).into()),
        Some([]) => Err(Failure::invalid(format!(
            "interface {host} has no IPv4 address: name another one, or an address, with {option}"
        ))),
        Some([first, second, ..]) => Err(Failure::invalid(format!(
            "interface {host} has more than one IPv4 address ({first} and {second}): name one of \
             them with {option}"
        ))),
        None => Err(Failure::invalid(format!(
            "{option} {host:?} is neither an IP address nor a network interface of this host"
        ))),
    }
}

/// Parses `--listen-addr`. The default is port 2377 on all addresses.
pub(crate) fn listen(text: &str, interfaces: &Interfaces) -> Result<SocketAddr, Failure> {
    if text.is_empty() {
        return Ok(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), DEFAULT_PORT));
    }
    let (name, port) = split(text, DEFAULT_PORT)?;
    Ok(SocketAddr::new(
        host(name, interfaces, "--listen-addr")?,
        port,
    ))
}

/// Returns whether the interface is a bridge that Docker or Shoal created for containers, or the link to the
/// routing mesh. Other hosts cannot reach this node at the address of such an interface.
fn leads_to_containers(interface: &str) -> bool {
    let named = |prefix: &str, digits: usize| {
        let rest = interface.strip_prefix(prefix);
        rest.is_some_and(|rest| {
            rest.len() == digits && rest.bytes().all(|byte| byte.is_ascii_hexdigit())
        })
    };
    matches!(interface, "docker0" | "docker_gwbridge" | "shoal0" | "shoal_gwbridge" | "shoal_ingress")
        || named("br-", 12)
        // Prefixes of the links that a daemon creates if several daemons run on the host.
        || named("sh_", 8)
        || named("gw_", 8)
        || named("ing_", 8)
}

/// Parses `--advertise-addr`. The default is this host's only address. Loopback addresses and the
/// addresses of container bridges do not count.
pub(crate) fn advertise(
    text: &str,
    port: u16,
    interfaces: &Interfaces,
) -> Result<SocketAddr, Failure> {
    if !text.is_empty() {
        let (name, port) = split(text, port)?;
        let addr = host(name, interfaces, "--advertise-addr")?;
        if addr.is_unspecified() {
            return Err(Failure::invalid(
                "advertise address must be a non-zero IP address or network interface",
            ));
        }
        return Ok(SocketAddr::new(addr, port));
    }
    let outward = interfaces
        .iter()
        .filter(|(name, _)| !leads_to_containers(name));
    let all: Vec<(&String, &Ipv4Addr)> = outward
        .flat_map(|(name, addrs)| addrs.iter().map(move |addr| (name, addr)))
        .filter(|(_, addr)| !addr.is_loopback())
        .collect();
    match all.as_slice() {
        [(_, addr)] => Ok(SocketAddr::new((**addr).into(), port)),
        [] => Err(Failure::invalid(
            "could not find the system's IP address - specify one with --advertise-addr",
        )),
        several => {
            let list: Vec<String> = several
                .iter()
                .map(|(name, addr)| format!("{addr} on {name}"))
                .collect();
            Err(Failure::invalid(format!(
                "could not choose an IP address to advertise since this system has multiple \
                 addresses ({}) - specify one with --advertise-addr",
                list.join(", ")
            )))
        }
    }
}

/// The origin of one of the node's addresses. It tells how the address changes with the host.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Source {
    /// The address or interface that the operator named; empty if the daemon chose the address.
    option: String,
    /// The interface that had the address; empty if no interface had it, for example because a router
    /// translates it. Such an address never changes.
    interface: String,
}

impl Source {
    /// Describes `addr`, which was chosen by `option`.
    pub(crate) fn new(option: &str, addr: IpAddr, interfaces: &Interfaces) -> Self {
        let option = option.rsplit_once(':').map_or(option, |(host, _)| host);
        Self {
            option: option.to_owned(),
            interface: holder(addr, interfaces).unwrap_or_default().to_owned(),
        }
    }

    /// Returns the same origin for an address that may be on another interface now.
    pub(crate) fn at(&self, addr: IpAddr, interfaces: &Interfaces) -> Self {
        let interface = match holder(addr, interfaces) {
            Some(interface) => interface.to_owned(),
            None => self.interface.clone(),
        };
        let option = self.option.clone();
        Self { option, interface }
    }

    /// Returns whether a router translates the address, so that the host itself does not have it.
    pub(crate) fn is_translated(&self) -> bool {
        self.interface.is_empty()
    }

    /// Returns whether the operator named this address itself, not its interface.
    pub(crate) fn names(&self, addr: IpAddr) -> bool {
        self.option.parse() == Ok(addr)
    }

    /// Returns the address that replaces `addr`, or `None` if `addr` is still right. What the operator
    /// named comes first whenever the host has it. While the interface may only be waiting for its next
    /// address, another interface counts only if `elsewhere` is true.
    ///
    /// # Errors
    /// Fails if the host has lost the address, and it is unclear which one to use instead.
    pub(crate) fn successor(
        &self,
        addr: IpAddr,
        interfaces: &Interfaces,
        elsewhere: bool,
    ) -> Result<Option<IpAddr>, Failure> {
        if self.is_translated() {
            return Ok(None);
        }
        if interfaces.contains_key(&self.option) {
            let present = host(&self.option, interfaces, "--advertise-addr")?;
            return Ok(Some(present).filter(|present| *present != addr));
        }
        let named = self.option.parse().ok();
        let mut preferred = named.into_iter().chain([addr]);
        if let Some(present) = preferred.find(|one| holder(*one, interfaces).is_some()) {
            return Ok(Some(present).filter(|present| *present != addr));
        }
        match interfaces.get(&self.interface).map(Vec::as_slice) {
            Some([only]) => Ok(Some((*only).into())),
            Some([]) if !elsewhere => Err(Failure::unavailable(format!(
                "interface {} has no IPv4 address at present",
                self.interface
            ))),
            // The interface of a VPN often appears after the daemon has started.
            None if !elsewhere && !self.option.is_empty() => Err(Failure::unavailable(format!(
                "interface {} does not exist at present",
                self.interface
            ))),
            _ => advertise("", 0, interfaces).map(|found| Some(found.ip())),
        }
    }
}

/// Returns the interface that has the address.
fn holder(addr: IpAddr, interfaces: &Interfaces) -> Option<&str> {
    let has = |(_, addrs): &(&String, &Vec<Ipv4Addr>)| addrs.iter().any(|one| *one == addr);
    interfaces.iter().find(has).map(|(name, _)| name.as_str())
}

/// Returns whether this host may still have the address. This is cheaper than a list of the
/// interfaces, of which a host with many containers has thousands.
pub fn is_here(addr: IpAddr) -> bool {
    let bound = UdpSocket::bind((addr, 0));
    !bound.is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable)
}

/// Returns the address at which this host reaches its own port, without the network.
pub(crate) fn local(listen: SocketAddr) -> SocketAddr {
    let ip = match listen.ip() {
        IpAddr::V4(addr) if addr.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(addr) if addr.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        addr => addr,
    };
    SocketAddr::new(ip, listen.port())
}

/// Parses `--data-path-addr`. The default is the advertised address.
pub(crate) fn data_path(
    text: &str,
    advertised: IpAddr,
    interfaces: &Interfaces,
) -> Result<IpAddr, Failure> {
    if text.is_empty() {
        return Ok(advertised);
    }

    let addr = host(text, interfaces, "--data-path-addr")?;
    if addr.is_unspecified() || addr.is_multicast() || addr == Ipv4Addr::BROADCAST {
        return Err(Failure::invalid(format!(
            "data path address must be a non-zero IP address or network interface: other nodes cannot \
             reach this one at --data-path-addr {addr}"
        )));
    }
    Ok(addr)
}

/// Parses the address of a manager to join. The default port is 2377.
pub(crate) fn remote(text: &str) -> Result<String, Failure> {
    let (name, port) = split(text, DEFAULT_PORT)?;
    if name.is_empty() {
        return Err(Failure::invalid(format!(
            "invalid manager address {text:?}"
        )));
    }
    Ok(format!("{name}:{port}"))
}

/// Returns the local address from which this host reaches the first reachable remote address. Sends
/// no packets.
///
/// # Errors
/// If there is no route to any remote address, returns the error for the first address.
pub(crate) fn toward(remotes: &[String]) -> Result<Option<IpAddr>, Failure> {
    let way = |remote: &String| {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.connect(remote)?;
        Ok(socket.local_addr()?.ip())
    };
    let mut first_refusal = None;
    for remote in remotes {
        match way(remote) {
            Ok(addr) => return Ok(Some(addr).filter(|addr| !addr.is_unspecified())),
            Err(error) => first_refusal = first_refusal.or(Some((remote, error))),
        }
    }
    first_refusal.map_or(Ok(None), |(remote, error): (_, std::io::Error)| {
        Err(Failure::unavailable(format!(
            "no route to the manager {remote}: {error}"
        )))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn two() -> Interfaces {
        Interfaces::from([
            ("eth0".to_owned(), vec![Ipv4Addr::new(10, 0, 0, 1)]),
            ("eth2".to_owned(), vec![]),
            ("lo".to_owned(), vec![Ipv4Addr::LOCALHOST]),
            (
                "eth1".to_owned(),
                vec![Ipv4Addr::new(10, 0, 1, 1), Ipv4Addr::new(10, 0, 1, 2)],
            ),
        ])
    }

    #[test]
    fn addresses_and_interfaces_are_understood() {
        assert_eq!(
            advertise("eth0", 2377, &two()).map(|a| a.to_string()),
            Ok("10.0.0.1:2377".to_owned())
        );
        assert_eq!(
            advertise("10.0.1.2:99", 2377, &two()).map(|a| a.to_string()),
            Ok("10.0.1.2:99".to_owned())
        );
        assert_eq!(
            advertise("lo", 2377, &two()).map(|a| a.to_string()),
            Ok("127.0.0.1:2377".to_owned())
        );
        assert_eq!(
            listen("lo:99", &two()).map(|a| a.to_string()),
            Ok("127.0.0.1:99".to_owned())
        );
        assert_eq!(
            listen("", &two()).map(|a| a.to_string()),
            Ok("0.0.0.0:2377".to_owned())
        );
        assert_eq!(remote("m1"), Ok("m1:2377".to_owned()));
    }

    fn host_with(addrs: &[(&str, [u8; 4])]) -> Interfaces {
        let mut interfaces = Interfaces::new();
        for (name, addr) in addrs {
            let of_name = interfaces.entry((*name).to_owned()).or_default();
            of_name.push(Ipv4Addr::from(*addr));
        }
        interfaces
    }

    #[test]
    fn a_lost_address_is_replaced_by_the_one_that_took_its_place() {
        let old: IpAddr = [10, 0, 0, 1].into();
        let before = host_with(&[("eth0", [10, 0, 0, 1]), ("lo", [127, 0, 0, 1])]);
        let chosen = Source::new("", old, &before);
        let fixed = Source::new("10.0.0.1:2377", old, &before);
        let named = Source::new("eth0", old, &before);
        assert!(fixed.names(old) && !chosen.names(old) && !named.names(old));
        let translated = Source::new("203.0.113.9", [203, 0, 113, 9].into(), &before);

        let same = host_with(&[("eth0", [10, 0, 0, 1]), ("eth1", [10, 0, 9, 1])]);
        let renewed = host_with(&[("eth0", [10, 0, 0, 2]), ("eth1", [10, 0, 9, 1])]);
        let other_link = host_with(&[("wlan0", [10, 0, 7, 1]), ("docker0", [172, 17, 0, 1])]);
        let unclear = host_with(&[("eth0", [10, 0, 0, 2]), ("eth0", [10, 0, 0, 3])]);
        for source in [&chosen, &fixed, &named] {
            assert_eq!(source.successor(old, &same, false), Ok(None));
            let new = Some(IpAddr::from([10, 0, 0, 2]));
            assert_eq!(source.successor(old, &renewed, false), Ok(new));
            let new = Some(IpAddr::from([10, 0, 7, 1]));
            assert_eq!(source.successor(old, &other_link, true), Ok(new));
            assert!(source.successor(old, &unclear, true).is_err());
            assert!(source.successor(old, &Interfaces::new(), true).is_err());
        }
        let moved_to_eth1 = host_with(&[("eth0", [10, 0, 0, 2]), ("eth1", [10, 0, 0, 1])]);
        assert_eq!(chosen.successor(old, &moved_to_eth1, false), Ok(None));
        let new = Some(IpAddr::from([10, 0, 0, 2]));
        assert_eq!(named.successor(old, &moved_to_eth1, false), Ok(new));

        let mut waiting = host_with(&[("eth1", [10, 0, 9, 1])]);
        waiting.insert("eth0".to_owned(), Vec::new());
        assert!(fixed.successor(old, &waiting, false).is_err());
        let new = Some(IpAddr::from([10, 0, 9, 1]));
        assert_eq!(fixed.successor(old, &waiting, true), Ok(new));
        assert!(named.successor(old, &waiting, true).is_err());

        assert_eq!(
            translated.successor([203, 0, 113, 9].into(), &renewed, true),
            Ok(None)
        );
    }

    #[test]
    fn a_node_waits_for_a_late_vpn_and_returns_to_it() {
        let (private, public): (IpAddr, IpAddr) = ([10, 8, 0, 2].into(), [192, 0, 2, 7].into());
        let without = host_with(&[("eth0", [192, 0, 2, 7])]);
        let with = host_with(&[("eth0", [192, 0, 2, 7]), ("wg0", [10, 8, 0, 2])]);
        for option in ["10.8.0.2", "wg0"] {
            let source = Source::new(option, private, &with);
            assert!(source.successor(private, &without, false).is_err());
            assert_eq!(source.successor(private, &without, true), Ok(Some(public)));
            let moved = source.at(public, &without);
            assert_eq!(moved.successor(public, &without, false), Ok(None));
            assert_eq!(moved.successor(public, &with, false), Ok(Some(private)));
        }
    }

    #[test]
    fn errors_explain_why_no_address_was_chosen() {
        for (text, expected) in [
            ("", "multiple addresses"),
            ("eth1", "more than one IPv4 address (10.0.1.1 and 10.0.1.2)"),
            ("eth2", "no IPv4 address"),
            ("eth9", "neither"),
            ("eth0:x", "port"),
            ("0.0.0.0", "non-zero"),
        ] {
            let failure = advertise(text, 2377, &two()).expect_err(text);
            assert!(
                failure.message.contains(expected),
                "{text:?}: {}",
                failure.message
            );
        }
        assert!(advertise("", 2377, &Interfaces::new()).is_err());
    }

    #[test]
    fn the_data_path_needs_the_address_of_one_host() {
        let parse = |text| data_path(text, Ipv4Addr::LOCALHOST.into(), &two());
        for text in ["0.0.0.0", "::", "224.0.0.1", "255.255.255.255"] {
            assert!(
                parse(text)
                    .unwrap_err()
                    .message
                    .contains("--data-path-addr")
            );
        }
        assert_eq!(parse("203.0.113.9"), Ok([203, 0, 113, 9].into()));
    }

    #[test]
    fn bridges_of_containers_are_not_advertised() {
        let mut interfaces =
            Interfaces::from([("eth0".to_owned(), vec![Ipv4Addr::new(10, 0, 0, 1)])]);
        interfaces.insert("lo".to_owned(), vec![Ipv4Addr::LOCALHOST]);
        for (number, name) in [
            "docker0",
            "docker_gwbridge",
            "br-0123456789ab",
            "shoal0",
            "shoal_gwbridge",
            "sh_72ca7e70",
            "gw_72ca7e70",
            "shoal_ingress",
            "ing_72ca7e70",
        ]
        .into_iter()
        .enumerate()
        {
            interfaces.insert(
                name.to_owned(),
                vec![Ipv4Addr::new(172, 17, u8::try_from(number).unwrap(), 1)],
            );
        }
        assert_eq!(
            advertise("", 2377, &interfaces).map(|a| a.to_string()),
            Ok("10.0.0.1:2377".to_owned())
        );
        assert_eq!(
            advertise("docker0", 1, &interfaces).map(|a| a.to_string()),
            Ok("172.17.0.1:1".to_owned())
        );
        interfaces.insert("br-lan".to_owned(), vec![Ipv4Addr::new(10, 0, 9, 1)]);
        assert!(advertise("", 2377, &interfaces).is_err());
    }

    #[test]
    fn errors_name_the_unreachable_manager() {
        // This address is never reachable. The test needs no name server, because it uses no host
        // name.
        let nowhere = "255.255.255.255:2377".to_owned();
        let failure = toward(std::slice::from_ref(&nowhere)).expect_err("no route");
        assert!(
            failure
                .message
                .starts_with("no route to the manager 255.255.255.255:2377: "),
            "{}",
            failure.message
        );
        let found = toward(&[nowhere, "127.0.0.1:2377".to_owned()]);
        assert_eq!(found, Ok(Some(IpAddr::from(Ipv4Addr::LOCALHOST))));
        assert_eq!(toward(&[]), Ok(None));
    }
}
