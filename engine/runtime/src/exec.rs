//! Execs with the built-in runtime: one more process in the namespaces and the cgroup of a running
//! container.
//!
//! ## Design notes
//! - Two forks are needed. The first child joins the container's cgroup and namespaces. But joining
//!   a PID namespace affects only processes that are forked afterwards, so the first child forks a
//!   second one. The second child has the shim as its parent and executes the program.
//! - The second fork would fail in a container at its limit of processes, just when an operator wants to
//!   look into it. There, the first child stays outside the cgroup, and the second waits until the shim
//!   has moved it in.
//! - Files of the host are read or opened before the first child joins the container.
//! - The shim identifies the container's first process by its start time and holds a pidfd of it.
//!   So an exec never joins a later process that has got the same process id.

mod sandbox;

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;

use oci_spec::runtime::{LinuxPersonality, Process};
use shoal_engine_sys::fs::Directory;
use shoal_engine_sys::process::{self, Fork, SingleThread};
use shoal_engine_sys::{namespace, proc, pty};

use crate::bundle::{read_filter, resource_number};
use crate::cancellation::Cancellation;
use crate::cgroup::Cgroup;
use crate::confine;
use crate::creator::{Message, Messages, pipe};
use crate::launch::{Launch, enter_and_become, read_report};
use crate::runtime::{ChildStreams, Created, Runtime, wrong_state};
use crate::shim::config::{ExecConfig, ShimConfig, ShimState};
use crate::shim::protocol::{FailureKind, RuntimeFailure};

/// With fewer free processes, a container may reach its limit before the second fork.
const FEW_PROCESSES: u64 = 64;

#[derive(Debug)]
pub(crate) struct BuiltinExec {
    config: ExecConfig,
    container: ShimConfig,
    streams: Option<ChildStreams>,
}

/// Data and file descriptors that the shim prepares on the host, before the new process joins the
/// container's namespaces.
struct Prepared {
    init: OwnedFd,
    init_pid: u32,
    /// Whether the container was started in a user namespace.
    is_remapped: bool,
    cgroup: Cgroup,
    /// Whether the shim moves the new process into the cgroup, because a fork there may fail.
    is_crowded: bool,
    launch: Launch,
    /// Execution domain of the container, see personality(2). An OCI `process` object has no field
    /// for it.
    personality: Option<LinuxPersonality>,
}

impl BuiltinExec {
    pub(crate) fn new(config: &ExecConfig, container: &ShimConfig) -> Self {
        Self {
            config: config.clone(),
            container: container.clone(),
            streams: None,
        }
    }

    fn prepare(&self, report: OwnedFd) -> Result<Prepared, RuntimeFailure> {
        let dir = &self.config.container_dir;
        let not_running = || wrong_state("the container is not running");

        let state =
            ShimState::read(dir).map_err(|error| cannot("read the container's state", &error))?;
        let state = state.ok_or_else(not_running)?;
        let init = namespace::open_process(state.init_pid).map_err(|_| not_running())?;
        if proc::start_ticks(state.init_pid).ok() != Some(state.init_start_ticks) {
            return Err(not_running());
        }

        let cgroup =
            Cgroup::open(&self.container.cgroup).map_err(|error| cannot("use cgroups", &error))?;
        let filter = read_filter(dir)?;
        let launch = Launch::new(&self.config.process, filter, report)?
            .with_last_scheduler(&self.config.process);

        Ok(Prepared {
            init,
            init_pid: state.init_pid,
            is_remapped: self.container.id_map.is_some(),
            is_crowded: cgroup
                .free_processes()
                .is_some_and(|free| free < FEW_PROCESSES),
            cgroup,
            launch,
            personality: self.config.personality.clone(),
        })
    }
}

impl Runtime for BuiltinExec {
    fn create(
        &mut self,
        streams: ChildStreams,
        _cancellation: Option<Cancellation<'_>>,
    ) -> Result<Created, RuntimeFailure> {
        self.streams = Some(streams);
        Ok(Created::AT_START)
    }

    fn start(
        &mut self,
        _cancellation: Option<Cancellation<'_>>,
    ) -> Result<Option<u32>, RuntimeFailure> {
        let streams = self
            .streams
            .take()
            .ok_or_else(|| wrong_state("already started"))?;
        let (messages, messages_end) = pipe()?;
        let (report, report_end) = pipe()?;
        let prepared = self.prepare(report_end)?;
        let (admission, admit) = prepared.is_crowded.then(pipe).transpose()?.unzip();

        // Processes of the container must not be able to trace the new process or to reach its file
        // descriptors.
        process::hide_from_tracers().map_err(|error| cannot("prevent tracing", &error))?;
        let single = SingleThread::prove().map_err(|error| cannot("fork", &error))?;
        let Fork::Parent(first) = single.fork().map_err(|error| cannot("fork", &error))? else {
            drop((messages, report, admit));
            let mut messages_end = Some(messages_end);
            let joined = join(&single, &prepared, &self.config.process, &streams, || {
                // The shim must notice if the first child dies without a message.
                messages_end = None;
                admission.is_none_or(|pipe| File::from(pipe).read_exact(&mut [0]).is_ok())
            });
            let message = match joined {
                Ok(pid) => Message::Created(pid, None),
                Err(failure) => Message::Failed(failure),
            };
            process::exit_now(i32::from(
                messages_end.is_none_or(|end| message.send(&end).is_err()),
            ));
        };
        let Prepared {
            cgroup,
            init_pid,
            launch,
            ..
        } = prepared;
        drop((messages_end, launch, streams));

        let message = Messages::new(messages).receive();
        // The shim of a short program could end before the first child. That child would then count as a
        // process of the container until the host's init reaps it.
        let _ = process::wait_for(first);

        match message {
            Ok(Message::Created(pid, _)) => {
                if let Some(admit) = admit {
                    cgroup
                        .admit(pid, init_pid)
                        .and_then(|()| File::from(admit).write_all(&[0]))
                        .map_err(|error| cannot("enter the container's cgroup", &error))?;
                }
                read_report(report, None).map(|()| Some(pid))
            }
            Ok(Message::Failed(failure)) => Err(failure),
            Ok(Message::RunHooks) | Err(_) => Err(RuntimeFailure::other(
                "the process that joins the container died; see shim.log",
            )),
        }
    }

    fn abandon(&mut self) {
        self.streams = None;
    }
}

/// Joins the container's cgroup and namespaces, and forks the process that executes the program.
/// Returns the id of the forked process on the host. Runs in the first child. The forked process calls
/// `admitted`, which waits until it is in the cgroup, and exits if that fails.
fn join(
    single: &SingleThread,
    prepared: &Prepared,
    oci: &Process,
    streams: &ChildStreams,
    admitted: impl FnOnce() -> bool,
) -> Result<u32, RuntimeFailure> {
    // Apply these settings first, because they need the host's `/proc` and `/sys`, which the
    // container's namespaces hide.
    confine::apply_to_self(oci)?;
    confine::set_personality(prepared.personality.as_ref())?;
    let console = match streams {
        ChildStreams::Terminal { console_socket } => {
            Some(confine::connect_console(console_socket)?)
        }
        ChildStreams::Pipes { .. } => None,
    };

    if !prepared.is_crowded {
        prepared
            .cgroup
            .enter_beside(single, prepared.init_pid)
            .map_err(|error| cannot("enter the container's cgroup", &error))?;
    }
    let proc = File::open("/proc").map_err(|error| cannot("open /proc", &error))?;
    namespace::enter_all(
        prepared.init.as_fd(),
        prepared.init_pid,
        prepared.is_remapped,
    )
    .and_then(|()| sandbox::check(proc, prepared.init_pid, oci.user()))
    .map_err(|error| cannot("enter the container's namespaces", &error))?;

    let forked = single.fork_sibling();
    match forked.map_err(|error| cannot("fork", &error))? {
        Fork::Parent(pid) => Ok(pid),
        Fork::Child => {
            if !admitted() {
                process::exit_now(1);
            }
            let Err(failure) = become_program(prepared, oci, streams, console.as_ref());
            prepared.launch.report(&failure);
            process::exit_now(failure.exit_code())
        }
    }
}

/// Executes the program. Runs in the second child and returns only on failure.
fn become_program(
    prepared: &Prepared,
    oci: &Process,
    streams: &ChildStreams,
    console: Option<&UnixStream>,
) -> Result<std::convert::Infallible, RuntimeFailure> {
    rustix::process::setsid().map_err(|error| cannot("begin a session", &error.into()))?;
    let root = Directory::open(Path::new("/")).map_err(|error| cannot("open the root", &error))?;
    match (streams, console) {
        (
            ChildStreams::Pipes {
                stdin,
                stdout,
                stderr,
            },
            _,
        ) => confine::take_pipes(&root, stdin, stdout, stderr)
            .map_err(|error| cannot("set up the streams", &error))?,
        (ChildStreams::Terminal { .. }, Some(console)) => {
            let (master, slave) = pty::open().map_err(|error| cannot("open a terminal", &error))?;
            confine::take_terminal(&master, &slave, oci, console)?;
        }
        (ChildStreams::Terminal { .. }, None) => {
            return Err(RuntimeFailure::other("no console socket"));
        }
    }

    for rlimit in oci.rlimits().iter().flatten() {
        process::set_resource_limit(resource_number(rlimit.typ()), rlimit.soft(), rlimit.hard())
            .map_err(|error| cannot("set a resource limit", &error))?;
    }
    let user = oci.user();
    if let Some(mask) = user.umask() {
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(mask));
    }

    // The path must not lead through a magic link such as /proc/self/fd (CVE-2024-21626).
    let cwd = oci.cwd();
    let entered = enter_and_become(user, || Ok(rustix::process::fchdir(root.open_dir(cwd)?)?))?;
    entered.map_err(|error| {
        // dockerd chooses the exit code by the text of the error, whichever file is missing.
        let kind = match error.kind() {
            std::io::ErrorKind::NotFound => FailureKind::CommandNotFound,
            _ => FailureKind::CommandNotExecutable,
        };
        RuntimeFailure::new(
            kind,
            format!("unable to start container process: chdir to cwd ({cwd:?}) failed: {error}"),
        )
    })?;

    prepared.launch.run()
}

fn cannot(what: &str, error: &io::Error) -> RuntimeFailure {
    RuntimeFailure::other(format!("cannot {what}: {error}"))
}
