//! Values of instructions: ports, durations, signals and health checks. The messages are those of dockerd.

use shoal_model::HealthConfig;
use shoal_proto::syntax::duration::{self, ParseError};

use crate::ast::{Command, Healthcheck};

/// Parses `[[address:]host:]port[-last][/protocol]` into entries such as `80/tcp`. Only the ports of the
/// container count.
///
/// # Errors
/// Fails if a port is not a number, or if the protocol is unknown.
pub fn ports(text: &str) -> Result<Vec<String>, String> {
    let text = text.rsplit(':').next().unwrap_or(text);
    let (range, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    // As in dockerd, `80/` is a port of TCP.
    let protocol = match protocol.to_lowercase() {
        empty if empty.is_empty() => "tcp".to_owned(),
        protocol => protocol,
    };
    if !["tcp", "udp", "sctp"].contains(&protocol.as_str()) {
        return Err(format!("Invalid proto: {protocol}"));
    }

    let (first, last) = range.split_once('-').unwrap_or((range, range));
    let port = |text: &str| text.parse::<u16>().ok();
    match (port(first), port(last)) {
        (Some(first), Some(last)) if first <= last => Ok((first..=last)
            .map(|port| format!("{port}/{protocol}"))
            .collect()),
        _ => Err(format!("Invalid containerPort: {range}")),
    }
}

/// Parses a duration in Go's notation, such as `1m30s`, `1.5h` or `500ms`. Returns nanoseconds.
///
/// # Errors
/// Fails if the text is no duration, or longer than 292 years.
pub fn duration(text: &str) -> Result<i64, String> {
    duration::parse(text, f64::round).map_err(|error| match error {
        ParseError::InvalidNumber => format!("time: invalid duration {text:?}"),
        ParseError::MissingUnit => format!("time: missing unit in duration {text:?}"),
        ParseError::UnknownUnit(unit) => {
            format!("time: unknown unit {unit:?} in duration {text:?}")
        }
    })
}

/// Checks a signal: a number, or a name with or without `SIG`.
///
/// # Errors
/// Fails if Linux has no such signal.
pub fn signal(text: &str) -> Result<(), String> {
    const NAMES: [&str; 37] = [
        "ABRT", "ALRM", "BUS", "CHLD", "CLD", "CONT", "FPE", "HUP", "ILL", "INT", "IO", "IOT",
        "KILL", "PIPE", "POLL", "PROF", "PWR", "QUIT", "RTMAX", "RTMIN", "SEGV", "STKFLT", "STOP",
        "SYS", "TERM", "TRAP", "TSTP", "TTIN", "TTOU", "UNUSED", "URG", "USR1", "USR2", "VTALRM",
        "WINCH", "XCPU", "XFSZ",
    ];

    let upper = text.to_uppercase();
    let name = upper.strip_prefix("SIG").unwrap_or(&upper);
    let is_number = text
        .parse::<u8>()
        .is_ok_and(|number| (1..=64).contains(&number));
    // The real-time signals between the first and the last.
    let offset = name
        .strip_prefix("RTMIN+")
        .or_else(|| name.strip_prefix("RTMAX-"));
    let is_real_time = offset
        .and_then(|text| text.parse::<u8>().ok())
        .is_some_and(|offset| offset <= 30);
    if is_number || is_real_time || NAMES.contains(&name) {
        return Ok(());
    }
    Err(format!("invalid signal: {text}"))
}

/// Reads the options of a health check.
///
/// # Errors
/// Fails if a duration or the number of retries is malformed or out of range.
pub fn healthcheck(check: &Healthcheck) -> Result<HealthConfig, String> {
    let Healthcheck::Command { command, options } = check else {
        return Ok(HealthConfig {
            test: Some(vec!["NONE".to_owned()]),
            ..HealthConfig::default()
        });
    };

    let test = match command {
        Command::List(words) => [&["CMD".to_owned()], words.as_slice()].concat(),
        Command::Shell(text) => vec!["CMD-SHELL".to_owned(), text.clone()],
    };
    let mut config = HealthConfig {
        test: Some(test),
        ..HealthConfig::default()
    };
    for (name, value) in options {
        let field = match name.as_str() {
            "interval" => &mut config.interval,
            "timeout" => &mut config.timeout,
            "start-period" => &mut config.start_period,
            "start-interval" => &mut config.start_interval,
            _ => {
                config.retries = retries(value)?;
                continue;
            }
        };
        *field = duration(value)?;
        if *field != 0 && *field < 1_000_000 {
            return Err(format!("Interval {name:?} cannot be less than 1ms"));
        }
    }
    Ok(config)
}

fn retries(text: &str) -> Result<i64, String> {
    let retries: i32 = text
        .parse()
        .map_err(|_| format!("--retries must be a number, not {text:?}"))?;
    if retries < 0 {
        return Err(format!("--retries cannot be negative ({text})"));
    }
    Ok(retries.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_ports_of_the_container_count() {
        assert_eq!(ports("127.0.0.1:8080:80").unwrap(), ["80/tcp"]);
        assert_eq!(ports("7-8/UDP").unwrap(), ["7/udp", "8/udp"]);
        assert_eq!(ports("80/").unwrap(), ["80/tcp"]);
        for (text, message) in [
            ("", "Invalid containerPort: "),
            ("99999", "Invalid containerPort: 99999"),
            ("9-8", "Invalid containerPort: 9-8"),
            ("80/x", "Invalid proto: x"),
        ] {
            assert_eq!(ports(text).unwrap_err(), message);
        }
    }

    #[test]
    fn durations_are_go_s() {
        assert_eq!(duration("1h1m1.5s"), Ok(3_661_500_000_000));
        assert_eq!(duration("-2ms"), Ok(-2_000_000));
        assert_eq!(duration("0"), Ok(0));
        for (text, message) in [
            ("10", "time: missing unit in duration \"10\""),
            ("1x", "time: unknown unit \"x\" in duration \"1x\""),
            ("s", "time: invalid duration \"s\""),
            ("", "time: invalid duration \"\""),
            ("999999999h", "time: invalid duration \"999999999h\""),
        ] {
            assert_eq!(duration(text).unwrap_err(), message);
        }
    }

    #[test]
    fn signals_are_those_of_linux() {
        for text in ["SIGINT", "term", "9", "64", "SIGRTMIN+3", "RTMAX-14"] {
            assert_eq!(signal(text), Ok(()), "{text}");
        }
        for text in ["", "0", "65", "SIGFOO", "RTMIN+", "RTMAX+1"] {
            assert_eq!(signal(text), Err(format!("invalid signal: {text}")));
        }
    }
}
