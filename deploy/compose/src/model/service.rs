//! A service, and the parts of it that have no file of their own.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use super::{Build, Deploy, Develop, DeviceRequest, Environment, FileReference, Mount, Pairs};
use crate::node::Node;
use crate::shape::{Identity, Shape, Typed, choices, keys};
use crate::short;

keys! {
    pub struct Service {
        annotations: Pairs,
        attach: Option<bool>,
        blkio_config: Option<BlockIo>,
        build: Option<Build>,
        cap_add: Vec<String>,
        cap_drop: Vec<String>,
        cgroup: Option<String> => Shape::Choice(&["host", "private"]),
        cgroup_parent: Option<String>,
        /// An empty list clears the command of the image.
        command: Option<Vec<String>> => Shape::Command,
        configs: Vec<FileReference> => Shape::List(&FileReference::SHAPE, Identity::File("/")),
        container_name: Option<String>,
        cpu_count: Option<i64>,
        cpu_percent: Option<i64> => Shape::Integer(0, 100),
        /// Microseconds, like the next three.
        cpu_period: Option<i64> => Shape::Microseconds,
        cpu_quota: Option<i64> => Shape::Microseconds,
        cpu_rt_period: Option<i64> => Shape::Microseconds,
        cpu_rt_runtime: Option<i64> => Shape::Microseconds,
        cpu_shares: Option<i64>,
        cpus: Option<f64>,
        cpuset: Option<String>,
        credential_spec: Option<CredentialSpec>,
        /// Includes the services that `links`, `volumes_from` and `service:NAME` refer to. In an
        /// enabled service, it names only enabled services.
        depends_on: BTreeMap<String, Dependency> => Shape::Names(&Dependency::SHAPE),
        deploy: Deploy,
        develop: Develop,
        device_cgroup_rules: Vec<String>,
        devices: Vec<Device> => Shape::List(&Device::SHAPE, Identity::Key("target")),
        dns: Vec<String>,
        dns_opt: Vec<String>,
        dns_search: Vec<String>,
        domainname: Option<String>,
        /// An empty list clears the entry point of the image.
        entrypoint: Option<Vec<String>> => Shape::Command,
        /// Empty after loading, because `environment` has the variables of these files.
        env_file: Vec<EnvFile> => Shape::List(&EnvFile::SHAPE, Identity::Key("path")),
        environment: Environment => Shape::Map(&Shape::Variable),
        /// `PORT[-PORT][/PROTOCOL]`.
        expose: Vec<String>,
        /// `None` after loading, because the service has the keys of its base.
        extends: Option<Extends>,
        external_links: Vec<String>,
        /// `HOST=ADDRESS`.
        extra_hosts: Vec<String> => Shape::Hosts,
        gpus: Vec<DeviceRequest>,
        group_add: Vec<String>,
        healthcheck: Option<Healthcheck>,
        hostname: Option<String>,
        /// See [`Project::image_of`](crate::Project::image_of) for services that only have `build`.
        image: Option<String>,
        init: Option<bool>,
        ipc: Option<String>,
        isolation: Option<String>,
        /// Empty after loading, because `labels` has the labels of these files.
        label_file: Vec<PathBuf>,
        labels: Pairs,
        /// `SERVICE[:ALIAS]`.
        links: Vec<String>,
        logging: Option<Logging>,
        mac_address: Option<String>,
        mem_limit: Option<i64> => Shape::Bytes,
        mem_reservation: Option<i64> => Shape::Bytes,
        mem_swappiness: Option<i64> => Shape::Bytes,
        memswap_limit: Option<i64> => Shape::Bytes,
        models: BTreeMap<String, ModelReference> => Shape::Names(&ModelReference::SHAPE),
        network_mode: Option<String>,
        /// By the keys of the project's networks. Has `default` if the files name neither a network
        /// nor a `network_mode`.
        networks: BTreeMap<String, Attachment> => Shape::Names(&Attachment::SHAPE),
        oom_kill_disable: bool,
        oom_score_adj: Option<i64> => Shape::Integer(-1000, 1000),
        pid: Option<String>,
        pids_limit: Option<i64>,
        platform: Option<String>,
        ports: Vec<Port> => Shape::List(&Port::SHAPE, Identity::Port),
        post_start: Vec<Hook>,
        pre_stop: Vec<Hook>,
        privileged: bool,
        profiles: Vec<String>,
        provider: Option<Provider>,
        /// `always`, `never`, `build`, `missing`, `refresh`, `daily`, `weekly` or `every_DURATION`.
        pull_policy: Option<String> => Shape::Checked(short::pull_policy),
        pull_refresh_after: Option<String>,
        read_only: bool,
        /// `no`, `always`, `unless-stopped` or `on-failure[:COUNT]`. The target checks the value.
        restart: Option<String>,
        runtime: Option<String>,
        /// See [`Service::replicas`].
        scale: Option<u64>,
        secrets: Vec<FileReference>
            => Shape::List(&FileReference::SHAPE, Identity::File("/run/secrets/")),
        security_opt: Vec<String>,
        shm_size: Option<i64> => Shape::Bytes,
        stdin_open: bool,
        stop_grace_period: Option<Duration>,
        stop_signal: Option<String>,
        storage_opt: Pairs,
        sysctls: Pairs,
        /// `PATH[:OPTIONS]`.
        tmpfs: Vec<String> => Shape::List(&Shape::Text, Identity::MountPoint),
        tty: bool,
        ulimits: BTreeMap<String, Ulimit>,
        use_api_socket: bool,
        user: Option<String>,
        userns_mode: Option<String>,
        uts: Option<String>,
        volumes: Vec<Mount> => Shape::List(&Mount::SHAPE, Identity::Key("target")),
        /// `SERVICE[:MODE]` or `container:NAME[:MODE]`.
        volumes_from: Vec<String>,
        working_dir: Option<String>,
    }

    pub struct Extends {
        service: String => Shape::REQUIRED_TEXT,
        file: Option<PathBuf>,
    } or short::extends;

    pub struct EnvFile {
        path: PathBuf => Shape::Required(&Shape::Path),
        /// A missing file is an error unless this is `false`.
        required: Option<bool>,
        format: Option<String> => Shape::Choice(&["raw"]),
    } or short::path;

    pub struct Dependency {
        condition: Condition,
        /// The service restarts when the dependency is updated.
        restart: bool,
        required: bool => Shape::Shown(&Shape::Flag),
    }

    /// The settings of a service on one network.
    pub struct Attachment {
        aliases: Vec<String>,
        driver_opts: Pairs,
        gw_priority: i64,
        interface_name: Option<String>,
        ipv4_address: Option<String>,
        ipv6_address: Option<String>,
        link_local_ips: Vec<String>,
        mac_address: Option<String>,
        priority: i64,
    }

    /// One port of a container. A range in the short form gives one of these for each port.
    pub struct Port {
        name: Option<String>,
        /// `ingress` by default, or `host`.
        mode: String => Shape::Choice(&["ingress", "host"]),
        host_ip: Option<String> => Shape::Address,
        target: u16 => Shape::Required(&u16::SHAPE),
        /// `PORT`, or `FIRST-LAST` for any free port of a range.
        published: Option<String> => Shape::Checked(short::published),
        /// `tcp` by default, `udp` or `sctp`.
        protocol: String => Shape::Checked(short::protocol),
        app_protocol: Option<String>,
    } or short::ports;

    pub struct Device {
        /// A path, or the name of a CDI device.
        source: String => Shape::REQUIRED_TEXT,
        target: Option<String>,
        permissions: Option<String>,
    } or short::device;

    pub struct Healthcheck {
        /// Begins with `CMD`, `CMD-SHELL` or `NONE`. If it is empty, the image's test applies.
        test: Vec<String> => Shape::Test,
        timeout: Option<Duration>,
        interval: Option<Duration>,
        retries: Option<u64>,
        start_period: Option<Duration>,
        start_interval: Option<Duration>,
        disable: bool,
    }

    pub struct Logging {
        driver: Option<String>,
        options: Pairs,
    }

    /// A command that runs in a container.
    pub struct Hook {
        command: Vec<String> => Shape::Command,
        user: Option<String>,
        privileged: bool,
        working_dir: Option<String>,
        environment: Environment => Shape::Map(&Shape::Variable),
    }

    pub struct BlockIo {
        weight: Option<u16>,
        weight_device: Vec<DeviceWeight>,
        device_read_bps: Vec<DeviceRate>,
        device_read_iops: Vec<DeviceRate>,
        device_write_bps: Vec<DeviceRate>,
        device_write_iops: Vec<DeviceRate>,
    }

    pub struct DeviceWeight {
        path: String => Shape::REQUIRED_TEXT,
        weight: u16,
    }

    pub struct DeviceRate {
        path: String => Shape::REQUIRED_TEXT,
        rate: i64 => Shape::Bytes,
    }

    pub struct CredentialSpec {
        config: Option<String>,
        file: Option<String>,
        registry: Option<String>,
    }

    pub struct Provider {
        r#type: String => Shape::REQUIRED_TEXT,
        options: BTreeMap<String, Vec<String>>,
    }

    pub struct ModelReference {
        endpoint_var: Option<String>,
        model_var: Option<String>,
    }
}

choices! {
    /// The state of a dependency that a service waits for.
    pub enum Condition {
        Started = "service_started",
        Healthy = "service_healthy",
        CompletedSuccessfully = "service_completed_successfully",
    }
}

/// A limit of a process. A single number in the file sets both values, and -1 means no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Ulimit {
    pub soft: i64,
    pub hard: i64,
}

impl Typed for Ulimit {
    const SHAPE: Shape = Shape::Ulimit;

    fn read(node: &Node) -> Self {
        Self {
            soft: i64::read(node.get("soft").unwrap_or(node)),
            hard: i64::read(node.get("hard").unwrap_or(node)),
        }
    }
}

impl Service {
    /// Returns `scale` or `deploy.replicas`, or `None` if the files name no number of replicas.
    pub fn replicas(&self) -> Option<u64> {
        self.scale.or(self.deploy.replicas)
    }
}
