//! Asks for a challenge as the authority does, to tell users which address of a host is wrong.
//!
//! The result is only a hint, because many networks cannot reach their own outer address.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use rustls::RootCertStore;

use crate::transport::{client_builder, read};

const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_ADDRESSES: usize = 16;
const TOKEN: &str = "shoal-self-check";

/// Returns the troubles as text for users; empty if every A and AAAA record leads to the cluster.
pub async fn self_check(host: &str, port: u16, thumbprint: &str) -> String {
    let lookup = tokio::time::timeout(TIMEOUT, tokio::net::lookup_host((host, port))).await;
    let Ok(Ok(addresses)) = lookup else {
        return format!("DNS has no address for {host}");
    };

    let addresses = BTreeSet::from_iter(addresses).into_iter();
    let checks = addresses.take(MAX_ADDRESSES).map(|address| async move {
        let trouble = check(host, address, thumbprint).await.err()?;
        Some(format!("{address} {trouble}"))
    });
    Vec::from_iter(join_all(checks).await.into_iter().flatten()).join(", ")
}

/// The owner of a name chooses its addresses. So the request follows no redirect, and the result quotes no body.
async fn check(host: &str, address: SocketAddr, thumbprint: &str) -> Result<(), String> {
    if !can_be_a_node(address.ip()) {
        return Err("cannot be the address of a node".to_owned());
    }

    let failed = |error: reqwest::Error| match error {
        _ if error.is_timeout() => "does not answer",
        _ if error.is_connect() => "takes no connection",
        _ => "does not speak HTTP",
    };
    let builder = client_builder(RootCertStore::empty()).map_err(|error| error.message)?;
    let client = builder.no_proxy().timeout(TIMEOUT).build();
    let url = format!("http://{address}/.well-known/acme-challenge/{TOKEN}");
    let request = client.map_err(failed)?.get(url);
    let request = request.header(http::header::HOST, host);
    let mut answer = request.send().await.map_err(failed)?;

    let expected = format!("{TOKEN}.{thumbprint}");
    let body = read(&mut answer, expected.len()).await.map_err(failed)?;
    if body.is_some_and(|body| body == expected) {
        return Ok(());
    }
    let status = answer.status().as_u16();
    Err(format!("is another server, which answers with {status}"))
}

/// Clouds serve the secrets of a machine at a link-local address.
fn can_be_a_node(address: IpAddr) -> bool {
    let is_link_local = match address.to_canonical() {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !is_link_local && !address.is_multicast() && !address.is_unspecified()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_that_no_node_has_are_not_asked() {
        for text in ["169.254.1.1", "::ffff:169.254.1.1", "fe80::1", "0.0.0.0"] {
            assert!(!can_be_a_node(text.parse().unwrap()), "{text}");
        }
        for text in ["192.0.2.1", "10.0.0.1", "2001:db8::1"] {
            assert!(can_be_a_node(text.parse().unwrap()), "{text}");
        }
    }
}
