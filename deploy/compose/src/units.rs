//! The notations of Compose that differ from those of Docker's flags.

use shoal_proto::syntax::duration;

/// Parses a duration such as `1m30s`, which may have weeks and days, and is not negative.
pub fn nanoseconds(text: &str) -> Option<i64> {
    duration::with_days(text)
        .ok()
        .filter(|_| !text.starts_with('-'))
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
    fn durations_may_have_weeks_and_days() {
        let shown = |text| nanoseconds(text).map(duration::show);
        assert_eq!(shown("1w1d90s").as_deref(), Some("192h1m30s"));
        assert_eq!(shown("1.5d").as_deref(), Some("36h0m0s"));
        for text in ["", "10", "d", "-1s", "1y", "99999w"] {
            assert_eq!(shown(text), None, "{text}");
        }
    }
}
