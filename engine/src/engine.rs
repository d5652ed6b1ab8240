//! The [`Engine`]: a handle on all containers, images, networks and volumes of this node.

use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustix::fs::FlockOperation;
use shoal_engine_sys::user_namespace::UserNamespace;
use shoal_kit::entropy::Entropy;
use shoal_proto::error::{ErrorKind, Failure, chain};
use shoal_proto::id::{NetworkId, TaskId};
use shoal_proto::spec::Protocol;
use shoal_proto::time::Timestamp;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::builder::EngineWorker;
use crate::cluster::Cluster;
use crate::container::config::defaults;
use crate::container::instance::Container;
use crate::container::logs::file_watch::FileWatch;
use crate::container::mounts::fills::Fills;
use crate::container::network::files::follow_host_resolver;
use crate::container::network::teardown::Teardowns;
use crate::container::operations::{restore, stop};
use crate::container::record::registry::Registry;
use crate::container::record::unsaved;
use crate::container::{Containers, TaskContainer};
use crate::events::Events;
use crate::exec::Exec;
use crate::metrics::Metrics;
use crate::oom_score::OomScores;
use crate::reserve::{self, Reserve};
use crate::shortage;
use crate::task_logs::Archive;
use crate::usage::{self, HostUsage, RunningTask, Usage};
use crate::volume::{VolumeStore, VolumeStoreOptions};
use shoal_build::{Builder, BuilderOptions, Worker};
use shoal_host::options::EngineOptions;
use shoal_host::remap::IdMap;
use shoal_image::snapshot::Snapshots;
use shoal_image::{Digest, ImageStore, ImageStoreOptions};
use shoal_model::{EngineInfo, EngineVersion, HostConfig};
use shoal_network::{NetworkController, NetworkOptions};
use shoal_registry::RegistryOptions;
use shoal_runtime::shim::Warnings;
use shoal_runtime::shim::client::ShimProgram;
use shoal_runtime::user::ContainerUser;

pub mod networks;
mod observers;
mod software;
mod system;
pub mod volumes;

pub use networks::Networks;
pub use volumes::Volumes;

/// Handle on the container engine of this node. Clones are cheap.
#[derive(Debug, Clone)]
pub struct Engine {
    inner: Arc<Inner>,
}

/// Key of the cache of resolved users: image, user name, and additional groups.
pub(crate) type UserKey = (Digest, String, Vec<String>);

/// State shared by all clones of an [`Engine`].
pub(crate) struct Inner {
    /// The options that the engine was opened with. [`Inner::current`] returns the options after
    /// later changes.
    pub(crate) options: EngineOptions,
    current: ArcSwap<EngineOptions>,
    /// Notifies tasks that the options have changed.
    reconfigured: watch::Sender<()>,
    disk_pressure: watch::Sender<Option<String>>,
    write_error: Mutex<String>,
    pub(crate) events: Events,
    pub(crate) entropy: Entropy,
    pub(crate) containers: Arc<Registry<Container>>,
    pub(crate) execs: Mutex<HashMap<String, Arc<Exec>>>,
    pub(crate) images: ImageStore,
    pub(crate) registry: shoal_registry::Registry,
    pub(crate) builder: Builder,
    pub(crate) snapshots: Snapshots,
    pub(crate) volumes: VolumeStore,
    pub(crate) networks: NetworkController,
    pub(crate) shim_program: ShimProgram,
    pub(crate) file_watch: FileWatch,
    pub(crate) task_logs: Archive,
    /// Cache of users that were looked up in the files of an image.
    pub(crate) users: Mutex<HashMap<UserKey, ContainerUser>>,
    pub(crate) fills: Fills,
    pub(crate) teardowns: Teardowns,
    /// The tasks whose stopped containers prunes leave; `None` until the node knows its tasks.
    pub(crate) protected_tasks: Mutex<Option<BTreeSet<TaskId>>>,
    pub(crate) metrics: Metrics,
    pub(crate) reserve: Reserve,
    pub(crate) shortages: shortage::History,
    /// Cancelled when the engine stops all containers, so that no restart policy starts a container
    /// again.
    pub(crate) ending: CancellationToken,
    /// Starts of containers together with the daemon that need no cluster. Closed when all containers
    /// are restored.
    pub(crate) boots: TaskTracker,
    /// Connection to the cluster that this node belongs to.
    pub(crate) cluster: Cluster,
    /// All background tasks of the engine.
    pub(crate) tasks: TaskTracker,
    /// Background work that ends by itself, see [`Engine::settled`].
    pub(crate) pending: TaskTracker,
    /// Cancelled to stop the background tasks.
    pub(crate) stopping: CancellationToken,
    /// Lock file that keeps a second daemon from using the same data root.
    lock: Mutex<Option<File>>,
    pub(crate) id: String,
}

impl std::fmt::Debug for Inner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inner")
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}

impl Inner {
    pub(crate) fn now(&self) -> Timestamp {
        self.options.clock.now()
    }

    /// Returns the current options.
    pub(crate) fn current(&self) -> Arc<EngineOptions> {
        self.current.load_full()
    }

    /// Returns the id mappings of the container's user namespace; `None` if the container uses the
    /// host's user namespace.
    pub(crate) fn id_map(&self, host: &HostConfig) -> Option<&IdMap> {
        self.options
            .remap
            .as_ref()
            .filter(|_| host.userns_mode != "host")
    }

    pub(crate) fn container_folder(&self, id: &str) -> PathBuf {
        self.options.data_root.join("containers").join(id)
    }

    pub(crate) fn shim_folder(&self, id: &str) -> PathBuf {
        self.options.exec_root.join("shim").join(id)
    }

    pub(crate) fn exec_folder(&self, id: &str) -> PathBuf {
        self.options.exec_root.join("exec").join(id)
    }

    /// Folder for the secrets and configs of a container.
    pub(crate) fn files_folder(&self, id: &str) -> PathBuf {
        self.options.exec_root.join("files").join(id)
    }

    /// Returns a new id of 64 hexadecimal digits. As with dockerd, the short id (the first 12
    /// digits) always contains a letter, so that it cannot be mistaken for a number.
    pub(crate) fn new_id(&self) -> String {
        loop {
            let mut bytes = [0; 32];
            self.entropy.fill(&mut bytes);
            let id = crate::container::hex(&bytes);
            if id[..12].bytes().any(|digit| digit.is_ascii_alphabetic()) {
                return id;
            }
        }
    }
}

fn failed(what: &str, error: &(dyn std::error::Error + 'static)) -> Failure {
    Failure::new(ErrorKind::Internal, format!("{what}: {}", chain(error)))
}

fn network_options(options: &EngineOptions, entropy: &Entropy) -> NetworkOptions {
    NetworkOptions {
        bip: options.bip,
        local: options.local_networks.clone(),
        id_map: options.remap.clone(),
        clock: Arc::clone(&options.clock),
        entropy: entropy.clone(),
        program: options.shim_program.clone(),
        ..NetworkOptions::new(&options.data_root, &options.exec_root)
    }
}

async fn open_builder(
    options: &EngineOptions,
    images: &ImageStore,
) -> Result<(Builder, Arc<EngineWorker>), Failure> {
    let builder_options = BuilderOptions {
        root: options.data_root.join("build"),
        clock: Arc::clone(&options.clock),
    };
    let images = images.clone();
    let registry = shoal_registry::Registry::new(images.clone(), RegistryOptions::default());
    let worker = Arc::new(EngineWorker::default());
    let as_worker: Arc<dyn Worker> = Arc::clone(&worker) as _;
    let open = move || Builder::open(builder_options, images, registry, as_worker);
    let opened = tokio::task::spawn_blocking(open).await;
    let builder = opened.map_err(|error| Failure::internal(&error))??;
    Ok((builder, worker))
}

impl Engine {
    /// Opens the engine: reads the data root, reconnects to running containers, and cleans up after
    /// a crash.
    ///
    /// # Errors
    /// A folder cannot be created or read, or another engine uses the data root.
    pub async fn open(mut options: EngineOptions) -> Result<Self, Failure> {
        defaults::check(&options)?;
        reserve::check(&options)?;
        defaults::warn_of_start(&options.containers);
        raise_descriptor_limit();
        OomScores::read();
        let made = tokio::task::spawn_blocking(move || {
            let lock = prepare_roots(&mut options)?;
            let id = engine_id(&options)?;
            let image_options = ImageStoreOptions {
                root: options.data_root.join("image"),
                clock: Arc::clone(&options.clock),
            };
            let kept = shoal_build::cache::kept_layers(&options.data_root.join("build"))?;
            let images = ImageStore::open_keeping(image_options, &kept)?;
            let entropy = Entropy::from_system();
            let volumes = VolumeStore::open(volume_options(&options, &entropy))?;
            if let Some(map) = &options.remap {
                prepare_remap(&options.data_root, &images.snapshots(), map)?;
                images
                    .snapshots()
                    .let_through(map)
                    .map_err(|error| failed("cannot set up the data root", &error))?;
            }
            let shim_program = ShimProgram::open(&options.shim_program)
                .map_err(|error| Failure::internal(&error))?;
            Ok::<_, Failure>((options, lock, id, images, entropy, volumes, shim_program))
        });
        let (options, lock, id, images, entropy, volumes, shim_program) =
            made.await.map_err(|error| Failure::internal(&error))??;

        let networks = NetworkController::open(network_options(&options, &entropy)).await?;
        let (builder, worker) = open_builder(&options, &images).await?;

        let inner = Arc::new(Inner {
            events: Events::new(Arc::clone(&options.clock)),
            entropy,
            containers: Arc::default(),
            execs: Mutex::default(),
            snapshots: images.snapshots(),
            registry: builder.services().registry.clone(),
            builder,
            images,
            volumes,
            networks,
            shim_program,
            file_watch: FileWatch::new().map_err(|error| failed("cannot watch files", &error))?,
            task_logs: Archive::open(&options).await?,
            users: Mutex::default(),
            fills: Fills::default(),
            teardowns: Teardowns::default(),
            protected_tasks: Mutex::default(),
            metrics: Metrics::default(),
            reserve: Reserve::open(&options),
            shortages: shortage::History::open(&options.exec_root),
            ending: CancellationToken::new(),
            boots: TaskTracker::new(),
            cluster: Cluster::new(options.joins_cluster),
            tasks: TaskTracker::new(),
            pending: TaskTracker::new(),
            stopping: CancellationToken::new(),
            lock: Mutex::new(Some(lock)),
            id,
            current: ArcSwap::from_pointee(options.clone()),
            reconfigured: watch::Sender::new(()),
            disk_pressure: watch::Sender::new(None),
            write_error: Mutex::default(),
            options,
        });

        worker.connect(&inner);
        observers::install(&inner);
        start_background_tasks(&inner)?;
        restore::restore(&inner).await?;
        inner.images.reserve_space();
        inner.tasks.spawn(reserve::keep(Arc::clone(&inner)));
        Ok(Self { inner })
    }

    /// Waits until the containers that start together with the daemon run or have failed. Containers on
    /// networks of the cluster do not count.
    pub async fn booted(&self) {
        self.inner.boots.wait().await;
    }

    /// Waits for the work that the engine finishes after it has answered: the cleanup after an exit,
    /// the removal of containers, their files and their network namespaces, and the saving of
    /// health. Restarts, builds and the work of shims do not count.
    pub async fn settled(&self) {
        // Only a closed tracker ends a wait. It still accepts more work.
        self.inner.pending.close();
        self.inner.pending.wait().await;
    }

    /// Stops all containers. The daemon calls this at its exit if containers must not outlive the
    /// daemon. `at_most` limits the wait for containers without a stop timeout of their own. The next
    /// engine starts containers again if their restart policy requires it.
    pub async fn stop_containers(&self, at_most: Option<Duration>) {
        self.inner.ending.cancel();
        stop::stop_all(&self.inner, at_most, false).await;
    }

    /// Returns whether [`Self::stop_containers`] was called.
    pub fn is_ending(&self) -> bool {
        self.inner.ending.is_cancelled()
    }

    /// Stops all containers, and removes everything that the engine created in the kernel:
    /// namespaces, network interfaces, firewall rules, cgroups and secrets. The data on disk remains. The
    /// next engine uses it to create the namespaces, interfaces, rules and cgroups again.
    ///
    /// # Errors
    /// A namespace, network interface or firewall rule could not be removed. Everything else was
    /// removed.
    pub async fn tear_down(&self, at_most: Option<Duration>) -> Result<(), Failure> {
        self.inner.ending.cancel();
        stop::stop_all(&self.inner, at_most, true).await;
        self.inner.teardowns.all().await;
        for container in self.inner.containers.all() {
            crate::container::network::files::remove(&self.inner.files_folder(&container.id));
        }
        self.inner.networks.purge().await?;
        reserve::withdraw(&self.inner);
        // Remove the parent cgroup only if it is empty, because another engine may use it as well.
        if let Some(parent) = reserve::parent(&self.inner) {
            parent.remove_if_empty();
        }
        Ok(())
    }

    /// Stops the engine's background tasks. Containers continue to run.
    pub async fn shutdown(&self) {
        self.inner.stopping.cancel();
        self.inner.volumes.close();
        self.inner.tasks.close();
        self.inner.tasks.wait().await;
        unsaved::save_all(&self.inner).await;
        self.inner.networks.shutdown().await;
        let images = self.inner.images.clone();
        drop(tokio::task::spawn_blocking(move || images.flush()).await);
        drop(self.inner.lock.lock().take());
    }

    pub(crate) const fn inner(&self) -> &Arc<Inner> {
        &self.inner
    }

    /// Returns the current options.
    pub fn options(&self) -> Arc<EngineOptions> {
        self.inner.current()
    }

    /// Checks the options without opening the engine. For example, an unknown log driver is an
    /// error.
    pub fn check(options: &EngineOptions) -> Result<(), Failure> {
        shoal_network::check_default_bridge(options.bip, &options.local_networks)?;
        defaults::check(options)?;
        reserve::check(options)?;
        defaults::check_start(&options.containers)
    }

    /// Changes options while the engine runs: labels, debug mode, runtimes, defaults for new
    /// containers, and whether containers outlive the daemon. All other options must equal those
    /// that the engine was opened with.
    ///
    /// # Errors
    /// The new defaults for containers are invalid. No option was changed.
    pub fn reconfigure(&self, options: EngineOptions) -> Result<(), Failure> {
        defaults::check(&options)?;
        self.inner.current.store(Arc::new(options));
        self.inner.reconfigured.send_replace(());
        Ok(())
    }

    /// Returns a receiver that is notified after each change of the options.
    pub fn reconfigurations(&self) -> watch::Receiver<()> {
        self.inner.reconfigured.subscribe()
    }

    /// Follows the warning about a nearly full disk, which is `None` while there is enough space. Only its beginning
    /// and its end notify the receiver.
    pub fn disk_pressure(&self) -> watch::Receiver<Option<String>> {
        self.inner.disk_pressure.subscribe()
    }

    /// Sets the warning about a nearly full disk, which `info` shows. Returns whether it has begun or ended.
    pub fn set_disk_pressure(&self, warning: Option<String>) -> bool {
        self.inner.disk_pressure.send_if_modified(|current| {
            let before = std::mem::replace(current, warning);
            before.is_some() != current.is_some()
        })
    }

    /// Returns the error of the last test write to the data root; empty if there is none.
    pub fn write_error(&self) -> String {
        self.inner.write_error.lock().clone()
    }

    pub fn set_write_error(&self, error: String) {
        *self.inner.write_error.lock() = error;
    }

    /// Id of this engine, which remains the same after a restart.
    pub fn id(&self) -> &str {
        &self.inner.id
    }

    /// Returns the client that pulls and pushes images.
    pub fn registry(&self) -> &shoal_registry::Registry {
        &self.inner.registry
    }

    /// Handle for operations on containers and execs.
    pub fn containers(&self) -> Containers {
        Containers::new(Arc::clone(&self.inner))
    }

    /// Folders that are searched for CDI specifications of vendor devices.
    pub fn device_folders(&self) -> Vec<PathBuf> {
        crate::cdi::folders(&self.inner.options.containers.cdi_folders)
    }

    /// Returns the names of all devices defined by CDI specifications, for example
    /// `vendor.com/class=name`. Reads the specifications again with each call.
    pub async fn devices(&self) -> BTreeSet<String> {
        let folders = self.device_folders();
        let read = move || crate::cdi::Registry::read(&folders).known();
        tokio::task::spawn_blocking(read).await.unwrap_or_default()
    }

    /// Returns the builder of images.
    pub fn builder(&self) -> &Builder {
        &self.inner.builder
    }

    pub fn images(&self) -> &ImageStore {
        &self.inner.images
    }

    /// Root file systems of the containers.
    pub fn snapshots(&self) -> &Snapshots {
        &self.inner.snapshots
    }

    /// Handle for operations on networks.
    pub fn networks(&self) -> Networks {
        Networks::new(Arc::clone(&self.inner))
    }

    /// Handle for operations on volumes.
    pub fn volumes(&self) -> Volumes {
        Volumes::new(Arc::clone(&self.inner))
    }

    /// Counters and durations measured since the engine was opened.
    pub fn metrics(&self) -> &Metrics {
        &self.inner.metrics
    }

    /// Event history and live events, as in `docker events`.
    pub fn events(&self) -> &Events {
        &self.inner.events
    }

    /// Sets the tasks whose stopped containers prunes leave, because the node may start them again. Before the first
    /// call, prunes leave the containers of tasks that have ended together with the node.
    pub fn protect_tasks(&self, tasks: BTreeSet<TaskId>) {
        *self.inner.protected_tasks.lock() = Some(tasks);
    }

    /// Returns the containers that run tasks of the cluster.
    pub fn list_task_containers(&self) -> Vec<TaskContainer> {
        crate::container::task_containers(&self.inner)
    }

    pub fn running_tasks(&self) -> Vec<RunningTask> {
        let containers = self.inner.containers.all();
        containers.iter().filter_map(usage::running_task).collect()
    }

    /// Returns the resource usage of the running tasks.
    pub async fn task_usage(&self) -> Vec<(RunningTask, Usage)> {
        usage::of_tasks(&self.inner).await
    }

    /// Returns the resource usage of the whole machine.
    pub async fn host_usage(&self) -> Result<HostUsage, Failure> {
        usage::of_host(self.options().data_root.clone()).await
    }

    /// Finds the container that was created for a cluster task under the name `name`.
    pub fn find_task_container(&self, task: TaskId, name: &str) -> Option<TaskContainer> {
        crate::container::find_task_container(&self.inner, task, name)
    }

    /// Returns the running containers of tasks that have one of the addresses, or publish one of the host ports.
    pub fn tasks_holding(
        &self,
        addresses: &[(NetworkId, Ipv4Addr)],
        ports: &[(u16, Protocol)],
    ) -> Vec<TaskContainer> {
        crate::container::tasks_holding(&self.inner, addresses, ports)
    }

    /// The engine's part of `docker info`.
    pub async fn info(&self) -> EngineInfo {
        let inner = Arc::clone(&self.inner);
        tokio::task::spawn_blocking(move || system::info(&inner))
            .await
            .unwrap_or_default()
    }

    /// The engine's part of `docker version`.
    pub fn version(&self) -> EngineVersion {
        system::version(&self.inner)
    }
}

/// Prepares the data root for `--userns-remap`, with the same permissions as dockerd. Checks
/// whether the kernel and the file system can map the ids of image layers.
fn prepare_remap(
    data_root: &std::path::Path,
    snapshots: &Snapshots,
    map: &IdMap,
) -> Result<(), Failure> {
    map.let_through(data_root)
        .map_err(|error| failed(&format!("cannot set up {}", data_root.display()), &error))?;
    let user = map.with_text(UserNamespace::create);
    let user =
        user.map_err(|error| failed("cannot create a user namespace for --userns-remap", &error))?;
    let mapped = shoal_engine_sys::mount::clone_mapped(data_root, &user);
    mapped
        .map(drop)
        .map_err(|error| cannot_map(data_root, MappingNeed::FileSystem, &error))?;
    snapshots
        .try_mapped(map)
        .map_err(|error| cannot_map(data_root, MappingNeed::Overlay, &error))
}

/// Kernel feature that `--userns-remap` requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MappingNeed {
    FileSystem,
    Overlay,
}

fn cannot_map(data_root: &std::path::Path, need: MappingNeed, error: &std::io::Error) -> Failure {
    let folder = data_root.display();
    let what = match need {
        MappingNeed::FileSystem => format!(
            "--userns-remap needs a data root whose file system supports idmapped mounts, \
             which the one of {folder} does not"
        ),
        MappingNeed::Overlay => format!(
            "--userns-remap needs overlayfs on idmapped layers, \
             which this kernel does not support in {folder}: use Linux 6.15 or later"
        ),
    };
    failed(&what, error)
}

fn volume_options(options: &EngineOptions, entropy: &Entropy) -> VolumeStoreOptions {
    VolumeStoreOptions {
        root: options.data_root.join("volumes"),
        clock: Arc::clone(&options.clock),
        entropy: entropy.clone(),
        owner: options.remap.as_ref().map_or((0, 0), IdMap::root),
        plugin_folders: options.plugin_folders.clone(),
    }
}

/// Copies the warnings of shims to the log, and saves unsaved containers, until the engine stops.
fn start_background_tasks(inner: &Arc<Inner>) -> Result<(), Failure> {
    // The first container then need not wait for the profile. An error comes again at its start.
    drop(tokio::task::spawn_blocking(crate::apparmor::load_default));
    let warnings = Warnings::open(&inner.options.exec_root)
        .map_err(|error| failed("cannot set up the exec root", &error))?;
    let stopping = inner.stopping.clone();
    inner
        .tasks
        .spawn(stopping.run_until_cancelled_owned(warnings.log()));
    inner.tasks.spawn(unsaved::keep_saving(Arc::clone(inner)));
    let expiry = volumes::Volumes::new(Arc::clone(inner)).keep_expiring();
    let stopping = inner.stopping.clone();
    inner
        .tasks
        .spawn(stopping.run_until_cancelled_owned(expiry));
    let following = follow_host_resolver(Arc::clone(inner));
    let stopping = inner.stopping.clone();
    inner
        .tasks
        .spawn(stopping.run_until_cancelled_owned(following));
    Ok(())
}

/// Creates the engine's folders and locks the data root. Makes the paths of the data root and the
/// exec root absolute, because the paths are stored in container records and passed to shims.
fn prepare_roots(options: &mut EngineOptions) -> Result<File, Failure> {
    for (root, mode) in [
        (&mut options.data_root, 0o711),
        (&mut options.exec_root, 0o711),
    ] {
        let made = make_folder(root, mode).and_then(|()| std::fs::canonicalize(&*root));
        *root =
            made.map_err(|error| failed(&format!("cannot create {}", root.display()), &error))?;
    }
    check_links(&options.data_root)?;
    for (folder, mode) in [
        // As with dockerd, a collector in the group root can read the logs.
        (options.data_root.join("containers"), 0o710),
        (options.exec_root.join("shim"), 0o700),
        (options.exec_root.join("exec"), 0o700),
    ] {
        make_folder(&folder, mode)
            .map_err(|error| failed(&format!("cannot create {}", folder.display()), &error))?;
    }

    let path = options.data_root.join("engine.lock");
    let lock = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        .map_err(|error| failed(&format!("cannot open {}", path.display()), &error))?;

    rustix::fs::flock(&lock, FlockOperation::NonBlockingLockExclusive).map_err(|_| {
        Failure::conflict(format!(
            "another engine uses {}: stop it, or choose another --data-root",
            options.data_root.display()
        ))
    })?;
    Ok(lock)
}

/// Fails if a folder of the data root is a link to a place that is missing, such as a disk that is not mounted.
fn check_links(data_root: &std::path::Path) -> Result<(), Failure> {
    for name in [
        "build",
        "cluster",
        "containers",
        "image",
        "network",
        "registry",
        "volumes",
    ] {
        let link = data_root.join(name);
        if let Ok(target) = std::fs::read_link(&link)
            && !link.exists()
        {
            let text = format!(
                "{} is a link to {}, which is missing",
                link.display(),
                target.display()
            );
            return Err(Failure::unavailable(text));
        }
    }
    Ok(())
}

/// Each container needs a few file descriptors. The usual limit of 1024 would only suffice for some hundred
/// containers.
fn raise_descriptor_limit() {
    if let Err(error) = shoal_engine_sys::process::raise_descriptor_limit() {
        tracing::warn!(%error, "cannot raise the limit of open file descriptors");
    }
}

fn make_folder(path: &std::path::Path, mode: u32) -> std::io::Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(mode)
        .create(path)
}

/// Reads the engine's id. Creates the id on the first start.
fn engine_id(options: &EngineOptions) -> Result<String, Failure> {
    let path = options.data_root.join("engine-id");
    if let Ok(id) = std::fs::read_to_string(&path)
        && !id.trim().is_empty()
    {
        return Ok(id.trim().to_owned());
    }
    // A data root whose id is merely damaged is not new.
    if !path.exists() {
        reserve::mark_as_new(&options.data_root)
            .map_err(|error| failed("cannot set up the data root", &error))?;
    }
    let mut bytes = [0; 16];
    Entropy::from_system().fill(&mut bytes);
    let hex = crate::container::hex(&bytes);
    let id = format!(
        "{}-{}-{}-{}-{}",
        &hex[..8],
        &hex[8..12],
        &hex[12..16],
        &hex[16..20],
        &hex[20..]
    );
    crate::container::record::write_atomically(&path, id.as_bytes(), 0o600)
        .map_err(|error| failed(&format!("cannot write {}", path.display()), &error))?;
    Ok(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kernel_that_cannot_map_layers_is_named_at_the_daemons_start() {
        let invalid = std::io::Error::from_raw_os_error(22);
        let refused = cannot_map(
            std::path::Path::new("/data"),
            MappingNeed::Overlay,
            &invalid,
        )
        .message;
        for part in ["--userns-remap", "/data", "Linux 6.15", "Invalid argument"] {
            assert!(refused.contains(part), "{refused}");
        }
    }
}
