//! Formats sizes, durations, times and ids for people, with docker's wording.

mod controls;

use jiff::Timestamp;

pub use controls::{printable, printable_json, printable_lines};

/// Formats a duration in words, such as `About a minute` or `3 hours`.
pub fn span(seconds: i64) -> String {
    let minutes = seconds / 60;
    let hours = (seconds + 1800) / 3600;
    match seconds {
        i64::MIN..1 => "Less than a second".to_owned(),
        1 => "1 second".to_owned(),
        2..60 => format!("{seconds} seconds"),
        _ if minutes == 1 => "About a minute".to_owned(),
        _ if minutes < 60 => format!("{minutes} minutes"),
        _ if hours == 1 => "About an hour".to_owned(),
        _ if hours < 48 => format!("{hours} hours"),
        _ if hours < 24 * 7 * 2 => format!("{} days", hours / 24),
        _ if hours < 24 * 30 * 2 => format!("{} weeks", hours / 24 / 7),
        _ if hours < 24 * 365 * 2 => format!("{} months", hours / 24 / 30),
        _ => format!("{} years", hours / 24 / 365),
    }
}

/// Returns the time since an RFC 3339 timestamp in words. Returns an empty text for Go's zero time
/// and for an invalid timestamp.
pub fn since(instant: &str, now: Timestamp) -> String {
    match instant.parse::<Timestamp>() {
        Ok(then) if then.as_second() > 0 => span(now.as_second() - then.as_second()),
        _ => String::new(),
    }
}

/// Returns the time since a Unix timestamp, such as `2 hours ago`.
pub fn ago(unix_seconds: i64, now: Timestamp) -> String {
    if unix_seconds <= 0 {
        "N/A".to_owned()
    } else {
        format!("{} ago", span(now.as_second() - unix_seconds))
    }
}

/// Formats a Unix timestamp as local date and time, as docker prints `CreatedAt`.
pub fn local_time(unix_seconds: i64) -> String {
    match Timestamp::from_second(unix_seconds) {
        Ok(instant) => instant
            .to_zoned_datetime(jiff::tz::TimeZone::try_system().unwrap_or(jiff::tz::TimeZone::UTC))
            .strftime("%Y-%m-%d %H:%M:%S %z %Z")
            .to_string(),
        Err(_) => String::new(),
    }
}

const DECIMAL_UNITS: [&str; 6] = ["B", "kB", "MB", "GB", "TB", "PB"];
const BINARY_UNITS: [&str; 6] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

#[expect(clippy::cast_precision_loss, reason = "at most four digits are shown")]
fn scaled(bytes: i64, base: f64, units: &[&str], digits: usize) -> String {
    let mut size = bytes as f64;
    let mut unit = 0;
    while size >= base && unit + 1 < units.len() {
        size /= base;
        unit += 1;
    }
    significant(size, digits) + units[unit]
}

/// Formats a number with at most `digits` significant digits and without trailing zeros. The result
/// equals Go's `%.{n}g` for the values that this module formats.
fn significant(value: f64, digits: usize) -> String {
    let whole = format!("{:.0}", value.trunc()).len();
    let decimals = if value.abs() < 1.0 {
        digits
    } else {
        digits.saturating_sub(whole)
    };
    let text = format!("{value:.decimals$}");
    if text.contains('.') {
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    } else {
        text
    }
}

/// Formats a size in powers of 1000 with four digits, as docker shows disk usage: `1.235MB`.
pub fn decimal_size(bytes: i64) -> String {
    scaled(bytes, 1000.0, &DECIMAL_UNITS, 4)
}

/// Formats a size in powers of 1000 with three digits, as docker shows images and network traffic:
/// `4.26MB`.
pub fn decimal_size3(bytes: i64) -> String {
    scaled(bytes, 1000.0, &DECIMAL_UNITS, 3)
}

/// Formats a size in powers of 1024 with four digits, as docker shows memory: `7.656GiB`.
pub fn binary_size(bytes: i64) -> String {
    scaled(bytes, 1024.0, &BINARY_UNITS, 4)
}

/// Lists the first names of `total` ones.
pub fn some_of(names: impl Iterator<Item = String>, total: u64) -> String {
    let names = Vec::from_iter(names);
    match total.saturating_sub(names.len() as u64) {
        0 => names.join(", "),
        rest => format!("{} and {rest} more", names.join(", ")),
    }
}

/// Returns the short form of an id: the first twelve characters after the digest's algorithm.
pub fn short_id(id: &str) -> &str {
    let bare = id.split_once(':').map_or(id, |(_, rest)| rest);
    bare.get(..12).unwrap_or(bare)
}

/// Returns an id for a list with the flag `--no-trunc`.
pub fn listed_id(id: &str, no_trunc: bool) -> String {
    if no_trunc { id } else { short_id(id) }.to_owned()
}

/// Returns a text for a list with the flag `--no-trunc`.
pub fn listed_text(text: &str, width: usize, no_trunc: bool) -> String {
    ellipsis(text, if no_trunc { usize::MAX } else { width })
}

/// Shortens a text to `width` characters, the last of which is an ellipsis, as docker shortens
/// columns.
pub fn ellipsis(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return text.to_owned();
    }
    let mut short: String = text.chars().take(width.saturating_sub(1)).collect();
    short.push('…');
    short
}

/// Formats the end of a validity period, as `in 2 hours` or `expired`.
pub fn expiry(end: Timestamp, now: Timestamp) -> String {
    if end <= now {
        return "expired".to_owned();
    }

    let left = span(end.as_second() - now.as_second());
    format!("in {}", left.to_lowercase())
}

/// Returns a text with an upper-case first letter, as docker shows states.
pub fn capitalized(text: &str) -> String {
    let mut characters = text.chars();
    characters
        .next()
        .map(|first| first.to_uppercase().chain(characters).collect())
        .unwrap_or_default()
}

/// Returns the name that the user has given a sent image, without the cluster's prefix and the image's id. Returns other
/// names as they are.
pub fn given_name(image: &str) -> &str {
    let given = || {
        let (_stack, rest) = image.strip_prefix("stack.invalid/")?.split_once('/')?;
        let (name, id) = rest.split('@').next()?.rsplit_once('-')?;
        (id.len() == 12 && name.contains(':')).then_some(name)
    };
    given().unwrap_or(image)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_read_as_dockers() {
        let cases = [
            (0, "Less than a second"),
            (1, "1 second"),
            (45, "45 seconds"),
            (60, "About a minute"),
            (119, "About a minute"),
            (120, "2 minutes"),
            (3599, "59 minutes"),
            (3600, "About an hour"),
            (2 * 3600, "2 hours"),
            (47 * 3600, "47 hours"),
            (48 * 3600, "2 days"),
            (14 * 86400, "2 weeks"),
            (60 * 86400, "2 months"),
            (3 * 365 * 86400, "3 years"),
        ];
        for (seconds, words) in cases {
            assert_eq!(span(seconds), words, "{seconds}");
        }
    }

    #[test]
    fn sizes_read_as_dockers() {
        assert_eq!(decimal_size3(4_261_502), "4.26MB");
        assert_eq!(decimal_size3(0), "0B");
        assert_eq!(decimal_size3(1000), "1kB");
        assert_eq!(decimal_size3(141_000_000), "141MB");
        assert_eq!(binary_size(8_220_000_000), "7.655GiB");
        assert_eq!(binary_size(1024), "1KiB");
        assert_eq!(binary_size(512), "512B");
        assert_eq!(decimal_size(1_234_567), "1.235MB");
    }

    #[test]
    fn ids_and_texts_are_cut() {
        assert_eq!(short_id("sha256:0123456789abcdef0123"), "0123456789ab");
        assert_eq!(short_id("abc"), "abc");
        assert_eq!(ellipsis("abcdef", 4), "abc…");
        assert_eq!(ellipsis("äöü", 3), "äöü");
    }

    #[test]
    fn a_sent_image_has_its_given_name() {
        let sent = "stack.invalid/shop/team/web-ui:v1-rc-0123456789ab";
        assert_eq!(given_name(sent), "team/web-ui:v1-rc");
        assert_eq!(
            given_name(&format!("{sent}@sha256:00")),
            "team/web-ui:v1-rc"
        );
        assert_eq!(given_name("web:1-0123456789ab"), "web:1-0123456789ab");
    }
}
