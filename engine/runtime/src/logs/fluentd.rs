//! The `fluentd` log driver: the message mode of the Forward protocol, which Fluentd and Fluent Bit read.

use std::collections::BTreeMap;
use std::io;

use rmp::encode;
use serde::{Deserialize, Serialize};
use shoal_proto::time::Timestamp;

use super::log::Entry;
use super::remote::{Encoder, OutagePolicy, Target};

/// MessagePack's extension type for the protocol's times with nanoseconds.
const EVENT_TIME: i8 = 0;
const SECOND_NS: i64 = 1_000_000_000;

/// Settings of the `fluentd` log driver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    pub target: Target,
    pub outage: OutagePolicy,
    /// The server routes messages by this tag.
    pub tag: String,
    /// Whether times have nanoseconds instead of whole seconds.
    pub has_nanoseconds: bool,
    /// Fields of every record.
    pub fields: BTreeMap<String, String>,
}

impl Settings {
    fn write(&self, entry: &Entry<'_>, out: &mut Vec<u8>) -> io::Result<()> {
        encode::write_array_len(out, 3)?;
        encode::write_str(out, &self.tag)?;
        let seconds = (entry.time.0 / SECOND_NS) as u32;
        if self.has_nanoseconds {
            encode::write_ext_meta(out, 8, EVENT_TIME)?;
            out.extend(seconds.to_be_bytes());
            out.extend(((entry.time.0 % SECOND_NS) as u32).to_be_bytes());
        } else {
            encode::write_u32(out, seconds)?;
        }

        let partial = partial_fields(entry);
        let mut record: BTreeMap<&str, &[u8]> = BTreeMap::new();
        record.extend(
            self.fields
                .iter()
                .map(|(name, value)| (name.as_str(), value.as_bytes())),
        );
        record.extend(
            partial
                .iter()
                .map(|(name, value)| (*name, value.as_bytes())),
        );
        record
            .entry("source")
            .or_insert(entry.stream.into_str().as_bytes());
        record.insert("log", entry.message.bytes);

        encode::write_map_len(out, record.len() as u32)?;
        for (name, value) in record {
            encode::write_str(out, name)?;
            // A long line may be cut within a character. The server can join it only from the original bytes.
            encode::write_str_len(out, value.len() as u32)?;
            out.extend_from_slice(value);
        }
        Ok(())
    }
}

/// Returns dockerd's fields by which a server joins the parts of a long line.
fn partial_fields(entry: &Entry<'_>) -> Vec<(&'static str, String)> {
    if !entry.is_piece() {
        return Vec::new();
    }
    vec![
        ("partial_message", "true".to_owned()),
        ("partial_id", entry.line_id()),
        ("partial_ordinal", entry.ordinal.to_string()),
        ("partial_last", entry.message.ends_line.to_string()),
    ]
}

impl Encoder for Settings {
    fn encode(&self, entry: &Entry<'_>, _now: Timestamp) -> Vec<u8> {
        let mut message = Vec::new();
        // A write to memory cannot fail.
        let _ = self.write(entry, &mut message);
        message
    }
}

#[cfg(test)]
mod tests {
    use super::super::json_file::Stream;
    use super::super::lines::Message;
    use super::*;

    fn encoded(has_nanoseconds: bool, ends_line: bool) -> Vec<u8> {
        let settings = Settings {
            target: Target::Unix(Vec::new()),
            outage: OutagePolicy::default(),
            tag: "web".to_owned(),
            has_nanoseconds,
            fields: [("k".to_owned(), "v".to_owned())].into(),
        };
        let entry = Entry {
            stream: Stream::Stdout,
            time: Timestamp(7 * SECOND_NS + 9),
            message: Message {
                bytes: b"hi\xc3",
                ends_line,
                continues: false,
            },
            ordinal: 1,
        };
        settings.encode(&entry, Timestamp(0))
    }

    #[test]
    fn a_message_is_a_tag_a_time_and_a_record() {
        let expected =
            b"\x93\xa3web\xce\0\0\0\x07\x83\xa1k\xa1v\xa3log\xa3hi\xc3\xa6source\xa6stdout";
        assert_eq!(encoded(false, true), expected);
        assert!(encoded(true, true).starts_with(b"\x93\xa3web\xd7\0\0\0\0\x07\0\0\0\x09\x83"));
    }

    #[test]
    fn the_parts_of_a_long_line_are_marked() {
        let end = b"\xacpartial_last\xa5false\xafpartial_message\xa4true\
            \xafpartial_ordinal\xa11\xa6source\xa6stdout";
        assert!(encoded(false, false).ends_with(end));
    }
}
