//! The bandwidth limit of a container. The network controller enforces it.

use shoal_model::HostConfig;
use shoal_proto::error::Failure;
use shoal_proto::network::bandwidth::Bandwidth;

use crate::container::instance::Container;
use crate::engine::Inner;

/// Returns the limit; `None` if both directions are unlimited.
pub(crate) fn limit(host: &HostConfig) -> Option<Bandwidth> {
    host.limit_bandwidth.filter(|limit| limit.is_limited())
}

/// Fails if the container has a limit, but no network namespace of its own.
pub(crate) fn check(host: &HostConfig) -> Result<(), Failure> {
    let cure = match host.network_mode.split_once(':') {
        _ if limit(host).is_none() => return Ok(()),
        None if host.network_mode == "host" => "use a bridge or an overlay network",
        Some(("container", _)) => "limit the other container, whose limit then holds for both",
        _ => return Ok(()),
    };
    Err(Failure::invalid(format!(
        "cannot limit the bandwidth in the network mode {}: {cure}",
        host.network_mode
    )))
}

/// Changes the limit of a container that has a sandbox. Other containers get it at their next start.
pub(crate) async fn change(
    inner: &Inner,
    container: &Container,
    from: &HostConfig,
    to: &HostConfig,
) -> Result<(), Failure> {
    if limit(from) == limit(to) || !container.phase().has_process() {
        return Ok(());
    }
    let bandwidth = limit(to).unwrap_or_default();
    inner.networks.set_bandwidth(&container.id, bandwidth).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_needs_a_network_namespace_of_its_own() {
        for (mode, limit, is_accepted) in [
            ("bridge", "1mbit", true),
            ("none", "1mbit", true),
            ("host", "none", true),
            ("host", "in=1mbit", false),
            ("container:web", "out=1mbit", false),
        ] {
            let host = HostConfig {
                network_mode: mode.to_owned(),
                limit_bandwidth: Some(limit.parse().unwrap()),
                ..HostConfig::default()
            };
            assert_eq!(check(&host).is_ok(), is_accepted, "{mode} {limit}");
        }
    }
}
