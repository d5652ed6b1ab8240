//! Options of the listener for users.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, ensure};
use rustls_pki_types::ServerName;

use super::host::{self, Guard};
use super::settings::Reader;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct UserOptions {
    /// `None` if the daemon has no listener that serves users alone.
    pub(crate) addr: Option<SocketAddr>,
    /// `None` if users reach the daemon at an address that it knows itself.
    pub(crate) advertised: Option<Advertised>,
}

/// The address at which users reach the daemon, for example through a router.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Advertised {
    /// A DNS name, or an IP address without brackets.
    pub(crate) host: String,
    /// `None` for the port of the listener.
    pub(crate) port: Option<u16>,
}

pub(super) fn read(reader: &Reader<'_>, guard: Guard) -> anyhow::Result<UserOptions> {
    let mut options = UserOptions::default();
    if let Some(text) = reader.text("users-addr") {
        options.addr = Some(host::parse_listener("users-addr", &text)?);
    }

    if let Some(text) = reader.text("users-advertise-addr") {
        ensure!(
            options.addr.is_some() || guard.verifies,
            "users-advertise-addr needs users-addr or tlsverify"
        );
        let invalid = format!("invalid users-advertise-addr {text:?}: expected host or host:port");
        options.advertised = Some(advertised(&text).context(invalid)?);
    }
    Ok(options)
}

fn advertised(text: &str) -> Option<Advertised> {
    let is_address = text.ends_with(']') || text.parse::<IpAddr>().is_ok();
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !is_address => (host, Some(port.parse().ok()?)),
        _ => (text, None),
    };

    let host = host.trim_matches(['[', ']']).to_owned();
    let is_valid = ServerName::try_from(host.as_str()).is_ok() && port != Some(0);
    is_valid.then_some(Advertised { host, port })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_advertised_address_is_a_host_with_an_optional_port() {
        for (text, host, port) in [
            ("prod.example", "prod.example", None),
            ("192.0.2.1:443", "192.0.2.1", Some(443)),
            ("2001:db8::1", "2001:db8::1", None),
            ("[2001:db8::1]:443", "2001:db8::1", Some(443)),
        ] {
            let host = host.to_owned();
            assert_eq!(advertised(text), Some(Advertised { host, port }));
        }

        for text in [":443", "prod:0", "prod:https", "tcp://prod:443", "a b"] {
            assert_eq!(advertised(text), None, "{text}");
        }
    }
}
