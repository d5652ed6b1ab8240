//! Parses the options of log drivers. Error messages match dockerd's.

mod fluentd;
mod gelf;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use shoal_proto::error::Failure;
use shoal_proto::syntax::{boolean, size};

use shoal_model::LogConfig;
use shoal_runtime::logs::gelf::Compression;
use shoal_runtime::logs::remote::{Buffer, OutagePolicy};
use shoal_runtime::logs::syslog::{FACILITIES, Format};

pub const DRIVERS: [&str; 7] = [
    "fluentd",
    "gelf",
    "journald",
    "json-file",
    "local",
    "none",
    "syslog",
];

const SELECTION: &[&str] = &["labels", "labels-regex", "env", "env-regex", "tag"];
const FILES: &[&str] = &["max-size", "max-file", "compress"];
const CACHE: &[&str] = &[
    "cache-disabled",
    "cache-max-size",
    "cache-max-file",
    "cache-compress",
];
const SYSLOG: &[&str] = &["syslog-address", "syslog-facility", "syslog-format"];
const MODE: &[&str] = &["mode", "max-buffer-size"];
/// Default size in bytes at which log files are rotated. Applies to the files of the local driver,
/// and to the local copy of a log that is sent to a service.
const LOCAL_SIZE: u64 = 20 << 20;
const LOCAL_FILES: u32 = 5;
const BUFFER_BYTES: u64 = 1 << 20;
/// With a shorter pause between its attempts to connect, a shim would keep a processor busy.
const SHORTEST_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Log driver with its specific options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Driver {
    /// Discards the log.
    None,
    /// Writes dockerd's JSON format, one object per line.
    JsonFile,
    /// Writes a compact binary format.
    Local,
    /// Sends the log to a syslog service.
    Syslog {
        address: Address,
        format: Format,
        /// Syslog facility number, 0 to 23.
        facility: u8,
    },
    /// Sends the log to systemd's journal.
    Journald,
    /// Sends the log to a server for GELF.
    Gelf {
        address: Address,
        outage: OutagePolicy,
        compression: Compression,
    },
    /// Sends the log to Fluentd or Fluent Bit.
    Fluentd {
        address: Address,
        outage: OutagePolicy,
        has_nanoseconds: bool,
    },
}

/// Returns whether the driver of this name sends the log to a service, and so can keep a copy.
pub(crate) fn is_remote(kind: &str) -> bool {
    matches!(kind, "fluentd" | "gelf" | "journald" | "syslog")
}

/// Returns a warning for each option that is accepted without an effect.
pub(super) fn ignored(log: &LogConfig) -> Vec<String> {
    let names = fluentd::IGNORED.iter().chain(gelf::IGNORED);
    names
        .filter(|name| log.config.contains_key(**name))
        .map(|name| {
            format!("The log option {name} has no effect: the driver never gives up on its server")
        })
        .collect()
}

/// Address of a log service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Address {
    /// The usual socket of this host's syslog service.
    Default,
    /// Path of a Unix socket.
    Unix(PathBuf),
    /// UDP address in the form `host[:port]`.
    Udp(String),
    /// TCP address in the form `host[:port]`.
    Tcp(String),
}

/// Parsed log options of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogOptions {
    pub driver: Driver,
    /// File size in bytes at which the log file is rotated; `None` disables rotation. Applies to
    /// the driver's log file, or to the copy for `docker logs` if the driver sends the log to a
    /// service.
    pub max_size_bytes: Option<u64>,
    /// Maximum number of log files, including the current one.
    pub max_file: u32,
    /// Whether to compress rotated files.
    pub compress: bool,
    /// Whether to keep a copy of a log that is sent to a service, so that `docker logs` works.
    pub cached: bool,
    /// Buffering mode between the container and the log driver.
    pub buffer: Buffer,
    /// Labels of the container to add to each record.
    pub labels: Vec<String>,
    /// Pattern that selects further labels to add to each record.
    pub labels_regex: Option<String>,
    /// Environment variables of the container to add to each record.
    pub env: Vec<String>,
    /// Pattern that selects further environment variables to add to each record.
    pub env_regex: Option<String>,
    /// Template of the tag that identifies the container's records.
    pub tag: Option<String>,
}

fn invalid<T>(message: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::invalid(message))
}

type Given = BTreeMap<String, String>;

impl LogOptions {
    /// Parses the log configuration.
    ///
    /// # Errors
    /// An option is unknown or its value is invalid.
    pub fn read(log: &LogConfig) -> Result<Self, Failure> {
        let given = &log.config;
        let driver = driver(&log.kind, given)?;
        let service = is_remote(&log.kind);
        let is_async = matches!(&driver, Driver::Fluentd { outage, .. } if outage.connects_later);
        let buffer = match buffer(given)? {
            Buffer::Blocking if is_async => Buffer::Dropping {
                max_bytes: BUFFER_BYTES,
            },
            buffer => buffer,
        };
        let prefix = if service { "cache-" } else { "" };
        let cached = service && !switch(given, "cache-disabled")?.unwrap_or(false);
        let (max_size_bytes, max_file, compress) = files(&driver, given, prefix)?;
        let names = |option: &str| -> Vec<String> {
            let list = given
                .get(option)
                .map(|list| list.split(',').map(|name| name.trim().to_owned()).collect());
            list.unwrap_or_default()
        };

        Ok(Self {
            driver,
            max_size_bytes,
            max_file,
            compress,
            cached,
            buffer,
            labels: names("labels"),
            labels_regex: given.get("labels-regex").cloned(),
            env: names("env"),
            env_regex: given.get("env-regex").cloned(),
            tag: given.get("tag").cloned(),
        })
    }
}

fn driver(kind: &str, given: &Given) -> Result<Driver, Failure> {
    let unknown = |lists: &[&[&str]]| {
        let known = |name: &&String| lists.iter().any(|list| list.contains(&name.as_str()));
        given.keys().find(|name| !known(name))
    };

    let (unknown, driver) = match kind {
        "none" => return Ok(Driver::None),
        "" | "json-file" => (unknown(&[SELECTION, FILES, CACHE, MODE]), Driver::JsonFile),
        "local" => (unknown(&[FILES, CACHE, MODE]), Driver::Local),
        "journald" => (unknown(&[SELECTION, CACHE, MODE]), Driver::Journald),
        "gelf" => (
            unknown(&[SELECTION, CACHE, MODE, gelf::OPTIONS, gelf::IGNORED]),
            gelf::driver(given)?,
        ),
        "fluentd" => (
            unknown(&[SELECTION, CACHE, MODE, fluentd::OPTIONS, fluentd::IGNORED]),
            fluentd::driver(given)?,
        ),
        "syslog" => {
            if let Some(name) = given.keys().find(|name| name.starts_with("syslog-tls-")) {
                return invalid(format!(
                    "log opt '{name}' is not supported: for syslog over TLS, run a relay on this \
                     host"
                ));
            }
            (unknown(&[SELECTION, CACHE, MODE, SYSLOG]), syslog(given)?)
        }
        other => {
            return invalid(format!(
                "error looking up logging plugin {other}: plugin \"{other}\" not found: the drivers \
                 are json-file, local, journald, syslog, gelf, fluentd and none"
            ));
        }
    };

    match unknown {
        Some(name) if driver == Driver::Local => {
            invalid(format!("unknown log opt '{name}' for log driver local"))
        }
        Some(name) => {
            let kind = if kind.is_empty() { "json-file" } else { kind };
            invalid(format!("unknown log opt '{name}' for {kind} log driver"))
        }
        None => Ok(driver),
    }
}

fn syslog(given: &Given) -> Result<Driver, Failure> {
    let address = address(given.get("syslog-address").map_or("", String::as_str))?;
    let format = match given.get("syslog-format").map(String::as_str) {
        None | Some("") => Format::Unix,
        Some("rfc3164") => Format::Rfc3164,
        Some("rfc5424") => Format::Rfc5424,
        Some("rfc5424micro") => Format::Rfc5424Micro,
        Some(_) => return invalid("Invalid syslog format"),
    };

    let facility = match given
        .get("syslog-facility")
        .map_or("daemon", String::as_str)
    {
        "" => Some(3),
        name => match FACILITIES.iter().position(|known| *known == name) {
            Some(number) => u8::try_from(number).ok(),
            None => name
                .parse()
                .ok()
                .filter(|number| usize::from(*number) < FACILITIES.len()),
        },
    };

    match facility {
        Some(facility) => Ok(Driver::Syslog {
            address,
            format,
            facility,
        }),
        None => invalid("invalid syslog facility"),
    }
}

fn address(text: &str) -> Result<Address, Failure> {
    if text.is_empty() {
        return Ok(Address::Default);
    }
    match text.split_once("://") {
        Some(("unix" | "unixgram", path)) if path.starts_with('/') => {
            Ok(Address::Unix(PathBuf::from(path)))
        }
        Some(("udp", rest)) if !rest.is_empty() => Ok(Address::Udp(host_and_port(rest))),
        Some(("tcp", rest)) if !rest.is_empty() => Ok(Address::Tcp(host_and_port(rest))),
        Some(("tcp+tls", _)) => {
            invalid("syslog over TLS is not supported: run a relay on this host")
        }
        _ => invalid(format!(
            "syslog-address should be in form proto://address, got {text}"
        )),
    }
}

/// Reads an address without its scheme. As in dockerd, a path is ignored, and a missing host is this one.
fn host_and_port(rest: &str) -> String {
    let address = rest.split('/').next().unwrap_or_default();
    let host = if address.starts_with(':') {
        "127.0.0.1"
    } else {
        ""
    };
    format!("{host}{address}")
}

/// Returns `host:port` for an address without its scheme, or `None` if the address is invalid.
fn endpoint(rest: &str, default_port: Option<u16>) -> Option<String> {
    let address = host_and_port(rest);
    let (host, port) = match address.rsplit_once(':').filter(|_| !address.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok()?),
        None => (address.as_str(), default_port?),
    };
    let is_ipv6 = host.starts_with('[') && host.ends_with(']');
    let is_name = !host.is_empty() && !host.contains([':', ' ', '[', ']']);
    (port != 0 && (is_ipv6 || is_name)).then(|| format!("{host}:{port}"))
}

/// Parses an option. Returns `None` if it is missing or empty. `expected` describes the valid values.
fn value<T>(
    given: &Given,
    name: &str,
    expected: &str,
    parse: fn(&str) -> Option<T>,
) -> Result<Option<T>, Failure> {
    let Some(text) = given.get(name).filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    match parse(text) {
        None => invalid(format!(
            "invalid value for log opt '{name}': \"{text}\": use {expected}"
        )),
        parsed => Ok(parsed),
    }
}

fn number(given: &Given, name: &str) -> Result<Option<u32>, Failure> {
    value(given, name, "a whole number from 0", |text| {
        text.parse().ok()
    })
}

/// Returns the policy with this pause between attempts to connect, or with the default one.
fn retrying(pause: Option<Duration>) -> OutagePolicy {
    let default = OutagePolicy::default();
    OutagePolicy {
        retry_pause: pause
            .unwrap_or(default.retry_pause)
            .max(SHORTEST_RETRY_PAUSE),
        ..default
    }
}

/// Returns the size limit, the maximum number and the compression setting of log files. `prefix` is
/// the common prefix of the option names.
fn files(
    driver: &Driver,
    given: &Given,
    prefix: &str,
) -> Result<(Option<u64>, u32, bool), Failure> {
    let value = |name: &str| given.get(&format!("{prefix}{name}")).map(String::as_str);
    let json = *driver == Driver::JsonFile;
    let size = match value("max-size") {
        None if json => None,
        None => Some(LOCAL_SIZE),
        Some("" | "-1" | "0") if json => None,
        Some(text) => match size::bytes(text) {
            Some(0) => return invalid("max size should be a positive number"),
            Some(size) => Some(size),
            None => return invalid(format!("invalid size: '{text}'")),
        },
    };

    let number = match value("max-file") {
        None if json => 1,
        None => LOCAL_FILES,
        Some(text) => match text.parse() {
            Ok(0) => return invalid("max-file cannot be less than 1"),
            Ok(number) => number,
            Err(_) => return invalid(format!("invalid max-file: '{text}'")),
        },
    };

    let compress = switch(given, &format!("{prefix}compress"))?
        .unwrap_or(!json && (prefix.is_empty() || number > 1));
    if json && compress && (number < 2 || size.is_none()) {
        return invalid(
            "compress cannot be true when max-file is less than 2 or max-size is not set",
        );
    }

    if !json && compress && number < 2 {
        return invalid("compression cannot be enabled when max file count is 1");
    }
    Ok((size, number, compress))
}

/// Parses a boolean option. Accepts the same values as Go's `ParseBool`.
fn switch(given: &Given, name: &str) -> Result<Option<bool>, Failure> {
    value(given, name, "true or false", boolean::parse)
}

/// Parses the options for the buffer between the container and the log driver.
fn buffer(given: &Given) -> Result<Buffer, Failure> {
    let size = given.get("max-buffer-size");
    match given.get("mode").map(String::as_str) {
        None | Some("" | "blocking") if size.is_some() => {
            invalid("logger: max-buffer-size option is only supported with 'mode=non-blocking'")
        }
        None | Some("" | "blocking") => Ok(Buffer::Blocking),
        Some("non-blocking") => match size.map(|text| (text, size::bytes(text))) {
            None => Ok(Buffer::Dropping {
                max_bytes: BUFFER_BYTES,
            }),
            Some((_, Some(max_bytes))) => Ok(Buffer::Dropping { max_bytes }),
            Some((text, None)) => invalid(format!(
                "error parsing option max-buffer-size: invalid size: '{text}'"
            )),
        },
        Some(other) => invalid(format!("logger: logging mode not supported: {other}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn read(kind: &str, options: &[(&str, &str)]) -> Result<LogOptions, Failure> {
        let config = options
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        LogOptions::read(&LogConfig {
            kind: kind.to_owned(),
            config,
        })
    }

    #[test]
    fn file_options_default_to_those_of_the_driver() {
        let json = read("json-file", &[]).unwrap();
        assert_eq!(
            (json.max_size_bytes, json.max_file, json.compress),
            (None, 1, false)
        );

        let local = read("local", &[("max-size", "1.5kb")]).unwrap();
        assert_eq!(
            (local.max_size_bytes, local.max_file, local.compress),
            (Some(1536), 5, true)
        );

        assert!(read("local", &[("cache-disabled", "true")]).is_ok());
        let cache = read("journald", &[("cache-max-file", "2")]).unwrap();
        assert_eq!(
            (cache.max_size_bytes, cache.max_file, cache.cached),
            (Some(20 << 20), 2, true)
        );

        let packed = read(
            "json-file",
            &[("max-size", "10m"), ("max-file", "3"), ("compress", "true")],
        )
        .unwrap();
        assert_eq!(
            (packed.max_size_bytes, packed.max_file, packed.compress),
            (Some(10 << 20), 3, true)
        );
    }

    #[test]
    fn syslog_options_are_parsed() {
        let driver = |options: &[(&str, &str)]| read("syslog", options).unwrap().driver;
        let expected = Driver::Syslog {
            address: Address::Default,
            format: Format::Unix,
            facility: 3,
        };
        assert_eq!(driver(&[]), expected);

        let options = [
            ("syslog-address", "udp://log:514"),
            ("syslog-format", "rfc3164"),
            ("syslog-facility", "17"),
        ];
        let address = Address::Udp("log:514".to_owned());
        assert_eq!(
            driver(&options),
            Driver::Syslog {
                address,
                format: Format::Rfc3164,
                facility: 17
            }
        );

        assert_eq!(host_and_port(":514/"), "127.0.0.1:514");
        assert!(read("syslog", &[("cache-max-file", "1")]).is_ok());

        let mode = [("mode", "non-blocking"), ("max-buffer-size", "2m")];
        assert_eq!(
            read("syslog", &mode).unwrap().buffer,
            Buffer::Dropping { max_bytes: 2 << 20 }
        );
    }

    #[test]
    fn error_messages_match_dockerd() {
        for (kind, options, text) in [
            (
                "json-file",
                &[("x", "y")][..],
                "unknown log opt 'x' for json-file log driver",
            ),
            (
                "local",
                &[("tag", "y")],
                "unknown log opt 'tag' for log driver local",
            ),
            (
                "syslog",
                &[("max-size", "1m")],
                "unknown log opt 'max-size' for syslog log driver",
            ),
            (
                "nope",
                &[],
                "error looking up logging plugin nope: plugin \"nope\" not found: the drivers are \
                 json-file, local, journald, syslog, gelf, fluentd and none",
            ),
            (
                "json-file",
                &[("mode", "x")],
                "logger: logging mode not supported: x",
            ),
            (
                "json-file",
                &[("max-buffer-size", "1m")],
                "logger: max-buffer-size option is only supported with 'mode=non-blocking'",
            ),
            ("json-file", &[("max-size", "ten")], "invalid size: 'ten'"),
            (
                "json-file",
                &[("max-file", "0")],
                "max-file cannot be less than 1",
            ),
            (
                "local",
                &[("max-file", "1")],
                "compression cannot be enabled when max file count is 1",
            ),
            (
                "syslog",
                &[("syslog-address", "log")],
                "syslog-address should be in form proto://address, got log",
            ),
            ("syslog", &[("syslog-format", "x")], "Invalid syslog format"),
            (
                "syslog",
                &[("syslog-facility", "x")],
                "invalid syslog facility",
            ),
        ] {
            assert_eq!(read(kind, options).unwrap_err().message, text);
        }
        let half = read("json-file", &[("compress", "true"), ("max-size", "1m")]).unwrap_err();
        assert_eq!(
            half.message,
            "compress cannot be true when max-file is less than 2 or max-size is not set"
        );
        assert!(read("syslog", &[("syslog-address", "tcp+tls://log:6514")]).is_err());
        assert!(read("json-file", &[("compress", "maybe")]).is_err());
    }
}
