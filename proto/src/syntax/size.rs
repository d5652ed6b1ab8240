//! Sizes in Docker's notation, such as `512m`, `1.5g` or `64MiB`. As in go-units, the units are
//! powers of 1024.

/// Parses a size into bytes. Returns `None` for a malformed or negative size. A size that is too
/// large becomes `u64::MAX`, so that each caller can apply its own limit.
pub fn bytes(text: &str) -> Option<u64> {
    let lower = text.trim().to_lowercase();
    let number = lower.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let unit = &lower[number.len()..];
    let power = match unit.trim_end_matches('b').trim_end_matches('i') {
        "" => 0,
        "k" => 1,
        "m" => 2,
        "g" => 3,
        "t" => 4,
        "p" => 5,
        _ => return None,
    };

    if let Ok(whole) = number.trim().parse::<u64>() {
        return Some(whole.saturating_mul(1 << (10 * power)));
    }

    let number: f64 = number.trim().parse().ok()?;
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the number is not negative, and the cast saturates"
    )]
    (number >= 0.0 && number.is_finite()).then_some((number * 1024_f64.powi(power)) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_binary_units_and_saturate() {
        for (text, expected) in [
            (" 2 Ki ", Some(2048)),
            ("1.5GB", Some(3 << 29)),
            ("1p", Some(1 << 50)),
            ("1e3", Some(1000)),
            ("99999999p", Some(u64::MAX)),
            ("-1", None),
            ("inf", None),
            ("1x", None),
        ] {
            assert_eq!(bytes(text), expected, "{text}");
        }
    }
}
