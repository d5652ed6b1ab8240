//! Decides whether a file system is nearly full.

use std::fmt;

use anyhow::Context;
use rustix::fs::StatVfs;

/// The default limits are this share of a small disk, and fixed amounts on a large one.
const DEFAULT_PERCENT: u64 = 5;
const DEFAULT_BYTES: u64 = 2 << 30;
const DEFAULT_INODES: u64 = 50_000;
/// With a higher limit, even an almost empty disk would not end the pressure.
const HIGHEST_PERCENT: u64 = 50;

/// The option `min-free-disk`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MinFree {
    Default,
    Bytes(u64),
    Percent(u64),
}

/// The room in a file system. A total of 0 means that it has no fixed number, as with the inodes of Btrfs.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Space {
    free_bytes: u64,
    total_bytes: u64,
    free_inodes: u64,
    total_inodes: u64,
}

/// The blocks that are reserved for root do not count, because most programs in containers cannot use them.
impl From<StatVfs> for Space {
    fn from(status: StatVfs) -> Self {
        Self {
            free_bytes: status.f_bavail.saturating_mul(status.f_frsize),
            total_bytes: status.f_blocks.saturating_mul(status.f_frsize),
            free_inodes: status.f_favail,
            total_inodes: status.f_files,
        }
    }
}

/// `needed` is the amount that ends the pressure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shortage {
    Bytes { free: u64, needed: u64 },
    Inodes { free: u64, needed: u64 },
}

impl fmt::Display for Shortage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (free, needed, unit) = match *self {
            Self::Bytes { free, needed } => (free >> 20, needed.div_ceil(1 << 20), "MiB"),
            Self::Inodes { free, needed } => (free, needed, "inodes"),
        };
        write!(
            formatter,
            "{free} {unit} are free, and {needed} {unit} are needed"
        )
    }
}

impl MinFree {
    /// Reads the option's value, if it has one. Returns `None` if the value turns the watch off.
    pub fn parse(text: Option<&str>) -> anyhow::Result<Option<Self>> {
        let Some(text) = text else {
            return Ok(Some(Self::Default));
        };

        let limit = match text.strip_suffix('%') {
            _ if text == "off" => return Ok(None),
            Some(number) => number
                .parse()
                .ok()
                .filter(|percent| *percent <= HIGHEST_PERCENT)
                .map(Self::Percent),
            None => shoal_proto::syntax::size::bytes(text).map(Self::Bytes),
        };
        let limit = limit.with_context(|| {
            format!(
                "invalid min-free-disk {text:?}: use a size such as 10GB, a whole percentage up to \
                 {HIGHEST_PERCENT}%, or off"
            )
        })?;
        Ok((!matches!(limit, Self::Bytes(0) | Self::Percent(0))).then_some(limit))
    }

    /// The pressure begins below the limit, and ends at one and a half times the limit. So a disk that hovers around
    /// the limit does not open and close its node all the time.
    pub(super) fn shortage(self, space: Space, has_pressure: bool) -> Option<Shortage> {
        let lack = |free: u64, limit: u64| {
            let needed = limit + limit / 2;
            (free < if has_pressure { needed } else { limit }).then_some(needed)
        };

        if let Some(needed) = lack(space.free_bytes, self.bytes(space.total_bytes)) {
            return Some(Shortage::Bytes {
                free: space.free_bytes,
                needed,
            });
        }

        let inodes = share(space.total_inodes, DEFAULT_PERCENT).min(DEFAULT_INODES);
        let needed = lack(space.free_inodes, inodes)?;
        Some(Shortage::Inodes {
            free: space.free_inodes,
            needed,
        })
    }

    /// Returns `None` if a file system is above the limit.
    pub fn describe_shortage(self, status: StatVfs) -> Option<String> {
        Some(self.shortage(status.into(), false)?.to_string())
    }

    fn bytes(self, total: u64) -> u64 {
        match self {
            Self::Default => share(total, DEFAULT_PERCENT).min(DEFAULT_BYTES),
            Self::Bytes(bytes) => share(total, HIGHEST_PERCENT).min(bytes),
            Self::Percent(percent) => share(total, percent),
        }
    }
}

const fn share(total: u64, percent: u64) -> u64 {
    total / 100 * percent
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_short(limit: MinFree, free_mib: u64, total_mib: u64, has_pressure: bool) -> bool {
        let space = Space {
            free_bytes: free_mib << 20,
            total_bytes: total_mib << 20,
            ..Space::default()
        };
        limit.shortage(space, has_pressure).is_some()
    }

    #[test]
    fn the_default_suits_large_and_small_disks() {
        assert!(!is_short(MinFree::Default, 20_000, 4_000_000, true));
        assert!(is_short(MinFree::Default, 2_000, 4_000_000, false));
        assert!(!is_short(MinFree::Default, 500, 8_000, false));
        assert!(is_short(MinFree::Default, 399, 8_000, false));
    }

    #[test]
    fn the_pressure_ends_later_than_it_begins() {
        let mut has_pressure = false;
        let states = [100, 99, 101, 149, 150, 101].map(|free| {
            has_pressure = is_short(MinFree::Percent(10), free, 1_000, has_pressure);
            has_pressure
        });
        assert_eq!(states, [false, true, true, true, false, false]);
    }

    #[test]
    fn no_limit_closes_an_empty_disk_or_one_without_a_size() {
        assert!(!is_short(MinFree::Bytes(u64::MAX), 900, 1_000, true));
        assert!(!is_short(MinFree::Bytes(1 << 30), 0, 0, true));
    }

    #[test]
    fn a_lack_of_inodes_counts() {
        let space = Space {
            free_inodes: 40,
            total_inodes: 1_000,
            ..Space::default()
        };
        let shortage = MinFree::Default.shortage(space, false).unwrap();
        assert_eq!(
            shortage.to_string(),
            "40 inodes are free, and 75 inodes are needed"
        );
    }

    #[test]
    fn the_option_is_a_size_a_percentage_or_off() {
        let parse = |text| MinFree::parse(Some(text));
        assert_eq!(parse("10GB").unwrap(), Some(MinFree::Bytes(10 << 30)));
        assert_eq!(parse("15%").unwrap(), Some(MinFree::Percent(15)));
        for text in ["off", "0", "0%"] {
            assert_eq!(parse(text).unwrap(), None);
        }
        for text in ["85%", "-1", "%", "much"] {
            assert!(parse(text).unwrap_err().to_string().contains(text));
        }
    }
}
