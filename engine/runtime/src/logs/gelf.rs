//! The `gelf` log driver: the Graylog Extended Log Format 1.1, over UDP or TCP.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Read};

use flate2::bufread::{GzEncoder, ZlibEncoder};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use shoal_proto::time::Timestamp;

use super::log::Entry;
use super::remote::{Encoder, OutagePolicy, Target};
use super::syslog::severity;

/// Size of a datagram that usual networks do not fragment.
const DATAGRAM_BYTES: usize = 1420;
const CHUNK_MAGIC: [u8; 2] = [0x1e, 0x0f];
/// A chunk begins with the magic number, the id of its message, its own number, and the number of chunks.
const CHUNK_DATA_BYTES: usize = DATAGRAM_BYTES - (2 + 8 + 1 + 1);
/// A message has at most 128 chunks. They hold fields of this size together with the longest escaped line.
const MAX_FIELDS_BYTES: usize = 64 * 1024;

/// Compression of datagrams, with a level from 0 to 9.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Compression {
    None,
    Gzip(u32),
    Zlib(u32),
}

/// Settings of the `gelf` log driver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    pub target: Target,
    pub outage: OutagePolicy,
    pub compression: Compression,
    /// Fields of every message: `host`, and additional ones, whose names begin with `_`.
    pub fields: BTreeMap<String, String>,
}

#[derive(Debug)]
pub(super) struct Gelf {
    /// The fields of the settings as JSON, each after a comma.
    fields: String,
    compression: Compression,
    is_udp: bool,
}

impl Gelf {
    pub(super) fn new(settings: &Settings) -> io::Result<Self> {
        let mut fields = String::new();
        for (name, value) in &settings.fields {
            fields += &format!(
                ",{}:{}",
                Value::from(name.as_str()),
                Value::from(value.as_str())
            );
        }

        let is_udp = matches!(settings.target, Target::Udp(_));
        if is_udp && fields.len() > MAX_FIELDS_BYTES {
            return Err(io::Error::other(
                "the command, labels and variables of a message exceed 64 KiB: use tcp://",
            ));
        }
        Ok(Self {
            fields,
            compression: settings.compression,
            is_udp,
        })
    }

    fn json(&self, entry: &Entry<'_>) -> String {
        let milliseconds = entry.time.0.max(0) / 1_000_000;
        format!(
            r#"{{"version":"1.1","short_message":{},"timestamp":{}.{:03},"level":{}{}}}"#,
            Value::from(String::from_utf8_lossy(entry.message.bytes)),
            milliseconds / 1000,
            milliseconds % 1000,
            severity(entry.stream),
            self.fields,
        )
    }

    fn compress(&self, json: Vec<u8>) -> Vec<u8> {
        let level = flate2::Compression::new;
        let mut packed = Vec::new();
        let read = match self.compression {
            Compression::None => return json,
            Compression::Gzip(number) => {
                GzEncoder::new(&json[..], level(number)).read_to_end(&mut packed)
            }
            Compression::Zlib(number) => {
                ZlibEncoder::new(&json[..], level(number)).read_to_end(&mut packed)
            }
        };
        // Servers detect the compression of each message, so they also take a plain one.
        if read.is_ok() { packed } else { json }
    }
}

/// Returns the chunks of a message, one after the other. All but the last one fill a datagram.
fn chunks(message: &[u8], entry: &Entry<'_>) -> Vec<u8> {
    // The message names its container, in which no other message has the same time and ordinal.
    let mut hasher = DefaultHasher::new();
    (message, entry.time.0, entry.ordinal).hash(&mut hasher);
    let id = hasher.finish().to_be_bytes();

    let parts = message.chunks(CHUNK_DATA_BYTES);
    let count = u8::try_from(parts.len()).unwrap_or(u8::MAX);
    let mut all = Vec::with_capacity(parts.len() * DATAGRAM_BYTES);
    for (number, part) in (0..count).zip(parts) {
        all.extend(CHUNK_MAGIC);
        all.extend(id);
        all.extend([number, count]);
        all.extend_from_slice(part);
    }
    all
}

impl Encoder for Gelf {
    /// Graylog refuses a message without text.
    fn skips(&self, entry: &Entry<'_>) -> bool {
        entry.message.bytes.is_empty()
    }

    fn datagram_bytes(&self) -> usize {
        if self.is_udp {
            DATAGRAM_BYTES
        } else {
            usize::MAX
        }
    }

    fn encode(&self, entry: &Entry<'_>, _now: Timestamp) -> Vec<u8> {
        let mut json = self.json(entry).into_bytes();
        if !self.is_udp {
            json.push(0);
            return json;
        }

        let message = self.compress(json);
        if message.len() <= DATAGRAM_BYTES {
            message
        } else {
            chunks(&message, entry)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{SocketAddr, UdpSocket};

    use flate2::read::{GzDecoder, ZlibDecoder};

    use super::super::json_file::Stream;
    use super::super::lines::{MAX_MESSAGE_BYTES, Message};
    use super::super::remote::{Buffer, Remote};
    use super::*;

    fn gelf(
        target: fn(SocketAddr) -> Target,
        compression: Compression,
        host: &str,
    ) -> io::Result<Gelf> {
        Gelf::new(&Settings {
            target: target(([127, 0, 0, 1], 0).into()),
            outage: OutagePolicy::default(),
            compression,
            fields: [("host".to_owned(), host.to_owned())].into(),
        })
    }

    fn entry(bytes: &[u8]) -> Entry<'_> {
        Entry {
            stream: Stream::Stderr,
            time: Timestamp(7_012_999_999),
            message: Message {
                bytes,
                ends_line: true,
                continues: false,
            },
            ordinal: 1,
        }
    }

    #[test]
    fn messages_end_with_a_zero_over_tcp_and_are_compressed_over_udp() {
        let expected = concat!(
            r#"{"version":"1.1","short_message":"\"\u0000"#,
            "\u{fffd}",
            r#"","timestamp":7.012,"level":3,"host":"n"}"#
        );
        let encode =
            |gelf: io::Result<Gelf>| gelf.unwrap().encode(&entry(b"\"\0\xff"), Timestamp(0));
        let plain = encode(gelf(Target::Tcp, Compression::Gzip(1), "n"));
        assert_eq!(String::from_utf8(plain).unwrap(), format!("{expected}\0"));
        let gzip = encode(gelf(Target::Udp, Compression::Gzip(1), "n"));
        assert_eq!(
            io::read_to_string(GzDecoder::new(&gzip[..])).unwrap(),
            expected
        );
        let zlib = encode(gelf(Target::Udp, Compression::Zlib(9), "n"));
        assert_eq!(
            io::read_to_string(ZlibDecoder::new(&zlib[..])).unwrap(),
            expected
        );
    }

    #[test]
    fn a_long_message_arrives_in_numbered_chunks() {
        let server = UdpSocket::bind("127.0.0.1:0").unwrap();
        let target = Target::Udp(server.local_addr().unwrap());
        let encoder = gelf(Target::Udp, Compression::None, "n").unwrap();
        let line = entry(&[b'x'; 3000]);
        let expected = encoder.json(&line);
        let mut remote = Remote::connect(target, Buffer::Blocking, Box::new(encoder)).unwrap();
        remote.push(&line, Timestamp(0)).unwrap();

        let mut whole = Vec::new();
        let mut id = None;
        for number in 0..3 {
            let mut chunk = [0; 4096];
            let length = server.recv(&mut chunk).unwrap();
            assert!(length <= DATAGRAM_BYTES && chunk.starts_with(&CHUNK_MAGIC));
            assert_eq!(*id.get_or_insert(chunk[2..10].to_vec()), chunk[2..10]);
            assert_eq!(chunk[10..12], [number, 3]);
            whole.extend_from_slice(&chunk[12..length]);
        }
        assert_eq!(whole, expected.as_bytes());
    }

    #[test]
    fn no_message_has_more_chunks_than_servers_take() {
        let with_host = |bytes| gelf(Target::Udp, Compression::Gzip(0), &"n".repeat(bytes));
        assert!(with_host(MAX_FIELDS_BYTES).is_err());
        let largest = with_host(MAX_FIELDS_BYTES - 10).unwrap();
        let chunks = largest.encode(&entry(&[0; MAX_MESSAGE_BYTES]), Timestamp(0));
        assert!(chunks.len() <= 128 * DATAGRAM_BYTES);
    }
}
