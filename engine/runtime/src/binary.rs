//! OCI runtime binaries: runc, and every program that accepts the same command line as runc.
//!
//! ## Design notes
//! - The shim runs the binary. `create` and `exec --detach` exit while the new process of the
//!   container continues to run. This process then becomes a child of the shim, which is a
//!   subreaper.
//! - `create` runs in a mount namespace of its own, in which the container's root file system is
//!   mounted.
//! - The binary writes its errors to a log file (`--log`) as JSON lines. The shim does not read the
//!   errors from the binary's standard error, because the binary may use the container's standard
//!   error.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::Deserialize;
use shoal_engine_sys::namespace;
use shoal_engine_sys::process::{self, DEFAULT_PATH, Ended, Fork, SingleThread};

use crate::bundle::SpecPart;
use crate::cancellation::{Cancellation, Waited, wait_for, wait_unless_cancelled};
use crate::cgroup::{Cgroup, OomKills};
use crate::creator::{self, pipe};
use crate::criu;
use crate::hooks::LastHook;
use crate::launch::read_report;
use crate::rootfs;
use crate::runtime::{ChildStreams, Created, Runtime, wrong_state};
use crate::shim::config::{ExecConfig, ShimConfig};
use crate::shim::protocol::{FailureKind, RuntimeFailure};
use crate::shim::say;

/// Directory below the shim's directory in which the OCI runtime binary keeps its own state
/// (`--root`).
pub(crate) const STATE_DIRECTORY: &str = "state";
const LOG_FILE: &str = "runtime.log";
const PID_FILE: &str = "init.pid";
const PROCESS_FILE: &str = "process.json";

/// Command line of an OCI runtime binary: the program and its global options for one container.
#[derive(Debug)]
struct Tool {
    program: PathBuf,
    args: Vec<String>,
    state: PathBuf,
    log: PathBuf,
    id: String,
    /// Value of the variable `PATH` for the runtime binary; `None` selects [`DEFAULT_PATH`].
    path: Option<OsString>,
}

impl Tool {
    fn new(
        container_dir: &Path,
        log_dir: &Path,
        id: &str,
        program: &Path,
        args: &[String],
    ) -> Self {
        Self {
            program: program.to_owned(),
            args: args.to_vec(),
            state: container_dir.join(STATE_DIRECTORY),
            log: log_dir.join(LOG_FILE),
            id: id.to_owned(),
            path: None,
        }
    }

    fn command(&self, arguments: &[OsString]) -> Command {
        let mut command = process::command(&self.program);
        // runc finds its helper programs (newuidmap, criu) by PATH. It needs no other variable.
        command.env(
            "PATH",
            self.path.as_deref().unwrap_or(OsStr::new(DEFAULT_PATH)),
        );
        command
            .args(&self.args)
            .arg("--root")
            .arg(&self.state)
            .arg("--log")
            .arg(&self.log)
            .args(["--log-format", "json"]);
        command.args(arguments);
        command
    }

    /// Returns a command whose standard streams are the null device.
    fn silent(&self, arguments: &[&str]) -> Command {
        let arguments: Vec<OsString> = arguments.iter().map(Into::into).collect();
        let mut command = self.command(&arguments);
        set_null_streams(&mut command);
        command
    }

    /// Runs the runtime binary with these arguments and waits until it exits.
    fn run(&self, arguments: &[&str]) -> Result<(), RuntimeFailure> {
        self.finish(&mut self.silent(arguments), None)
    }

    /// Runs the runtime binary with these arguments, and kills it if the request is cancelled.
    fn run_unless_cancelled(
        &self,
        arguments: &[&str],
        cancellation: Option<Cancellation<'_>>,
    ) -> Result<(), RuntimeFailure> {
        self.finish(self.silent(arguments).process_group(0), cancellation)
    }

    /// Runs `create`, `restore` or `exec`, which make a process in the container. `streams` are the standard streams
    /// of the new process, and `dir` gets the file with its id.
    fn run_with(
        &self,
        mut arguments: Vec<OsString>,
        dir: &Path,
        streams: ChildStreams,
    ) -> Result<(), RuntimeFailure> {
        arguments.extend(["--pid-file".into(), dir.join(PID_FILE).into()]);
        let mut _folder = None;
        if let ChildStreams::Terminal { console_socket } = &streams {
            let path;
            (path, _folder) = socket_address(console_socket).map_err(|error| {
                RuntimeFailure::other(format!("cannot reach {console_socket:?}: {error}"))
            })?;
            arguments.extend(["--console-socket".into(), path.into()]);
        }
        arguments.push(self.id.clone().into());

        let mut command = self.command(&arguments);
        match streams {
            ChildStreams::Pipes {
                stdin,
                stdout,
                stderr,
            } => {
                command.stdin(stdin).stdout(stdout).stderr(stderr);
            }
            ChildStreams::Terminal { .. } => set_null_streams(&mut command),
        }
        self.finish(&mut command, None)
    }

    /// Runs the command and waits until it exits. If `cancellation` is set, the command must have a
    /// process group of its own, because a cancelled request kills the whole group.
    fn finish(
        &self,
        command: &mut Command,
        cancellation: Option<Cancellation<'_>>,
    ) -> Result<(), RuntimeFailure> {
        let _ = std::fs::remove_file(&self.log);
        let failed =
            |error| RuntimeFailure::other(format!("cannot run {:?}: {error}", self.program));
        let child = command.spawn().map_err(failed)?;
        if cancellation.is_some() {
            let handle = namespace::open_process(child.id()).map_err(failed)?;
            let waited = wait_for(handle.as_fd(), cancellation, None).map_err(failed)?;
            if waited == Waited::Cancelled {
                // An error means that the process has exited in the meantime.
                let _ = process::kill_group(child.id());
            }
        }
        match process::wait_for(child.id()).map_err(failed)? {
            Ended::Code(0) => Ok(()),
            ended => Err(self.last_error(ended)),
        }
    }

    /// Returns the last error in the binary's log, or the exit status if the log has no error.
    fn last_error(&self, ended: Ended) -> RuntimeFailure {
        #[derive(Deserialize)]
        struct Line {
            level: String,
            msg: String,
        }
        let log = std::fs::read_to_string(&self.log).unwrap_or_default();
        let last = log
            .lines()
            .filter_map(|line| serde_json::from_str::<Line>(line).ok())
            .rfind(|line| matches!(line.level.as_str(), "error" | "fatal" | "panic"));
        let message = last.map_or_else(
            || format!("{:?} ended with {ended:?}", self.program),
            |line| line.msg,
        );
        RuntimeFailure::new(failure_kind(&message), message)
    }
}

fn set_null_streams(command: &mut Command) {
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
}

/// Derives the kind of a failure from runc's message, as dockerd does.
fn failure_kind(message: &str) -> FailureKind {
    let has = |words: &[&str]| words.iter().any(|word| message.contains(word));
    if !message.contains("exec") {
        FailureKind::Other
    } else if has(&["executable file not found", "no such file or directory"]) {
        FailureKind::CommandNotFound
    } else if has(&[
        "permission denied",
        "is a directory",
        "exec format error",
        "not a directory",
    ]) {
        FailureKind::CommandNotExecutable
    } else {
        FailureKind::Other
    }
}

/// A container that a runtime binary manages.
#[derive(Debug)]
pub(crate) struct Binary {
    dir: PathBuf,
    config: ShimConfig,
    tool: Tool,
    /// Standard streams for a container that starts from a checkpoint. They are kept until `start`
    /// restores the container.
    streams: Option<ChildStreams>,
    is_removed: bool,
}

impl Binary {
    pub(crate) fn new(dir: &Path, config: &ShimConfig, program: &Path, args: &[String]) -> Self {
        let mut tool = Tool::new(dir, dir, &config.id, program, args);
        tool.path = config
            .restore
            .as_ref()
            .map(|restore| criu::search_path(&restore.criu));
        Self {
            dir: dir.to_owned(),
            config: config.clone(),
            tool,
            streams: None,
            is_removed: false,
        }
    }

    /// Creates or restores the container. Returns the host's process id of the container's first
    /// process.
    fn make(
        &self,
        streams: ChildStreams,
        cancellation: Option<Cancellation<'_>>,
    ) -> Result<u32, RuntimeFailure> {
        let (report, report_end) = pipe()?;
        let forked = SingleThread::prove().and_then(|single| single.fork());
        let forked =
            forked.map_err(|error| RuntimeFailure::other(format!("cannot fork: {error}")))?;
        let Fork::Parent(helper) = forked else {
            drop(report);
            // Make this process the leader of a new process group. The runtime binary and its hooks
            // inherit the group, so killing the group kills all of them.
            let _ = rustix::process::setpgid(None, None);
            // This process is not a subreaper. When the runtime binary exits, the container's first
            // process therefore becomes a child of the shim.
            let result = self.make_here(streams);
            if let Err(failure) = &result {
                let bytes = serde_json::to_vec(failure).unwrap_or_default();
                let _ = io::Write::write_all(&mut std::fs::File::from(report_end), &bytes);
            }
            process::exit_now(i32::from(result.is_err()));
        };
        drop((report_end, streams));

        wait_unless_cancelled(report.as_fd(), cancellation)
            .inspect_err(|_| creator::kill(helper))?;
        read_report(report, None)?;
        read_pid(&self.dir)
    }

    /// Mounts the root file system in a new mount namespace and runs the binary there. Must be
    /// called in a child process of the shim.
    fn make_here(&self, streams: ChildStreams) -> Result<(), RuntimeFailure> {
        let linux = SpecPart::read(&self.dir)?.linux;
        rootfs::mount(&linux, &self.config).map_err(|error| {
            RuntimeFailure::other(format!("cannot mount the root file system: {error}"))
        })?;

        let mut arguments: Vec<OsString> = match &self.config.restore {
            None => vec!["create".into()],
            Some(restore) => vec![
                "restore".into(),
                "--detach".into(),
                "--image-path".into(),
                restore.images.clone().into(),
                "--work-path".into(),
                self.dir.clone().into(),
            ],
        };
        arguments.extend(["--bundle".into(), self.dir.clone().into_os_string()]);
        self.tool.run_with(arguments, &self.dir, streams)
    }
}

impl Runtime for Binary {
    fn create(
        &mut self,
        streams: ChildStreams,
        cancellation: Option<Cancellation<'_>>,
    ) -> Result<Created, RuntimeFailure> {
        if self.config.restore.is_some() {
            self.streams = Some(streams);
            return Ok(Created::AT_START);
        }
        let pid = self.make(streams, cancellation)?;
        Ok(Created {
            pid: Some(pid),
            timings: None,
        })
    }

    fn start(
        &mut self,
        cancellation: Option<Cancellation<'_>>,
    ) -> Result<Option<u32>, RuntimeFailure> {
        match self.streams.take() {
            Some(streams) => self.make(streams, cancellation).map(Some),
            None => self
                .tool
                .run_unless_cancelled(&["start", &self.config.id], cancellation)
                .map(|()| None),
        }
    }

    fn abandon(&mut self) {
        self.streams = None;
    }

    fn pause(&mut self) -> Result<(), RuntimeFailure> {
        self.tool.run(&["pause", &self.config.id])
    }

    fn resume(&mut self) -> Result<(), RuntimeFailure> {
        self.tool.run(&["resume", &self.config.id])
    }

    fn is_paused(&self) -> bool {
        Cgroup::open(&self.config.cgroup).is_ok_and(|cgroup| cgroup.is_frozen().unwrap_or(false))
    }

    fn signal_all(&mut self, signal: i32) -> Result<(), RuntimeFailure> {
        self.tool
            .run(&["kill", "--all", &self.config.id, &signal.to_string()])
    }

    fn oom_kills(&self) -> OomKills {
        Cgroup::open(&self.config.cgroup).map_or(OomKills::default(), |cgroup| cgroup.oom_kills())
    }

    /// Kills the container's processes and removes its cgroup. Does not run the runtime binary,
    /// which may have lost its state.
    fn delete(&mut self) -> Result<(), RuntimeFailure> {
        let failed = |error| RuntimeFailure::other(format!("cannot remove the cgroup: {error}"));
        let cgroup = Cgroup::open(&self.config.cgroup).map_err(failed)?;
        cgroup.signal_all(rustix::process::Signal::KILL.as_raw());
        if cgroup.is_frozen().unwrap_or(false) {
            let _ = cgroup.thaw();
        }
        cgroup.remove().map_err(failed)
    }

    /// Starts the binary's `delete` command, which runs the `poststop` hooks.
    fn next_last_hook(&mut self) -> Option<LastHook> {
        if std::mem::replace(&mut self.is_removed, true) {
            return None;
        }
        let command = self.tool.silent(&["delete", "--force", &self.config.id]);
        LastHook::start("the runtime's delete command", command)
            .map_err(|error| say(&format!("cannot run {:?}: {error}", self.tool.program)))
            .ok()
    }
}

/// An exec in a container that a runtime binary manages.
#[derive(Debug)]
pub(crate) struct BinaryExec {
    dir: PathBuf,
    config: ExecConfig,
    tool: Tool,
    streams: Option<ChildStreams>,
}

impl BinaryExec {
    pub(crate) fn new(
        dir: &Path,
        config: &ExecConfig,
        container: &ShimConfig,
        program: &Path,
        args: &[String],
    ) -> Self {
        let tool = Tool::new(&config.container_dir, dir, &container.id, program, args);
        Self {
            dir: dir.to_owned(),
            config: config.clone(),
            tool,
            streams: None,
        }
    }
}

impl Runtime for BinaryExec {
    fn create(
        &mut self,
        streams: ChildStreams,
        _cancellation: Option<Cancellation<'_>>,
    ) -> Result<Created, RuntimeFailure> {
        let file = self.dir.join(PROCESS_FILE);
        let bytes = serde_json::to_vec(&self.config.process)
            .map_err(|error| RuntimeFailure::other(error.to_string()))?;
        std::fs::write(&file, bytes)
            .map_err(|error| RuntimeFailure::other(format!("cannot write {file:?}: {error}")))?;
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

        let mut arguments: Vec<OsString> =
            vec!["exec".into(), "--detach".into(), "--process".into()];
        arguments.push(self.dir.join(PROCESS_FILE).into());
        self.tool.run_with(arguments, &self.dir, streams)?;
        read_pid(&self.dir).map(Some)
    }

    fn abandon(&mut self) {
        self.streams = None;
    }
}

/// Returns a path of a socket that fits into a socket address. A long path is replaced by one that leads through
/// the returned handle of the socket's folder.
fn socket_address(socket: &Path) -> std::io::Result<(PathBuf, Option<std::fs::File>)> {
    let is_long = std::os::unix::net::SocketAddr::from_pathname(socket).is_err();
    let (true, Some(folder), Some(name)) = (is_long, socket.parent(), socket.file_name()) else {
        return Ok((socket.to_owned(), None));
    };
    let folder = std::fs::File::open(folder)?;
    let handle = std::os::fd::AsRawFd::as_raw_fd(&folder);
    let path = std::fs::canonicalize("/proc/self")?.join(format!("fd/{handle}"));
    Ok((path.join(name), Some(folder)))
}

fn read_pid(dir: &Path) -> Result<u32, RuntimeFailure> {
    let text = std::fs::read_to_string(dir.join(PID_FILE)).unwrap_or_default();
    text.trim()
        .parse()
        .map_err(|_| RuntimeFailure::other("the runtime wrote no process id"))
}
