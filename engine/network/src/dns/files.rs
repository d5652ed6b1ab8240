//! Contents of a container's `/etc/hosts` and `/etc/resolv.conf`, as dockerd writes them.

use std::net::IpAddr;
use std::path::Path;

use shoal_proto::syntax::text::decode_unchecked;

use crate::rules::sandbox::NAME_SERVER;
use crate::types::SandboxOptions;

/// Path of the file in which systemd-resolved lists the host's real name servers. The file is used
/// if `/etc/resolv.conf` names the local stub server of systemd-resolved.
const SYSTEMD_RESOLV_CONF: &str = "/run/systemd/resolve/resolv.conf";
const DEFAULT_SERVERS: [&str; 2] = ["8.8.8.8", "8.8.4.4"];

/// Reads a text file of the host. A missing file counts as empty.
pub(crate) fn read(path: &Path) -> String {
    std::fs::read(path).map_or_else(
        |_| String::new(),
        |bytes| decode_unchecked(&bytes).replace("\r\n", "\n"),
    )
}

/// Replaces the text of a `resolv.conf` that names the stub server of systemd-resolved.
pub(crate) fn without_stub(text: String) -> String {
    let mut lines = text.lines();
    if !lines.any(|line| line.trim() == "nameserver 127.0.0.53") {
        return text;
    }
    match read(Path::new(SYSTEMD_RESOLV_CONF)) {
        real if real.is_empty() => text,
        real => real,
    }
}

pub(crate) fn hosts(
    addrs: &[IpAddr],
    hostname: &str,
    domain: &str,
    extra_hosts: &[String],
    gateways: &[IpAddr],
) -> String {
    let mut text = String::from(
        "127.0.0.1\tlocalhost\n\
         ::1\tlocalhost ip6-localhost ip6-loopback\n\
         fe00::\tip6-localnet\n\
         ff00::\tip6-mcastprefix\n\
         ff02::1\tip6-allnodes\n\
         ff02::2\tip6-allrouters\n",
    );

    for entry in extra_hosts {
        let Some((name, addr)) = entry.split_once(':').or_else(|| entry.split_once('=')) else {
            continue;
        };

        if addr == "host-gateway" {
            text.extend(
                gateways
                    .iter()
                    .map(|gateway| format!("{gateway}\t{name}\n")),
            );
        } else {
            text.push_str(&format!("{}\t{name}\n", addr.trim_matches(['[', ']'])));
        }
    }

    if !hostname.is_empty() {
        let full = match domain {
            "" => hostname.to_owned(),
            domain => format!("{hostname}.{domain}"),
        };
        let names = match full.split_once('.') {
            Some((short, _)) => format!("{full} {short}"),
            None => full,
        };

        for addr in addrs {
            text.push_str(&format!("{addr}\t{names}\n"));
        }
    }

    text
}

#[derive(Debug, Default)]
struct Parsed {
    servers: Vec<String>,
    search: Vec<String>,
    options: Vec<String>,
}

fn parse(text: &str) -> Parsed {
    let mut parsed = Parsed::default();
    for line in text.lines() {
        let mut words = line.split_whitespace().map(str::to_owned);
        match words.next().as_deref() {
            Some("nameserver") => parsed.servers.extend(words.next()),
            // The last `search` or `domain` line replaces the earlier ones.
            Some("search" | "domain") => parsed.search = words.collect(),
            Some("options") => parsed.options.extend(words),
            _ => {}
        }
    }

    parsed
}

/// Returns whether a container can reach a name server of the host itself.
fn is_reachable(server: &str) -> bool {
    let addr = server.split('%').next().and_then(|addr| addr.parse().ok());
    matches!(addr, Some(IpAddr::V4(addr)) if !addr.is_loopback())
}

/// Returns whether the host has name servers, but containers can reach none of them. The containers then
/// need a DNS server of the daemon, which asks them.
pub(crate) fn needs_relay(host: &str) -> bool {
    let servers = parse(host).servers;
    !servers.is_empty() && !servers.iter().any(|server| is_reachable(server))
}

/// The name servers that a container uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Servers {
    /// The daemon's DNS server in the container.
    Embedded,
    /// Those of the host that another network namespace can reach, unless the user names others.
    Reachable,
    /// All of the host, unless the user names others. The container is on the host's network.
    Host,
}

/// Returns the contents of `/etc/resolv.conf`. `host` is the contents of the host's file.
pub(crate) fn resolv_conf(host: &str, options: &SandboxOptions, servers: Servers) -> String {
    let host = parse(host);
    let search = if options.dns_search.is_empty() {
        host.search
    } else {
        options.dns_search.clone()
    };

    let mut settings = if options.dns_options.is_empty() {
        host.options
    } else {
        options.dns_options.clone()
    };

    let servers = if servers == Servers::Embedded {
        if !settings.iter().any(|setting| setting.starts_with("ndots:")) {
            settings.push("ndots:0".to_owned());
        }

        vec![NAME_SERVER.to_string()]
    } else if options.dns.is_empty() && servers == Servers::Host {
        host.servers
    } else if options.dns.is_empty() {
        let usable: Vec<_> = host
            .servers
            .into_iter()
            .filter(|server| is_reachable(server))
            .collect();

        if usable.is_empty() {
            DEFAULT_SERVERS.map(str::to_owned).to_vec()
        } else {
            usable
        }
    } else {
        options.dns.clone()
    };

    let mut text = String::from("# Generated by Shoal.\n");
    for server in servers {
        text.push_str(&format!("nameserver {server}\n"));
    }

    let search: Vec<_> = search.into_iter().filter(|domain| domain != ".").collect();
    if !search.is_empty() {
        text.push_str(&format!("search {}\n", search.join(" ")));
    }

    if !settings.is_empty() {
        text.push_str(&format!("options {}\n", settings.join(" ")));
    }

    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: &str = "# comment\nnameserver 127.0.0.53\nnameserver 10.0.0.1\n\
                        search a.example b.example\noptions edns0\n";

    #[test]
    fn hosts_lists_loopback_extras_and_own_addresses() {
        let extra = [
            "db:10.9.9.9".to_owned(),
            "me:host-gateway".to_owned(),
            "six:[::1]".to_owned(),
        ];

        let gateway = &["172.17.0.1", "fd00::1"].map(|text| text.parse().unwrap());
        let text = hosts(
            &[IpAddr::from([172, 17, 0, 2])],
            "box",
            "example.com",
            &extra,
            gateway,
        );

        let whole = hosts(
            &[IpAddr::from([172, 17, 0, 2])],
            "web.example.com",
            "",
            &[],
            &[],
        );
        assert!(
            whole.ends_with("172.17.0.2\tweb.example.com web\n"),
            "{whole}"
        );
        assert!(
            text.starts_with("127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n")
        );
        assert!(
            text.ends_with(
                "10.9.9.9\tdb\n172.17.0.1\tme\nfd00::1\tme\n::1\tsix\n172.17.0.2\tbox.example.com box\n"
            ),
            "{text}"
        );
    }

    #[test]
    fn with_a_name_server_of_its_own_a_container_asks_that() {
        let text = resolv_conf(HOST, &SandboxOptions::default(), Servers::Embedded);
        assert_eq!(
            text,
            "# Generated by Shoal.\nnameserver 127.0.0.11\n\
             search a.example b.example\noptions edns0 ndots:0\n"
        );
    }

    #[test]
    fn without_one_it_asks_the_hosts_but_not_on_loopback() {
        let text = resolv_conf(HOST, &SandboxOptions::default(), Servers::Reachable);
        assert!(text.contains("nameserver 10.0.0.1\n") && !text.contains("127.0.0.53"));
        assert!(needs_relay("nameserver fd00::53\n") && needs_relay("nameserver 127.0.0.1\n"));
        assert!(!needs_relay(HOST) && !needs_relay(""));
        assert!(
            resolv_conf(
                "nameserver ::1\n",
                &SandboxOptions::default(),
                Servers::Reachable
            )
            .contains("nameserver 8.8.8.8\n")
        );
    }

    #[test]
    fn on_the_hosts_network_a_search_domain_does_not_cost_the_local_resolver() {
        let options = SandboxOptions {
            dns_search: vec!["corp".to_owned()],
            ..SandboxOptions::default()
        };
        assert_eq!(
            resolv_conf("nameserver 127.0.0.1\n", &options, Servers::Host),
            "# Generated by Shoal.\nnameserver 127.0.0.1\nsearch corp\n"
        );
    }

    #[test]
    fn a_comment_in_latin_1_does_not_empty_a_file_of_the_host() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, b"# G\xe9n\xe9r\xe9\r\nnameserver 10.73.0.2\r\n").unwrap();
        assert_eq!(parse(&read(file.path())).servers, ["10.73.0.2"]);
    }

    #[test]
    fn the_users_settings_win() {
        let options = SandboxOptions {
            dns: vec!["9.9.9.9".to_owned()],
            dns_search: vec![".".to_owned()],
            dns_options: vec!["ndots:3".to_owned()],
            ..SandboxOptions::default()
        };

        let own = resolv_conf(HOST, &options, Servers::Reachable);
        assert_eq!(
            own,
            "# Generated by Shoal.\nnameserver 9.9.9.9\noptions ndots:3\n"
        );

        assert!(
            resolv_conf(HOST, &options, Servers::Embedded)
                .contains("nameserver 127.0.0.11\noptions ndots:3\n")
        );
    }
}
