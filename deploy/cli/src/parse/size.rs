//! Parsers for sizes in docker's notation, such as `512m`, `1.5g` or `64MiB`. Units are powers of
//! 1024.

/// Parses a size such as `64m` into bytes.
pub(crate) fn bytes(text: &str) -> Result<i64, String> {
    let invalid = || {
        format!(
            "invalid size: '{text}' (expected a number and a unit b, k, m, g, t or p, for example \
             512m)"
        )
    };

    // The daemon's options may have a sign or an exponent; flags may not.
    if text.contains(['+', '-', 'e', 'E']) {
        return Err(invalid());
    }

    let bytes = shoal_proto::syntax::size::bytes(text).ok_or_else(invalid)?;
    i64::try_from(bytes).map_err(|_| invalid())
}

/// Parses the value of `--memory-swap`: a size, or -1 for "unlimited".
pub(crate) fn bytes_or_unlimited(text: &str) -> Result<i64, String> {
    if text == "-1" { Ok(-1) } else { bytes(text) }
}

/// Parses a number of CPUs such as `1.5` into billionths of a CPU.
pub(crate) fn nano_cpus(text: &str) -> Result<i64, String> {
    let invalid = || {
        format!(
            "invalid number of CPUs: '{text}' (expected a decimal number with at most nine digits \
             after the point, for example 0.5)"
        )
    };

    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let is_number = |part: &str| part.chars().all(|character| character.is_ascii_digit());
    if (whole.is_empty() && fraction.is_empty())
        || !is_number(whole)
        || !is_number(fraction)
        || fraction.trim_end_matches('0').len() > 9
    {
        return Err(invalid());
    }

    let whole: i64 = if whole.is_empty() {
        0
    } else {
        whole.parse().map_err(|_| invalid())?
    };

    let digits: String = fraction
        .chars()
        .chain("000000000".chars())
        .take(9)
        .collect();
    let fraction: i64 = digits.parse().map_err(|_| invalid())?;
    whole
        .checked_mul(1_000_000_000)
        .and_then(|nanos| nanos.checked_add(fraction))
        .ok_or_else(invalid)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn units_are_powers_of_1024() {
        let cases = [
            ("32", 32),
            ("32b", 32),
            ("32k", 32 << 10),
            ("32KB", 32 << 10),
            ("64MiB", 64 << 20),
            ("1.5g", 3 << 29),
            ("2 t", 2 << 40),
        ];
        for (text, want) in cases {
            assert_eq!(bytes(text), Ok(want), "{text}");
        }
        for text in ["", "m", "-1", "12x", "1e3", "1..5", "99999999p"] {
            assert!(bytes(text).is_err(), "{text}");
        }
        assert_eq!(bytes_or_unlimited("-1"), Ok(-1));
    }

    #[test]
    fn cpus_are_exact() {
        let cases = [
            ("1", 1_000_000_000),
            ("0.5", 500_000_000),
            (".25", 250_000_000),
            ("0.001", 1_000_000),
            ("1.000000001", 1_000_000_001),
        ];
        for (text, want) in cases {
            assert_eq!(nano_cpus(text), Ok(want), "{text}");
        }
        for text in ["", ".", "-1", "1.0000000001", "x", "1e2"] {
            assert!(nano_cpus(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn whole_sizes_survive(number in 0_i64..1 << 20, power in 0_u32..4) {
            let unit = ["", "k", "m", "g"][power as usize];
            prop_assert_eq!(bytes(&format!("{number}{unit}")), Ok(number << (10 * power)));
        }

        #[test]
        fn no_text_panics(text in ".{0,12}") {
            let _ = (bytes(&text), nano_cpus(&text));
        }
    }
}
