//! Made-up records for tests.

use std::io::{Cursor, Write};
use std::time::Duration;

use serde_json::{Value, json};
use shoal_api_types::AdvisoryChange;
use shoal_proto::time::Timestamp;
use zip::write::SimpleFileOptions;

use crate::range::Event;
use crate::{Database, Freshness, Origin};

/// Returns a day of January 2030.
pub(crate) fn day(number: u32) -> Timestamp {
    Timestamp::parse(&format!("2030-01-{number:02}T00:00:00Z")).unwrap()
}

pub(crate) fn on_day(number: u32) -> Freshness {
    Freshness {
        now: day(number),
        max_age: Duration::from_hours(7 * 24),
    }
}

/// Parses `introduced=0 fixed=2`.
pub(crate) fn events(text: &str) -> Vec<Event> {
    let pairs = text.split(' ').map(|event| event.split_once('=').unwrap());
    serde_json::from_value(
        pairs
            .map(|(kind, version)| json!({kind: version}))
            .collect(),
    )
    .unwrap()
}

/// Parses `ECOSYSTEM PACKAGE [FIX]`.
pub(crate) fn entry(text: &str) -> Value {
    let words = Vec::from_iter(text.split(' '));
    let mut events = events("introduced=0");
    events.extend(words.get(2).map(|fix| Event::Fixed(fix.to_string())));
    json!({
        "package": {"ecosystem": words[0], "name": words[1]},
        "ranges": [{"type": "ECOSYSTEM", "events": events}],
    })
}

/// Returns a record of day 10 with one [`entry`], and with the members of `more`.
pub(crate) fn record(id: &str, affected: &str, more: Value) -> Value {
    let mut record =
        json!({"id": id, "modified": day(10).to_string(), "affected": [entry(affected)]});
    for (name, value) in more.as_object().unwrap() {
        record[name] = value.clone();
    }
    record
}

pub(crate) fn plain(id: &str, affected: &str) -> Value {
    record(id, affected, json!({}))
}

pub(crate) fn zip_of(files: &[(&str, &str)]) -> Vec<u8> {
    let mut zip = zip::ZipWriter::new(Cursor::new(Vec::new()));
    for (name, text) in files {
        zip.start_file(*name, SimpleFileOptions::default()).unwrap();
        zip.write_all(text.as_bytes()).unwrap();
    }
    zip.finish().unwrap().into_inner()
}

/// Imports a record on day 20, and returns the number of changes.
pub(crate) fn import(database: &Database, record: &Value) -> u64 {
    let file = Cursor::new(record.to_string());
    database
        .import(file, Origin::User, day(20))
        .unwrap()
        .changed
}

/// Imports a downloaded zip file with the files `0.json`, `1.json` and so on, on day 20.
pub(crate) fn download(database: &Database, texts: &[String]) -> AdvisoryChange {
    let names = Vec::from_iter((0..texts.len()).map(|number| format!("{number}.json")));
    let files = names.iter().zip(texts);
    let files = Vec::from_iter(files.map(|(name, text)| (name.as_str(), text.as_str())));

    let zip = Cursor::new(zip_of(&files));
    database.import(zip, Origin::Download, day(20)).unwrap()
}

pub(crate) fn database(records: &[Value]) -> Database {
    let file = tempfile::NamedTempFile::new().unwrap();
    let database = Database::open(file.path()).unwrap();
    for record in records {
        import(&database, record);
    }
    database
}
