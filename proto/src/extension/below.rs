//! The settings that the previous release lacks, and their treatment at its level.

use super::VOLUME_SHARE;
use super::backups::BACKUP_BINDS;
use super::routes::ROUTE_FORWARDED_HOST;
use crate::level::{FIRST_LEVEL, Feature};

/// The feature that a setting needs, and its treatment while the cluster's level lacks that feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Below {
    /// The previous release has the setting, or the setting has no typed field.
    Works,
    /// The label is stored, and takes effect when the level rises.
    Waits(Feature),
    /// As `Waits`, with a warning. Only the answers about services have a place for warnings.
    Warns(Feature),
    /// A new value is refused. A label that an older release has stored does not block updates.
    RefusedIfNew(Feature, OldLabel),
    /// Every spec with the setting is refused, because ignoring the setting would do harm.
    Refused(Feature, OldLabel),
}

/// The treatment of a label that an older release has stored, when the level rises.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OldLabel {
    Applied,
    /// The label becomes `ignored.shoal.NAME`, so that an upgrade gives no privileges and replaces no tasks.
    Renamed,
}

impl Below {
    /// The settings of this level, by their labels. A test in the manager's core fails if one is missing.
    const ROWS: &[(&str, Self)] = &[
        (
            VOLUME_SHARE,
            Self::RefusedIfNew(Feature::Data, OldLabel::Renamed),
        ),
        (BACKUP_BINDS, Self::Warns(Feature::Backups)),
        (ROUTE_FORWARDED_HOST, Self::Waits(Feature::ForwardedHost)),
    ];

    /// Returns the treatment of the setting with this label.
    pub fn of(label: &str) -> Self {
        let row = Self::ROWS.iter().find(|(known, _)| *known == label);
        row.map_or(Self::Works, |(_, below)| *below)
    }

    /// Returns the lowest level at which the setting takes effect.
    pub const fn level(self) -> u32 {
        match self {
            Self::Works => FIRST_LEVEL,
            Self::Waits(feature)
            | Self::Warns(feature)
            | Self::RefusedIfNew(feature, _)
            | Self::Refused(feature, _) => feature.level(),
        }
    }
}
