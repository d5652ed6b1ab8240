//! Asks for a challenge as the authority does, to tell users which address of a host is wrong.
//!
//! The result is only a hint, because many networks cannot reach their own outer address.

mod any_certificate;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use http::header::{HOST, LOCATION};
use shoal_proto::network::route::HTTPS_PORT;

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
        let trouble = check(host, address, HTTPS_PORT, thumbprint).await.err()?;
        Some(format!("{address} {trouble}"))
    });
    Vec::from_iter(join_all(checks).await.into_iter().flatten()).join(", ")
}

/// The owner of a name chooses its addresses. So the result quotes no body, and the only redirect that is followed
/// leads to HTTPS on the same address, as that of a CDN does.
async fn check(
    host: &str,
    address: SocketAddr,
    https_port: u16,
    thumbprint: &str,
) -> Result<(), String> {
    if !can_be_a_node(address.ip()) {
        return Err("cannot be the address of a node".to_owned());
    }

    let failed = |error: reqwest::Error| match error {
        _ if error.is_timeout() => "does not answer",
        _ if error.is_connect() => "takes no connection",
        _ => "does not speak HTTP",
    };
    let builder = client_builder(any_certificate::trust).map_err(|error| error.message)?;
    let builder = builder.resolve(host, (address.ip(), https_port).into());
    let client = builder.no_proxy().timeout(TIMEOUT).build();
    let client = client.map_err(failed)?;
    let path = format!("/.well-known/acme-challenge/{TOKEN}");
    let ask = |site: String| client.get(site + &path).header(HOST, host).send();

    let mut answer = ask(format!("http://{address}")).await.map_err(failed)?;
    let secure = [
        format!("https://{host}{path}"),
        format!("https://{host}:443{path}"),
    ];
    let location = answer.headers().get(LOCATION);
    let leads_to_https = location.is_some_and(|location| secure.iter().any(|url| location == url));
    if answer.status().is_redirection() && leads_to_https {
        let second = ask(format!("https://{host}:{https_port}")).await;
        answer =
            second.map_err(|error| format!("redirects to HTTPS, and there {}", failed(error)))?;
    }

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
    use shoal_proto::time::Timestamp;
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;
    use crate::session::tests::{acceptor, receive};

    /// Checks a CDN that redirects HTTP to a site, and has an untrusted certificate for another name.
    async fn check_cdn(site: &'static str) -> Result<(), String> {
        let plain = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let secure = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = plain.local_addr().unwrap();
        let https_port = secure.local_addr().unwrap().port();
        let acceptor = acceptor(&crate::local::hop(Timestamp::ZERO).unwrap());
        tokio::spawn(async move {
            let (mut stream, _) = plain.accept().await.unwrap();
            let (path, _) = receive(&mut stream).await;
            let head = format!("HTTP/1.0 301 Moved\r\nLocation: {site}{path}\r\n\r\n");
            stream.write_all(head.as_bytes()).await.unwrap();
            drop(stream);

            let (stream, _) = secure.accept().await.unwrap();
            let mut stream = acceptor.accept(stream).await.unwrap();
            receive(&mut stream).await;
            let answer = format!("HTTP/1.0 200 OK\r\n\r\n{TOKEN}.print");
            stream.write_all(answer.as_bytes()).await.unwrap();
            stream.shutdown().await.unwrap();
        });
        check("shop.test", address, https_port, "print").await
    }

    #[tokio::test]
    async fn only_a_redirect_to_https_on_the_same_host_is_followed() {
        assert_eq!(check_cdn("https://shop.test").await, Ok(()));
        for site in ["https://other.test", "https://shop.test:8443"] {
            let trouble = check_cdn(site).await.unwrap_err();
            assert_eq!(trouble, "is another server, which answers with 301");
        }
    }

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
