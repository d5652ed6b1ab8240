//! Finds the numbers under which a task's container publishes its ports of host mode.

use shoal_engine::model::NetworkSettings;
use shoal_proto::spec::{PortConfig, PublishMode};

/// Returns the ports of host mode that are open, each with its number on the host.
pub(super) fn published(wanted: &[PortConfig], actual: &NetworkSettings) -> Vec<PortConfig> {
    let wanted = wanted.iter().filter(|port| port.mode == PublishMode::Host);
    if actual.networks.contains_key("host") {
        return wanted.cloned().collect();
    }
    let mut open: Vec<PortConfig> = Vec::new();
    for port in wanted.clone() {
        let key = format!("{}/{}", port.target, port.protocol.as_str());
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
    use shoal_engine::model::PortBinding;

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
