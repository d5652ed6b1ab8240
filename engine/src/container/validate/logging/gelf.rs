//! Parses the options of the `gelf` log driver.

use std::time::Duration;

use shoal_proto::error::Failure;
use shoal_runtime::logs::gelf::Compression;

use super::{Address, Driver, Given, endpoint, invalid, number, retrying, value};

const ADDRESS: &str = "gelf-address";
const COMPRESSION: &str = "gelf-compression-type";
const LEVEL: &str = "gelf-compression-level";
const RECONNECT_DELAY: &str = "gelf-tcp-reconnect-delay";
const MAX_RECONNECT: &str = "gelf-tcp-max-reconnect";

pub(super) const OPTIONS: &[&str] = &[ADDRESS, COMPRESSION, LEVEL, RECONNECT_DELAY];
pub(super) const IGNORED: &[&str] = &[MAX_RECONNECT];

pub(super) fn driver(given: &Given) -> Result<Driver, Failure> {
    let Some(address) = value(
        given,
        ADDRESS,
        "udp://HOST:PORT or tcp://HOST:PORT",
        address,
    )?
    else {
        return invalid("gelf-address is a required parameter");
    };
    let (other_protocol, its_options) = match address {
        Address::Udp(_) => ("TCP", [RECONNECT_DELAY, MAX_RECONNECT]),
        _ => ("UDP", [COMPRESSION, LEVEL]),
    };
    if let Some(name) = its_options.iter().find(|name| given.contains_key(**name)) {
        return invalid(format!("{name:?} is only valid for {other_protocol}"));
    }

    number(given, MAX_RECONNECT)?;
    let delay = number(given, RECONNECT_DELAY)?;
    Ok(Driver::Gelf {
        address,
        outage: retrying(delay.map(|seconds| Duration::from_secs(seconds.into()))),
        compression: compression(given)?,
    })
}

fn address(text: &str) -> Option<Address> {
    match text.split_once("://")? {
        ("udp", rest) => endpoint(rest, None).map(Address::Udp),
        ("tcp", rest) => endpoint(rest, None).map(Address::Tcp),
        _ => None,
    }
}

fn compression(given: &Given) -> Result<Compression, Failure> {
    let level = value(given, LEVEL, "a number from -1 to 9", level)?.unwrap_or(1);
    match given.get(COMPRESSION).map(String::as_str) {
        None | Some("gzip") => Ok(Compression::Gzip(level)),
        Some("zlib") => Ok(Compression::Zlib(level)),
        Some("none") => Ok(Compression::None),
        Some(other) => invalid(format!(
            "invalid value for log opt '{COMPRESSION}': {other:?}: use gzip, zlib or none"
        )),
    }
}

fn level(text: &str) -> Option<u32> {
    match text {
        // This value selects the default of zlib.
        "-1" => Some(6),
        _ => text.parse().ok().filter(|level| *level <= 9),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::read;
    use super::*;

    #[test]
    fn options_are_parsed() {
        let options = [
            (ADDRESS, "udp://[::1]:12201"),
            (COMPRESSION, "zlib"),
            (LEVEL, "-1"),
        ];
        let expected = Driver::Gelf {
            address: Address::Udp("[::1]:12201".to_owned()),
            outage: retrying(None),
            compression: Compression::Zlib(6),
        };
        assert_eq!(read("gelf", &options).unwrap().driver, expected);
    }

    #[test]
    fn bad_values_are_refused_by_name() {
        for (name, text) in [
            (ADDRESS, ""),
            (ADDRESS, "log:12201"),
            (ADDRESS, "udp://log"),
            (ADDRESS, "udp://log:70000"),
            (COMPRESSION, "zstd"),
            (LEVEL, "10"),
            (RECONNECT_DELAY, "1"),
            ("max-size", "1m"),
        ] {
            let failure = read("gelf", &[(ADDRESS, "udp://log:1"), (name, text)]).expect_err(text);
            assert!(failure.message.contains(name), "{failure}");
        }
    }
}
