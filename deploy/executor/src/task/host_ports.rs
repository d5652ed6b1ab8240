//! Publishes a task's ports of host mode, and finds the numbers that they have got.

use std::net::IpAddr;

use shoal_engine::model::{CreateRequest, Empty, NetworkSettings, PortBinding};
use shoal_engine::network::NetworkController;
use shoal_proto::error::Failure;
use shoal_proto::extension::ports::PUBLISH_ON;
use shoal_proto::object::Task;
use shoal_proto::spec::{PortConfig, PortScope, PublishMode};

/// Returns the task's ports of host mode.
pub(crate) fn of(task: &Task) -> impl Iterator<Item = &PortConfig> {
    task.ports
        .iter()
        .filter(|port| port.mode == PublishMode::Host)
}

/// Adds a port to the request for a container. Without `host_ip`, it opens on all addresses.
pub(crate) fn publish(request: &mut CreateRequest, port: &PortConfig, host_ip: Option<IpAddr>) {
    let key = format!("{}/{}", port.target, port.protocol.into_str());
    let number = Some(port.published).filter(|number| *number != 0);
    let binding = PortBinding {
        host_ip: host_ip.map(|addr| addr.to_string()).unwrap_or_default(),
        host_port: number.map(|number| number.to_string()).unwrap_or_default(),
    };

    let exposed = request.config.exposed_ports.get_or_insert_default();
    exposed.insert(key.clone(), Empty {});
    let bindings = request.host_config.port_bindings.get_or_insert_default();
    bindings
        .entry(key)
        .or_default()
        .get_or_insert_default()
        .push(binding);
}

/// Adds the ports with scopes, on the addresses that the host has now. Fails if a port would be open nowhere, or
/// everywhere.
pub(crate) async fn publish_scoped(
    request: &mut CreateRequest,
    task: &Task,
    networks: &NetworkController,
) -> Result<(), Failure> {
    for port in of(task).filter(|port| !port.scopes.is_empty()) {
        if request.host_config.network_mode == "host" {
            return Err(Failure::invalid(format!(
                "{PUBLISH_ON} cannot limit a task on the network host: its program chooses the addresses"
            )));
        }

        let addresses = networks.host_addresses(port.scopes.clone()).await?;
        if addresses.is_empty() {
            let scopes = Vec::from_iter(port.scopes.iter().map(PortScope::to_string)).join(" or ");
            return Err(Failure::invalid(format!(
                "this node has no address in {scopes} ({PUBLISH_ON}): add a constraint for the nodes that have one"
            )));
        }
        for addr in addresses {
            publish(request, port, Some(addr));
        }
    }
    Ok(())
}

/// Returns the ports of host mode that are open, each with its number on the host.
pub(crate) fn published(wanted: &[PortConfig], actual: &NetworkSettings) -> Vec<PortConfig> {
    let wanted = wanted.iter().filter(|port| port.mode == PublishMode::Host);
    if actual.networks.contains_key("host") {
        return wanted.cloned().collect();
    }
    let mut open: Vec<PortConfig> = Vec::new();
    for port in wanted.clone() {
        let key = format!("{}/{}", port.target, port.protocol.into_str());
        let bindings = actual.ports.get(&key).into_iter().flatten().flatten();
        let mut numbers = bindings.filter_map(|binding| binding.host_port.parse().ok());
        // One port of the container can be published several times.
        let is_claimed = |number| {
            let has_it =
                |other: &PortConfig| (other.protocol, other.published) == (port.protocol, number);
            wanted.clone().any(has_it) || open.iter().any(has_it)
        };
        // A container that has only internal networks publishes nothing.
        let found = numbers.find(|number| match port.published {
            0 => !is_claimed(*number),
            fixed => *number == fixed,
        });
        open.extend(found.map(|published| PortConfig {
            published,
            ..port.clone()
        }));
    }
    open
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_publication_of_a_port_has_its_own_number() {
        let wanted = [0, 7081, 0, 7082].map(|published| PortConfig {
            target: 80,
            published,
            mode: PublishMode::Host,
            ..PortConfig::default()
        });
        let mut actual = NetworkSettings::default();
        assert_eq!(published(&wanted, &actual), []);

        let bindings = [7081, 7082, 40000, 40000, 40001].map(|number| PortBinding {
            host_port: number.to_string(),
            ..PortBinding::default()
        });
        actual
            .ports
            .insert("80/tcp".to_owned(), Some(bindings.into()));
        let numbers = published(&wanted, &actual)
            .into_iter()
            .map(|port| port.published);
        assert_eq!(Vec::from_iter(numbers), [40000, 7081, 40001, 7082]);
    }
}
