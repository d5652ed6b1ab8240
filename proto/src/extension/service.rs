//! The settings of a service. Those of its ports and its containers are in `ports` and `host`.

use std::num::NonZeroU32;
use std::time::Duration;

use super::row::{Allowed, Extended, Extension, Flag, Group, parse_duration};
use super::{backups, host, ports, routes};
use crate::spec::{Labels, Missed, Overlap, ServiceSpec};
use crate::syntax::boolean;

/// The cluster has a setting with this label, too.
pub const BOOT_ALONE: &str = "shoal.boot-alone";
pub const DNS_TASKS: &str = "shoal.dns-tasks";
pub const JOB_TIMEOUT: &str = "shoal.job-timeout";
pub const REBALANCE: &str = "shoal.rebalance";
pub const SCHEDULE: &str = "shoal.schedule";
pub const SCHEDULE_MISSED: &str = "shoal.schedule-missed";
pub const SCHEDULE_OVERLAP: &str = "shoal.schedule-overlap";
pub const SCHEDULE_TIME_ZONE: &str = "shoal.schedule-time-zone";
pub const STOP_DELAY: &str = "shoal.stop-delay";
pub const UPDATE_CANARY: &str = "shoal.update-canary";
pub const VOLUME_AFFINITY: &str = "shoal.volume-affinity";
pub const VOLUME_SHARE: &str = "shoal.volume-share";
pub const WAIT_FOR_PORT: &str = "shoal.wait-for-port";

impl Extended for ServiceSpec {
    const GROUPS: &'static [Group<Self>] = &[
        STORAGE,
        backups::GROUP,
        UPDATES,
        BOOTS,
        routes::SERVICE,
        ports::GROUP,
        NAMES,
        JOBS,
        host::GROUP,
    ];

    fn labels(&self) -> &Labels {
        &self.labels
    }

    fn cause_of_refusal(label: &str, text: &str) -> Option<String> {
        (label == routes::ROUTE).then(|| crate::network::route::parse_routes(text).err())?
    }
}

const STORAGE: Group<ServiceSpec> = Group {
    heading: "Storage",
    rows: &[
        Extension {
            label: VOLUME_AFFINITY,
            help: "Keep tasks on the nodes that have their data",
            flag: Flag::Choice("AFFINITY", &["follow", "preferred", "required", "none"]),
            values: "follow, preferred, required or none",
            default: "that of the cluster",
            example: "required",
            is_secret: false,
            deployer: Allowed::Any,
            set: set_volume_affinity,
            reset: |spec| spec.volume_affinity = None,
        },
        Extension {
            label: VOLUME_SHARE,
            help: "Let several tasks write a volume: one on a common node, or one on each node",
            flag: Flag::Choice("MODE", &["together", "per-node"]),
            values: "together or per-node",
            default: "one writer",
            example: "together",
            is_secret: false,
            deployer: Allowed::Any,
            set: set_volume_share,
            reset: |spec| spec.volume_share = None,
        },
    ],
};

const NAMES: Group<ServiceSpec> = Group {
    heading: "Networks",
    rows: &[Extension {
        label: DNS_TASKS,
        help: "Tasks that `tasks.NAME` lists; all includes those that are not healthy yet",
        flag: Flag::Choice("TASKS", &["healthy", "all"]),
        values: "healthy or all",
        default: "healthy",
        example: "all",
        is_secret: false,
        deployer: Allowed::Any,
        set: set_dns_tasks,
        reset: |spec| spec.lists_starting_tasks = false,
    }],
};

const UPDATES: Group<ServiceSpec> = Group {
    heading: "Updates",
    rows: &[
        Extension {
            label: UPDATE_CANARY,
            help: "Number of tasks that an update replaces before it waits for `service promote`",
            flag: Flag::Text("N"),
            values: "a number of tasks, or 0 for none",
            default: "0",
            example: "1",
            is_secret: false,
            deployer: Allowed::Any,
            set: set_canaries,
            reset: |spec| spec.canaries = None,
        },
        Extension {
            label: REBALANCE,
            help: "Move tasks to nodes that join or return; without a mode, one task moves if all \
                replicas share a node",
            flag: Flag::Choice("MODE", &["auto", "manual"]),
            values: "auto or manual",
            default: "separate replicas",
            example: "auto",
            is_secret: false,
            deployer: Allowed::Any,
            set: set_rebalances,
            reset: |spec| spec.rebalances = false,
        },
        Extension {
            label: WAIT_FOR_PORT,
            help: "Let a new task without a health check run only once it listens, if earlier \
                tasks did",
            flag: Flag::Choice("MODE", &["auto", "never"]),
            values: "auto or never",
            default: "auto",
            example: "never",
            is_secret: false,
            deployer: Allowed::Any,
            set: set_wait_for_port,
            reset: |spec| spec.skips_port_wait = false,
        },
        Extension {
            label: STOP_DELAY,
            help: "Time that a task keeps running after it has left DNS and the load balancers",
            flag: Flag::Text("DURATION"),
            values: "a duration from 0s to 5m",
            default: "0s",
            example: "20s",
            is_secret: false,
            deployer: Allowed::Any,
            set: set_stop_delay,
            reset: |spec| spec.stop_delay_ms = None,
        },
    ],
};

const BOOTS: Group<ServiceSpec> = Group {
    heading: "Reboots",
    rows: &[Extension {
        label: BOOT_ALONE,
        help: "Let a node that boots without a manager start the tasks, if the cluster allows that",
        flag: Flag::Switch,
        values: "true or false",
        default: "true",
        example: "false",
        is_secret: false,
        deployer: Allowed::Any,
        set: |spec, text| boolean::parse(text).map(|is_on| spec.needs_manager_to_boot = !is_on),
        reset: |spec| spec.needs_manager_to_boot = false,
    }],
};

const JOBS: Group<ServiceSpec> = Group {
    heading: "Jobs",
    rows: &[
        Extension {
            label: SCHEDULE,
            help: "Run a job at the times of a cron expression (e.g., '0 3 * * *'; '' removes it)",
            flag: Flag::Text("CRON"),
            values: "a cron expression",
            default: "none",
            example: "0 3 * * *",
            is_secret: false,
            deployer: Allowed::Any,
            set: set_schedule,
            reset: |spec| spec.schedule.cron = None,
        },
        Extension {
            label: SCHEDULE_TIME_ZONE,
            help: "Time zone of the schedule (e.g., Europe/Berlin)",
            flag: Flag::Text("ZONE"),
            values: "a time zone such as Europe/Berlin",
            default: "UTC",
            example: "Europe/Berlin",
            is_secret: false,
            deployer: Allowed::Any,
            set: set_schedule_time_zone,
            reset: |spec| spec.schedule.time_zone = None,
        },
        Extension {
            label: SCHEDULE_OVERLAP,
            help: "Rule for a time that comes while the job runs",
            flag: Flag::Choice("RULE", &["skip", "queue", "replace"]),
            values: "skip, queue or replace",
            default: "skip",
            example: "queue",
            is_secret: false,
            deployer: Allowed::Any,
            set: set_schedule_overlap,
            reset: |spec| spec.schedule.overlap = Overlap::default(),
        },
        Extension {
            label: SCHEDULE_MISSED,
            help: "Rule for times at which the cluster had no leader",
            flag: Flag::Choice("RULE", &["run", "skip"]),
            values: "run or skip",
            default: "run",
            example: "skip",
            is_secret: false,
            deployer: Allowed::Any,
            set: set_schedule_missed,
            reset: |spec| spec.schedule.missed = Missed::default(),
        },
        Extension {
            label: JOB_TIMEOUT,
            help: "Time after which a run of a job is stopped and fails (e.g., 2h; '' removes it)",
            flag: Flag::Text("DURATION"),
            values: "a duration of at least 1s",
            default: "none",
            example: "2h",
            is_secret: false,
            deployer: Allowed::Any,
            set: set_job_timeout,
            reset: |spec| spec.job_timeout = None,
        },
    ],
};

fn set_volume_affinity(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    spec.volume_affinity = Some(text.to_ascii_lowercase().parse().ok()?);
    Some(())
}

fn set_volume_share(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    spec.volume_share = Some(text.to_ascii_lowercase().parse().ok()?);
    Some(())
}

fn set_canaries(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let count: u64 = text.parse().ok()?;
    spec.canaries = (count > 0).then_some(count);
    Some(())
}

impl ServiceSpec {
    /// Returns whether the user has forbidden automatic moves. The value `manual` has no typed field, because releases
    /// that would drop such a field accept the label.
    pub fn rebalances_only_by_hand(&self) -> bool {
        let mode = self.labels.get(REBALANCE);
        mode.is_some_and(|mode| mode.trim().eq_ignore_ascii_case("manual"))
    }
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

fn set_dns_tasks(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    spec.lists_starting_tasks = match text.to_ascii_lowercase().as_str() {
        "healthy" => false,
        "all" => true,
        _ => return None,
    };
    Some(())
}

/// The limit stays below the ten minutes for which an update lets a new task wait for the room of the old one.
fn set_stop_delay(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let time = parse_duration(text)?;
    let time_ms = NonZeroU32::new(time.as_millis().try_into().ok()?);
    (time <= Duration::from_mins(5)).then(|| spec.stop_delay_ms = time_ms)
}

/// The leader checks the expression and the time zone, because it has to evaluate them.
fn set_schedule(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    (!text.is_empty()).then(|| spec.schedule.cron = Some(text.to_owned()))
}

fn set_schedule_time_zone(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    (!text.is_empty()).then(|| spec.schedule.time_zone = Some(text.to_owned()))
}

fn set_schedule_overlap(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    spec.schedule.overlap = text.to_ascii_lowercase().parse().ok()?;
    Some(())
}

fn set_schedule_missed(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    spec.schedule.missed = text.to_ascii_lowercase().parse().ok()?;
    Some(())
}

fn set_job_timeout(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let time = parse_duration(text)?;
    (time >= Duration::from_secs(1)).then(|| spec.job_timeout = Some(time))
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
