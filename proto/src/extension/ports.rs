//! Settings of a service's published ports.

use std::collections::BTreeSet;

use super::row::{Allowed, Extension, Flag, Group};
use crate::spec::{PortConfig, PortScope, Protocol, PublishMode, ServiceSpec};

pub const CLIENT_ADDRESS: &str = "shoal.client-address";
pub const PUBLISH_ON: &str = "shoal.publish-on";

pub(super) const GROUP: Group<ServiceSpec> = Group {
    heading: "Networks",
    rows: &[
        Extension {
            label: CLIENT_ADDRESS,
            help: "Show tasks the addresses of their clients through the routing mesh",
            flag: Flag::Choice("MODE", &["keep", "hide"]),
            values: "keep or hide",
            default: "hide",
            example: "keep",
            is_secret: false,
            deployer: Allowed::Any,
            set: set_client_address,
            reset: |spec| ports_of(spec).for_each(|port| port.keeps_client_address = false),
        },
        Extension {
            label: PUBLISH_ON,
            help: "Open published ports only on a subnet or interface of the nodes (e.g., eth1 \
                or 8080=10.1.0.0/16; an empty SCOPE removes the entry)",
            flag: Flag::Commas("[PORT=]SCOPE"),
            values: "a list of [PORT=]SUBNET or [PORT=]INTERFACE, where PORT is a published port \
                of the service",
            default: "all addresses",
            example: "eth1",
            is_secret: false,
            deployer: Allowed::Any,
            set: set_publish_on,
            reset: |spec| ports_of(spec).for_each(|port| port.scopes.clear()),
        },
    ],
};

/// Largest number of subnets and interfaces of one port. Each task stores them.
const MAX_SCOPES: usize = 16;

/// A published port, such as `53/udp`. Without a protocol, it means all protocols.
#[derive(Debug, Clone, Copy)]
struct Selector {
    published: u16,
    protocol: Option<Protocol>,
}

impl Selector {
    fn parse(text: &str) -> Option<Self> {
        let (number, protocol) = match text.split_once('/') {
            Some((number, name)) => {
                let mut all = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp].into_iter();
                let found = all.find(|one| one.into_str().eq_ignore_ascii_case(name));
                (number, Some(found?))
            }
            None => (text, None),
        };
        let published = number.parse().ok().filter(|number| *number != 0)?;
        Some(Self {
            published,
            protocol,
        })
    }

    fn selects(self, published: u16, protocol: &str) -> bool {
        self.published == published && self.protocol.is_none_or(|one| one.into_str() == protocol)
    }
}

/// In a list of lifted guards, this word names all ports.
pub const ALL_PORTS: &str = "*";

/// Returns whether two ports of specs take the same connections. Only its target tells a port without a number.
pub fn is_same_port(one: &PortConfig, other: &PortConfig) -> bool {
    (one.protocol, one.published) == (other.protocol, other.published)
        && (one.published != 0 || one.target == other.target)
}

/// Returns whether a word such as `53/udp` names a port.
pub fn names_port(word: &str, port: &PortConfig) -> bool {
    let selects = |one: Selector| one.selects(port.published, port.protocol.into_str());
    word == ALL_PORTS || Selector::parse(word).is_some_and(selects)
}

/// Returns the words for the ports whose entries a value of the flag removes.
pub fn lifted_ports(given: &str) -> impl Iterator<Item = &str> {
    let entries = given.split(',').map(split);
    entries
        .filter(|(_, scope)| scope.is_empty())
        .map(|(selector, _)| match selector {
            "" => ALL_PORTS,
            port => port,
        })
}

fn split(entry: &str) -> (&str, &str) {
    let (selector, scope) = entry.split_once('=').unwrap_or(("", entry));
    (selector.trim(), scope.trim())
}

fn ports_of(spec: &mut ServiceSpec) -> impl Iterator<Item = &mut PortConfig> {
    spec.endpoint.ports.iter_mut()
}

fn set_client_address(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let keeps = match text.to_ascii_lowercase().as_str() {
        "keep" => true,
        "hide" => false,
        _ => return None,
    };
    for port in &mut spec.endpoint.ports {
        port.keeps_client_address = keeps && port.mode == PublishMode::Ingress;
    }
    Some(())
}

/// The value of [`PUBLISH_ON`]. An entry without a port applies to the ports that no entry names.
#[derive(Debug, Default)]
pub struct PublishOn(Vec<(Option<Selector>, PortScope)>);

impl PublishOn {
    pub fn parse(text: &str) -> Option<Self> {
        let entry = |entry: &str| match entry.split_once('=') {
            Some((selector, scope)) => Some((
                Some(Selector::parse(selector.trim())?),
                PortScope::parse(scope.trim())?,
            )),
            None => Some((None, PortScope::parse(entry.trim())?)),
        };
        text.split(',').map(entry).collect::<Option<_>>().map(Self)
    }

    /// Returns the scopes of a published port. They are sorted, so that another order of the entries replaces no task.
    pub fn scopes(&self, published: u16, protocol: &str) -> Vec<PortScope> {
        let selects = |selector: &Option<Selector>| {
            selector.is_some_and(|one| one.selects(published, protocol))
        };
        let is_named = self.0.iter().any(|(selector, _)| selects(selector));
        let applying = self
            .0
            .iter()
            .filter(|(selector, _)| selects(selector) || !is_named && selector.is_none());
        let scopes = BTreeSet::from_iter(applying.map(|(_, scope)| scope.clone()));
        scopes.into_iter().collect()
    }
}

/// An entry for a port that the service does not publish is invalid, because a mistyped number would leave the
/// intended port open everywhere.
fn set_publish_on(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let entries = PublishOn::parse(text)?;
    let ports = &mut spec.endpoint.ports;
    for port in ports.iter_mut() {
        port.scopes = entries.scopes(port.published, port.protocol.into_str());
    }

    let is_published = |selector: Selector| {
        ports
            .iter()
            .any(|port| selector.selects(port.published, port.protocol.into_str()))
    };
    let mut selectors = entries.0.iter().filter_map(|(selector, _)| *selector);
    (selectors.all(is_published) && ports.iter().all(|port| port.scopes.len() <= MAX_SCOPES))
        .then_some(())
}

/// Returns the value of the label after a user has given further entries. They replace the entries for their ports,
/// or the general ones, so that no other port opens. An entry without a scope only removes.
pub fn merge_publish_on(present: &str, given: &str) -> String {
    let is_replaced = |entry: &&str| {
        let (own, _) = split(entry);
        let number = own.split('/').next();
        let mut selectors = given.split(',').map(|new| split(new).0);
        selectors.any(|new| new.eq_ignore_ascii_case(own) || Some(new) == number)
    };
    let kept = present.split(',').filter(|entry| !is_replaced(entry));
    let entries = kept
        .chain(given.split(','))
        .filter(|entry| !split(entry).1.is_empty());
    Vec::from_iter(entries).join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::extension::Extended;

    fn ports(label: &str, value: &str) -> Option<Vec<PortConfig>> {
        let port = |published, protocol, mode| PortConfig {
            published,
            protocol,
            mode,
            ..PortConfig::default()
        };
        let mut spec = ServiceSpec::default();
        spec.labels.insert(label.to_owned(), value.to_owned());
        spec.endpoint.ports = vec![
            port(53, Protocol::Tcp, PublishMode::Ingress),
            port(53, Protocol::Udp, PublishMode::Ingress),
            port(80, Protocol::Tcp, PublishMode::Host),
        ];
        Some(spec.with_extensions().ok()?.endpoint.ports)
    }

    fn scopes(value: &str) -> Option<Vec<String>> {
        let text = |port: &PortConfig| {
            Vec::from_iter(port.scopes.iter().map(PortScope::to_string)).join(" ")
        };
        Some(ports(PUBLISH_ON, value)?.iter().map(text).collect())
    }

    #[test]
    fn only_ports_of_the_mesh_keep_the_address() {
        let keeps = ports(CLIENT_ADDRESS, "Keep").unwrap();
        let keeps = keeps.iter().map(|port| port.keeps_client_address);
        assert_eq!(Vec::from_iter(keeps), [true, true, false]);
        assert_eq!(ports(CLIENT_ADDRESS, "yes"), None);
    }

    #[test]
    fn an_entry_for_a_port_wins_over_a_general_one() {
        assert_eq!(scopes("eth1").unwrap(), ["eth1"; 3]);
        assert_eq!(
            scopes("53=10.1.2.3/16").unwrap(),
            ["10.1.0.0/16", "10.1.0.0/16", ""]
        );
        assert_eq!(
            scopes("wg0, 53/UDP = ::1, 53/udp=127.0.0.1").unwrap(),
            ["wg0", "127.0.0.1 ::1", "wg0"]
        );
    }

    #[test]
    fn further_entries_open_no_other_port() {
        for (given, expected) in [
            ("80=eth0", "wg0,53/tcp=lo,53/udp=lo,80=eth0"),
            ("53/udp=eth0", "wg0,53/tcp=lo,53/udp=eth0"),
            ("53=", "wg0"),
            ("eth0,eth1", "53/tcp=lo,53/udp=lo,eth0,eth1"),
            ("", "53/tcp=lo,53/udp=lo"),
        ] {
            assert_eq!(merge_publish_on("wg0,53/tcp=lo,53/udp=lo", given), expected);
        }
        assert_eq!(merge_publish_on("", "eth0"), "eth0");
        assert_eq!(
            Vec::from_iter(lifted_ports("53=,80=lo,")),
            ["53", ALL_PORTS]
        );
    }

    #[test]
    fn mistakes_are_refused() {
        let many = Vec::from_iter((0..=MAX_SCOPES).map(|number| format!("eth{number}"))).join(",");
        let bad = [
            "",
            "eth0,",
            "81=eth0",
            "80/udp=eth0",
            "80=",
            "10.0.0.256",
            "10.0.0.0/33",
            "8080",
            "0.0.0.0",
            "a b",
            &many,
        ];
        for value in bad {
            assert_eq!(scopes(value), None, "{value}");
        }
    }
}
