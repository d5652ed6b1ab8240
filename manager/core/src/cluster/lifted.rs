//! Names the settings that a new spec takes from a service.
//!
//! A deployment sends all labels of a service, and so lifts the settings that were made by hand. Guards
//! stay, and `control/route_guards.rs` tells about them.

use shoal_proto::extension::Extended;
use shoal_proto::extension::ports::PUBLISH_ON;
use shoal_proto::level::Feature;
use shoal_proto::spec::ServiceSpec;

/// A longer value, such as a seccomp profile, would bury the warning.
const LONGEST_VALUE: usize = 200;

pub(crate) fn warnings(old: &ServiceSpec, new: &ServiceSpec, level: u32) -> Vec<String> {
    let mut warnings = Vec::new();
    for row in ServiceSpec::extensions() {
        let label = row.label;
        if label == PUBLISH_ON && Feature::Guards.is_in(level) {
            continue;
        }
        let Some(value) = old.labels.get(label).map(|value| row.quotable(value)) else {
            continue;
        };
        // This label may stay for some ports, and yet lose the entries of others.
        let opened = (label == PUBLISH_ON).then(|| opened_ports(old, new));
        let effect = match opened.filter(|ports| !ports.is_empty()) {
            Some(ports) => format!(", which opens {} on all addresses", ports.join(", ")),
            None if new.labels.contains_key(label) => continue,
            None => String::new(),
        };

        let value = if value.len() > LONGEST_VALUE {
            "…"
        } else {
            value
        };
        warnings.push(format!(
            "the setting {label}={} is lifted{effect}: to keep it, add it to the labels of the \
             service (deploy.labels in a stack file)",
            value.escape_debug()
        ));
    }
    warnings
}

/// Returns the ports that only `old` limits to some addresses.
fn opened_ports(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let mut opened = Vec::new();
    for port in new
        .endpoint
        .ports
        .iter()
        .filter(|port| port.scopes.is_empty())
    {
        let mut limited = old
            .endpoint
            .ports
            .iter()
            .filter(|one| !one.scopes.is_empty());
        if limited.any(|one| one.published == port.published && one.protocol == port.protocol) {
            opened.push(match port.published {
                0 => format!("the port to {}/{}", port.target, port.protocol.into_str()),
                number => format!("port {number}/{}", port.protocol.into_str()),
            });
        }
    }
    opened
}

#[cfg(test)]
mod tests {
    use shoal_proto::extension::VOLUME_AFFINITY;
    use shoal_proto::level::OLDEST_LEVEL;

    use super::*;
    use crate::testing::{port, replicated};

    fn warnings(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
        super::warnings(old, new, OLDEST_LEVEL)
    }

    fn labelled(label: &str, value: &str) -> ServiceSpec {
        let mut spec = replicated("db", 1);
        spec.endpoint.ports = vec![port(80, 80), port(5432, 5432)];
        spec.labels.insert(label.into(), value.into());
        spec.with_extensions().unwrap()
    }

    #[test]
    fn only_a_setting_that_goes_is_named() {
        let required = labelled(VOLUME_AFFINITY, "required");
        let plain = labelled("shoal.unknown", "1");
        let said = warnings(&required, &plain).concat();
        assert!(
            said.contains("shoal.volume-affinity=required is lifted:"),
            "{said}"
        );

        assert!(warnings(&plain, &required).is_empty());
        assert!(warnings(&required, &labelled(VOLUME_AFFINITY, "none")).is_empty());
    }

    #[test]
    fn a_secret_value_is_not_quoted() {
        let old = labelled("shoal.backup-command", "dump -phunter2");
        let said = warnings(&old, &replicated("db", 1)).concat();
        assert!(said.contains("command=<hidden> is lifted"), "{said}");
    }

    #[test]
    fn a_port_that_opens_is_named_although_the_label_stays() {
        let both = labelled(PUBLISH_ON, "80=lo,5432=eth1");
        let said = warnings(&both, &labelled(PUBLISH_ON, "80=lo")).concat();
        assert!(said.contains("opens port 5432/tcp on all"), "{said}");
        assert!(warnings(&both, &labelled(PUBLISH_ON, "eth1")).is_empty());
    }
}
