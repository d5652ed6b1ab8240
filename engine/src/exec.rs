//! Commands that run in existing containers, for `docker exec` and for health checks.
//!
//! ## Design notes
//! Each exec has a shim of its own in `<exec-root>/exec/<id>`. The engine keeps the state of a
//! finished exec until its container exits, so that clients can read the exit status after the
//! session.

mod launch;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use shoal_proto::error::{ErrorKind, Failure};
use tokio_util::sync::CancellationToken;

use crate::container::api::detach;
use crate::container::instance::Container;
use crate::container::lifecycle::{Phase, signal};
use crate::container::operations::remove;
use crate::container::{AttachStreams, record, streams};
use crate::engine::Inner;
use shoal_model::{ExecCreate, ExecInspect, ExecProcessConfig, ExecStart};
use shoal_runtime::shim::client::{AttachEvent, AttachOptions, Shim, ShimError};
use shoal_runtime::shim::config::{ShimState, WindowSize};

/// Number of finished execs that are kept per container.
const REMEMBERED: usize = 256;
/// Time for which execs stay known after `--rm` has removed their container.
const LAST_QUESTIONS: Duration = Duration::from_secs(10);

/// Command that runs in an existing container.
#[derive(Debug)]
pub(crate) struct Exec {
    id: String,
    container: Arc<Container>,
    config: ExecCreate,
    state: Mutex<ExecState>,
    /// Cancelled once the exit status is known, or the engine stops waiting for it.
    noted: CancellationToken,
}

#[derive(Debug, Default)]
struct ExecState {
    started: bool,
    running: bool,
    pid: u32,
    exit_code: Option<i32>,
    ended_at: Option<shoal_proto::time::Timestamp>,
    shim: Option<Shim>,
}

impl Exec {
    fn state(&self) -> MutexGuard<'_, ExecState> {
        self.state.lock()
    }

    /// Ids of the container's created and running execs, which `docker inspect` shows.
    fn shown(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.container.execs.lock()
    }

    fn command(&self) -> String {
        self.config
            .cmd
            .iter()
            .flatten()
            .cloned()
            .collect::<Vec<_>>()
            .join(" ")
    }
}

fn table(inner: &Inner) -> MutexGuard<'_, std::collections::HashMap<String, Arc<Exec>>> {
    inner.execs.lock()
}

pub(crate) fn find(inner: &Inner, id: &str) -> Result<Arc<Exec>, Failure> {
    table(inner)
        .get(id)
        .cloned()
        .ok_or_else(|| Failure::not_found(format!("No such exec instance: {id}")))
}

/// Checks that the container's state permits an exec.
fn ready(container: &Arc<Container>) -> Result<(), Failure> {
    match container.phase() {
        Phase::Running => Ok(()),
        Phase::Paused => Err(Failure::conflict(format!(
            "Container {} is paused, unpause the container before exec",
            container.record().name
        ))),
        Phase::Restarting => Err(Failure::conflict(format!(
            "container {} is restarting, wait until the container is running",
            container.id
        ))),
        _ => Err(Failure::conflict(format!(
            "container {} is not running",
            container.id
        ))),
    }
}

/// Creates an exec without starting it, and returns its id.
pub(crate) async fn create(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    config: ExecCreate,
) -> Result<String, Failure> {
    ready(container)?;
    if config.cmd.as_deref().unwrap_or_default().is_empty() {
        return Err(Failure::invalid("No exec command specified"));
    }
    detach::DetachScanner::parse(&config.detach_keys)?;
    if !config.user.is_empty() {
        launch::check_user(container, &config.user).await?;
    }

    let exec = Arc::new(Exec {
        id: inner.new_id(),
        container: Arc::clone(container),
        config,
        state: Mutex::default(),
        noted: CancellationToken::new(),
    });
    forget_old(inner, container);
    table(inner).insert(exec.id.clone(), Arc::clone(&exec));
    exec.shown().insert(exec.id.clone());
    crate::container::tell(
        inner,
        container,
        &format!("exec_create: {}", exec.command()),
        &[("execID", &exec.id)],
    );
    Ok(exec.id.clone())
}

/// Keeps the last [`REMEMBERED`] finished execs of a container, and forgets the others.
fn forget_old(inner: &Arc<Inner>, container: &Arc<Container>) {
    let mut table = table(inner);
    let mut ended: Vec<_> = table
        .values()
        .filter(|exec| exec.container.id == container.id)
        .filter_map(|exec| {
            let state = exec.state();
            state.exit_code.map(|_| (state.ended_at, exec.id.clone()))
        })
        .collect();
    ended.sort_unstable();
    for (_, id) in ended.iter().rev().skip(REMEMBERED) {
        table.remove(id);
    }
}

/// Forgets the execs of a removed container. `--rm` removes it before a client can ask for the exit status
/// of the command that has ended it, so its execs stay for a moment.
pub(crate) fn container_removed(inner: &Arc<Inner>, container: &Container) {
    let id = container.id.clone();
    let is_own = move |exec: &Arc<Exec>| exec.container.id == id;
    if !container.record().host_config.auto_remove {
        table(inner).retain(|_, exec| !is_own(exec));
    } else if table(inner).values().any(&is_own) {
        let engine = Arc::downgrade(inner);
        tokio::spawn(async move {
            tokio::time::sleep(LAST_QUESTIONS).await;
            if let Some(inner) = engine.upgrade() {
                table(&inner).retain(|_, exec| !is_own(exec));
            }
        });
    }
}

/// Starts an exec. Returns its streams, or `None` if the exec runs detached.
#[tracing::instrument(level = "debug", skip_all, fields(exec = exec_id))]
pub(crate) async fn start(
    inner: &Arc<Inner>,
    exec_id: &str,
    start: &ExecStart,
) -> Result<Option<AttachStreams>, Failure> {
    let exec = find(inner, exec_id)?;
    ready(&exec.container)?;
    {
        let mut state = exec.state();
        if state.exit_code.is_some() {
            return Err(Failure::conflict(format!(
                "exec command {exec_id} has already run"
            )));
        }
        if std::mem::replace(&mut state.started, true) {
            return Err(Failure::conflict(format!(
                "exec command {exec_id} is already running"
            )));
        }
    }
    let config = &exec.config;
    let wanted = AttachOptions {
        stdin: config.attach_stdin && !start.detach,
        stdout: config.attach_stdout || config.tty,
        stderr: config.attach_stderr && !config.tty,
    };
    let console = start.console_size.or(config.console_size);
    match launch_exec(inner, &exec, wanted, console, start.detach).await {
        Ok(streams) => Ok(streams),
        Err(error) => {
            exec.state().exit_code = Some(error.exit_code());
            exec.shown().remove(&exec.id);
            let folder = inner.exec_folder(&exec.id);
            remove::remove_folder_soon(folder).await;
            Err(failure(&error))
        }
    }
}

fn failure(error: &ShimError) -> Failure {
    let message = format!(
        "OCI runtime exec failed: exec failed: {}",
        shoal_proto::error::chain(error)
    );
    let kind = if matches!(error.exit_code(), 126 | 127) {
        ErrorKind::InvalidArgument
    } else {
        ErrorKind::Internal
    };
    Failure::new(kind, message)
}

async fn launch_exec(
    inner: &Arc<Inner>,
    exec: &Arc<Exec>,
    wanted: AttachOptions,
    console: Option<[u32; 2]>,
    detached: bool,
) -> Result<Option<AttachStreams>, ShimError> {
    let size = console.and_then(|[rows, columns]| window(rows, columns));
    // Nobody would ever close the input of a detached exec.
    let config = ExecCreate {
        attach_stdin: wanted.stdin,
        ..exec.config.clone()
    };
    let shim = launch::spawn(inner, &exec.container, &exec.id, &config, size).await?;
    // Attach before the start, so that no output is missed.
    let attachment = if detached {
        None
    } else {
        Some(shim.attach(wanted).await?)
    };
    crate::container::tell(
        inner,
        &exec.container,
        &format!("exec_start: {}", exec.command()),
        &[("execID", &exec.id)],
    );
    shim.start().await?;
    // The shim of a short program may have ended already.
    let state = ShimState::read(shim.dir()).ok().flatten();
    let pid = state.map_or(0, |state| state.init_pid);
    {
        let mut state = exec.state();
        state.running = true;
        state.pid = pid;
        state.shim = Some(shim.clone());
    }
    watch(inner, exec, shim);
    let Some(attachment) = attachment else {
        return Ok(None);
    };
    // The only possible error is an invalid detach sequence, which `create` has ruled out.
    Ok(streams::over(
        inner,
        attachment,
        config.tty,
        wanted.stdin,
        &config.detach_keys,
        exec.noted.clone(),
    )
    .ok())
}

fn window(rows: u32, columns: u32) -> Option<WindowSize> {
    let rows = u16::try_from(rows).ok()?;
    let columns = u16::try_from(columns).ok()?;
    (rows > 0 && columns > 0).then_some(WindowSize { columns, rows })
}

fn watch(inner: &Arc<Inner>, exec: &Arc<Exec>, shim: Shim) {
    let inner = Arc::clone(inner);
    let exec = Arc::clone(exec);
    let tracker = inner.tasks.clone();
    tracker.spawn(async move {
        let _noted = exec.noted.clone().drop_guard();
        let exit = tokio::select! {
            () = inner.stopping.cancelled() => return,
            exit = shim.wait() => exit,
        };
        let code = exit.map_or(crate::container::operations::end::UNKNOWN_EXIT, |exit| {
            exit.code
        });
        ended(&inner, &exec, code).await;
    });
}

async fn ended(inner: &Arc<Inner>, exec: &Arc<Exec>, code: i32) {
    let _pending = inner.pending.token();
    {
        let mut state = exec.state();
        state.running = false;
        state.exit_code = Some(code);
        state.ended_at = Some(inner.now());
        state.shim = None;
    }
    exec.noted.cancel();
    exec.shown().remove(&exec.id);
    remove::remove_folder_soon(inner.exec_folder(&exec.id)).await;
    crate::container::tell(
        inner,
        &exec.container,
        "exec_die",
        &[("execID", &exec.id), ("exitCode", &code.to_string())],
    );
}

/// Ends the execs of a container that has exited. Those that were started stay known, because their clients
/// still ask for the exit status.
pub(crate) async fn container_ended(inner: &Arc<Inner>, container: &Arc<Container>) {
    let mut execs = Vec::new();
    table(inner).retain(|_, exec| {
        let is_own = exec.container.id == container.id;
        execs.extend(is_own.then(|| Arc::clone(exec)));
        !is_own || exec.state().started
    });
    for exec in execs {
        exec.shown().remove(&exec.id);
        let shim = exec.state().shim.clone();
        // When the init process of a PID namespace exits, the kernel kills all other processes in
        // the namespace. This does not happen in a container that shares the host's PID namespace,
        // so kill each exec.
        if let Some(shim) = shim {
            let _gone = shim.signal(signal::KILL, false).await;
        }
    }
}

/// Returns an exec for `docker inspect`.
pub(crate) fn inspect(inner: &Inner, exec_id: &str) -> Result<ExecInspect, Failure> {
    let exec = find(inner, exec_id)?;
    let (running, pid, exit_code) = {
        let state = exec.state();
        (state.running, state.pid, state.exit_code)
    };
    let config = &exec.config;
    let mut words = config.cmd.iter().flatten().cloned();
    let user = match config.user.as_str() {
        "" => exec.container.record().config.user.clone(),
        user => user.to_owned(),
    };
    Ok(ExecInspect {
        id: exec.id.clone(),
        running,
        exit_code: exit_code.map(i64::from),
        process_config: ExecProcessConfig {
            tty: config.tty,
            entrypoint: words.next().unwrap_or_default(),
            arguments: words.collect(),
            privileged: Some(config.privileged),
            user,
        },
        open_stdin: config.attach_stdin,
        open_stderr: config.attach_stderr,
        open_stdout: config.attach_stdout,
        can_remove: exit_code.is_some(),
        container_id: exec.container.id.clone(),
        detach_keys: config.detach_keys.clone(),
        pid: i64::from(pid),
    })
}

/// Sets the size of the exec's terminal.
pub(crate) async fn resize(
    inner: &Arc<Inner>,
    exec_id: &str,
    height: u16,
    width: u16,
) -> Result<(), Failure> {
    let exec = find(inner, exec_id)?;
    let shim = exec.state().shim.clone();
    let shim =
        shim.ok_or_else(|| Failure::conflict(format!("exec process {exec_id} is not running")))?;
    shim.resize(width, height)
        .await
        .map_err(|error| Failure::internal(&error))
}

/// Result of a command that the engine ran itself, such as a health check.
#[derive(Debug)]
pub(crate) enum Probe {
    /// The command has exited.
    Ended {
        exit_code: i32,
        /// Beginning of the command's output.
        output: String,
    },
    /// The command exceeded its time limit, and was killed with its children.
    TimedOut {
        /// Beginning of the command's output.
        output: String,
    },
}

/// Runs a command for the engine itself, and waits for its exit. Publishes the same events as a
/// user's exec.
pub(crate) async fn probe(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    command: &[String],
    timeout: Duration,
    longest_output: usize,
) -> Result<Probe, Failure> {
    let config = ExecCreate {
        cmd: Some(command.to_vec()),
        attach_stdout: true,
        attach_stderr: true,
        ..ExecCreate::default()
    };
    let id = inner.new_id();
    let text = command.join(" ");
    let tell = |action: &str, more: &[(&str, &str)]| {
        let mut attributes = vec![("execID", id.as_str())];
        attributes.extend_from_slice(more);
        crate::container::tell(inner, container, action, &attributes);
    };
    tell(&format!("exec_create: {text}"), &[]);
    let guard = ProbeFolder { inner, id: &id };
    let spawned = launch::spawn(inner, container, &id, &config, None).await;
    let shim = spawned.map_err(|error| failure(&error))?;
    tell(&format!("exec_start: {text}"), &[]);
    let mut output = Vec::new();
    let run = async {
        let mut attachment = shim.attach(AttachOptions::default()).await?;
        shim.start().await?;
        loop {
            match attachment.output.next().await {
                Ok(Some(AttachEvent::Stdout(data) | AttachEvent::Stderr(data))) => {
                    let room = longest_output.saturating_sub(output.len());
                    output.extend_from_slice(&data[..data.len().min(room)]);
                }
                Ok(Some(AttachEvent::Exited(exit))) => {
                    return Ok::<_, ShimError>(exit.code);
                }
                Ok(None) | Err(_) => return shim.wait().await.map(|exit| exit.code),
            }
        }
    };
    let ended = tokio::time::timeout(timeout, run).await;
    let output = String::from_utf8_lossy(&output).into_owned();
    let result = match ended {
        Ok(Ok(exit_code)) => Ok(Probe::Ended { exit_code, output }),
        Ok(Err(error)) => Err(failure(&error)),
        Err(_) => {
            let _gone = shim.signal(signal::KILL, true).await;
            Ok(Probe::TimedOut { output })
        }
    };
    drop(guard);

    let code = match &result {
        Ok(Probe::Ended { exit_code, .. }) => exit_code.to_string(),
        _ => "-1".to_owned(),
    };
    tell("exec_die", &[("exitCode", &code)]);
    result
}

/// Removes the folder of the command's shim when dropped, even if the future is cancelled.
struct ProbeFolder<'a> {
    inner: &'a Arc<Inner>,
    id: &'a str,
}

impl Drop for ProbeFolder<'_> {
    fn drop(&mut self) {
        let folder = self.inner.exec_folder(self.id);
        let pending = self.inner.pending.token();
        self.inner.tasks.spawn_blocking(move || {
            record::remove_folder(&folder);
            drop(pending);
        });
    }
}
