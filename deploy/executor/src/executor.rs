//! Answers the agent's requests with this node's engine.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use futures::StreamExt;
use shoal_agent::assignments::{Dependencies, NetworkView};
use shoal_agent::executor::{Executor, LogItem, LogItems, LogLine, LogOptions};
use shoal_agent::volumes::VolumeDisk;
use shoal_backup::Worker;
use shoal_engine::container::{self, OutputKind};
use shoal_kit::byte_stream::ByteStream;
use shoal_proto::error::Failure;
use shoal_proto::id::TaskId;
use shoal_proto::network::encryption::PrivateKeys;
use shoal_proto::object::ailment::Ailments;
use shoal_proto::object::{NodeDescription, Task};
use shoal_proto::spec::{Platform, ResourceAmount};
use shoal_proto::time::Timestamp;
use shoal_proxy::Proxy;
use tokio::sync::{Mutex, mpsc, watch};

use crate::checkup::Findings;
use crate::storage::copies::EngineVolumes;
use crate::task::{Shared, TaskController, container_of, stop_and_remove};

/// The servers of the daemon that the cluster uses.
#[derive(Debug, Clone)]
pub struct Servers {
    /// Passes the streams of managers to the API.
    api: mpsc::Sender<ByteStream>,
    metrics_addr: Option<SocketAddr>,
    pub backups: Arc<Worker>,
    pub proxy: Arc<Proxy>,
    /// Whether the node waits for the port on which it sends images and volumes.
    pub is_image_port_taken: Arc<AtomicBool>,
    pub findings: Findings,
}

impl Servers {
    /// Also returns the streams for the API.
    pub fn new(
        metrics_addr: Option<SocketAddr>,
        backups: Arc<Worker>,
        proxy: Arc<Proxy>,
    ) -> (Self, mpsc::Receiver<ByteStream>) {
        let (api, streams) = mpsc::channel(1);
        (
            Self {
                api,
                metrics_addr,
                backups,
                proxy,
                is_image_port_taken: Arc::default(),
                findings: Findings::default(),
            },
            streams,
        )
    }
}

/// Runs the cluster's tasks on the engine.
#[derive(Debug)]
pub(crate) struct EngineExecutor {
    shared: Arc<Shared>,
    servers: Servers,
    volumes: Arc<EngineVolumes>,
    /// Remembers a change of the disk pressure that comes between two waits.
    pressure: Mutex<watch::Receiver<Option<String>>>,
    findings: Findings,
    ailments: Mutex<watch::Receiver<Ailments>>,
}

impl EngineExecutor {
    pub(crate) fn new(
        shared: Shared,
        servers: Servers,
        volumes: EngineVolumes,
        findings: Findings,
    ) -> Self {
        Self {
            ailments: findings.subscribe().into(),
            findings,
            pressure: shared.engine.disk_pressure().into(),
            shared: Arc::new(shared),
            servers,
            volumes: Arc::new(volumes),
        }
    }
}

impl Executor for EngineExecutor {
    type Controller = TaskController;

    async fn describe(&self) -> Result<NodeDescription, Failure> {
        let info = self.shared.engine.info().await;
        // The managers would stop every task that reserves memory.
        if info.mem_total == 0 {
            return Err(Failure::unavailable(
                "cannot read the size of the memory from /proc/meminfo",
            ));
        }

        let networks = &self.shared.networks;
        let host_network = networks.host.describe(networks.data_path_addr()).await;
        let volumes = self.shared.engine.volumes().drivers().await?;
        let options = self.shared.engine.options();
        let plugins = ["bridge", "host", "macvlan", "none", "overlay"]
            .map(|driver| ("Network".to_owned(), driver.to_owned()));
        let logs = container::validate::logging::DRIVERS
            .map(|driver| ("Log".to_owned(), driver.to_owned()));
        Ok(NodeDescription {
            hostname: info.name,
            platform: Platform {
                architecture: info.architecture,
                os: info.os_type,
            },
            resources: ResourceAmount {
                nano_cpus: i64::try_from(info.ncpu)
                    .unwrap_or(i64::MAX)
                    .saturating_mul(1_000_000_000),
                memory_bytes: i64::try_from(info.mem_total).unwrap_or(i64::MAX),
                generic: options.generic_resources.clone(),
                ..ResourceAmount::default()
            },
            named_resources: options.named_resources.clone(),
            engine_version: options.version.clone(),
            engine_labels: options.labels.clone(),
            plugins: plugins
                .into_iter()
                .chain(logs)
                .chain(
                    volumes
                        .into_iter()
                        .map(|driver| ("Volume".to_owned(), driver)),
                )
                .collect(),
            data_path_addr: Some(networks.data_path_addr()),
            host_network: Some(host_network),
            exchanges_images: true,
            metrics_addr: self.servers.metrics_addr,
            has_disk_pressure: self.shared.engine.disk_pressure().borrow().is_some(),
            ailments: self.findings.present().map(Arc::new),
            ..NodeDescription::default()
        })
    }

    async fn description_changed(&self) {
        let mut pressure = self.pressure.lock().await;
        let mut ailments = self.ailments.lock().await;
        tokio::select! {
            () = self.shared.networks.host.changed() => {}
            _ = ailments.changed() => {}
            _ = pressure.changed() => {}
        }
    }

    async fn apply_networks(&self, view: Arc<NetworkView>) -> Result<(), Failure> {
        self.shared.networks.set_view(view).await
    }

    fn tunnel_keys(&self) -> PrivateKeys {
        self.shared.engine.networks().controller().tunnel_keys()
    }

    async fn restore_tunnel_keys(&self, keys: PrivateKeys) -> Result<(), Failure> {
        let controller = self.shared.engine.networks().controller().clone();
        controller.restore_tunnel_keys(keys).await
    }

    fn volumes(&self) -> Option<Arc<dyn VolumeDisk>> {
        Some(self.volumes.clone())
    }

    fn controller(&self, task: Arc<Task>, dependencies: Dependencies) -> TaskController {
        TaskController::new(Arc::clone(&self.shared), task, dependencies)
    }

    async fn known_tasks(&self) -> Result<Vec<TaskId>, Failure> {
        Ok(self
            .shared
            .engine
            .list_task_containers()
            .into_iter()
            .map(|container| container.task)
            .collect())
    }

    fn offer_image(&self, image: &str) -> bool {
        self.shared.pulls.used.note(image);
        self.shared.engine.registry().offer(image)
    }

    async fn remove_leftover(&self, task: TaskId) -> Result<(), Failure> {
        match container_of(&self.shared.engine, task) {
            Some(container) => stop_and_remove(&self.shared.engine, &container.id).await,
            None => Ok(()),
        }
    }

    async fn serve_stream(&self, stream: ByteStream) {
        // After the API has stopped, the manager sees a closed stream.
        let _ = self.servers.api.send(stream).await;
    }

    fn log_start(&self, task: TaskId) -> Option<Timestamp> {
        Some(self.shared.engine.task_logs().kept(task)?.began)
    }

    async fn logs(&self, task: TaskId, options: LogOptions) -> Result<LogItems, Failure> {
        let instant = |instant: Timestamp| (instant != Timestamp::ZERO).then_some(instant);
        let options = container::LogOptions {
            stdout: options.stdout,
            stderr: options.stderr,
            follow: options.follow,
            since: instant(options.since),
            until: instant(options.until),
            tail: options.tail.and_then(|lines| usize::try_from(lines).ok()),
            marks_end: options.follow,
        };
        let lines = crate::logs::open(&self.shared.engine, task, options).await?;
        let items = lines.map(|frame| {
            frame.map(|frame| match frame.is_end_mark() {
                true => LogItem::CaughtUp,
                false => LogItem::Line(LogLine {
                    stderr: frame.output == OutputKind::Stderr,
                    timestamp: frame.time,
                    line: frame.data.to_vec(),
                    attributes: frame.attributes,
                }),
            })
        });
        Ok(crate::task::whole_lines::join(items.boxed()))
    }
}
