//! Checks the modes of a container's namespaces, and options that a mode excludes.

use shoal_model::{ContainerConfig, HostConfig};
use shoal_proto::error::Failure;

use super::invalid;

/// Checks the modes of all namespaces. Error messages match dockerd's, and so does the order in which
/// conflicts are found.
pub(super) fn check(config: &ContainerConfig, host: &HostConfig) -> Result<(), Failure> {
    network(config, host)?;
    let is_container = |mode: &str| {
        mode.strip_prefix("container:")
            .is_some_and(|name| !name.is_empty())
    };
    let ipc = host.ipc_mode.as_str();
    if !matches!(ipc, "" | "none" | "private" | "shareable" | "host") && !is_container(ipc) {
        return invalid(format!("invalid IPC mode: {ipc}"));
    }
    let pid = host.pid_mode.as_str();
    if !matches!(pid, "" | "host") && !is_container(pid) {
        return invalid(format!("invalid PID mode: {pid}"));
    }

    if !matches!(host.uts_mode.as_str(), "" | "host") {
        return invalid(format!("invalid UTS mode: {}", host.uts_mode));
    }
    if !matches!(host.userns_mode.as_str(), "" | "host") && !keeps_ids(host) {
        return invalid(format!("invalid user namespace mode: {}", host.userns_mode));
    }
    if !matches!(host.cgroupns_mode.as_str(), "" | "host" | "private") {
        return invalid(format!(
            "invalid cgroup namespace mode: {}",
            host.cgroupns_mode
        ));
    }
    Ok(())
}

fn network(config: &ContainerConfig, host: &HostConfig) -> Result<(), Failure> {
    if host.network_mode == "container:" {
        return invalid("invalid network mode: invalid container format container:<name|id>");
    }
    let shares = host.network_mode.starts_with("container:");
    let of_host = host.network_mode == "host";
    let publishes = host.publish_all_ports || has_entries(&host.port_bindings);
    let names_itself = !config.hostname.is_empty();
    let conflicts = [
        (shares && names_itself, "hostname and the network mode"),
        (
            shares && has_entries(&host.links),
            "container type network can't be used with links. This would result in undefined \
             behavior",
        ),
        (shares && has_entries(&host.dns), "dns and the network mode"),
        (
            shares && has_entries(&host.extra_hosts),
            "custom host-to-IP mapping and the network mode",
        ),
        (
            shares && publishes,
            "port publishing and the container type network mode",
        ),
        (
            shares && has_entries(&config.exposed_ports),
            "port exposing and the container type network mode",
        ),
        (
            (shares || of_host) && !config.mac_address.is_empty(),
            "mac-address and the network mode",
        ),
        (
            host.uts_mode == "host" && (names_itself || !config.domainname.is_empty()),
            "hostname and the UTS mode",
        ),
        (
            of_host && has_entries(&host.links),
            "host type networking can't be used with links. This would result in undefined \
             behavior",
        ),
    ];
    match conflicts.iter().find(|(conflict, _)| *conflict) {
        Some((_, what)) => invalid(format!("conflicting options: {what}")),
        None => Ok(()),
    }
}

/// Returns whether an optional list or map has entries.
fn has_entries<'a, T>(collection: &'a Option<T>) -> bool
where
    &'a T: IntoIterator,
{
    collection
        .as_ref()
        .is_some_and(|collection| collection.into_iter().next().is_some())
}

/// Returns whether the request has Podman's mode `keep-id`. Unlike its other modes, this one asks for no isolation.
pub(super) fn keeps_ids(host: &HostConfig) -> bool {
    host.userns_mode.split(':').next() == Some("keep-id")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(config: &ContainerConfig, host: &HostConfig) -> String {
        check(config, host).expect_err("accepted").message
    }

    fn text(text: &str) -> Option<Vec<String>> {
        Some(vec![text.to_owned()])
    }

    #[test]
    fn a_shared_network_excludes_network_settings() {
        let shared = || HostConfig {
            network_mode: "container:x".to_owned(),
            ..HostConfig::default()
        };
        let plain = ContainerConfig::default();
        check(&plain, &shared()).expect("no conflict");
        for (host, what) in [
            (
                HostConfig {
                    links: text("db:db"),
                    ..shared()
                },
                "container type network can't be used with links. This would result in undefined \
                 behavior",
            ),
            (
                HostConfig {
                    dns: text("10.0.0.1"),
                    extra_hosts: text("a:10.0.0.1"),
                    ..shared()
                },
                "dns and the network mode",
            ),
            (
                HostConfig {
                    extra_hosts: text("a:10.0.0.1"),
                    publish_all_ports: true,
                    ..shared()
                },
                "custom host-to-IP mapping and the network mode",
            ),
            (
                HostConfig {
                    port_bindings: Some([("80/tcp".to_owned(), None)].into()),
                    ..shared()
                },
                "port publishing and the container type network mode",
            ),
        ] {
            let expected = format!("conflicting options: {what}");
            assert_eq!(refused(&plain, &host), expected);
        }

        let named = ContainerConfig {
            hostname: "box".to_owned(),
            exposed_ports: Some([("80/tcp".to_owned(), Default::default())].into()),
            ..ContainerConfig::default()
        };
        let expected = "conflicting options: hostname and the network mode";
        assert_eq!(refused(&named, &shared()), expected);
        let exposing = ContainerConfig {
            hostname: String::new(),
            ..named
        };
        assert!(refused(&exposing, &shared()).contains("port exposing"));
    }

    #[test]
    fn the_hosts_namespaces_exclude_links_and_names() {
        let linked = HostConfig {
            network_mode: "host".to_owned(),
            links: text("db:db"),
            ..HostConfig::default()
        };
        assert!(refused(&ContainerConfig::default(), &linked).contains("host type networking"));

        let of_host = HostConfig {
            uts_mode: "host".to_owned(),
            ..HostConfig::default()
        };
        let named = ContainerConfig {
            hostname: "box".to_owned(),
            ..ContainerConfig::default()
        };
        assert!(refused(&named, &of_host).contains("hostname and the UTS mode"));
    }

    #[test]
    fn unknown_modes_are_refused() {
        type Mode = fn(&mut HostConfig) -> &mut String;
        let modes: [(Mode, &str); 5] = [
            (|host| &mut host.ipc_mode, "invalid IPC mode: x"),
            (|host| &mut host.pid_mode, "invalid PID mode: x"),
            (|host| &mut host.uts_mode, "invalid UTS mode: x"),
            (
                |host| &mut host.userns_mode,
                "invalid user namespace mode: x",
            ),
            (
                |host| &mut host.cgroupns_mode,
                "invalid cgroup namespace mode: x",
            ),
        ];
        for (mode, expected) in modes {
            let mut host = HostConfig::default();
            "x".clone_into(mode(&mut host));
            assert_eq!(refused(&ContainerConfig::default(), &host), expected);
        }
    }
}
