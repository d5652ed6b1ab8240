//! Parses the times in flags such as `--since`: a duration before now (`42m`), an RFC 3339
//! timestamp, a date, or seconds since 1970.

use jiff::Timestamp;
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::TimeZone;

use super::duration;

/// Parses a time into the API's format: seconds since 1970, with nanoseconds after the decimal
/// point.
pub(crate) fn instant(text: &str, now: Timestamp) -> Result<String, String> {
    if let Ok(nanos) = duration::with_days(text)
        && text != "0"
    {
        let then = now.as_nanosecond() - i128::from(nanos);
        return Ok(show(then));
    }

    if !text.is_empty()
        && text
            .chars()
            .all(|character| character.is_ascii_digit() || character == '.')
        && text.matches('.').count() <= 1
    {
        return Ok(text.to_owned());
    }

    if let Ok(instant) = text.parse::<Timestamp>() {
        return Ok(show(instant.as_nanosecond()));
    }

    let civil = text.parse::<DateTime>().or_else(|_| {
        text.parse::<Date>()
            .map(|date| date.to_datetime(Time::midnight()))
    });
    match civil
        .ok()
        .and_then(|civil| civil.to_zoned_datetime(TimeZone::system()).ok())
    {
        Some(zoned) => Ok(show(zoned.timestamp().as_nanosecond())),
        None => Err(format!(
            "invalid time '{text}' (expected 2026-01-02T13:23:37Z, a duration such as 42m, or \
             seconds since 1970)"
        )),
    }
}

/// Parses a flag with [`instant`]. An empty flag counts as unset.
pub(crate) fn of_flag(flag: Option<&str>, now: Timestamp) -> anyhow::Result<Option<String>> {
    let text = flag.filter(|text| !text.is_empty());
    let parsed = text.map(|text| instant(text, now));
    parsed.transpose().map_err(anyhow::Error::msg)
}

/// Formats nanoseconds since 1970 for the API.
pub(crate) fn show(nanoseconds: i128) -> String {
    format!(
        "{}.{:09}",
        nanoseconds.div_euclid(1_000_000_000),
        nanoseconds.rem_euclid(1_000_000_000)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forms() {
        let now = Timestamp::from_second(1_000_000).unwrap();
        assert_eq!(instant("10s", now).unwrap(), "999990.000000000");
        assert_eq!(instant("1d", now).unwrap(), "913600.000000000");
        assert_eq!(instant("1700000000", now).unwrap(), "1700000000");
        assert_eq!(
            instant("1970-01-01T00:00:01.5Z", now).unwrap(),
            "1.500000000"
        );
        assert!(instant("2026-01-02", now).is_ok());
        assert!(instant("yesterday", now).is_err());
        assert!(instant("", now).is_err());
    }
}
