//! [`StepContainer`], the container of a build step.
//!
//! ## Design notes
//! - The container has a [`Record`] like any other, and starts by the same code. But the record is in no list
//!   and not on the disk, so a step costs little, and a killed daemon leaves no container.
//! - A background task owns the end of the container. It begins when the last reference is dropped or the
//!   engine stops. If the daemon dies, the shim kills the processes, and the next engine removes the rest like
//!   that of other unknown containers.
//! - Work on the container runs in tasks of its own, so that a caller who stops waiting interrupts no half-done
//!   change.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use shoal_build::Tree;
use shoal_build::worker::{ContainerRequest, ProcessRequest, WorkerContainer, WorkerProcess};
use shoal_network::Sandbox;
use shoal_proto::error::{Failure, chain};
use shoal_runtime::shim::client::Shim;
use shoal_runtime::shim::config::{EXEC_FILE, ExecConfig, SPEC_FILE};
use shoal_runtime::spec::{self, ExecBasis};
use tokio::sync::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::disk::{self, StepFiles};
use super::plan;
use super::process::{StepProcess, Streams, start_failure};
use crate::apparmor;
use crate::cdi;
use crate::cluster::Cluster;
use crate::container::config::environment::Environment;
use crate::container::launch::{self, exec_user};
use crate::container::network::teardown::Teardowns;
use crate::container::network::{self, Mode, files};
use crate::container::operations::remove;
use crate::container::record::Record;
use crate::container::{cgroup, record};
use crate::engine::Inner;

/// Container of a step. Dropping the last reference removes it.
#[derive(Debug)]
pub(super) struct StepContainer {
    shared: Arc<Shared>,
    _end: DropGuard,
}

#[derive(Debug)]
struct Shared {
    inner: Arc<Inner>,
    id: String,
    /// Whether missing parents of mount points are removed after the step.
    removes_parents: bool,
    /// Cancelled when the removal begins.
    ending: CancellationToken,
    /// Cancelled when the container is removed.
    ended: CancellationToken,
    held: Mutex<Held>,
}

/// What the container consists of.
#[derive(Debug)]
struct Held {
    record: Record,
    files: StepFiles,
    sandbox: Option<Sandbox>,
    main: Option<Main>,
}

/// The first process.
#[derive(Debug, Clone)]
struct Main {
    shim: Shim,
    basis: Arc<ExecBasis>,
    process: Option<StepProcess>,
}

impl StepContainer {
    /// Creates a container without a process.
    pub(super) async fn create(
        inner: &Arc<Inner>,
        mut request: ContainerRequest,
    ) -> Result<Arc<Self>, Failure> {
        let id = inner.new_id();
        leave_out_missing_devices(inner, &mut request);
        let record = plan::record(&inner.current(), &id, inner.now(), &request)?;
        let container = Arc::new(Self::new(
            inner,
            record.clone(),
            request.removes_stub_parents,
        ));
        let prepared = {
            let inner = Arc::clone(inner);
            let record = record.clone();
            let mounts = request.mounts;
            let ending = container.shared.ending.clone();
            tokio::task::spawn_blocking(move || {
                apparmor::load_for(&record.host_config)?;
                StepFiles::prepare(&inner, &record, mounts, ending)
            })
        };
        let (sandbox, files) = tokio::join!(network::namespace(inner, &record), prepared);
        let mut held = container.shared.held.lock().await;
        // The removal needs to know of the sandbox, even if the files could not be prepared.
        held.sandbox = sandbox?;
        held.files = files.map_err(|error| Failure::internal(&error))??;
        drop(held);
        Ok(container)
    }

    fn new(inner: &Arc<Inner>, record: Record, removes_parents: bool) -> Self {
        let attachments =
            network::joins_cluster(inner, &record).then(|| Cluster::hold(inner, &record.id));
        let shared = Arc::new(Shared {
            inner: Arc::clone(inner),
            id: record.id.clone(),
            removes_parents,
            ending: CancellationToken::new(),
            ended: CancellationToken::new(),
            held: Mutex::new(Held {
                record,
                files: StepFiles::default(),
                sandbox: None,
                main: None,
            }),
        });
        let owned = Arc::clone(&shared);
        inner.tasks.spawn(async move {
            tokio::select! {
                () = owned.ending.cancelled() => {}
                () = owned.inner.stopping.cancelled() => owned.ending.cancel(),
            }
            owned.release().await;
            if attachments.is_some() {
                owned.inner.teardowns.of(&owned.id).await;
            }
            drop(attachments);
            owned.ended.cancel();
        });
        Self {
            _end: shared.ending.clone().drop_guard(),
            shared,
        }
    }
}

/// Forgets optional devices that this host does not have.
fn leave_out_missing_devices(inner: &Inner, request: &mut ContainerRequest) {
    if request.devices.iter().any(|device| device.optional) {
        let folders = cdi::folders(&inner.options.containers.cdi_folders);
        let known = cdi::Registry::read(&folders).known();
        let devices = &mut request.devices;
        devices.retain(|device| !device.optional || known.contains(&device.name));
    }
}

/// Replaces a failure that the daemon's stop has caused, so that nobody looks for the fault in the step.
fn blame_stop(stopping: &CancellationToken, failure: Failure) -> Failure {
    match stopping.is_cancelled() {
        true => Failure::unavailable("the daemon is shutting down"),
        false => failure,
    }
}

impl Shared {
    /// Waits until the container is removed, and returns the reason.
    fn early_end(&self) -> impl Future<Output = Failure> + use<> {
        let (ending, stopping) = (self.ending.clone(), self.inner.stopping.clone());
        async move {
            ending.cancelled().await;
            blame_stop(&stopping, Failure::unavailable("the step was ended"))
        }
    }

    /// Starts a process: the first one together with the container, and each other one beside it.
    async fn start(&self, process: ProcessRequest) -> Result<StepProcess, Failure> {
        let started = self.try_start(process).await;
        started.map_err(|failure| blame_stop(&self.inner.stopping, failure))
    }

    async fn try_start(&self, process: ProcessRequest) -> Result<StepProcess, Failure> {
        let mut held = self.held.lock().await;
        if self.ending.is_cancelled() {
            return Err(Failure::conflict(
                "the container of the step is being removed",
            ));
        }
        if let Some(main) = held.main.clone() {
            let record = held.record.clone();
            drop(held);
            return self.start_beside(&main, record, process).await;
        }

        let mut record = held.record.clone();
        set_process(&mut record, &process);
        let has_input = process.stdin.is_some();
        let main = self.launch(&mut held, record, has_input).await?;
        let shim = main.shim.clone();
        held.main = Some(main);
        let has_secrets = !process.secret_env.is_empty();
        let started = async {
            let streams = Streams::attach(&shim, process).await?;
            shim.start_unless(&self.ending).await?;
            Ok(streams)
        };
        let streams = started.await.map_err(|error| start_failure(&error))?;
        if has_secrets {
            self.forget(&self.inner.shim_folder(&self.id).join(SPEC_FILE));
        }

        let ending = self.early_end();
        let process = StepProcess::watch(&self.inner, shim, streams, ending, async {});
        if let Some(main) = &mut held.main {
            main.process = Some(process.clone());
        }
        Ok(process)
    }

    /// Removes a file with the values of secrets, which nobody needs after the start.
    fn forget(&self, path: &std::path::Path) {
        if let Err(error) = std::fs::remove_file(path) {
            tracing::warn!(path = %path.display(), %error, "cannot remove the secrets of a build step");
        }
    }

    /// Creates the container's network connections and its first process, which does not run yet.
    async fn launch(
        &self,
        held: &mut Held,
        mut record: Record,
        has_input: bool,
    ) -> Result<Main, Failure> {
        let inner = &self.inner;
        let mut files = std::mem::take(&mut held.files);
        let removes_parents = self.removes_parents;
        let of_task = Arc::clone(inner);
        let described = tokio::task::spawn_blocking(move || {
            cgroup::activate_parent(&of_task, &record);
            let disk = files.describe(&of_task, &mut record, removes_parents);
            let disk = disk.and_then(|mut disk| {
                disk.devices = launch::vendor_devices(&of_task, &record)?;
                Ok(disk)
            });
            (files, record, disk)
        });
        let (files, record, disk) = described.await.map_err(|error| Failure::internal(&error))?;
        held.files = files;
        held.record = record.clone();

        let sandbox = held.sandbox.clone();
        let (mut config, built) = launch::configure(inner, &record, sandbox, disk?)?;
        config.serves_client = true;
        config.open_stdin = has_input;
        config.stdin_once = true;
        let basis = Arc::new(ExecBasis::of(&built.spec));
        let folder = inner.shim_folder(&self.id);
        let spawned =
            Shim::spawn_unless(&inner.shim_program, &folder, &config, built, &self.ending);
        let (connected, shim) = tokio::join!(self.connect(&record), spawned);
        let shim = shim.map_err(|error| start_failure(&error))?;
        inner.reserve.review();
        let folder = disk::folder(inner, &self.id);
        let filled = connected.and_then(|()| files::fill_folder(inner, &record, &folder));
        if let Err(failure) = filled {
            launch::destroy(&shim).await;
            return Err(failure);
        }
        Ok(Main {
            shim,
            basis,
            process: None,
        })
    }

    /// Connects the container to its network, as `container::network::attach` does for others.
    async fn connect(&self, record: &Record) -> Result<(), Failure> {
        let inner = &self.inner;
        let Mode::Own(networks) = network::mode(record) else {
            return Ok(());
        };
        for name in networks {
            network::join_step(inner, record, &name).await?;
        }
        Ok(())
    }

    /// Starts another process in the running container.
    async fn start_beside(
        &self,
        main: &Main,
        mut record: Record,
        request: ProcessRequest,
    ) -> Result<StepProcess, Failure> {
        let inner = &self.inner;
        set_process(&mut record, &request);
        let id = inner.new_id();
        let folder = inner.exec_folder(&id);
        let user = exec_user::resolve(main.shim.pid().into(), &record.config.user, &[]);
        let user = user.map_err(|error| Failure::invalid(chain(&error)))?;
        let process = spec::exec_process(
            &main.basis,
            &request.meta.args,
            &Environment::of(&record, &[]).into_entries(),
            &record.config.working_dir,
            &user,
            (request.has_terminal, record.host_config.privileged),
        );
        let config = ExecConfig {
            id,
            container_dir: inner.shim_folder(&self.id),
            process: process.map_err(|error| Failure::invalid(chain(&error)))?,
            personality: main.basis.personality(),
            console_size: None,
            open_stdin: request.stdin.is_some(),
        };

        let has_secrets = !request.secret_env.is_empty();
        let started = async {
            let shim = Shim::spawn_exec(&inner.shim_program, &folder, &config).await?;
            let streams = Streams::attach(&shim, request).await?;
            shim.start().await?;
            Ok((shim, streams))
        };
        let (shim, streams) = match started.await {
            Ok(started) => started,
            Err(error) => {
                remove::remove_folder_soon(folder).await;
                return Err(start_failure(&error));
            }
        };
        if has_secrets {
            self.forget(&folder.join(EXEC_FILE));
        }

        let ending = self.early_end();
        let clean_up = remove::remove_folder_soon(folder);
        Ok(StepProcess::watch(inner, shim, streams, ending, clean_up))
    }

    /// Ends all processes, and returns the changed files of a mount.
    async fn changes(&self, mount: usize) -> Result<Tree, Failure> {
        let mut held = self.held.lock().await;
        held.end_processes().await;
        let mut files = std::mem::take(&mut held.files);
        let changed = tokio::task::spawn_blocking(move || {
            let tree = files.changes(mount);
            (files, tree)
        });
        let (files, tree) = changed.await.map_err(|error| Failure::internal(&error))?;
        held.files = files;
        tree
    }

    /// Ends all processes and removes everything that the container has.
    async fn release(&self) {
        let inner = &self.inner;
        let mut held = self.held.lock().await;
        held.end_processes().await;
        if held.sandbox.take().is_some() && matches!(network::mode(&held.record), Mode::Own(_)) {
            Teardowns::begin(inner, &self.id);
        }
        let files = std::mem::take(&mut held.files);
        let secrets = inner.files_folder(&self.id);
        let folders = [disk::folder(inner, &self.id), inner.shim_folder(&self.id)];
        let removed = tokio::task::spawn_blocking(move || {
            files::remove(&secrets);
            folders
                .iter()
                .for_each(|folder| record::remove_folder(folder));
            drop(files);
        });
        if let Err(error) = removed.await {
            tracing::error!(container = self.id, %error, "cannot clean up after a build step");
        }
    }
}

impl Held {
    async fn end_processes(&mut self) {
        // The end of the first process has ended all others.
        if let Some(main) = &self.main
            && !main.process.as_ref().is_some_and(StepProcess::has_ended)
        {
            launch::destroy(&main.shim).await;
        }
    }
}

/// Puts the command and the settings of a process into the record.
fn set_process(record: &mut Record, process: &ProcessRequest) {
    let meta = &process.meta;
    let mut words = meta.args.iter().cloned();
    record.path = words.next().unwrap_or_default();
    record.args = words.collect();
    record.config.user.clone_from(&meta.user);
    // A base image may have a relative working directory.
    record.config.working_dir = format!("/{}", meta.cwd.trim_start_matches('/'));
    record.config.tty = process.has_terminal;

    // Steps have no variable with the host name, which other containers have.
    let secrets = process.secret_env.iter();
    let secrets = secrets.map(|(name, value)| format!("{name}={value}"));
    let variables = std::iter::once("HOSTNAME".to_owned()).chain(meta.env.iter().cloned());
    record.config.env = Some(variables.chain(secrets).collect());
}

impl WorkerContainer for StepContainer {
    fn start(
        &self,
        process: ProcessRequest,
    ) -> BoxFuture<'_, Result<Arc<dyn WorkerProcess>, Failure>> {
        let shared = Arc::clone(&self.shared);
        let tasks = &self.shared.inner.tasks;
        let started = tasks.spawn(async move { shared.start(process).await });
        async move {
            let process = started.await.map_err(|error| Failure::internal(&error))??;
            let process: Arc<dyn WorkerProcess> = Arc::new(process);
            Ok(process)
        }
        .boxed()
    }

    fn changes(&self, mount: usize) -> BoxFuture<'_, Result<Tree, Failure>> {
        let shared = Arc::clone(&self.shared);
        let tasks = &self.shared.inner.tasks;
        let changed = tasks.spawn(async move { shared.changes(mount).await });
        async move { changed.await.map_err(|error| Failure::internal(&error))? }.boxed()
    }

    fn remove(&self) -> BoxFuture<'_, Result<(), Failure>> {
        async {
            self.shared.ending.cancel();
            self.shared.ended.cancelled().await;
            Ok(())
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use shoal_buildkit::pb;

    use super::*;

    #[test]
    fn steps_run_in_an_absolute_directory() {
        let mut record = crate::container::record::tests::record("id", "step");
        for (given, expected) in [("", "/"), ("www", "/www"), ("/www", "/www")] {
            let process = ProcessRequest {
                meta: pb::Meta {
                    cwd: given.to_owned(),
                    ..pb::Meta::default()
                },
                secret_env: Vec::new(),
                has_terminal: false,
                stdin: None,
                stdout: Box::new(tokio::io::sink()),
                stderr: Box::new(tokio::io::sink()),
            };
            set_process(&mut record, &process);
            assert_eq!(record.config.working_dir, expected);
        }
    }
}
