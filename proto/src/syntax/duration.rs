//! Durations in Go's notation, such as `1h30m`, `1.5s` or `200ms`. The API uses nanoseconds.
//!
//! Docker's flags and options take Go's units, which end with hours. Shoal's own also take days and weeks.

use std::fmt::Write as _;
use std::time::Duration;

const UNITS: [(&str, f64); 8] = [
    ("ns", 1.0),
    ("us", 1e3),
    ("µs", 1e3),
    ("μs", 1e3),
    ("ms", 1e6),
    ("s", 1e9),
    ("m", 60e9),
    ("h", 3600e9),
];

/// A day always has 24 hours, also when summer time begins or ends.
const DAYS_AND_WEEKS: [(&str, f64); 2] = [("d", 86_400e9), ("w", 604_800e9)];

/// Reason why a text is no duration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ParseError<'a> {
    /// A number is malformed, or the duration is longer than 292 years.
    InvalidNumber,
    MissingUnit,
    UnknownUnit(&'a str),
}

/// Parses a duration such as `1m30s` into nanoseconds. The error is a message for the user.
pub fn nanoseconds(text: &str) -> Result<i64, String> {
    parse(text, f64::trunc).map_err(|_| {
        format!(
            "invalid duration '{text}' (expected numbers with units ns, us, ms, s, m or h, for \
             example 1m30s)"
        )
    })
}

/// Parses like [`nanoseconds`], and also takes days and weeks, as in `30d`, `1w` or `1d12h`.
pub fn with_days(text: &str) -> Result<i64, String> {
    sum(text, f64::trunc, &DAYS_AND_WEEKS).map_err(|_| {
        format!(
            "invalid duration '{text}' (expected numbers with units ms, s, m, h, d or w, for \
             example 1d12h)"
        )
    })
}

/// Parses like [`with_days`], and refuses zero and negative durations.
pub fn positive(text: &str) -> Result<Duration, String> {
    match u64::try_from(with_days(text)?) {
        Ok(nanoseconds @ 1..) => Ok(Duration::from_nanos(nanoseconds)),
        _ => Err("the duration must be positive".to_owned()),
    }
}

/// Parses a duration with Go's units into nanoseconds. `round` turns a fraction into whole nanoseconds.
pub fn parse(text: &str, round: fn(f64) -> f64) -> Result<i64, ParseError<'_>> {
    sum(text, round, &[])
}

fn sum<'a>(
    text: &'a str,
    round: fn(f64) -> f64,
    further_units: &[(&'static str, f64)],
) -> Result<i64, ParseError<'a>> {
    let (negative, mut rest) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };

    if rest == "0" {
        return Ok(0);
    }

    if rest.is_empty() {
        return Err(ParseError::InvalidNumber);
    }

    let is_numeric = |character: char| character.is_ascii_digit() || character == '.';
    let mut total: i64 = 0;
    while !rest.is_empty() {
        let end = rest.find(|character| !is_numeric(character));
        let (number, tail) = rest.split_at(end.unwrap_or(rest.len()));
        if number.parse::<f64>().is_err() {
            return Err(ParseError::InvalidNumber);
        }

        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        let mut units = UNITS.iter().chain(further_units);
        let scale = match units.find(|(name, _)| *name == unit) {
            Some((_, scale)) => *scale,
            None if unit.is_empty() => return Err(ParseError::MissingUnit),
            None => return Err(ParseError::UnknownUnit(unit)),
        };

        total = scaled(number, scale, round)
            .and_then(|part| total.checked_add(part))
            .ok_or(ParseError::InvalidNumber)?;
        rest = tail;
    }

    Ok(if negative { -total } else { total })
}

/// Multiplies a decimal number by `scale`. As in Go, the whole part is computed exactly and the
/// fraction with floating point.
#[expect(
    clippy::cast_possible_truncation,
    reason = "the scale is a whole number and the fraction is below it"
)]
fn scaled(number: &str, scale: f64, round: fn(f64) -> f64) -> Option<i64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let whole: i64 = if whole.is_empty() {
        0
    } else {
        whole.parse().ok()?
    };

    let fraction: f64 = if fraction.is_empty() {
        0.0
    } else {
        format!("0.{fraction}").parse().ok()?
    };

    whole
        .checked_mul(scale as i64)?
        .checked_add(round(fraction * scale) as i64)
}

/// Formats a duration as Go does: `1h0m0s`, `1.5s`, `200ms`.
pub fn show(nanoseconds: i64) -> String {
    let magnitude = nanoseconds.unsigned_abs();
    let mut text = String::new();
    if nanoseconds < 0 {
        text.push('-');
    }

    let fractional = |value: u64, unit: u64, digits: usize| {
        let mut number = format!("{}.{:0digits$}", value / unit, value % unit);
        number.truncate(number.trim_end_matches('0').trim_end_matches('.').len());
        number
    };

    match magnitude {
        0 => return "0s".to_owned(),
        1..1_000 => {
            let _ = write!(text, "{magnitude}ns");
        }
        1_000..1_000_000 => {
            let _ = write!(text, "{}µs", fractional(magnitude, 1_000, 3));
        }
        1_000_000..1_000_000_000 => {
            let _ = write!(text, "{}ms", fractional(magnitude, 1_000_000, 6));
        }
        _ => {
            let minutes = magnitude / 60_000_000_000;
            if minutes >= 60 {
                let _ = write!(text, "{}h", minutes / 60);
            }
            if minutes > 0 {
                let _ = write!(text, "{}m", minutes % 60);
            }
            let _ = write!(
                text,
                "{}s",
                fractional(magnitude % 60_000_000_000, 1_000_000_000, 9)
            );
        }
    }

    text
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn go_syntax() {
        let cases = [
            ("0", 0),
            ("5s", 5_000_000_000),
            ("1m30s", 90_000_000_000),
            ("1.5h", 5_400_000_000_000),
            ("200ms", 200_000_000),
            ("1us", 1_000),
            (".5s", 500_000_000),
            ("-1s", -1_000_000_000),
        ];
        for (text, want) in cases {
            assert_eq!(nanoseconds(text), Ok(want), "{text}");
        }
        for text in ["", "5", "s", "1d", "1.2.3s", ".s", "9999999999h", "1 s"] {
            assert!(nanoseconds(text).is_err(), "{text}");
        }
    }

    #[test]
    fn own_durations_take_days_and_weeks() {
        for (text, hours) in [
            ("30d", 720),
            ("1w", 168),
            ("1d12h", 36),
            ("1.5d", 36),
            ("60m", 1),
        ] {
            assert_eq!(positive(text), Ok(Duration::from_hours(hours)), "{text}");
        }
        for text in ["", "d", "1y", "1d1", "99999w", "0d", "-1d"] {
            assert!(positive(text).is_err(), "{text}");
        }
    }

    #[test]
    fn shown_as_go_shows() {
        let cases = [
            (0, "0s"),
            (2_160 * 3_600_000_000_000, "2160h0m0s"),
            (1_500_000_000, "1.5s"),
            (90_000_000_000, "1m30s"),
            (200_000_000, "200ms"),
            (5, "5ns"),
            (-5_000_000_000, "-5s"),
        ];
        for (nanos, text) in cases {
            assert_eq!(show(nanos), text);
        }
    }

    proptest! {
        #[test]
        fn what_is_shown_reads_back(nanos in -(1_i64 << 50)..1_i64 << 50) {
            let milliseconds = nanos / 1_000_000 * 1_000_000;
            prop_assert_eq!(nanoseconds(&show(milliseconds)), Ok(milliseconds));
        }

        #[test]
        fn no_text_panics(text in ".{0,12}") {
            let _ = nanoseconds(&text);
        }
    }
}
