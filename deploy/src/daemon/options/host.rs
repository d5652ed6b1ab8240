//! Addresses of the API (`--host`) and the rules that protect it from unauthenticated clients.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use anyhow::{Context, bail};

/// Socket on which the API listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Listen {
    Unix(PathBuf),
    Tcp(SocketAddr),
    /// All sockets that a service manager such as systemd passes to the daemon.
    Passed,
}

/// Access rules for TCP sockets of the API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Guard {
    /// Whether TCP sockets use TLS.
    pub(crate) tls: bool,
    /// Whether the user has allowed clients without certificates by `--tls=false` or
    /// `--tlsverify=false`.
    pub(crate) open_on_purpose: bool,
    /// Whether clients must show a certificate.
    pub(crate) verifies: bool,
}

impl Guard {
    /// Checks whether the API may listen at `addr`.
    ///
    /// # Errors
    /// Fails if all clients that can connect would have access and the user has not allowed this.
    pub(crate) fn check(self, addr: &SocketAddr) -> anyhow::Result<()> {
        if self.verifies || self.open_on_purpose || addr.ip().is_loopback() {
            return Ok(());
        }
        bail!(
            "the API gives root access to this machine, so it does not listen on tcp://{addr} \
             without client certificates; use --tlsverify with --tlscacert, --tlscert and \
             --tlskey, or --tlsverify=false to give every client access"
        )
    }
}

/// Parses one value of `--host`.
pub(super) fn parse(host: &str, guard: Guard) -> anyhow::Result<Listen> {
    if let Some(path) = host.strip_prefix("unix://") {
        let path =
            std::path::absolute(path).with_context(|| format!("host {host:?} is invalid"))?;
        return Ok(Listen::Unix(path));
    }
    // `fd://` may be followed by the number or name of one passed socket, which dockerd then uses
    // alone. Shoal ignores this part and always uses all passed sockets.
    if host.starts_with("fd://") {
        return Ok(Listen::Passed);
    }
    let addr = match host.split_once("://") {
        Some(("tcp", addr)) => addr,
        // As in dockerd, an address without a scheme means TCP.
        None if host.contains(':') => host,
        _ => bail!("host {host:?} is invalid: expected unix:///path, tcp://address:port or fd://"),
    };
    let addr = parse_tcp(addr, guard.tls).with_context(|| {
        format!("host {host:?}: expected tcp://address:port; the address may be localhost")
    })?;
    guard.check(&addr)?;
    Ok(Listen::Tcp(addr))
}

/// Parses an option such as `metrics-addr`. As in dockerd, a port alone means all addresses.
pub(super) fn parse_listener(option: &str, text: &str) -> anyhow::Result<SocketAddr> {
    let addr = match text.split_once(':') {
        Some(("", port)) => format!("0.0.0.0:{port}").parse().ok(),
        Some(_) => parse_tcp(text, false),
        None => None,
    };
    addr.with_context(|| format!("invalid {option} {text:?}: expected address:port"))
}

/// Parses the address of a TCP socket. As in dockerd, the default address is loopback, and the
/// default port is 2375 without and 2376 with TLS.
fn parse_tcp(text: &str, has_tls: bool) -> Option<SocketAddr> {
    let text = text.trim_end_matches('/');
    if let Ok(addr) = text.parse() {
        return Some(addr);
    }
    let default_port = if has_tls { 2376 } else { 2375 };
    let (name, port) = match text.rsplit_once(':') {
        Some((name, port)) => (name, port.parse().ok()?),
        None => (text, default_port),
    };
    let ip = match name {
        "" | "localhost" => Ipv4Addr::LOCALHOST,
        name => name.parse().ok()?,
    };
    Some(SocketAddr::new(ip.into(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLOSED: Guard = Guard {
        tls: false,
        open_on_purpose: false,
        verifies: false,
    };

    #[test]
    fn metrics_need_a_port() {
        let parsed = |text| {
            parse_listener("metrics-addr", text)
                .ok()
                .map(|addr| addr.to_string())
        };
        assert_eq!(parsed(":9323").as_deref(), Some("0.0.0.0:9323"));
        assert_eq!(parsed("localhost:9323").as_deref(), Some("127.0.0.1:9323"));
        assert_eq!(parsed("127.0.0.1"), None);
    }

    #[test]
    fn hosts_are_read_as_dockerd_reads_them() {
        let tcp = |addr: &str| Listen::Tcp(addr.parse().expect("address"));
        for (host, expected) in [
            ("fd://", Listen::Passed),
            ("tcp://127.0.0.1:2375", tcp("127.0.0.1:2375")),
            ("tcp://localhost:1234", tcp("127.0.0.1:1234")),
            ("tcp://localhost", tcp("127.0.0.1:2375")),
            ("127.0.0.1:99", tcp("127.0.0.1:99")),
            ("tcp://:99/", tcp("127.0.0.1:99")),
            ("tcp://[::1]:2375", tcp("[::1]:2375")),
        ] {
            assert_eq!(parse(host, CLOSED).expect(host), expected);
        }
        let verifies = Guard {
            tls: true,
            verifies: true,
            ..CLOSED
        };
        assert_eq!(
            parse("tcp://0.0.0.0", verifies).expect("with TLS"),
            tcp("0.0.0.0:2376")
        );
    }

    #[test]
    fn unauthenticated_access_must_be_allowed_explicitly() {
        let host = "tcp://0.0.0.0:2376";
        for (guard, is_allowed) in [
            (CLOSED, false),
            (
                Guard {
                    tls: true,
                    ..CLOSED
                },
                false,
            ),
            (
                Guard {
                    tls: true,
                    verifies: true,
                    ..CLOSED
                },
                true,
            ),
            (
                Guard {
                    tls: true,
                    open_on_purpose: true,
                    ..CLOSED
                },
                true,
            ),
            (
                Guard {
                    open_on_purpose: true,
                    ..CLOSED
                },
                true,
            ),
        ] {
            assert_eq!(parse(host, guard).is_ok(), is_allowed, "{guard:?}");
        }
    }
}
