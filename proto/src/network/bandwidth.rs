//! Limits of a container's network traffic, such as `10mbit` or `in=10mbit,out=1mbit`.
//!
//! Every rate names its unit in bits. `10m`, `10mb` and `10mbps` are refused, because `tc` and
//! Docker read them as bytes, and most people read them as bits.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Units with their bits per second, largest first.
const UNITS: [(&str, u64); 3] = [
    ("gbit", 1_000_000_000),
    ("mbit", 1_000_000),
    ("kbit", 1_000),
];
/// At the lowest rate, a full packet already takes more than a second.
const VALID_BITS: RangeInclusive<u64> = 10_000..=1_000_000_000_000;
const UNLIMITED: &str = "none";

/// A rate in whole kilobits per second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    bits_per_second: u64,
}

impl Rate {
    pub const fn bytes_per_second(self) -> u64 {
        self.bits_per_second / 8
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let with_unit = |(unit, bits): (&str, u64)| Some((text.strip_suffix(unit)?, bits));
        let (number, unit_bits) = UNITS.into_iter().find_map(with_unit)?;
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let digits: u64 = format!("{whole}{fraction}").parse().ok()?;
        let divisor = 10_u64.checked_pow(fraction.len().try_into().ok()?)?;

        let bits_per_second = digits.checked_mul(unit_bits)? / divisor / 1000 * 1000;
        VALID_BITS
            .contains(&bits_per_second)
            .then_some(Self { bits_per_second })
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fits = |(_, bits): &(&str, u64)| self.bits_per_second.is_multiple_of(*bits);
        let (unit, bits) = UNITS.into_iter().find(fits).ok_or(fmt::Error)?;
        write!(formatter, "{}{unit}", self.bits_per_second / bits)
    }
}

/// The limits of both directions, as the container sees them. `None` leaves a direction unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Bandwidth {
    pub incoming: Option<Rate>,
    pub outgoing: Option<Rate>,
}

impl Bandwidth {
    /// The valid texts, for errors and for the manual.
    pub const VALUES: &str =
        "a rate from 10kbit to 1000gbit such as 10mbit, in=RATE,out=RATE, or none";

    /// Returns whether at least one direction has a limit.
    pub const fn is_limited(self) -> bool {
        self.incoming.is_some() || self.outgoing.is_some()
    }

    fn parse(text: &str) -> Option<Self> {
        let limit = |text: &str| match text.trim() {
            UNLIMITED => Some(None),
            rate => Rate::parse(rate).map(Some),
        };
        if let Some(both) = limit(text) {
            return Some(Self {
                incoming: both,
                outgoing: both,
            });
        }

        let mut incoming = None;
        let mut outgoing = None;
        for field in text.split(',') {
            let (direction, rate) = field.split_once('=')?;
            let slot = match direction.trim() {
                "in" => &mut incoming,
                "out" => &mut outgoing,
                _ => return None,
            };
            if slot.replace(limit(rate)?).is_some() {
                return None;
            }
        }
        Some(Self {
            incoming: incoming.flatten(),
            outgoing: outgoing.flatten(),
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid bandwidth limit {0:?}: expected {values}", values = Bandwidth::VALUES)]
pub struct InvalidBandwidth(String);

impl FromStr for Bandwidth {
    type Err = InvalidBandwidth;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse(&text.to_ascii_lowercase()).ok_or_else(|| InvalidBandwidth(text.to_owned()))
    }
}

impl fmt::Display for Bandwidth {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.incoming, self.outgoing) {
            (None, None) => formatter.write_str(UNLIMITED),
            (Some(incoming), None) => write!(formatter, "in={incoming}"),
            (None, Some(outgoing)) => write!(formatter, "out={outgoing}"),
            (Some(incoming), Some(outgoing)) => write!(formatter, "in={incoming},out={outgoing}"),
        }
    }
}

impl TryFrom<String> for Bandwidth {
    type Error = InvalidBandwidth;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Bandwidth> for String {
    fn from(bandwidth: Bandwidth) -> Self {
        bandwidth.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_shown_in_a_form_that_means_the_same() {
        for (text, shown) in [
            ("10mbit", "in=10mbit,out=10mbit"),
            ("out=1.5Mbit, in=2000mbit", "in=2gbit,out=1500kbit"),
            ("in=10kbit", "in=10kbit"),
            ("in=none,out=1000gbit", "out=1000gbit"),
            ("in=10.0009kbit", "in=10kbit"),
            ("none", "none"),
        ] {
            let limit: Bandwidth = text.parse().unwrap();
            assert_eq!(limit.to_string(), shown);
            assert_eq!(shown.parse(), Ok(limit));
        }
    }

    #[test]
    fn units_are_powers_of_ten_in_bits() {
        let rate = Rate::parse("8mbit").unwrap();
        assert_eq!(rate.bytes_per_second(), 1_000_000);
    }

    #[test]
    fn unclear_units_and_impossible_rates_are_refused() {
        let texts = "10 10m 10mb 10mbps mbit 0mbit 9kbit -1mbit 1001gbit 1e3kbit 1.2.3mbit \
                     99999999999999gbit in= up=1mbit in=1mbit,in=2mbit 1mbit,out=2mbit in=1mbit,";
        for text in texts.split(' ').chain([""]) {
            let error = text.parse::<Bandwidth>().unwrap_err();
            assert!(error.to_string().contains("such as 10mbit"), "{text}");
        }
    }
}
