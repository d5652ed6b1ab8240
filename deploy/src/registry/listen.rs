//! The addresses on which the registry listens.

use std::fmt;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use anyhow::{Context, bail};
use tokio::net::{TcpListener, lookup_host};

/// Host and port as the user wrote them. Without a host, all addresses of this machine count.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Listen {
    host: String,
    port: u16,
}

impl Default for Listen {
    fn default() -> Self {
        Self {
            host: Ipv4Addr::LOCALHOST.to_string(),
            port: 5000,
        }
    }
}

impl fmt::Display for Listen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

impl FromStr for Listen {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || {
            format!(
                "{text:?} is not a host with a port, such as 127.0.0.1:5000, localhost:5000 or :5000"
            )
        };
        let (host, port) = text.rsplit_once(':').ok_or_else(invalid)?;
        let inner = host
            .strip_prefix('[')
            .and_then(|host| host.strip_suffix(']'));
        let is_valid = match inner {
            Some(inner) => inner.parse::<Ipv6Addr>().is_ok(),
            None => host
                .bytes()
                .all(|letter| letter.is_ascii_alphanumeric() || b"-._".contains(&letter)),
        };
        if !is_valid {
            return Err(invalid());
        }
        Ok(Self {
            host: inner.unwrap_or(host).to_owned(),
            port: port.parse().map_err(|_| invalid())?,
        })
    }
}

impl Listen {
    /// Returns whether only this machine can connect. `None` for a name that must be looked up first.
    pub(super) fn is_local(&self) -> Option<bool> {
        match self.host.parse::<IpAddr>() {
            Ok(address) => Some(address.is_loopback()),
            Err(_) if self.host.is_empty() => Some(false),
            Err(_) if self.host == "localhost" => Some(true),
            Err(_) => None,
        }
    }

    /// Returns the addresses of the host.
    pub(crate) async fn addresses(&self) -> anyhow::Result<Vec<SocketAddr>> {
        if self.host.is_empty() {
            // This address also accepts clients with IPv4.
            return Ok(vec![(Ipv6Addr::UNSPECIFIED, self.port).into()]);
        }
        let found = lookup_host((self.host.as_str(), self.port)).await;
        let found = found.with_context(|| format!("cannot find the address of {}", self.host))?;
        let mut addresses: Vec<_> = found.collect();
        addresses.dedup();
        if self.port == 0 {
            // Each address would get another port.
            addresses.truncate(1);
        }
        Ok(addresses)
    }
}

/// Listens on all addresses that this machine has.
pub(super) async fn bind(addresses: &[SocketAddr]) -> anyhow::Result<Vec<TcpListener>> {
    let mut listeners = Vec::new();
    let mut missing = None;
    for address in addresses {
        let mut bound = TcpListener::bind(address).await;
        let has_no_ipv6 = |error: &std::io::Error| {
            error.raw_os_error() == Some(rustix::io::Errno::AFNOSUPPORT.raw_os_error())
        };
        if address.ip() == Ipv6Addr::UNSPECIFIED && bound.as_ref().is_err_and(has_no_ipv6) {
            bound = TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await;
        }
        match bound {
            Ok(listener) => listeners.push(listener),
            // Many machines list ::1 as an address of localhost, but have no IPv6.
            Err(error) if error.kind() == ErrorKind::AddrNotAvailable || has_no_ipv6(&error) => {
                missing = Some((address, error));
            }
            Err(error) => {
                return Err(error).with_context(|| format!("cannot listen on {address}"));
            }
        }
    }
    match missing {
        _ if !listeners.is_empty() => Ok(listeners),
        Some((address, error)) => Err(error).with_context(|| format!("cannot listen on {address}")),
        None => bail!("there is no address to listen on"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_addresses_names_or_missing() {
        for (text, is_local) in [
            ("127.0.0.1:5000", Some(true)),
            ("localhost:5000", Some(true)),
            ("[::1]:5000", Some(true)),
            (":5000", Some(false)),
            ("0.0.0.0:5000", Some(false)),
            ("reg.example:5000", None),
        ] {
            let listen: Listen = text.parse().expect(text);
            assert_eq!(
                (listen.is_local(), listen.to_string()),
                (is_local, text.to_owned())
            );
        }
        for wrong in [
            "",
            "5000",
            "localhost",
            "::1:5000",
            "a b:1",
            ":99999",
            "http://a:1",
            "[a]:1",
        ] {
            let error = wrong.parse::<Listen>().expect_err(wrong);
            assert!(error.contains("localhost:5000"), "{error}");
        }
    }

    #[tokio::test]
    async fn names_and_missing_hosts_can_be_reached() {
        for (text, client) in [("localhost:0", "localhost"), (":0", "127.0.0.1")] {
            let listen: Listen = text.parse().expect(text);
            let addresses = listen.addresses().await.expect("addresses");
            let listeners = bind(&addresses).await.expect("listeners");
            let port = listeners[0].local_addr().expect("address").port();
            let connected = tokio::net::TcpStream::connect((client, port)).await;
            assert!(connected.is_ok(), "{text}: {connected:?}");
        }
        let missing: SocketAddr = "192.0.2.1:0".parse().expect("address");
        let error = bind(&[missing])
            .await
            .expect_err("not an address of this machine");
        assert!(error.to_string().contains("192.0.2.1"), "{error}");
    }
}
