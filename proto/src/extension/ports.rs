//! Settings of a service's published ports.

use crate::spec::{PortConfig, PortScope, Protocol, PublishMode, ServiceSpec};

pub const CLIENT_ADDRESS: &str = "shoal.client-address";
pub const PUBLISH_ON: &str = "shoal.publish-on";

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
                let found = all.find(|one| one.as_str().eq_ignore_ascii_case(name));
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

    fn selects(self, port: &PortConfig) -> bool {
        self.published == port.published && self.protocol.is_none_or(|one| one == port.protocol)
    }
}

pub(super) fn set_client_address(spec: &mut ServiceSpec, text: &str) -> Option<()> {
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

/// An entry without a port applies to the ports that no entry names. An entry for a port that the service does
/// not publish is invalid, because a mistyped number would leave the intended port open everywhere.
pub(super) fn set_publish_on(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let ports = &mut spec.endpoint.ports;
    ports.iter_mut().for_each(|port| port.scopes.clear());

    let mut general = Vec::new();
    for entry in text.split(',') {
        let Some((selector, scope)) = entry.split_once('=') else {
            add(&mut general, PortScope::parse(entry.trim())?)?;
            continue;
        };
        let selector = Selector::parse(selector.trim())?;
        let scope = PortScope::parse(scope.trim())?;
        let mut selected = ports
            .iter_mut()
            .filter(|port| selector.selects(port))
            .peekable();
        selected.peek()?;
        for port in selected {
            add(&mut port.scopes, scope.clone())?;
        }
    }

    for port in ports.iter_mut().filter(|port| port.scopes.is_empty()) {
        port.scopes.clone_from(&general);
    }
    Some(())
}

/// Keeps the list sorted, so that another order of the entries replaces no task.
fn add(scopes: &mut Vec<PortScope>, scope: PortScope) -> Option<()> {
    if let Err(position) = scopes.binary_search(&scope) {
        scopes.insert(position, scope);
    }
    (scopes.len() <= MAX_SCOPES).then_some(())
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
