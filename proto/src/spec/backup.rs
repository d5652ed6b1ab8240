//! The settings of a service's backups and standby copies.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

const DEFAULT_PAUSE: Duration = Duration::from_secs(5);

const DEFAULT_COPY_PERIOD: Duration = Duration::from_mins(15);

/// The settings of a service. Each `None` selects the default.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupSpec {
    /// Name of the target, or [`Self::NO_TARGET`]. Read it by `Store::target_of`, which knows the cluster's default.
    pub target: Option<String>,
    pub schedule: Option<String>,
    pub keep: Option<Retention>,
    /// A shell command whose output is saved in place of the volumes.
    pub command: Option<String>,
    pub pause: Option<Duration>,
    /// Number of standby copies.
    pub copies: u8,
    pub copy_period: Option<Duration>,
    /// Whether the binds are saved, too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub has_binds: Option<bool>,
}

impl BackupSpec {
    /// Keeps a service out of the target that saves all services.
    pub const NO_TARGET: &str = "none";

    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub fn pause_limit(&self) -> Duration {
        self.pause.unwrap_or(DEFAULT_PAUSE)
    }

    pub fn copy_every(&self) -> Duration {
        self.copy_period.unwrap_or(DEFAULT_COPY_PERIOD)
    }
}

/// The ways in which a volume is protected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Cover {
    pub backups: bool,
    pub copies: bool,
}

impl Cover {
    pub const ALL: Self = Self {
        backups: true,
        copies: true,
    };

    pub const fn with(self, other: Self) -> Self {
        Self {
            backups: self.backups || other.backups,
            copies: self.copies || other.copies,
        }
    }

    pub const fn without(self, other: Self) -> Self {
        Self {
            backups: self.backups && !other.backups,
            copies: self.copies && !other.copies,
        }
    }

    /// Returns the words for users; `None` if there is no protection.
    pub const fn name(self) -> Option<&'static str> {
        match (self.backups, self.copies) {
            (true, true) => Some("backups and standby copies"),
            (true, false) => Some("backups"),
            (false, true) => Some("standby copies"),
            (false, false) => None,
        }
    }
}

/// Numbers of the latest days, weeks and months of which the last backup stays.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    pub days: u16,
    pub weeks: u16,
    pub months: u16,
}

impl Default for Retention {
    fn default() -> Self {
        Self {
            days: 7,
            weeks: 4,
            months: 6,
        }
    }
}

impl Retention {
    pub const SYNTAX: &str = "numbers of days, weeks and months, such as 7d,4w,6m";

    pub fn parse(text: &str) -> Option<Self> {
        let mut counts = [None; 3];
        for item in text.to_ascii_lowercase().split(',').map(str::trim) {
            let unit = "dwm".find(item.chars().last()?)?;
            let count = item[..item.len() - 1].parse().ok()?;
            if counts[unit].replace(count).is_some() {
                return None;
            }
        }
        let [days, weeks, months] = counts.map(|count| count.unwrap_or(0));
        (days.max(weeks).max(months) > 0).then_some(Self {
            days,
            weeks,
            months,
        })
    }

    /// Returns whether this retention keeps every backup that `other` keeps.
    pub fn covers(self, other: Self) -> bool {
        self.implied().at_least(other) == self.implied()
    }

    /// Returns the retention that keeps the backups of both.
    pub fn at_least(self, other: Self) -> Self {
        self.each(other, u16::max)
    }

    /// Returns the longest retention that both cover.
    pub fn at_most(self, other: Self) -> Self {
        self.implied().each(other.implied(), u16::min)
    }

    /// The last backups of days include those of their weeks and months.
    fn implied(self) -> Self {
        self.at_least(Self {
            days: 0,
            weeks: self.days.div_ceil(7),
            months: self.days.div_ceil(31),
        })
    }

    fn each(self, other: Self, choose: fn(u16, u16) -> u16) -> Self {
        Self {
            days: choose(self.days, other.days),
            weeks: choose(self.weeks, other.weeks),
            months: choose(self.months, other.months),
        }
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}d,{}w,{}m", self.days, self.weeks, self.months)
    }
}
