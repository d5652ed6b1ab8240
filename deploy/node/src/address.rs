//! Parses the addresses of the cluster port. Users give an IP address or the name of a network
//! interface, optionally with a port. If the host loses such an address, [`Source::successor`] finds
//! the one that took its place.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

use nix::ifaddrs::getifaddrs;
use serde::{Deserialize, Serialize};
use shoal_proto::error::Failure;

/// Default port of the cluster, the same as in Docker Swarm.
pub(crate) const DEFAULT_PORT: u16 = 2377;

/// The kernel's list of IPv6 addresses. Unlike `getifaddrs`, it has their flags.
const IPV6_LIST: &str = "/proc/thread-self/net/if_inet6";
/// Flags of IPv6 addresses that change daily (temporary), or are not usable (duplicate, tentative).
const UNSUITABLE: u32 = 0x01 | 0x08 | 0x40;

/// Addresses of this host by interface name, without temporary and link-local IPv6 addresses. Interfaces
/// without an address have an empty list.
pub type Interfaces = BTreeMap<String, Vec<IpAddr>>;

/// Reads the addresses of this host from the kernel.
pub fn interfaces() -> Result<Interfaces, Failure> {
    let mut interfaces = Interfaces::new();
    for entry in getifaddrs().map_err(|error| Failure::internal(&error))? {
        let addr = entry
            .address
            .and_then(|address| address.as_sockaddr_in().map(|addr| IpAddr::V4(addr.ip())));
        interfaces
            .entry(entry.interface_name)
            .or_default()
            .extend(addr);
    }

    let listed = match std::fs::read(IPV6_LIST) {
        // The kernel has no IPv6.
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        other => other.map_err(|error| Failure::internal(&error))?,
    };
    for (name, addr) in String::from_utf8_lossy(&listed)
        .lines()
        .filter_map(lasting_ipv6)
    {
        interfaces
            .entry(name.to_owned())
            .or_default()
            .push(addr.into());
    }
    Ok(interfaces)
}

/// Returns the interface and the address in a line of [`IPV6_LIST`], if a node can use the address.
fn lasting_ipv6(line: &str) -> Option<(&str, Ipv6Addr)> {
    let words: Vec<_> = line.split_whitespace().collect();
    let [addr, _index, _prefix_len, _scope, flags, name] = words[..] else {
        return None;
    };
    let addr = Ipv6Addr::from(u128::from_str_radix(addr, 16).ok()?);
    let flags = u32::from_str_radix(flags, 16).ok()?;
    (flags & UNSUITABLE == 0 && !addr.is_unicast_link_local()).then_some((name, addr))
}

/// Returns the host's lasting address in the subnet of a temporary IPv6 address. Other addresses stay.
pub(crate) fn lasting(addr: IpAddr, interfaces: &Interfaces) -> IpAddr {
    let prefix = |addr: &IpAddr| match addr {
        IpAddr::V4(_) => None,
        IpAddr::V6(addr) => Some(addr.to_bits() >> 64),
    };
    if addr.is_ipv4() || holder(addr, interfaces).is_some() {
        return addr;
    }
    let mut all = interfaces.values().flatten();
    *all.find(|one| prefix(one) == prefix(&addr))
        .unwrap_or(&addr)
}

/// Returns the host and the port of `host[:port]`. An IPv6 address needs brackets only before a port.
fn parts(text: &str) -> (&str, Option<&str>) {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if host.ends_with(']') || !host.contains(':') => (host, Some(port)),
        _ => (text, None),
    };
    let inner = host
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    (inner.unwrap_or(host), port)
}

/// Splits `host[:port]`. Fails if the port is not a number from 1 to 65535.
fn split(text: &str, default_port: u16) -> Result<(&str, u16), Failure> {
    match parts(text) {
        (host, None) => Ok((host, default_port)),
        (host, Some(port)) => match port.parse() {
            Ok(port) if port != 0 => Ok((host, port)),
            _ => Err(Failure::invalid(format!(
                "invalid port {port:?} in address {text:?}"
            ))),
        },
    }
}

/// Parses an IP address or the name of an interface. The interface must have exactly one IPv4
/// address, or else exactly one IPv6 address, which is then returned.
fn host(host: &str, interfaces: &Interfaces, option: &str) -> Result<IpAddr, Failure> {
    match host.parse() {
        Ok(IpAddr::V6(addr)) if addr.is_unicast_link_local() => {
            return Err(Failure::invalid(format!(
                "{option} {addr} is a link-local address: name a global or unique local one"
            )));
        }
        Ok(addr) => return Ok(addr.to_canonical()),
        Err(_) => {}
    }
    let Some(addrs) = interfaces.get(host) else {
        return Err(Failure::invalid(format!(
            "{option} {host:?} is neither an IP address nor a network interface of this host"
        )));
    };

    let has_ipv4 = addrs.iter().any(IpAddr::is_ipv4);
    let family = if has_ipv4 { "IPv4" } else { "IPv6" };
    let mut addrs = addrs.iter().filter(|addr| addr.is_ipv4() == has_ipv4);
    match (addrs.next(), addrs.next()) {
        (Some(addr), None) => Ok(*addr),
        (None, _) => Err(Failure::invalid(format!(
            "interface {host} has no suitable IP address: name another one, or an address, with {option}"
        ))),
        (Some(first), Some(second)) => Err(Failure::invalid(format!(
            "interface {host} has more than one {family} address ({first} and {second}): name one of \
             them with {option}"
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
/// addresses of container bridges do not count, and IPv6 counts only on a host without IPv4.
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
    let mut all: Vec<(&String, &IpAddr)> = outward
        .flat_map(|(name, addrs)| addrs.iter().map(move |addr| (name, addr)))
        .filter(|(_, addr)| !addr.is_loopback())
        .collect();
    let has_ipv4 = all.iter().any(|(_, addr)| addr.is_ipv4());
    all.retain(|(_, addr)| addr.is_ipv4() == has_ipv4);
    match all.as_slice() {
        [(_, addr)] => Ok(SocketAddr::new(**addr, port)),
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
        let (option, _) = parts(option);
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

        // The other nodes could not follow into the other address family.
        let mut interfaces = interfaces.clone();
        for addrs in interfaces.values_mut() {
            addrs.retain(|one| one.is_ipv4() == addr.is_ipv4());
        }
        let interfaces = &interfaces;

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
            Some([only]) => Ok(Some(*only)),
            Some([]) if !elsewhere => Err(Failure::unavailable(format!(
                "interface {} has no suitable IP address at present",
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
    let has = |(_, addrs): &(&String, &Vec<IpAddr>)| addrs.contains(&addr);
    interfaces.iter().find(has).map(|(name, _)| name.as_str())
}

/// Returns whether this host may still have the address. This is cheaper than a list of the
/// interfaces, of which a host with many containers has thousands.
pub fn is_here(addr: IpAddr) -> bool {
    let bound = UdpSocket::bind((addr, 0));
    !bound.is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

/// Returns the address at which this host reaches its own port, without the network.
pub(crate) fn local(listen: SocketAddr) -> SocketAddr {
    let ip = match listen.ip() {
        // A socket for all IPv6 addresses accepts IPv4, too.
        addr if addr.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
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

/// Fails for a foreign IPv6 address: overlay traffic passes NAT only with IPv4.
pub(crate) fn check_data_path(addr: IpAddr, interfaces: &Interfaces) -> Result<(), Failure> {
    if addr.is_ipv6() && holder(addr, interfaces).is_none() {
        return Err(Failure::invalid(format!(
            "{addr} is not a lasting address of this host, and overlay traffic does not pass NAT with \
             IPv6: name an address of this host with --data-path-addr"
        )));
    }
    Ok(())
}

/// Parses the address of a manager to join. The default port is 2377.
pub(crate) fn remote(text: &str) -> Result<String, Failure> {
    let (name, port) = split(text, DEFAULT_PORT)?;
    if let Ok(addr) = name.parse() {
        return Ok(SocketAddr::new(addr, port).to_string());
    }
    if name.is_empty() || name.contains([':', '[', ']']) {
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
        let mut found = Err(ErrorKind::NotFound.into());
        // A name with addresses of both families leads to IPv4, as long as that has a route.
        let mut addrs: Vec<_> = remote.to_socket_addrs()?.collect();
        addrs.sort_by_key(SocketAddr::is_ipv6);
        for addr in addrs {
            found = found.or_else(|_: std::io::Error| source_for(addr));
        }
        found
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

/// Returns the address that a daemon on this host would advertise with `--advertise-addr text`, if it joined these
/// managers. Without managers, it founds a cluster.
pub fn foresee(text: &str, managers: &[String]) -> Result<IpAddr, Failure> {
    let interfaces = interfaces()?;
    if text.is_empty()
        && let Some(source) = toward(managers)?
    {
        return Ok(lasting(source, &interfaces));
    }
    Ok(advertise(text, DEFAULT_PORT, &interfaces)?.ip())
}

fn source_for(remote: SocketAddr) -> std::io::Result<IpAddr> {
    let any: IpAddr = match remote {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(remote)?;
    Ok(socket.local_addr()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn two() -> Interfaces {
        Interfaces::from([
            ("eth0".to_owned(), vec![IpAddr::from([10, 0, 0, 1])]),
            ("eth2".to_owned(), vec![]),
            ("lo".to_owned(), vec![Ipv4Addr::LOCALHOST.into()]),
            (
                "eth1".to_owned(),
                vec![IpAddr::from([10, 0, 1, 1]), IpAddr::from([10, 0, 1, 2])],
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

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn eth0(addrs: &str) -> Interfaces {
        [("eth0".to_owned(), addrs.split(' ').map(ip).collect())].into()
    }

    #[test]
    fn ipv6_is_used_if_it_is_named_or_the_host_has_nothing_else() {
        for (text, addrs, expected) in [
            ("fd00::1", "10.0.0.1", "[fd00::1]:2377"),
            ("[fd00::1]", "10.0.0.1", "[fd00::1]:2377"),
            ("[fd00::1]:99", "10.0.0.1", "[fd00::1]:99"),
            ("", "fd00::1 ::1 127.0.0.1", "[fd00::1]:2377"),
            ("", "fd00::1 10.0.0.1", "10.0.0.1:2377"),
            ("eth0", "fd00::1 10.0.0.1", "10.0.0.1:2377"),
            ("eth0:99", "fd00::1", "[fd00::1]:99"),
            ("eth0", "fd00::1 fd00::2", "more than one IPv6 address"),
            ("fe80::1", "fd00::1", "link-local"),
            ("[fd00::1]:0", "fd00::1", "invalid port"),
        ] {
            let found = advertise(text, 2377, &eth0(addrs));
            let found = found.map_or_else(|failure| failure.message, |addr| addr.to_string());
            assert!(found.contains(expected), "{text} on {addrs}: {found}");
        }
        assert_eq!(remote("fd00:0::1"), Ok("[fd00::1]:2377".to_owned()));
        assert!(remote("[fd00::1:2377").is_err());
    }

    #[test]
    fn temporary_and_link_local_addresses_are_not_used() {
        let line = |addr: &str, flags: &str| format!("{addr:0<31}1 02 40 00 {flags}     eth0");
        let expected = ("eth0", "fd00::1".parse().unwrap());
        assert_eq!(lasting_ipv6(&line("fd00", "80")), Some(expected));
        assert_eq!(lasting_ipv6(&line("fd00", "01")), None);
        assert_eq!(lasting_ipv6(&line("fe80", "80")), None);
        assert_eq!(
            lasting(ip("fd00::abc"), &eth0("fd01::1 fd00::1")),
            ip("fd00::1")
        );
    }

    #[test]
    fn a_lost_address_is_replaced_within_its_family() {
        let source = Source::new("[fd00::1]:2377", ip("fd00::1"), &eth0("fd00::1"));
        assert!(source.names(ip("fd00::1")));
        let successor = |addrs| source.successor(ip("fd00::1"), &eth0(addrs), true);
        assert_eq!(successor("10.0.0.1 fd00::2"), Ok(Some(ip("fd00::2"))));
        assert!(successor("10.0.0.1").is_err());
    }

    fn host_with(addrs: &[(&str, [u8; 4])]) -> Interfaces {
        let mut interfaces = Interfaces::new();
        for (name, addr) in addrs {
            let of_name = interfaces.entry((*name).to_owned()).or_default();
            of_name.push(IpAddr::from(*addr));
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
            ("eth2", "no suitable IP address"),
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
            Interfaces::from([("eth0".to_owned(), vec![IpAddr::from([10, 0, 0, 1])])]);
        interfaces.insert("lo".to_owned(), vec![Ipv4Addr::LOCALHOST.into()]);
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
                vec![IpAddr::from([172, 17, u8::try_from(number).unwrap(), 1])],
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
        interfaces.insert("br-lan".to_owned(), vec![IpAddr::from([10, 0, 9, 1])]);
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
