//! Parses the options of the `fluentd` log driver.

use std::time::Duration;

use shoal_proto::error::Failure;
use shoal_proto::syntax::{duration, size};
use shoal_runtime::logs::remote::{OUTAGE_BYTES, OutagePolicy};

use super::{Address, Driver, Given, endpoint, invalid, number, retrying, switch, value};

const ADDRESS: &str = "fluentd-address";
const ASYNC: &str = "fluentd-async";
/// The former name of [`ASYNC`], which older files still have.
const ASYNC_CONNECT: &str = "fluentd-async-connect";
const BUFFER_LIMIT: &str = "fluentd-buffer-limit";
const RETRY_WAIT: &str = "fluentd-retry-wait";
const SUB_SECOND: &str = "fluentd-sub-second-precision";
const REQUEST_ACK: &str = "fluentd-request-ack";
const MAX_RETRIES: &str = "fluentd-max-retries";
const RECONNECT_INTERVAL: &str = "fluentd-async-reconnect-interval";
const WRITE_TIMEOUT: &str = "fluentd-write-timeout";

pub(super) const OPTIONS: &[&str] = &[
    ADDRESS,
    ASYNC,
    ASYNC_CONNECT,
    BUFFER_LIMIT,
    RETRY_WAIT,
    SUB_SECOND,
    REQUEST_ACK,
    WRITE_TIMEOUT,
];
pub(super) const IGNORED: &[&str] = &[MAX_RETRIES, RECONNECT_INTERVAL];

const PORT: u16 = 24224;
/// Memory for the lines of [`BUFFER_LIMIT`]. Many files give a size there, such as `8MB`, which means millions
/// of lines.
const LARGEST_QUEUE_BYTES: usize = 128 << 20;

pub(super) fn driver(given: &Given) -> Result<Driver, Failure> {
    // Users of this option count on a delivery that the driver does not guarantee.
    if switch(given, REQUEST_ACK)? == Some(true) {
        return invalid(format!(
            "log opt '{REQUEST_ACK}' is not supported: for acknowledgements, run a relay on this host"
        ));
    }

    let time = |name| value(given, name, "a duration such as 500ms", parse_duration);
    number(given, MAX_RETRIES)?;
    time(RECONNECT_INTERVAL)?;

    let forms = "HOST[:PORT], tcp://HOST[:PORT] or unix:///PATH; TLS needs a relay on this host";
    let address = value(given, ADDRESS, forms, address)?;
    let limit = value(given, BUFFER_LIMIT, "a number of lines", size::bytes)?;
    let limit = limit.filter(|limit| *limit > 0);
    let is_async = switch(given, ASYNC)?.or(switch(given, ASYNC_CONNECT)?) == Some(true);
    let max_memory_bytes = match limit {
        _ if given.contains_key("max-buffer-size") => None,
        Some(_) => Some(LARGEST_QUEUE_BYTES),
        None => is_async.then_some(OUTAGE_BYTES),
    };

    let outage = OutagePolicy {
        connects_later: is_async,
        max_messages: limit.and_then(|limit| limit.try_into().ok()),
        max_memory_bytes,
        write_timeout: time(WRITE_TIMEOUT)?.filter(|timeout| !timeout.is_zero()),
        ..retrying(time(RETRY_WAIT)?)
    };
    Ok(Driver::Fluentd {
        address: address.unwrap_or_else(|| Address::Tcp(format!("127.0.0.1:{PORT}"))),
        outage,
        has_nanoseconds: switch(given, SUB_SECOND)? == Some(true),
    })
}

fn address(text: &str) -> Option<Address> {
    match text.split_once("://").unwrap_or(("tcp", text)) {
        ("tcp", rest) => endpoint(rest, Some(PORT)).map(Address::Tcp),
        ("unix", path) if path.starts_with('/') => Some(Address::Unix(path.into())),
        _ => None,
    }
}

fn parse_duration(text: &str) -> Option<Duration> {
    let nanoseconds = duration::nanoseconds(text).ok()?;
    u64::try_from(nanoseconds).ok().map(Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::super::tests::read;
    use super::*;

    #[test]
    fn addresses_get_the_default_host_and_port() {
        for (text, expected) in [
            ("log", "log:24224"),
            (":5", "127.0.0.1:5"),
            ("tcp://[::1]", "[::1]:24224"),
        ] {
            assert_eq!(address(text), Some(Address::Tcp(expected.to_owned())));
        }
    }

    #[test]
    fn an_asynchronous_driver_never_makes_the_container_wait() {
        assert!(read("fluentd", &[]).unwrap().buffer.is_blocking());
        let given = [(ASYNC, "true"), (RETRY_WAIT, "2s"), (BUFFER_LIMIT, "1k")];
        let options = read("fluentd", &given).unwrap();
        let expected = Driver::Fluentd {
            address: Address::Tcp("127.0.0.1:24224".to_owned()),
            outage: OutagePolicy {
                connects_later: true,
                retry_pause: Duration::from_secs(2),
                max_messages: Some(1024),
                max_memory_bytes: Some(LARGEST_QUEUE_BYTES),
                write_timeout: None,
            },
            has_nanoseconds: false,
        };
        assert_eq!(options.driver, expected);
        assert!(options.cached && !options.buffer.is_blocking());
    }

    fn outage(given: &[(&str, &str)]) -> OutagePolicy {
        match read("fluentd", given).unwrap().driver {
            Driver::Fluentd { outage, .. } => outage,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_given_size_of_the_buffer_wins() {
        let sized = [
            ("mode", "non-blocking"),
            ("max-buffer-size", "2m"),
            (ASYNC, "true"),
            (BUFFER_LIMIT, "9"),
        ];
        assert_eq!(outage(&sized).max_memory_bytes, None);
        assert_eq!(outage(&sized).max_messages, Some(9));
        assert_eq!(
            outage(&[(ASYNC, "true")]).max_memory_bytes,
            Some(OUTAGE_BYTES)
        );
    }

    #[test]
    fn a_write_timeout_of_zero_is_none() {
        let timeout = |text: &str| outage(&[(WRITE_TIMEOUT, text)]).write_timeout;
        assert_eq!(timeout("5s"), Some(Duration::from_secs(5)));
        assert_eq!(timeout("0s"), None);
    }

    #[test]
    fn bad_values_are_refused_by_name() {
        let all = OPTIONS.iter().chain(IGNORED).map(|name| (*name, "a b"));
        for (name, text) in all.chain([
            (ADDRESS, "tls://log"),
            (RETRY_WAIT, "-1s"),
            (REQUEST_ACK, "true"),
        ]) {
            let failure = read("fluentd", &[(name, text)]).expect_err(name);
            assert!(failure.message.contains(name), "{failure}");
        }
    }
}
