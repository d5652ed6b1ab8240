//! Settings that Docker lacks.
//!
//! ## Design notes
//! The stock CLI drops unknown JSON fields when it updates an object. So such a setting travels as the label
//! `shoal.NAME`, which the flag `--NAME` sets. The API parses the labels into typed fields, and planners read
//! only these.

pub mod host;
pub mod images;
pub mod ports;

use std::num::NonZeroU32;
use std::time::Duration;

use crate::bandwidth::Bandwidth;
use crate::error::Failure;
use crate::job::{Missed, Overlap};
use crate::rollout::Drain;
use crate::spec::{ClusterSpec, Labels, ServiceSpec, VolumeAffinity};
use crate::{boolean, duration};

pub const DRAIN_DEADLINE: &str = "shoal.drain-deadline";
pub const ENCRYPT_NETWORKS: &str = "shoal.encrypt-networks";
pub const ENCRYPTION_KEY_GENERATION: &str = "shoal.encryption-key-generation";
pub const ENCRYPTION_PORT: &str = "shoal.encryption-port";
pub const HEARTBEAT_RATE: &str = "shoal.heartbeat-rate";
pub const HOLD_LEVEL: &str = "shoal.hold-level";
pub const NODE_DOWN_AFTER: &str = "shoal.node-down-after";
pub const NODE_REMOVE_AFTER: &str = "shoal.node-remove-after";
pub const SCHEDULE: &str = "shoal.schedule";
pub const SCHEDULE_MISSED: &str = "shoal.schedule-missed";
pub const SCHEDULE_OVERLAP: &str = "shoal.schedule-overlap";
pub const SCHEDULE_TIME_ZONE: &str = "shoal.schedule-time-zone";
pub const REBALANCE: &str = "shoal.rebalance";
pub const STOP_DELAY: &str = "shoal.stop-delay";
pub const UPDATE_CANARY: &str = "shoal.update-canary";
pub const VOLUME_AFFINITY: &str = "shoal.volume-affinity";
pub const WAIT_FOR_PORT: &str = "shoal.wait-for-port";

/// A setting of a spec of the type `S`.
pub struct Extension<S> {
    pub label: &'static str,
    /// The valid values, for errors and for the manual.
    pub values: &'static str,
    /// Sets the typed field. Returns `None` for an invalid value.
    set: fn(&mut S, &str) -> Option<()>,
}

/// A spec with settings in its labels.
pub trait Extended: Sized + 'static {
    const EXTENSIONS: &'static [Extension<Self>];

    fn labels(&self) -> &Labels;

    /// Sets the typed fields that the labels name. Fails if a value is invalid.
    fn with_extensions(mut self) -> Result<Self, Failure> {
        for Extension { label, values, set } in Self::EXTENSIONS {
            if let Some(text) = self.labels().get(*label).cloned()
                && set(&mut self, text.trim()).is_none()
            {
                return Err(Failure::invalid(format!(
                    "invalid value {text:?} of {label}: expected {values}"
                )));
            }
        }
        Ok(self)
    }

    /// Returns a warning for each label that looks like a setting, but is none.
    fn unknown_extensions(&self) -> Vec<String> {
        let known = Vec::from_iter(Self::EXTENSIONS.iter().map(|extension| extension.label));
        let names = known.join(", ");
        self.labels()
            .keys()
            .filter(|label| label.starts_with("shoal.") && !known.contains(&label.as_str()))
            .map(|label| format!("label {label:?} has no effect: the known settings are {names}"))
            .collect()
    }
}

impl Extended for ServiceSpec {
    const EXTENSIONS: &'static [Extension<Self>] = &[
        Extension {
            label: VOLUME_AFFINITY,
            values: "preferred, required or none",
            set: set_volume_affinity,
        },
        Extension {
            label: UPDATE_CANARY,
            values: "a number of tasks, or 0 for none",
            set: set_canaries,
        },
        Extension {
            label: REBALANCE,
            values: "auto or manual",
            set: set_rebalances,
        },
        Extension {
            label: WAIT_FOR_PORT,
            values: "auto or never",
            set: set_wait_for_port,
        },
        Extension {
            label: STOP_DELAY,
            values: "a duration from 0s to 5m",
            set: set_stop_delay,
        },
        Extension {
            label: ports::CLIENT_ADDRESS,
            values: "keep or hide",
            set: ports::set_client_address,
        },
        Extension {
            label: ports::PUBLISH_ON,
            values: "a list of [PORT=]SUBNET or [PORT=]INTERFACE, where PORT is a published port of the service",
            set: ports::set_publish_on,
        },
        Extension {
            label: SCHEDULE,
            values: "a cron expression",
            set: set_schedule,
        },
        Extension {
            label: SCHEDULE_TIME_ZONE,
            values: "a time zone such as Europe/Berlin",
            set: set_schedule_time_zone,
        },
        Extension {
            label: SCHEDULE_OVERLAP,
            values: "skip, queue or replace",
            set: set_schedule_overlap,
        },
        Extension {
            label: SCHEDULE_MISSED,
            values: "run or skip",
            set: set_schedule_missed,
        },
        Extension {
            label: host::PRIVILEGED,
            values: "true or false",
            set: host::set_privileged,
        },
        Extension {
            label: host::SECURITY_OPT,
            values: "a list of security options, as for run",
            set: host::set_security,
        },
        Extension {
            label: host::DEVICE,
            values: "a list of /PATH[:/TARGET][:rwm] or VENDOR/CLASS=NAME",
            set: host::set_devices,
        },
        Extension {
            label: host::GPUS,
            values: "all, reserved, a number or device=ID,ID",
            set: host::set_gpus,
        },
        Extension {
            label: host::SHM_SIZE,
            values: "a size such as 256m",
            set: host::set_shm_size,
        },
        Extension {
            label: host::BLKIO_WEIGHT,
            values: "a weight from 10 to 1000",
            set: host::set_io_weight,
        },
        Extension {
            label: host::BLKIO_WEIGHT_DEVICE,
            values: "a list of /dev/NAME:WEIGHT, from 10 to 1000",
            set: host::set_io_weights,
        },
        Extension {
            label: host::DEVICE_READ_BPS,
            values: "a list of /dev/NAME:SIZE",
            set: host::set_read_bps,
        },
        Extension {
            label: host::DEVICE_WRITE_BPS,
            values: "a list of /dev/NAME:SIZE",
            set: host::set_write_bps,
        },
        Extension {
            label: host::DEVICE_READ_IOPS,
            values: "a list of /dev/NAME:NUMBER",
            set: host::set_read_iops,
        },
        Extension {
            label: host::DEVICE_WRITE_IOPS,
            values: "a list of /dev/NAME:NUMBER",
            set: host::set_write_iops,
        },
        Extension {
            label: host::LIMIT_BANDWIDTH,
            values: Bandwidth::VALUES,
            set: host::set_bandwidth,
        },
    ];

    fn labels(&self) -> &Labels {
        &self.labels
    }
}

impl ClusterSpec {
    /// Returns whether the level of the cluster must not rise.
    ///
    /// The setting has no typed field, because older releases have to store it. They accept any value, and a rise
    /// cannot be undone, so an invalid value holds the level, too.
    pub fn holds_level(&self) -> bool {
        let value = self.labels.get(HOLD_LEVEL);
        value.is_some_and(|text| boolean::parse(text.trim()) != Some(false))
    }
}

impl Extended for ClusterSpec {
    const EXTENSIONS: &'static [Extension<Self>] = &[
        Extension {
            label: HEARTBEAT_RATE,
            values: "a number of at least 10",
            set: set_heartbeat_rate,
        },
        Extension {
            label: HOLD_LEVEL,
            values: "true or false",
            set: |_, text| boolean::parse(text).map(drop),
        },
        Extension {
            label: NODE_DOWN_AFTER,
            values: "a duration from 100ms to 24h",
            set: set_node_down_after,
        },
        Extension {
            label: NODE_REMOVE_AFTER,
            values: "a duration of at least 1m, or never",
            set: set_node_remove_after,
        },
        Extension {
            label: DRAIN_DEADLINE,
            values: "a duration from 0s to 24h",
            set: set_drain_deadline,
        },
        Extension {
            label: host::SERVICE_PRIVILEGES,
            values: "none, devices or all",
            set: host::set_service_privileges,
        },
        Extension {
            label: ENCRYPT_NETWORKS,
            values: "true or false",
            set: set_encrypt_networks,
        },
        Extension {
            label: ENCRYPTION_PORT,
            values: "a UDP port from 1024 to 65535",
            set: set_encryption_port,
        },
        Extension {
            label: ENCRYPTION_KEY_GENERATION,
            values: "a whole number",
            set: set_encryption_key_generation,
        },
        Extension {
            label: images::POLICY,
            values: "off, warn or refuse",
            set: images::set_enforcement,
        },
        Extension {
            label: images::REGISTRIES,
            values: "a list of HOST[:PORT][/PATH] or local",
            set: images::set_registries,
        },
        Extension {
            label: images::KEYS,
            values: "a list of KEY[:KEY], each a public key in base64",
            set: images::set_keys,
        },
        Extension {
            label: images::MAX_SEVERITY,
            values: "negligible, unknown, low, medium, high or critical",
            set: images::set_max_severity,
        },
        Extension {
            label: images::EXCEPTIONS,
            values: "a list of ID=YYYY-MM-DD",
            set: images::set_exceptions,
        },
    ];

    fn labels(&self) -> &Labels {
        &self.labels
    }
}

fn set_volume_affinity(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    spec.volume_affinity = Some(match text.to_ascii_lowercase().as_str() {
        "preferred" => VolumeAffinity::Preferred,
        "required" => VolumeAffinity::Required,
        "none" => VolumeAffinity::None,
        _ => return None,
    });
    Some(())
}

/// The leader checks the expression and the time zone, because it has to evaluate them.
fn set_schedule(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    (!text.is_empty()).then(|| spec.schedule.cron = Some(text.to_owned()))
}

fn set_schedule_time_zone(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    (!text.is_empty()).then(|| spec.schedule.time_zone = Some(text.to_owned()))
}

fn set_schedule_overlap(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    spec.schedule.overlap = match text.to_ascii_lowercase().as_str() {
        "skip" => Overlap::Skip,
        "queue" => Overlap::Queue,
        "replace" => Overlap::Replace,
        _ => return None,
    };
    Some(())
}

fn set_schedule_missed(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    spec.schedule.missed = match text.to_ascii_lowercase().as_str() {
        "run" => Missed::Run,
        "skip" => Missed::Skip,
        _ => return None,
    };
    Some(())
}

fn set_canaries(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let count: u64 = text.parse().ok()?;
    spec.canaries = (count > 0).then_some(count);
    Some(())
}

fn set_rebalances(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    spec.rebalances = match text.to_ascii_lowercase().as_str() {
        "auto" => true,
        "manual" => false,
        _ => return None,
    };
    Some(())
}

fn set_wait_for_port(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    spec.skips_port_wait = match text.to_ascii_lowercase().as_str() {
        "auto" => false,
        "never" => true,
        _ => return None,
    };
    Some(())
}

/// The limit stays below the ten minutes for which an update lets a new task wait for the room of the old one.
fn set_stop_delay(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let time = Duration::from_nanos(duration::nanoseconds(text).ok()?.try_into().ok()?);
    let time_ms = NonZeroU32::new(time.as_millis().try_into().ok()?);
    (time <= Duration::from_mins(5)).then(|| spec.stop_delay_ms = time_ms)
}

fn set_encrypt_networks(spec: &mut ClusterSpec, text: &str) -> Option<()> {
    spec.encryption.covers_all = text.to_ascii_lowercase().parse().ok()?;
    Some(())
}

fn set_encryption_port(spec: &mut ClusterSpec, text: &str) -> Option<()> {
    spec.encryption.tunnel.port = text.parse().ok().filter(|port| *port >= 1024)?;
    Some(())
}

fn set_encryption_key_generation(spec: &mut ClusterSpec, text: &str) -> Option<()> {
    spec.encryption.tunnel.key_generation = text.parse().ok()?;
    Some(())
}

fn set_drain_deadline(spec: &mut ClusterSpec, text: &str) -> Option<()> {
    let time = Duration::from_nanos(duration::nanoseconds(text).ok()?.try_into().ok()?);
    (time <= Drain::LONGEST_DEADLINE).then(|| spec.drain_deadline = Some(time))
}

fn set_heartbeat_rate(spec: &mut ClusterSpec, text: &str) -> Option<()> {
    let rate: NonZeroU32 = text.parse().ok()?;
    (rate.get() >= 10).then(|| spec.heartbeat_rate = Some(rate))
}

fn set_node_down_after(spec: &mut ClusterSpec, text: &str) -> Option<()> {
    let time = Duration::from_nanos(duration::nanoseconds(text).ok()?.try_into().ok()?);
    let valid = Duration::from_millis(100)..=Duration::from_secs(24 * 3600);
    valid
        .contains(&time)
        .then(|| spec.node_down_after = Some(time))
}

fn set_node_remove_after(spec: &mut ClusterSpec, text: &str) -> Option<()> {
    if text.eq_ignore_ascii_case("never") {
        spec.node_remove_after = None;
        return Some(());
    }

    let time = Duration::from_nanos(duration::nanoseconds(text).ok()?.try_into().ok()?);
    (time >= Duration::from_secs(60)).then(|| spec.node_remove_after = Some(time))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(label: &str, value: &str) -> ClusterSpec {
        ClusterSpec {
            labels: [(label.to_owned(), value.to_owned())].into(),
            ..ClusterSpec::default()
        }
    }

    #[test]
    fn a_label_sets_its_field_and_a_bad_value_is_refused() {
        let spec = cluster(NODE_DOWN_AFTER, "1m30s\r")
            .with_extensions()
            .unwrap();
        assert_eq!(spec.node_down_after, Some(Duration::from_secs(90)));
        for bad in ["", "0", "12", "-5s", "25h", "soon"] {
            let refusal = cluster(NODE_DOWN_AFTER, bad).with_extensions().unwrap_err();
            assert!(refusal.message.contains(NODE_DOWN_AFTER), "{refusal}");
        }
    }

    #[test]
    fn only_a_clear_no_releases_the_level() {
        let holds =
            ["true", "yes please", "false"].map(|text| cluster(HOLD_LEVEL, text).holds_level());
        assert_eq!(holds, [true, true, false]);
        assert!(!ClusterSpec::default().holds_level());
        assert!(cluster(HOLD_LEVEL, "yes please").with_extensions().is_err());
    }

    #[test]
    fn a_stop_delay_has_limits() {
        let time_ms = |text| {
            let mut spec = ServiceSpec::default();
            set_stop_delay(&mut spec, text).map(|()| spec.stop_delay_ms)
        };
        assert_eq!(time_ms("1.5s"), Some(NonZeroU32::new(1500)));
        assert_eq!(time_ms("0s"), Some(None));
        assert_eq!(["-1s", "20", "5m1s", "9999h"].map(time_ms), [None; 4]);
    }

    #[test]
    fn nodes_are_never_removed_at_once() {
        let time = |text| {
            cluster(NODE_REMOVE_AFTER, text)
                .with_extensions()
                .map(|spec| spec.node_remove_after)
        };
        assert_eq!(time("24h"), Ok(Some(Duration::from_hours(24))));
        assert_eq!(time("never"), Ok(None));
        assert!(time("0").is_err() && time("59s").is_err());
    }

    #[test]
    fn only_unknown_labels_of_shoal_get_a_warning() {
        let labels = [NODE_DOWN_AFTER, "team", "shoal.node-down"];
        let warnings = labels.map(|label| cluster(label, "5s").unknown_extensions().len());
        assert_eq!(warnings, [0, 0, 1]);
    }

    #[test]
    fn the_manual_names_every_setting() {
        fn check<S: Extended>() {
            let page = include_str!("../../deploy/docs/reference/settings.md");
            for Extension { label, values, .. } in S::EXTENSIONS {
                assert!(
                    page.contains(&format!("| `{label}` | {values} |")),
                    "{label}"
                );
            }
        }
        check::<ServiceSpec>();
        check::<ClusterSpec>();
    }
}
