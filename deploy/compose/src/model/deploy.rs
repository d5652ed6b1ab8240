//! The key `deploy` of a service.

use std::time::Duration;

use super::Pairs;
use crate::shape::{Identity, Shape, keys};
use crate::short;

keys! {
    pub struct Deploy {
        mode: Option<String>
            => Shape::Choice(&["replicated", "global", "replicated-job", "global-job"]),
        replicas: Option<u64>,
        labels: Pairs,
        update_config: Option<UpdateConfig>,
        rollback_config: Option<UpdateConfig>,
        resources: Resources,
        restart_policy: Option<RestartPolicy>,
        placement: Placement,
        endpoint_mode: Option<String>,
    }

    pub struct UpdateConfig {
        parallelism: Option<u64>,
        delay: Option<Duration> => Shape::Duration,
        failure_action: Option<String>,
        monitor: Option<Duration> => Shape::Duration,
        max_failure_ratio: Option<f64>,
        order: Option<String> => Shape::Choice(&["start-first", "stop-first"]),
    }

    pub struct Resources {
        limits: Limits,
        reservations: Reservations,
    }

    pub struct Limits {
        cpus: Option<f64>,
        memory: Option<i64> => Shape::Bytes,
        pids: Option<i64>,
    }

    pub struct Reservations {
        cpus: Option<f64>,
        memory: Option<i64> => Shape::Bytes,
        devices: Vec<DeviceRequest>,
        generic_resources: Vec<GenericResource>,
    }

    pub struct DeviceRequest {
        capabilities: Vec<String>,
        driver: Option<String>,
        /// -1 means all devices. `None` only together with `device_ids`.
        count: Option<i64> => Shape::Count,
        device_ids: Vec<String>,
        options: Pairs,
    } or short::all_devices;

    pub struct GenericResource {
        discrete_resource_spec: DiscreteResource,
    }

    pub struct DiscreteResource {
        kind: String => Shape::REQUIRED_TEXT,
        value: i64 => Shape::Shown(&i64::SHAPE),
    }

    pub struct RestartPolicy {
        condition: Option<String>,
        delay: Option<Duration>,
        max_attempts: Option<u64>,
        window: Option<Duration>,
    }

    pub struct Placement {
        constraints: Vec<String> => Shape::List(&Shape::Text, Identity::None),
        preferences: Vec<Preference>,
        max_replicas_per_node: Option<u64> => u64::SHAPE,
    }

    pub struct Preference {
        spread: String,
    }
}
