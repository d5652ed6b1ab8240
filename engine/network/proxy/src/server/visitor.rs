//! Finds the visitor behind trusted proxies.

use std::net::{IpAddr, SocketAddr};

use http::HeaderMap;
use shoal_proto::network::route::ProxyRecord;

use super::is_trusted;

/// Returns the last address on the way of a request that is no trusted proxy.
///
/// Each proxy appends its client to `X-Forwarded-For`, so the visitor can have written everything
/// before its own address. A proxy's `X-Real-IP` is not read, because many pass the visitor's on.
pub(super) fn visitor(client: IpAddr, headers: &HeaderMap, settings: &ProxyRecord) -> IpAddr {
    let lines = headers.get_all("x-forwarded-for").into_iter();
    let mut claims = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    let mut visitor = client;
    while is_trusted(settings, visitor)
        && let Some(earlier) = claims.next_back().and_then(address)
    {
        visitor = earlier;
    }
    visitor
}

/// Some balancers add the port.
fn address(claim: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(claim.trim_ascii()).ok()?;
    let with_port = || text.parse().ok().map(|both: SocketAddr| both.ip());
    Some(text.parse().ok().or_else(with_port)?.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_entries_of_trusted_proxies_count() {
        let settings = ProxyRecord {
            trusted_proxies: vec!["10.0.0.0/8".parse().unwrap()],
            ..ProxyRecord::default()
        };
        for (client, lines, expected) in [
            ("192.0.2.1", "1.1.1.1", "192.0.2.1"),
            ("10.0.0.1", "", "10.0.0.1"),
            ("10.0.0.1", "1.1.1.1, 192.0.2.1", "192.0.2.1"),
            ("10.0.0.1", "10.0.0.3, 192.0.2.1,10.0.0.2", "192.0.2.1"),
            ("10.0.0.1", "1.1.1.1|192.0.2.1|10.0.0.2", "192.0.2.1"),
            ("10.0.0.1", "1.1.1.1, unknown", "10.0.0.1"),
            ("10.0.0.1", "192.0.2.1:5000", "192.0.2.1"),
            (
                "10.0.0.1",
                "[2001:db8::1]:5000, ::ffff:10.0.0.2",
                "2001:db8::1",
            ),
        ] {
            let mut headers = HeaderMap::new();
            for line in lines.split_terminator('|') {
                headers.append("x-forwarded-for", line.parse().unwrap());
            }
            let found = visitor(client.parse().unwrap(), &headers, &settings);
            assert_eq!(found.to_string(), expected, "{lines}");
        }
    }
}
