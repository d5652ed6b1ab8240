//! Reads the header in which a TCP balancer names the visitor: HAProxy's PROXY protocol, versions 1 and 2.

use std::io;
use std::net::IpAddr;

use proxy_header::{Error, ParseConfig, Protocol, ProxyHeader};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use crate::limits;

/// The longest line of version 1, by its specification.
const LINE_BYTES: usize = 107;

#[derive(Debug, PartialEq, Eq)]
enum Parsed {
    /// All bytes so far belong to the header.
    Incomplete,
    Invalid,
    Header {
        /// `None` for a connection of the balancer itself, such as a health check.
        visitor: Option<IpAddr>,
        length: usize,
    },
}

fn parse(bytes: &[u8]) -> Parsed {
    let limit = match bytes.first() {
        Some(b'P') => LINE_BYTES,
        _ => limits::PROXY_HEADER_BYTES,
    };
    let bytes = &bytes[..bytes.len().min(limit)];
    let config = ParseConfig {
        include_tlvs: false,
        ..ParseConfig::default()
    };

    match ProxyHeader::parse(bytes, config) {
        Ok((header, length)) => match header.proxied_address() {
            Some(ends) if ends.protocol != Protocol::Stream => Parsed::Invalid,
            ends => Parsed::Header {
                visitor: ends.map(|ends| ends.source.ip().to_canonical()),
                length,
            },
        },
        Err(Error::BufferTooShort) if bytes.len() < limit => Parsed::Incomplete,
        Err(_) => Parsed::Invalid,
    }
}

/// Takes the header from the stream, and no byte after it. Returns `None` if the header names no visitor.
pub(super) async fn read(stream: &mut TcpStream) -> io::Result<Option<IpAddr>> {
    let mut buffer = vec![0; limits::PROXY_HEADER_BYTES];
    let mut taken = 0;
    loop {
        let seen = taken + stream.peek(&mut buffer[taken..]).await?;
        match parse(&buffer[..seen]) {
            Parsed::Header { visitor, length } => {
                stream.read_exact(&mut buffer[taken..length]).await?;
                return Ok(visitor);
            }
            // Otherwise the next look would return the same bytes at once.
            Parsed::Incomplete if seen > taken => {
                taken += stream.read_exact(&mut buffer[taken..seen]).await?;
            }
            Parsed::Incomplete | Parsed::Invalid => return Err(io::ErrorKind::InvalidData.into()),
        }
    }
}

/// Panics if the result for these bytes could depend on the packets in which they arrive. For the fuzzer.
#[doc(hidden)]
pub fn check_proxy_header(bytes: &[u8]) {
    let whole = parse(bytes);
    let mut prefixes = (0..=bytes.len()).map(|end| (end, parse(&bytes[..end])));
    let Some((end, first)) = prefixes.find(|(_, parsed)| *parsed != Parsed::Incomplete) else {
        return assert!(bytes.len() < limits::PROXY_HEADER_BYTES);
    };

    assert_eq!(first, whole);
    assert!(prefixes.all(|(_, later)| later == whole));
    if let Parsed::Header { length, .. } = whole {
        assert_eq!(length, end);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LINE: &[u8] = b"PROXY TCP4 203.0.113.7 192.0.2.1 50000 443\r\n";
    const ENDS: [u8; 12] = [203, 0, 113, 7, 192, 0, 2, 1, 195, 80, 1, 187];

    fn binary(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        let length = u16::try_from(rest.len()).unwrap().to_be_bytes();
        let signature = b"\r\n\r\n\0\r\nQUIT\n";
        [&signature[..], &[command, family], &length, rest].concat()
    }

    #[test]
    fn both_versions_name_the_visitor_or_nobody() {
        let extended = [&ENDS[..], &[4, 0, 2, 0, 0]].concat();
        for (header, visitor) in [
            (LINE.to_vec(), "203.0.113.7"),
            (
                b"PROXY TCP6 2001:db8::7 ::1 1 2\r\n".to_vec(),
                "2001:db8::7",
            ),
            (b"PROXY TCP6 ::ffff:1.2.3.4 ::1 1 2\r\n".to_vec(), "1.2.3.4"),
            (b"PROXY UNKNOWN\r\n".to_vec(), ""),
            (binary(0x21, 0x11, &ENDS), "203.0.113.7"),
            (binary(0x21, 0x11, &extended), "203.0.113.7"),
            (binary(0x20, 0x11, &ENDS), ""),
            (binary(0x20, 0, &[]), ""),
        ] {
            let expected = Parsed::Header {
                visitor: visitor.parse().ok(),
                length: header.len(),
            };
            let bytes = [&header[..], b"GET / HTTP/1.1\r\n"].concat();
            assert_eq!(parse(&bytes), expected, "{}", header.escape_ascii());
            check_proxy_header(&bytes);
        }
    }

    #[test]
    fn other_beginnings_are_refused() {
        for bytes in [
            b"GET / HTTP/1.1\r\n".to_vec(),
            b"POST / HTTP/1.1\r\n".to_vec(),
            vec![0x16, 3, 1],
            b"PROXY TCP4 ::1 ::1 1 2\r\n".to_vec(),
            format!("PROXY UNKNOWN {}\r\n", "x".repeat(100)).into_bytes(),
            binary(0x31, 0x11, &ENDS),
            binary(0x21, 0x12, &ENDS),
            [binary(0x21, 0x21, &ENDS), vec![0; 24]].concat(),
            binary(0x21, 0x11, &[0; limits::PROXY_HEADER_BYTES]),
        ] {
            assert_eq!(parse(&bytes), Parsed::Invalid, "{}", bytes.escape_ascii());
            check_proxy_header(&bytes);
        }
    }

    proptest! {
        #[test]
        fn a_damaged_header_has_one_reading(
            is_line: bool,
            changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 0..3),
        ) {
            let mut bytes = if is_line { LINE.to_vec() } else { binary(0x21, 0x11, &ENDS) };
            bytes.extend([b'x'; 100]);
            for (place, byte) in changes {
                bytes[place.index(LINE.len())] = byte;
            }
            check_proxy_header(&bytes);
        }
    }
}
