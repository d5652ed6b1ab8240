//! Cluster-wide settings, and the specs of secrets and configs.

use std::num::NonZeroU32;
use std::time::Duration;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use strum::EnumString;

use super::dashboard::AccessSpec;
use super::service::LogDriver;
use super::{ImagePolicy, Labels};
use crate::network::encryption::EncryptionSpec;
use crate::network::route::RoutingSpec;

/// Settings of the whole cluster (`docker swarm init` and `docker swarm update`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterSpec {
    /// Always `default`, as in Swarm.
    pub name: String,
    pub labels: Labels,
    /// Number of tasks kept for each slot, including terminated ones; 5 by default, as in Swarm.
    pub task_history_limit: u64,
    pub raft: RaftSpec,
    /// Interval between the heartbeats of an agent. A node is suspect after 2.5 intervals
    /// without a heartbeat.
    pub heartbeat_period: Duration,
    /// Heartbeats a second of all nodes together, above which their period grows; `None` selects 250.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub heartbeat_rate: Option<NonZeroU32>,
    /// Validity period of node certificates.
    pub node_cert_expiry: Duration,
    /// Counter from Swarm's API that requests a new root certificate when it changes.
    pub force_rotate: u64,
    /// Whether managers need an unlock key after a restart.
    pub auto_lock_managers: bool,
    /// Log driver of tasks whose spec names none.
    pub default_log_driver: Option<LogDriver>,
    /// Time from the first missed heartbeat until a node is down; `None` selects 12 seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_down_after: Option<Duration>,
    /// Time after which a worker that is down is removed; `None` keeps such nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_remove_after: Option<Duration>,
    /// Deadline of drains that name none; `None` selects ten minutes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain_deadline: Option<Duration>,
    /// `None` selects the default of the release that has created the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_volume_affinity: Option<super::VolumeAffinity>,
    /// Limit for all volumes that one node sends; `None` if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume_bytes_per_second: Option<u64>,
    /// `None` selects the default of the release that has created the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub boots_alone: Option<bool>,
    /// `None` selects the default of [`SecretStorage`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret_storage: Option<SecretStorage>,
    /// Parts of the address pools from which no network gets a subnet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub excluded_subnets: Vec<Ipv4Net>,
    /// `None` if the operator has not chosen, which allows no devices and no privileges.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_privileges: Option<super::ServicePrivileges>,
    #[serde(skip_serializing_if = "AccessSpec::is_default")]
    pub access: AccessSpec,
    #[serde(skip_serializing_if = "EncryptionSpec::is_default")]
    pub encryption: EncryptionSpec,
    #[serde(skip_serializing_if = "ImagePolicy::is_default")]
    pub image_policy: ImagePolicy,
    #[serde(skip_serializing_if = "RoutingSpec::is_default")]
    pub routing: RoutingSpec,
}

impl Default for ClusterSpec {
    fn default() -> Self {
        Self {
            name: "default".to_owned(),
            labels: Labels::new(),
            task_history_limit: 5,
            raft: RaftSpec::default(),
            heartbeat_period: Duration::from_secs(1),
            node_cert_expiry: Duration::from_secs(90 * 24 * 3600),
            force_rotate: 0,
            auto_lock_managers: false,
            default_log_driver: None,
            heartbeat_rate: None,
            node_down_after: None,
            node_remove_after: None,
            service_privileges: None,
            drain_deadline: None,
            default_volume_affinity: None,
            volume_bytes_per_second: None,
            boots_alone: None,
            secret_storage: None,
            excluded_subnets: Vec::new(),
            access: AccessSpec::default(),
            encryption: EncryptionSpec::default(),
            image_policy: ImagePolicy::default(),
            routing: RoutingSpec::default(),
        }
    }
}

/// Settings of the replicated log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RaftSpec {
    /// Number of log entries between two snapshots.
    pub snapshot_interval: u64,
    /// Number of old snapshots kept besides the newest one.
    pub keep_old_snapshots: u64,
    /// Number of log entries kept for slow followers.
    pub log_entries_for_slow_followers: u64,
    /// Number of ticks without a leader before an election.
    pub election_tick: u32,
    /// Number of ticks between two heartbeats.
    pub heartbeat_tick: u32,
}

impl Default for RaftSpec {
    fn default() -> Self {
        Self {
            snapshot_interval: 10_000,
            keep_old_snapshots: 0,
            log_entries_for_slow_followers: 500,
            election_tick: 10,
            heartbeat_tick: 1,
        }
    }
}

/// Address pools from which cluster networks get their subnets. They are fixed when the cluster is
/// created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AddressPools {
    /// The pools, used in order; 10.0.0.0/8 by default.
    pub pools: Vec<Ipv4Net>,
    /// Prefix length of the subnet of each network; 24 by default.
    pub subnet_size: u8,
    /// UDP port of the overlay data path; 4789 by default.
    pub data_path_port: u16,
}

impl Default for AddressPools {
    fn default() -> Self {
        Self {
            pools: vec![Ipv4Net::new_assert([10, 0, 0, 0].into(), 8)],
            subnet_size: 24,
            data_path_port: 4789,
        }
    }
}

/// Name of the secret with the users of the registries that daemons run.
pub const REGISTRY_USERS: &str = "registry-users";
/// Name of the config with the rights of these users.
pub const REGISTRY_RIGHTS: &str = "registry-rights";
/// Label of the workers that get these users and rights. Only managers can set labels of nodes.
pub const REGISTRY_LABEL: &str = "shoal.registry";

#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SecretSpec {
    /// Unique name.
    pub name: String,
    /// Labels; they are the only part that can be updated.
    pub labels: Labels,
    /// Contents, from 1 byte to 500 KiB. Never printed.
    #[serde(with = "payload")]
    pub data: Vec<u8>,
    /// Whether the contents are a template, which the node fills for each task.
    pub is_template: bool,
}

impl std::fmt::Debug for SecretSpec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SecretSpec")
            .field("name", &self.name)
            .field("labels", &self.labels)
            .finish_non_exhaustive()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ConfigSpec {
    /// Unique name.
    pub name: String,
    /// Labels; they are the only part that can be updated.
    pub labels: Labels,
    /// Contents, at most 1000 KiB.
    #[serde(with = "payload")]
    pub data: Vec<u8>,
    /// Whether the contents are a template, which the node fills for each task.
    pub is_template: bool,
}

/// Encodes contents as one byte string instead of a list of numbers.
mod payload {
    use serde::{Deserializer, Serializer, de};

    pub(super) fn serialize<S: Serializer>(data: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(data)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<u8>, D::Error> {
        struct Bytes;
        impl<'de> de::Visitor<'de> for Bytes {
            type Value = Vec<u8>;
            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("a byte string")
            }
            fn visit_bytes<E: de::Error>(self, data: &[u8]) -> Result<Vec<u8>, E> {
                Ok(data.to_vec())
            }
            fn visit_byte_buf<E: de::Error>(self, data: Vec<u8>) -> Result<Vec<u8>, E> {
                Ok(data)
            }
            fn visit_seq<A: de::SeqAccess<'de>>(self, mut seq: A) -> Result<Vec<u8>, A::Error> {
                let mut data = Vec::new();
                while let Some(byte) = seq.next_element()? {
                    data.push(byte);
                }

                Ok(data)
            }
        }
        deserializer.deserialize_byte_buf(Bytes)
    }
}

/// The nodes that store the secrets of their tasks, and the keys of routes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, EnumString)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum SecretStorage {
    None,
    /// Managers without autolock, whose raft log has the secrets anyway.
    #[default]
    Managers,
    All,
}
