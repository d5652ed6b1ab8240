//! The settings for backups and standby copies of a service's volumes.

use std::time::Duration;

use super::row::{Allowed, Extension, Flag, Group, parse_duration};
use crate::spec::{Retention, ServiceSpec};
use crate::syntax::boolean;

pub const BACKUP: &str = "shoal.backup";
pub const BACKUP_BINDS: &str = "shoal.backup-binds";
pub const BACKUP_COMMAND: &str = "shoal.backup-command";
pub const BACKUP_KEEP: &str = "shoal.backup-keep";
pub const BACKUP_PAUSE: &str = "shoal.backup-pause";
pub const BACKUP_SCHEDULE: &str = "shoal.backup-schedule";
pub const VOLUME_COPIES: &str = "shoal.volume-copies";
pub const VOLUME_COPY_EVERY: &str = "shoal.volume-copy-every";

pub(super) const GROUP: Group<ServiceSpec> = Group {
    heading: "Storage",
    rows: &[
        Extension {
            label: BACKUP,
            help: "Back up the volumes to this target, or to none",
            flag: Flag::Text("TARGET"),
            values: "the name of a backup target, or none",
            default: "the target that saves all services",
            example: "offsite",
            is_secret: false,
            deployer: Allowed::Any,
            set: |spec, text| set_text(&mut spec.backup.target, text),
            reset: |spec| spec.backup.target = None,
        },
        Extension {
            label: BACKUP_BINDS,
            help: "Back up the writable binds, too",
            flag: Flag::Switch,
            values: "true or false",
            default: "true if the service names a target and has no backup command",
            example: "true",
            is_secret: false,
            deployer: Allowed::Any,
            set: |spec, text| boolean::parse(text).map(|is_on| spec.backup.has_binds = Some(is_on)),
            reset: |spec| spec.backup.has_binds = None,
        },
        Extension {
            label: BACKUP_SCHEDULE,
            help: "Times of the backups, as a cron expression",
            flag: Flag::Text("CRON"),
            values: "a cron expression",
            default: "that of the target",
            example: "0 * * * *",
            is_secret: false,
            deployer: Allowed::Any,
            set: |spec, text| set_text(&mut spec.backup.schedule, text),
            reset: |spec| spec.backup.schedule = None,
        },
        Extension {
            label: BACKUP_KEEP,
            help: "Days, weeks and months of which the last backup stays",
            flag: Flag::Text("RETENTION"),
            values: Retention::SYNTAX,
            default: "that of the target",
            example: "14d,12m",
            is_secret: false,
            deployer: Allowed::NoShorterRetention,
            set: |spec, text| Retention::parse(text).map(|keep| spec.backup.keep = Some(keep)),
            reset: |spec| spec.backup.keep = None,
        },
        Extension {
            label: BACKUP_COMMAND,
            help: "Back up the output of this shell command instead of the volumes",
            flag: Flag::Text("COMMAND"),
            values: "a shell command",
            default: "none",
            example: "pg_dumpall -U postgres",
            is_secret: true,
            deployer: Allowed::Any,
            set: |spec, text| set_text(&mut spec.backup.command, text),
            reset: |spec| spec.backup.command = None,
        },
        Extension {
            label: BACKUP_PAUSE,
            help: "Longest pause of a task for a backup or a standby copy",
            flag: Flag::Text("DURATION"),
            values: "a duration from 1ms to 5m",
            default: "5s",
            example: "20s",
            is_secret: false,
            deployer: Allowed::Any,
            set: set_pause,
            reset: |spec| spec.backup.pause = None,
        },
        Extension {
            label: VOLUME_COPIES,
            help: "Number of standby copies of the volumes on other nodes",
            flag: Flag::Text("N"),
            values: "a number from 0 to 4",
            default: "0",
            example: "1",
            is_secret: false,
            deployer: Allowed::Any,
            set: set_copies,
            reset: |spec| spec.backup.copies = 0,
        },
        Extension {
            label: VOLUME_COPY_EVERY,
            help: "Time between the updates of the standby copies",
            flag: Flag::Text("DURATION"),
            values: "a duration from 10s to 24h",
            default: "15m",
            example: "1m",
            is_secret: false,
            deployer: Allowed::Any,
            set: set_copy_period,
            reset: |spec| spec.backup.copy_period = None,
        },
    ],
};

/// Gives `spec` each of these settings that only `source` has, and that `is_wanted` selects by its label.
pub fn inherit(spec: &mut ServiceSpec, source: &ServiceSpec, is_wanted: impl Fn(&str) -> bool) {
    for row in GROUP.rows {
        if let Some(text) = source.labels.get(row.label)
            && !spec.labels.contains_key(row.label)
            && is_wanted(row.label)
            && (row.set)(spec, text.trim()).is_some()
        {
            spec.labels.insert(row.label.to_owned(), text.clone());
        }
    }
}

fn set_text(field: &mut Option<String>, text: &str) -> Option<()> {
    (!text.is_empty()).then(|| *field = Some(text.to_owned()))
}

fn set_pause(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let time = parse_duration(text)?;
    let valid = Duration::from_millis(1)..=Duration::from_mins(5);
    valid
        .contains(&time)
        .then(|| spec.backup.pause = Some(time))
}

fn set_copies(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    spec.backup.copies = text.parse().ok().filter(|count| *count <= 4)?;
    Some(())
}

fn set_copy_period(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let time = parse_duration(text)?;
    let valid = Duration::from_secs(10)..=Duration::from_hours(24);
    valid
        .contains(&time)
        .then(|| spec.backup.copy_period = Some(time))
}
