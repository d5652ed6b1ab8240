//! The settings of the cluster. Those of its image policy are in `images`.

use std::num::NonZeroU32;
use std::time::Duration;

use super::host::{SERVICE_PRIVILEGES, set_service_privileges};
use super::row::{Allowed, Extended, Extension, Flag, Group, parse_duration};
use super::{BOOT_ALONE, access, images, routes};
use crate::network::bandwidth::Rate;
use crate::network::encryption::{Coverage, DEFAULT_PORT};
use crate::object::rollout::Drain;
use crate::spec::{ClusterSpec, Labels, VolumeAffinity};
use crate::syntax::boolean;

pub const DEFAULT_VOLUME_AFFINITY: &str = "shoal.default-volume-affinity";
pub const DRAIN_DEADLINE: &str = "shoal.drain-deadline";
pub const ENCRYPT_NETWORKS: &str = "shoal.encrypt-networks";
pub const ENCRYPTION_KEY_GENERATION: &str = "shoal.encryption-key-generation";
pub const ENCRYPTION_PORT: &str = "shoal.encryption-port";
pub const EXCLUDE_SUBNETS: &str = "shoal.exclude-subnets";
pub const HEARTBEAT_RATE: &str = "shoal.heartbeat-rate";
pub const HOLD_LEVEL: &str = "shoal.hold-level";
pub const NODE_DOWN_AFTER: &str = "shoal.node-down-after";
pub const NODE_REMOVE_AFTER: &str = "shoal.node-remove-after";
pub const STORE_SECRETS: &str = "shoal.store-secrets";
pub const VOLUME_BANDWIDTH: &str = "shoal.volume-bandwidth";

impl Extended for ClusterSpec {
    const GROUPS: &'static [Group<Self>] = &[
        NODES,
        BOOTS,
        UPGRADES,
        NETWORKS,
        routes::CLUSTER,
        access::GROUP,
        VOLUMES,
        images::GROUP,
    ];

    fn labels(&self) -> &Labels {
        &self.labels
    }
}

/// The settings that stay if an update omits their labels. SDKs send only the labels that their
/// caller names, which must not switch encryption, renewals, the image policy or `follow` off, nor let the level rise,
/// nor change what nodes store on their disks.
pub const KEPT_IF_OMITTED: &[Group<ClusterSpec>] = &[
    BOOTS,
    UPGRADES,
    NETWORKS,
    routes::CLUSTER,
    access::GROUP,
    VOLUMES,
    images::GROUP,
];

const NODES: Group<ClusterSpec> = Group {
    heading: "Nodes",
    rows: &[
        Extension {
            label: HEARTBEAT_RATE,
            help: "Heartbeats a second of all nodes together, above which their period grows",
            flag: Flag::Text("N"),
            values: "a number of at least 10",
            default: "250",
            example: "100",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: set_heartbeat_rate,
            reset: |spec| spec.heartbeat_rate = None,
        },
        Extension {
            label: NODE_DOWN_AFTER,
            help: "Time after which the tasks of a silent node are replaced",
            flag: Flag::Duration,
            values: "a duration from 100ms to 24h",
            default: "12s",
            example: "30s",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: set_node_down_after,
            reset: |spec| spec.node_down_after = None,
        },
        Extension {
            label: NODE_REMOVE_AFTER,
            help: "Time after which a worker that is down is removed",
            flag: Flag::Text("DURATION|never"),
            values: "a duration of at least 1m, or never",
            default: "never",
            example: "24h",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: set_node_remove_after,
            reset: |spec| spec.node_remove_after = None,
        },
        Extension {
            label: DRAIN_DEADLINE,
            help: "Time after which a drain stops the tasks that have not moved",
            flag: Flag::Duration,
            values: "a duration from 0s to 24h",
            default: "10m",
            example: "30s",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: set_drain_deadline,
            reset: |spec| spec.drain_deadline = None,
        },
        Extension {
            label: SERVICE_PRIVILEGES,
            help: "Access to their nodes that services may have",
            flag: Flag::Choice("ACCESS", &["none", "devices", "all"]),
            values: "none, devices or all",
            default: "none",
            example: "all",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: set_service_privileges,
            reset: |spec| spec.service_privileges = None,
        },
    ],
};

const BOOTS: Group<ClusterSpec> = Group {
    heading: "Nodes",
    rows: &[
        Extension {
            label: BOOT_ALONE,
            help: "Let a node that boots without a manager start the tasks that it ran",
            flag: Flag::Switch,
            values: "true or false",
            default: "true, but false in clusters from before 0.5",
            example: "false",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: |spec, text| boolean::parse(text).map(|is_on| spec.boots_alone = Some(is_on)),
            reset: |spec| spec.boots_alone = None,
        },
        Extension {
            label: STORE_SECRETS,
            help: "Nodes that store secrets and the keys of routes for a boot without a manager",
            flag: Flag::Choice("NODES", &["none", "managers", "all"]),
            values: "none, managers or all",
            default: "managers",
            example: "all",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: set_secret_storage,
            reset: |spec| spec.secret_storage = None,
        },
    ],
};

const UPGRADES: Group<ClusterSpec> = Group {
    heading: "Nodes",
    rows: &[Extension {
        label: HOLD_LEVEL,
        help: "Keep the cluster's level after an upgrade, so that nodes can return to their \
                former release",
        flag: Flag::Switch,
        values: "true or false",
        default: "false",
        example: "true",
        is_secret: false,
        deployer: Allowed::Nothing,
        set: |_, text| boolean::parse(text).map(drop),
        reset: |_| (),
    }],
};

const NETWORKS: Group<ClusterSpec> = Group {
    heading: "Networks",
    rows: &[
        Extension {
            label: EXCLUDE_SUBNETS,
            help: "Ranges from which overlay networks get no automatic subnets",
            flag: Flag::Text("CIDR,...|none"),
            values: "up to 256 IPv4 subnets with commas between them, or none",
            default: "none",
            example: "10.1.0.0/16,10.20.0.0/14",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: set_excluded_subnets,
            reset: |spec| spec.excluded_subnets.clear(),
        },
        Extension {
            label: ENCRYPT_NETWORKS,
            help: "Encrypt the traffic of all overlay networks, including the routing mesh",
            flag: Flag::Switch,
            values: "true or false",
            default: "true, in upgraded clusters after a trial",
            example: "true",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: set_encrypt_networks,
            reset: |spec| spec.encryption.covers_all = false,
        },
        Extension {
            label: ENCRYPTION_PORT,
            help: "UDP port for the traffic of encrypted networks",
            flag: Flag::Port,
            values: "a UDP port from 1024 to 65535",
            default: "7946",
            example: "51820",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: set_encryption_port,
            reset: |spec| spec.encryption.tunnel.port = DEFAULT_PORT,
        },
        Extension {
            label: ENCRYPTION_KEY_GENERATION,
            help: "Each change replaces the keys, as does `--rotate-encryption-keys`",
            flag: Flag::None,
            values: "a whole number",
            default: "0",
            example: "1",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: set_encryption_key_generation,
            reset: |spec| spec.encryption.tunnel.key_generation = 0,
        },
    ],
};

const VOLUMES: Group<ClusterSpec> = Group {
    heading: "Volumes",
    rows: &[
        Extension {
            label: DEFAULT_VOLUME_AFFINITY,
            help: "Volume affinity of services that name none",
            flag: Flag::Choice("AFFINITY", &["follow", "preferred"]),
            values: "follow or preferred",
            default: "follow",
            example: "preferred",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: set_default_volume_affinity,
            reset: |spec| spec.default_volume_affinity = None,
        },
        Extension {
            label: VOLUME_BANDWIDTH,
            help: "Highest rate at which each node sends its moving volumes",
            flag: Flag::Text("RATE|none"),
            values: "a rate from 10kbit to 1000gbit such as 200mbit, or none",
            default: "none",
            example: "200mbit",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: set_volume_bandwidth,
            reset: |spec| spec.volume_bytes_per_second = None,
        },
    ],
};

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

fn set_heartbeat_rate(spec: &mut ClusterSpec, text: &str) -> Option<()> {
    let rate: NonZeroU32 = text.parse().ok()?;
    (rate.get() >= 10).then(|| spec.heartbeat_rate = Some(rate))
}

fn set_node_down_after(spec: &mut ClusterSpec, text: &str) -> Option<()> {
    let time = parse_duration(text)?;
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

    let time = parse_duration(text)?;
    (time >= Duration::from_secs(60)).then(|| spec.node_remove_after = Some(time))
}

fn set_drain_deadline(spec: &mut ClusterSpec, text: &str) -> Option<()> {
    let time = parse_duration(text)?;
    (time <= Drain::LONGEST_DEADLINE).then(|| spec.drain_deadline = Some(time))
}

fn set_secret_storage(spec: &mut ClusterSpec, text: &str) -> Option<()> {
    spec.secret_storage = Some(text.to_ascii_lowercase().parse().ok()?);
    Some(())
}

fn set_default_volume_affinity(spec: &mut ClusterSpec, text: &str) -> Option<()> {
    spec.default_volume_affinity = Some(match text.to_ascii_lowercase().as_str() {
        "follow" => VolumeAffinity::Follow,
        "preferred" => VolumeAffinity::Preferred,
        _ => return None,
    });
    Some(())
}

fn set_volume_bandwidth(spec: &mut ClusterSpec, text: &str) -> Option<()> {
    spec.volume_bytes_per_second = match text.to_ascii_lowercase().as_str() {
        "none" => None,
        rate => Some(Rate::parse(rate)?.bytes_per_second()),
    };
    Some(())
}

fn set_excluded_subnets(spec: &mut ClusterSpec, text: &str) -> Option<()> {
    let subnet = |text: &str| Some(text.trim().parse::<ipnet::Ipv4Net>().ok()?.trunc());
    let subnets: Vec<_> = match text.eq_ignore_ascii_case("none") {
        true => Vec::new(),
        false => text.split(',').map(subnet).collect::<Option<_>>()?,
    };
    (subnets.len() <= 256).then(|| spec.excluded_subnets = subnets)
}

impl ClusterSpec {
    /// Returns the value of `--encrypt-networks`; `None` if nobody has set it.
    pub fn encryption_wish(&self) -> Option<bool> {
        // Release 0.5 stores the same typed field for `false` as for no setting.
        let is_set = self.labels.contains_key(ENCRYPT_NETWORKS);
        (is_set || self.encryption.covers_all).then_some(self.encryption.covers_all)
    }
}

impl Coverage {
    /// Returns the state of a new cluster, which has no path to lose.
    pub fn of_new(spec: &ClusterSpec) -> Self {
        match spec.encryption_wish() {
            Some(false) => Self::Chosen,
            Some(true) | None => Self::All,
        }
    }

    /// Returns the state of a cluster that rises to level 6.
    pub fn of_upgraded(spec: &ClusterSpec) -> Self {
        match spec.encryption_wish() {
            Some(false) => Self::Chosen,
            None => Self::Wanted,
            Some(true) => Self::All,
        }
    }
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
}
