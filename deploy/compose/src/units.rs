//! Sizes, durations and numbers in the notation of Compose, which also knows days and weeks.

const SECOND: i64 = 1_000_000_000;

/// Parses a size such as `512m`, `1.5GB` or `64MiB`. The units are powers of 1024.
pub(crate) fn bytes(text: &str) -> Option<i64> {
    let text = text.to_ascii_lowercase();
    let (number, unit) = split_number(&text);
    let power = match unit.trim_start().as_bytes() {
        [] | [b'b'] => 0,
        [prefix] | [prefix, b'b'] | [prefix, b'i', b'b'] => {
            1 + b"kmgtp".iter().position(|known| known == prefix)?
        }
        _ => return None,
    };
    scaled(number, 1 << (10 * power))
}

/// Parses a duration such as `1m30s` or `2d`.
pub(crate) fn nanoseconds(text: &str) -> Option<i64> {
    if text == "0" {
        return Some(0);
    }

    let mut total: i64 = 0;
    let mut rest = text;
    loop {
        let (number, tail) = split_number(rest);
        rest = tail.trim_start_matches(char::is_alphabetic);
        let scale = match &tail[..tail.len() - rest.len()] {
            "ns" => 1,
            "us" | "µs" | "μs" => 1_000,
            "ms" => 1_000_000,
            "s" => SECOND,
            "m" => 60 * SECOND,
            "h" => 3600 * SECOND,
            "d" => 24 * 3600 * SECOND,
            "w" => 7 * 24 * 3600 * SECOND,
            _ => return None,
        };
        total = total.checked_add(scaled(number, scale)?)?;
        if rest.is_empty() {
            return Some(total);
        }
    }
}

fn split_number(text: &str) -> (&str, &str) {
    let end = text.find(|character: char| !character.is_ascii_digit() && character != '.');
    text.split_at(end.unwrap_or(text.len()))
}

/// Multiplies a decimal number exactly, and drops the fraction of the result.
fn scaled(number: &str, scale: i64) -> Option<i64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: i128 = format!("{whole}{fraction}").parse().ok()?;
    let divisor = 10_i128.checked_pow(fraction.len().try_into().ok()?)?;
    (digits.checked_mul(scale.into())? / divisor).try_into().ok()
}

/// Formats a duration as Go does: `1h0m0s`, `1.5s`, `200ms`.
pub(crate) fn show_duration(nanoseconds: i64) -> String {
    let minutes = nanoseconds / (60 * SECOND);
    let rest = std::time::Duration::from_nanos((nanoseconds % (60 * SECOND)).unsigned_abs());
    let seconds = rest.as_nanos() as f64 / 1e9;
    match minutes {
        0 if rest.is_zero() => "0s".to_owned(),
        0 => format!("{rest:?}"),
        1..60 => format!("{minutes}m{seconds}s"),
        _ => format!("{}h{}m{seconds}s", minutes / 60, minutes % 60),
    }
}

/// Formats a number as Go does: `1.5`, `1e+08`, `1e-05`.
pub(crate) fn show_float(number: f64) -> String {
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or_default();
    match exponent.parse::<i32>() {
        Ok(exponent @ (..-4 | 6..)) => format!("{mantissa}e{exponent:+03}"),
        _ => number.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_binary_units() {
        for text in ["1536", "1536b", "1.5k", "1.5 KB", "1.5KiB"] {
            assert_eq!(bytes(text), Some(1536), "{text}");
        }
        for text in ["", "k", "1x", "1.2.3", "-2", "9999999p"] {
            assert_eq!(bytes(text), None, "{text}");
        }
    }

    #[test]
    fn durations_are_shown_as_go_shows_them() {
        let shown = |text| nanoseconds(text).map(show_duration);
        for text in ["0s", "7ns", "1.5µs", "200ms", "1.5s", "1m0.25s", "1h0m0s"] {
            assert_eq!(shown(text).as_deref(), Some(text));
        }
        assert_eq!(shown("1w1d90s").as_deref(), Some("192h1m30s"));
        for text in ["", "10", "s", "-1s", "1s 2s", "1y", "99999w"] {
            assert_eq!(shown(text), None, "{text}");
        }
    }
}
