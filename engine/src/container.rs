//! Containers: the [`Containers`] type offers every operation of Docker's container API, and the
//! submodules implement them.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::stream::BoxStream;
use shoal_kit::blocking;
use shoal_proto::error::Failure;
use shoal_proto::id::{NetworkId, TaskId};
use shoal_proto::spec::Protocol;
use shoal_proto::time::Timestamp;

use self::logs::log_stream;
use self::network::delivery::Delivery;
use self::network::sockets::dial;
use self::network::{delivery, files, links, sockets};
use self::operations::{change, commit, create, processor, remove, restart, start, stop, wait};
use self::show::{inspect, list, top};
use crate::checkpoint::{self, CheckpointCreate, CheckpointSummary};
use crate::engine::Inner;
use crate::metrics::Action;
use crate::{exec, health, stats};
use shoal_image::snapshot::Change;
use shoal_image::{ByteStream, Digest};
use shoal_model::{
    ContainerInspect, ContainerSummary, ContainersPruneReport, CreateRequest, CreateResponse,
    ExecCreate, ExecInspect, ExecStart, Filters, HealthLogEntry, InternalFile, PortBinding, Stats,
    Top, UpdateRequest, UpdateResponse, WaitResponse,
};
use shoal_runtime::cgroup::Cgroup;

pub mod api;
pub(crate) mod archive;
pub(crate) mod cgroup;
pub mod config;
pub(crate) mod instance;
pub(crate) mod launch;
pub mod lifecycle;
pub mod logs;
pub mod mounts;
pub mod network;
pub(crate) mod operations;
pub mod record;
pub mod show;
pub(crate) mod streams;
pub mod validate;

pub use api::attach::{AttachInput, InputState};
pub use api::{
    AttachOptions, AttachStreams, ListOptions, LogFrame, LogOptions, LogStream, OutputFrame,
    OutputKind, OutputStream, Overview, RemoveOptions, StopOptions, TaskContainer, WaitCondition,
    Waiting,
};
pub use archive::{ExtractOptions, PathStat};
pub use operations::commit::CommitRequest;
pub use operations::freeze::{OpenFiles, Written};
pub use operations::wait::StateWatch;

/// All containers of the engine.
///
/// An `id` argument accepts a full id, a name, or an unambiguous prefix of an id. Every method that
/// takes an `id` fails with "not found" if no container matches.
#[derive(Debug, Clone)]
pub struct Containers {
    inner: Arc<Inner>,
}

impl Containers {
    pub(crate) fn new(inner: Arc<Inner>) -> Self {
        Self { inner }
    }

    /// Finds a container for a request whose answer depends on a start in progress.
    async fn find_started(&self, id: &str) -> Result<Arc<instance::Container>, Failure> {
        let container = self.inner.containers.find(id)?;
        wait::for_start(&container).await;
        Ok(container)
    }

    /// Returns the ids of the plain containers that have a label.
    pub fn with_label(&self, label: &str) -> Vec<String> {
        let mut all = self.inner.containers.all();
        all.retain(|one| {
            let record = one.record();
            record.internal.task.is_none() && record.config.labels.contains_key(label)
        });
        all.iter().map(|one| one.id.clone()).collect()
    }

    /// Returns the name of a container without waiting for its start; `None` if there is no such container.
    pub fn name(&self, id: &str) -> Option<String> {
        Some(self.inner.containers.find(id).ok()?.name())
    }

    /// Returns `None` if there is no such container, or if it is a plain one.
    pub fn of_task(&self, id: &str) -> Option<TaskContainer> {
        task_container(&self.inner.containers.find(id).ok()?)
    }

    /// Creates a container. If `name` is `None`, the engine generates a name.
    ///
    /// # Errors
    /// The image or a network does not exist, the name is taken, or the configuration is invalid.
    pub async fn create(
        &self,
        name: Option<String>,
        request: CreateRequest,
    ) -> Result<CreateResponse, Failure> {
        let work = create::create(&self.inner, name, request, None);
        self.inner.metrics.timed(Action::Create, work).await
    }

    /// Returns name and id of the image that a new container would get now, and of those that it would mount.
    pub fn images_for(
        &self,
        request: &CreateRequest,
    ) -> Result<Vec<(String, shoal_image::Digest)>, Failure> {
        create::images_for(&self.inner, request)
    }

    /// Fails if a new image is for another processor, and the host has no emulator for it. An image is new if its
    /// name is new, or has moved away from a running container. An image that runs here passes.
    pub fn check_processor(&self, image: &str, is_new_name: bool) -> Result<(), Failure> {
        processor::check(&self.inner, image, is_new_name)
    }

    /// Creates a container as [`Self::create`] does, but only from these images.
    pub async fn create_from(
        &self,
        name: Option<String>,
        request: CreateRequest,
        images: &[shoal_image::Digest],
    ) -> Result<CreateResponse, Failure> {
        let work = create::create(&self.inner, name, request, Some(images));
        self.inner.metrics.timed(Action::Create, work).await
    }

    /// Lists all containers with their current state. Does not wait for operations in
    /// progress.
    pub fn overview(&self) -> Vec<Overview> {
        let all = self.inner.containers.all();
        let overview = all.iter().map(|container| {
            let busy = container.operation.try_lock().is_err();
            let record = container.record();
            let state = record.state.phase.into_str();
            let pid = record.state.pid;
            Overview {
                id: container.id.clone(),
                name: record.name.clone(),
                state,
                pid,
                busy,
            }
        });

        overview.collect()
    }

    /// Starts the container. Returns a `NotModified` failure if it is running, or waits for its restart after an exit.
    ///
    /// # Errors
    /// The program cannot be run. The steps of the failed start are undone.
    pub async fn start(&self, id: &str) -> Result<(), Failure> {
        let container = self.inner.containers.find(id)?;
        self.inner
            .metrics
            .timed(
                Action::Start,
                start::start(&self.inner, &container, start::Starter::User),
            )
            .await
    }

    /// Starts the container by restoring its processes from a checkpoint. The checkpoint is read
    /// from `folder`; if `folder` is empty, from the container's own checkpoint folder. Returns a
    /// `NotModified` failure if the container is already running.
    ///
    /// # Errors
    /// The checkpoint does not exist or cannot be restored. The steps of the failed start are
    /// undone.
    pub async fn start_from(
        &self,
        id: &str,
        checkpoint: &str,
        folder: &str,
    ) -> Result<(), Failure> {
        let container = self.inner.containers.find(id)?;
        let from = start::Origin {
            checkpoint: checkpoint.to_owned(),
            folder: folder.to_owned(),
        };
        let work = start::start_from(&self.inner, &container, Some(from), start::Starter::User);
        self.inner.metrics.timed(Action::Start, work).await
    }

    /// Writes a checkpoint of the container's processes, from which [`Self::start_from`] can
    /// restore them.
    ///
    /// # Errors
    /// The container is not running, the checkpoint already exists, or CRIU is missing or fails.
    pub async fn checkpoint(&self, id: &str, asked: &CheckpointCreate) -> Result<(), Failure> {
        checkpoint::create(&self.inner, &self.inner.containers.find(id)?, asked).await
    }

    /// Lists the container's checkpoints in `folder`; if `folder` is empty, in the container's own
    /// checkpoint folder.
    pub async fn checkpoints(
        &self,
        id: &str,
        folder: &str,
    ) -> Result<Vec<CheckpointSummary>, Failure> {
        let container = self.inner.containers.find(id)?;
        let folder = folder.to_owned();
        blocking::try_run(move || checkpoint::list(&container, &folder)).await
    }

    /// Removes a checkpoint of the container from `folder`; if `folder` is empty, from the
    /// container's own checkpoint folder.
    pub async fn remove_checkpoint(
        &self,
        id: &str,
        checkpoint: &str,
        folder: &str,
    ) -> Result<(), Failure> {
        let container = self.inner.containers.find(id)?;
        let checkpoint = checkpoint.to_owned();
        let folder = folder.to_owned();
        blocking::try_run(move || checkpoint::remove(&container, &checkpoint, &folder)).await
    }

    /// Stops the container: sends its stop signal, waits for its grace period, then sends SIGKILL.
    /// Returns a `NotModified` failure if the container is not running.
    pub async fn stop(&self, id: &str, options: StopOptions) -> Result<(), Failure> {
        let container = self.inner.containers.find(id)?;
        stop::stop(&self.inner, &container, &options, stop::Stopper::Person).await
    }

    /// As [`Self::stop`], for the executor. The container does not count as [halted](TaskContainer::is_halted).
    pub async fn stop_task(&self, id: &str) -> Result<(), Failure> {
        let container = self.inner.containers.find(id)?;
        let options = StopOptions::default();
        stop::stop(&self.inner, &container, &options, stop::Stopper::Executor).await
    }

    /// Sends a signal, given by name or number, to the container. `None` selects SIGKILL.
    ///
    /// # Errors
    /// The container is not running, or the signal is unknown.
    pub async fn kill(&self, id: &str, signal: Option<&str>) -> Result<(), Failure> {
        let number = stop::killing(signal)?;
        let container = self.inner.containers.find(id).map_err(|failure| {
            Failure::new(
                failure.kind,
                format!("cannot kill container: {id}: {}", failure.message),
            )
        })?;
        stop::kill(&self.inner, &container, number).await
    }

    /// Stops the container if it is running, then starts it.
    pub async fn restart(&self, id: &str, options: StopOptions) -> Result<(), Failure> {
        restart::restart(&self.inner, &self.inner.containers.find(id)?, &options).await
    }

    /// Gives an exited container the files of its image again. Its id, volumes, addresses and log stay.
    pub async fn reset(&self, id: &str) -> Result<(), Failure> {
        restart::reset(&self.inner, &self.inner.containers.find(id)?).await
    }

    /// Freezes the container's processes.
    ///
    /// # Errors
    /// The container is not running, or is already paused.
    pub async fn pause(&self, id: &str) -> Result<(), Failure> {
        let container = self.inner.containers.find(id)?;
        stop::pause(&self.inner, &container, stop::Pause::ByUser).await
    }

    /// Resumes the processes of a paused container.
    ///
    /// # Errors
    /// The container is not paused.
    pub async fn unpause(&self, id: &str) -> Result<(), Failure> {
        stop::unpause(&self.inner, &self.inner.containers.find(id)?).await
    }

    pub async fn rename(&self, id: &str, name: &str) -> Result<(), Failure> {
        change::rename(&self.inner, &self.inner.containers.find(id)?, name).await
    }

    /// Changes the container's resource limits and restart policy.
    pub async fn update(&self, id: &str, update: UpdateRequest) -> Result<UpdateResponse, Failure> {
        change::update(&self.inner, &self.inner.containers.find(id)?, &update).await
    }

    /// Waits until the container exits or is removed, as `condition` says.
    pub async fn wait(&self, id: &str, condition: WaitCondition) -> Result<WaitResponse, Failure> {
        Ok(self.begin_wait(id, condition)?.await)
    }

    /// Subscribes to the container's state and returns a future that resolves when `condition` is
    /// met. The future notices every change after this call, even before its first poll. The HTTP
    /// API can therefore call this function, send its response headers, and only then await the
    /// future.
    pub fn begin_wait(&self, id: &str, condition: WaitCondition) -> Result<Waiting, Failure> {
        Ok(wait::begin(&self.inner.containers.find(id)?, condition))
    }

    /// As [`Self::begin_wait`], for the `docker` program, which does not always stay for the answer.
    pub fn begin_cli_wait(&self, id: &str, condition: WaitCondition) -> Result<Waiting, Failure> {
        Ok(wait::begin_for_cli(
            &self.inner.containers.find(id)?,
            condition,
        ))
    }

    /// Records that the task of a container has ended, so that the container no longer protects its volumes. An exit
    /// does not show that, because a node without a manager starts the container again.
    pub fn note_task_ended(&self, id: &str) {
        if let Some(container) = self.inner.containers.get(id) {
            container.has_task_ended.store(true, Ordering::Relaxed);
        }
    }

    /// Deletes the secrets and configs of a container that has no process. It cannot start again then.
    pub async fn discard_secrets(&self, id: &str) -> Result<(), Failure> {
        let container = self.inner.containers.find(id)?;
        if container.record().files.is_empty() {
            return Ok(());
        }
        let _turn = container.operation.lock().await;
        if container.phase().has_process() {
            return Ok(());
        }
        let folder = self.inner.files_folder(&container.id);
        let removed = tokio::task::spawn_blocking(move || files::remove(&folder)).await;
        removed.map_err(|error| Failure::internal(&error))
    }

    /// Returns whether the secrets and configs of a task's container are gone, as after a reboot.
    pub fn lacks_secrets(&self, id: &str) -> bool {
        self.inner.containers.find(id).is_ok_and(|container| {
            let last = container
                .record()
                .files
                .last()
                .map(|file| file.name.clone());
            last.is_some_and(|name| !self.inner.files_folder(&container.id).join(name).exists())
        })
    }

    /// Places the files with which a task's container was created once more, unless the container runs.
    pub async fn restore_secrets(&self, id: &str, files: Vec<InternalFile>) -> Result<(), Failure> {
        let container = self.inner.containers.find(id)?;
        let _turn = container.operation.lock().await;
        if container.phase().has_process() {
            return Ok(());
        }
        let folder = self.inner.files_folder(&container.id);
        let map = self.inner.id_map(&container.record().host_config).cloned();
        let placed = tokio::task::spawn_blocking(move || {
            files::remove(&folder);
            files::write_secrets(&folder, &files, map.as_ref()).map(drop)
        });
        placed.await.map_err(|error| Failure::internal(&error))?
    }

    /// Subscribes to changes of the container's phase and health.
    pub fn watch_state(&self, id: &str) -> Result<StateWatch, Failure> {
        let container = self.inner.containers.find(id)?;
        Ok(StateWatch::new(&container))
    }

    /// Removes the container.
    ///
    /// # Errors
    /// The container is running, and `force` is not set.
    pub async fn remove(&self, id: &str, options: RemoveOptions) -> Result<(), Failure> {
        if options.link {
            return links::remove(&self.inner, id).await;
        }
        let container = self.inner.containers.find(id)?;
        self.inner
            .metrics
            .timed(
                Action::Delete,
                remove::remove(&self.inner, &container, options),
            )
            .await
    }

    /// Returns the container's full description. `size` adds the disk usage of its file system,
    /// which takes longer.
    pub async fn inspect(&self, id: &str, size: bool) -> Result<ContainerInspect, Failure> {
        let container = self.find_started(id).await?;
        let mut inspected = inspect::inspect(&self.inner, &container);
        // The answer itself decides, because a restart can stop the container right after any earlier look.
        if !inspected.state.running {
            restart::await_restart(&container).await;
            inspected = inspect::inspect(&self.inner, &container);
        }
        if size {
            let written = inspect::writable_size(&self.inner, &container).await;
            let below = inspect::image_size(&self.inner, &container);
            inspected.size_rw = i64::try_from(written).ok();
            inspected.size_root_fs = i64::try_from(written + below).ok();
        }
        Ok(inspected)
    }

    /// Returns the health check that has first made the container unhealthy since its start. Returns `None` if none
    /// has, or if the daemon has restarted since.
    pub fn condemning_check(&self, id: &str) -> Result<Option<HealthLogEntry>, Failure> {
        let container = self.inner.containers.find(id)?;
        Ok(health::condemning_check(&container))
    }

    /// Lists containers, the newest first.
    ///
    /// # Errors
    /// A filter is invalid.
    pub async fn list(&self, options: ListOptions) -> Result<Vec<ContainerSummary>, Failure> {
        let selection = remove::selection(&self.inner, &options.filters, options.all)?;
        let now = self.inner.now();
        let mut found: Vec<_> = self
            .inner
            .containers
            .all()
            .into_iter()
            .filter(|container| {
                let record = container.record();
                selection.includes(&record, health::word(container), options.limit.is_some())
            })
            .map(|container| {
                let created = container.record().created;
                (created, container)
            })
            .collect();

        found.sort_by(|one, other| other.0.cmp(&one.0).then_with(|| one.1.id.cmp(&other.1.id)));
        found.truncate(options.limit.unwrap_or(usize::MAX));
        let mut names = BTreeMap::new();
        let mut summaries = Vec::with_capacity(found.len());
        for (_, container) in &found {
            let record = container.record().clone();
            let image = inspect::image_name(&self.inner, &record, &mut names);
            summaries.push(list::summarize(
                &record,
                image,
                health::word(container),
                now,
            ));
        }
        if !options.size {
            return Ok(summaries);
        }

        let inner = Arc::clone(&self.inner);
        let measure = move || {
            let mut images = BTreeMap::new();
            for (summary, (_, container)) in summaries.iter_mut().zip(&found) {
                let written = inner
                    .snapshots
                    .usage(&container.id)
                    .map_or(0, |usage| usage.bytes);
                let below = images.entry(summary.image_id.clone());
                let below = *below.or_insert_with(|| inspect::image_size(&inner, container));
                summary.size_rw = i64::try_from(written).unwrap_or(i64::MAX);
                summary.size_root_fs = i64::try_from(written + below).unwrap_or(i64::MAX);
            }
            Ok(summaries)
        };
        shoal_kit::blocking::try_run(measure).await
    }

    /// Reads the container's log.
    ///
    /// # Errors
    /// The container's log driver does not support reading.
    pub async fn logs(&self, id: &str, options: LogOptions) -> Result<LogStream, Failure> {
        log_stream::open(&self.inner, &self.find_started(id).await?, options).await
    }

    /// Attaches to the container's standard streams. A client may attach before the container
    /// starts.
    ///
    /// # Errors
    /// The container is paused or restarting, or the detach keys are invalid.
    pub async fn attach(&self, id: &str, options: AttachOptions) -> Result<AttachStreams, Failure> {
        let container = self.inner.containers.find(id)?;
        let streams = streams::attach(&self.inner, &container, options).await?;
        tell(&self.inner, &container, "attach", &[]);
        Ok(streams)
    }

    /// Sets the size of the container's terminal. Has no effect on a container without a terminal.
    ///
    /// # Errors
    /// The container is not running.
    pub async fn resize(&self, id: &str, height: u16, width: u16) -> Result<(), Failure> {
        let container = self.find_started(id).await?;
        let shim = container.running_shim()?;
        if !container.record().config.tty {
            // dockerd also ignores a resize of a container without a terminal.
            return Ok(());
        }
        shim.resize(width, height)
            .await
            .map_err(|error| Failure::internal(&error))
    }

    /// Creates an exec, a command to run in the container, and returns the id of the exec.
    ///
    /// # Errors
    /// The container is not running or does not know the user, or the command is empty.
    pub async fn exec_create(&self, id: &str, exec: ExecCreate) -> Result<String, Failure> {
        exec::create(&self.inner, &self.find_started(id).await?, exec).await
    }

    /// Runs the command of an exec. Returns its streams, or `None` for a detached exec.
    ///
    /// # Errors
    /// The exec does not exist or was started before, or its program cannot be run.
    pub async fn exec_start(
        &self,
        exec_id: &str,
        start: ExecStart,
    ) -> Result<Option<AttachStreams>, Failure> {
        exec::start(&self.inner, exec_id, &start).await
    }

    pub async fn exec_inspect(&self, exec_id: &str) -> Result<ExecInspect, Failure> {
        exec::inspect(&self.inner, exec_id)
    }

    /// Sets the size of the terminal of an exec.
    ///
    /// # Errors
    /// The exec does not exist, is not running, or has no terminal.
    pub async fn exec_resize(&self, exec_id: &str, height: u16, width: u16) -> Result<(), Failure> {
        exec::resize(&self.inner, exec_id, height, width).await
    }

    /// Returns one sample of the container's resource usage. With `one_shot`, the call returns at
    /// once and the fields for the previous sample stay empty. Otherwise the call takes two samples
    /// one second apart.
    pub async fn stats(&self, id: &str, one_shot: bool) -> Result<Stats, Failure> {
        stats::once(&self.inner, &self.find_started(id).await?, one_shot).await
    }

    /// Returns a stream of one resource usage sample per second, which ends when the container is
    /// removed.
    pub async fn stats_stream(&self, id: &str) -> Result<BoxStream<'static, Stats>, Failure> {
        Ok(stats::stream(&self.inner, &self.inner.containers.find(id)?))
    }

    /// Returns whether the container listens on a TCP port that others can reach.
    pub async fn listens(&self, id: &str) -> Result<bool, Failure> {
        let container = self.inner.containers.find(id)?;
        let listens =
            sockets::listens(&self.inner, &container, sockets::Loopback::CountsOnHost).await;
        listens.map_err(|error| Failure::internal(&error))
    }

    /// Returns whether the kernel still sends bytes that the exited container of a task has written.
    pub async fn is_delivering(&self, id: &str) -> bool {
        delivery::reached(&self.inner, id, Delivery::UnderWay).await == Delivery::UnderWay
    }

    /// Waits until [`Self::is_delivering`] is false, which takes a minute at most.
    pub async fn delivered(&self, id: &str) {
        delivery::reached(&self.inner, id, Delivery::Over).await;
    }

    /// Connects to a TCP port on the loopback interface of a running container.
    pub async fn dial(&self, id: &str, port: u16) -> Result<tokio::net::TcpStream, Failure> {
        dial::dial(&*self.find_started(id).await?, port).await
    }

    /// Lists the container's processes. `ps_args` are arguments of `ps`; an empty string selects
    /// `-ef`.
    ///
    /// # Errors
    /// The container is not running, or `ps_args` name an unsupported column.
    pub async fn top(&self, id: &str, ps_args: &str) -> Result<Top, Failure> {
        let container = self.find_started(id).await?;
        container.running_shim()?;
        let cgroup = cgroup::path(&self.inner, &container);
        let listing = top::Listing::parse(ps_args)?;
        let now = self.inner.now();
        let read = tokio::task::spawn_blocking(move || {
            let host = top::read_host(now.0.div_euclid(1_000_000_000));
            let mut pids = Cgroup::open(&cgroup)
                .map(|cgroup| cgroup.processes())
                .unwrap_or_default();
            pids.sort_unstable();
            pids.dedup();
            let processes: Vec<_> = pids.into_iter().flat_map(|pid| listing.read(pid)).collect();
            listing.table(&host, &processes)
        });

        let table = read.await.map_err(|error| Failure::internal(&error))?;
        tell(&self.inner, &container, "top", &[]);
        Ok(table)
    }

    /// Returns the metadata of one path in the container. A symbolic link at the end of the path is
    /// not followed.
    pub async fn path_stat(&self, id: &str, path: impl AsRef<Path>) -> Result<PathStat, Failure> {
        let path = path.as_ref();
        archive::check_path(path)?;
        archive::path_stat(&self.inner, &self.inner.containers.find(id)?, id, path).await
    }

    /// Packs the file or directory at `path` into a tar archive. Files in volumes are included, and
    /// the container need not be running.
    pub async fn archive(
        &self,
        id: &str,
        path: impl AsRef<Path>,
    ) -> Result<(PathStat, ByteStream), Failure> {
        let path = path.as_ref();
        archive::check_path(path)?;
        archive::archive(&self.inner, &self.inner.containers.find(id)?, id, path).await
    }

    /// Unpacks a tar archive, compressed or not, into the directory at `path`.
    ///
    /// # Errors
    /// The path does not exist, is not a directory or is read-only, or the archive is malformed.
    /// Files that were unpacked before the failure stay.
    pub async fn extract(
        &self,
        id: &str,
        path: impl AsRef<Path>,
        options: ExtractOptions,
        source: ByteStream,
    ) -> Result<(), Failure> {
        let path = path.as_ref();
        archive::check_path(path)?;
        archive::extract(
            &self.inner,
            &self.inner.containers.find(id)?,
            id,
            path,
            options,
            source,
        )
        .await
    }

    /// Packs the container's root file system, without volumes, into a tar archive.
    pub async fn export(&self, id: &str) -> Result<ByteStream, Failure> {
        archive::export(&self.inner, &self.inner.containers.find(id)?).await
    }

    /// Creates an image from the container's current state: the layers of its image, and one new
    /// layer with the container's own changes.
    ///
    /// # Errors
    /// An instruction in `changes` or the image name is invalid, or writing the layer fails.
    pub async fn commit(&self, id: &str, request: CommitRequest) -> Result<Digest, Failure> {
        let container = self.inner.containers.find(id)?;
        self.inner
            .metrics
            .timed(
                Action::Commit,
                commit::commit(&self.inner, &container, request),
            )
            .await
    }

    /// Lists the paths that the container has added, changed or deleted in its root file system.
    pub async fn changes(&self, id: &str) -> Result<Vec<Change>, Failure> {
        let container = self.inner.containers.find(id)?;
        let snapshots = self.inner.snapshots.clone();
        let diff = tokio::task::spawn_blocking(move || snapshots.diff(&container.id));
        let found = async { diff.await.map_err(|error| Failure::internal(&error))? };
        self.inner.metrics.timed(Action::Changes, found).await
    }

    /// Removes all stopped containers that match the filters.
    ///
    /// # Errors
    /// A filter is invalid.
    pub async fn prune(&self, filters: Filters) -> Result<ContainersPruneReport, Failure> {
        remove::prune(&self.inner, &filters).await
    }
}

/// Publishes a container event with the given action. The event has the container's attributes and
/// those in `more`.
pub(crate) fn tell(
    inner: &Inner,
    container: &instance::Container,
    action: &str,
    more: &[(&str, &str)],
) {
    let mut attributes = container.record().attributes();
    attributes.extend(
        more.iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned())),
    );
    inner
        .events
        .publish("container", action, &container.id, attributes);
}

/// Lists the containers that run tasks of the cluster.
pub(crate) fn task_containers(inner: &Inner) -> Vec<TaskContainer> {
    inner
        .containers
        .all()
        .iter()
        .filter_map(task_container)
        .collect()
}

/// Finds the container of a task. Looks first for a container called `name`, the name that the
/// task's container had at its creation. If the container was renamed, searches all containers.
pub(crate) fn find_task_container(
    inner: &Inner,
    task: TaskId,
    name: &str,
) -> Option<TaskContainer> {
    let is_it =
        |container: &Arc<instance::Container>| container.record().internal.task == Some(task);
    let named = inner.containers.find(name).ok().filter(is_it);
    let found = named.or_else(|| inner.containers.all().into_iter().find(is_it))?;
    task_container(&found)
}

/// Returns the running containers of tasks that have one of the addresses, or publish one of the host ports.
pub(crate) fn tasks_holding(
    inner: &Inner,
    addresses: &[(NetworkId, Ipv4Addr)],
    ports: &[(u16, Protocol)],
) -> Vec<TaskContainer> {
    if addresses.is_empty() && ports.is_empty() {
        return Vec::new();
    }
    let is_asked = |exposed: &str, held: &PortBinding| {
        let same = |(port, protocol): &(u16, Protocol)| {
            exposed.ends_with(protocol.into_str()) && held.host_port.parse() == Ok(*port)
        };
        ports.iter().any(same)
    };
    let holds = |container: &Arc<instance::Container>| {
        let record = container.record();
        let mut attachments = record.internal.attachments.iter();
        let mut published = record.ports.iter();
        record.state.phase.is_running()
            && (attachments.any(|held| addresses.contains(&(held.network, held.addr)))
                || published.any(|(exposed, bindings)| {
                    bindings
                        .iter()
                        .flatten()
                        .any(|held| is_asked(exposed, held))
                }))
    };
    let holders = inner.containers.all().into_iter().filter(holds);
    holders
        .filter_map(|container| task_container(&container))
        .collect()
}

fn task_container(container: &Arc<instance::Container>) -> Option<TaskContainer> {
    let record = container.record();
    let state = &record.state;
    let ended = state.finished_at != Timestamp::ZERO && !state.phase.is_running();
    Some(TaskContainer {
        id: record.id.clone(),
        name: record.name.clone(),
        task: record.internal.task?,
        task_labels: record.internal.task_labels.clone(),
        phase: state.phase,
        health: health::status(container),
        check_time: health::Check::of(&record.config).map(|check| check.verdict_time()),
        pid: state.pid,
        exit_code: (ended || !state.error.is_empty()).then_some(state.exit_code),
        oom_killed: state.oom_killed,
        is_shortage: state.is_shortage,
        interrupted: state.interrupted,
        was_stopped: state.stopped_by_user,
        is_halted: state.is_halted,
        error: state.error.clone(),
    })
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
