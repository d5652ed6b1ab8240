//! The last steps of a new process in a container: the process installs its system call filter,
//! drops its capabilities, and executes the program.
//!
//! Both the first process of a container and the process of an exec run these steps. The process
//! reports a failure to the shim on a pipe that `execve` closes. If the pipe closes without a
//! report, the program runs.

use std::collections::HashMap;
use std::convert::Infallible;
use std::ffi::CString;
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, IntoRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use oci_spec::runtime::{Capabilities as OciCapabilities, Hook, Hooks, Process};
use shoal_engine_sys::process::{self, Capabilities, DEFAULT_PATH, Fork, SingleThread};
use shoal_engine_sys::{scheduling, signal};

use crate::cancellation::{Cancellation, wait_unless_cancelled};
use crate::capabilities;
use crate::confine;
use crate::hooks::{self, State};
use crate::shim::init;
use crate::shim::protocol::{FailureKind, RuntimeFailure};
use crate::spec::INIT_PATH;

/// Data that a new process needs to give up its privileges and execute its program. The data is
/// prepared early, while errors can still be reported in detail.
#[derive(Debug)]
pub(crate) struct Launch {
    program: String,
    args: Vec<CString>,
    env: Vec<CString>,
    search_path: String,
    filter: Option<Vec<u8>>,
    capabilities: Capabilities,
    no_new_privileges: bool,
    /// Pipe on which a failure is reported to the shim.
    report: OwnedFd,
    /// If set, this process becomes the container's init process and runs the program as its child.
    init: Option<SingleThread>,
    hooks: Option<StartHooks>,
    /// Scheduler that the process sets after its last fork, right before it executes the program.
    scheduler: Option<scheduling::Scheduler>,
}

/// The `startContainer` hooks, and the state of the container that is passed to them.
#[derive(Debug)]
struct StartHooks {
    hooks: Vec<Hook>,
    id: String,
    bundle: PathBuf,
    annotations: Option<HashMap<String, String>>,
}

impl Launch {
    /// Prepares the data that [`Self::run`] needs to execute the program of `process`. `filter` is
    /// the compiled system call filter. If `run` fails, it writes the failure to `report`.
    pub(crate) fn new(
        process: &Process,
        filter: Option<Vec<u8>>,
        report: OwnedFd,
    ) -> Result<Self, RuntimeFailure> {
        let args = process.args().clone().unwrap_or_default();
        let Some(program) = args.first().cloned() else {
            return Err(RuntimeFailure::other("no command specified"));
        };
        let env = process.env().clone().unwrap_or_default();
        let search_path = env
            .iter()
            .rev()
            .find_map(|variable| variable.strip_prefix("PATH="))
            .unwrap_or(DEFAULT_PATH)
            .to_owned();

        Ok(Self {
            program,
            args: c_strings(args)?,
            env: c_strings(env)?,
            search_path,
            filter,
            capabilities: capability_sets(process),
            no_new_privileges: process.no_new_privileges() == Some(true),
            report,
            init: None,
            hooks: None,
            scheduler: None,
        })
    }

    /// Adds the scheduler of the specification, if it must be set after the last fork.
    pub(crate) fn with_last_scheduler(mut self, process: &Process) -> Self {
        self.scheduler = confine::last_scheduler(process);
        self
    }

    /// Adds the `startContainer` hooks, which run before the program.
    pub(crate) fn with_hooks(
        mut self,
        hooks: &Hooks,
        id: &str,
        bundle: &Path,
        annotations: &Option<HashMap<String, String>>,
    ) -> Self {
        self.hooks = hooks.start_container().as_ref().map(|hooks| StartHooks {
            hooks: hooks.clone(),
            id: id.to_owned(),
            bundle: bundle.to_owned(),
            annotations: annotations.clone(),
        });
        self
    }

    /// Makes this process the container's init process, which runs the program as its child.
    pub(crate) fn below_init(mut self, single: SingleThread) -> Self {
        self.init = Some(single);
        self
    }

    /// Finds the program in the root file system of this process. The container's first process
    /// calls this before it reports that the container is created, so that the creation fails if
    /// the program is missing, as with runc.
    pub(crate) fn find(&self) -> Result<CString, RuntimeFailure> {
        if self.program.contains('/') {
            return check_program(Path::new(&self.program))
                .map_err(|error| self.cannot_execute(&error));
        }

        let mut denied = None;
        for directory in self.search_path.split(':') {
            let directory = if directory.is_empty() { "." } else { directory };
            match check_program(&Path::new(directory).join(&self.program)) {
                Ok(found) => return Ok(found),
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                    denied = Some(error)
                }
                Err(_) => {}
            }
        }
        match denied {
            Some(error) => Err(self.cannot_execute(&error)),
            None => Err(RuntimeFailure::new(
                FailureKind::CommandNotFound,
                format!(
                    "unable to start container process: exec: {:?}: executable file not found in \
                     $PATH",
                    self.program
                ),
            )),
        }
    }

    /// Returns the failure to execute the program, with runc's message.
    fn cannot_execute(&self, error: &io::Error) -> RuntimeFailure {
        let (kind, text) = match error.kind() {
            io::ErrorKind::NotFound => (
                FailureKind::CommandNotFound,
                format!("stat {}: no such file or directory", self.program),
            ),
            io::ErrorKind::PermissionDenied => (
                FailureKind::CommandNotExecutable,
                "permission denied".to_owned(),
            ),
            _ => (FailureKind::CommandNotExecutable, as_go_prints(error)),
        };
        RuntimeFailure::new(
            kind,
            format!(
                "unable to start container process: exec: {:?}: {text}",
                self.program
            ),
        )
    }

    /// Reports a failure to the shim.
    pub(crate) fn report(&self, failure: &RuntimeFailure) {
        let Ok(bytes) = serde_json::to_vec(failure) else {
            return;
        };
        // The pipe is the only way to report an error. If writing to it fails, nothing is left to
        // do. The filter may allow no other call than `write`.
        let _ = rustix::io::retry_on_intr(|| rustix::io::write(&self.report, &bytes));
    }

    /// Replaces this process by the program. On failure, reports the failure and exits.
    pub(crate) fn run(&self) -> ! {
        let Err(failure) = self.try_run();
        self.report(&failure);
        process::exit_now(failure.exit_code())
    }

    fn try_run(&self) -> Result<Infallible, RuntimeFailure> {
        signal::reset();
        if let Some(single) = &self.init {
            self.become_init(single)?;
        }

        // Close the inherited file descriptors now. Close-on-exec would be too late, because the
        // kernel opens the program before it closes the descriptors. The path of the program may
        // lead through an inherited descriptor to the host.
        process::close_all_but(&[0, 1, 2, self.report.as_raw_fd()])
            .map_err(cannot("close file descriptors"))?;
        if let Some(scheduler) = &self.scheduler {
            scheduler.apply().map_err(cannot("set the scheduler"))?;
        }

        // A working directory outside of the root would give access to the host (CVE-2024-21626).
        let cwd = rustix::process::getcwd(Vec::new())
            .map_err(|error| cannot("read the working directory")(error.into()))?;
        if !cwd.to_bytes().starts_with(b"/") {
            return Err(RuntimeFailure::new(
                FailureKind::CannotApply,
                "the working directory is outside of the container",
            ));
        }

        self.drop_privileges()?;
        let path = if self.hooks.is_some() {
            // A hook may make the program.
            self.install_late_filter()?;
            self.run_hooks()?;
            self.find()?
        } else {
            let path = self.find()?;
            self.install_late_filter()?;
            path
        };
        let error = process::execute(&path, &self.args, &self.env);
        if error.kind() != io::ErrorKind::NotFound {
            return Err(self.cannot_execute(&error));
        }

        Err(RuntimeFailure::new(
            FailureKind::CommandNotFound,
            format!(
                "unable to start container process: exec: {:?}: no such file or directory: the \
                 file exists, but its interpreter does not; check the #! line and the line endings \
                 of a script, or the C library of a binary",
                self.program
            ),
        ))
    }

    /// Runs the `startContainer` hooks. They are programs of the image and have only the rights of
    /// the container's program.
    fn run_hooks(&self) -> Result<(), RuntimeFailure> {
        let Some(start) = &self.hooks else {
            return Ok(());
        };
        let state = State {
            id: &start.id,
            bundle: &start.bundle,
            status: "created",
            pid: Some(std::process::id()),
            annotations: start.annotations.as_ref(),
        };
        hooks::run("startContainer", Some(&start.hooks), &state, None)
    }

    /// Drops the capabilities that the program must not have. Without no_new_privs, this first installs the system
    /// call filter, which needs CAP_SYS_ADMIN then. [`Self::install_late_filter`] must follow.
    fn drop_privileges(&self) -> Result<(), RuntimeFailure> {
        let mut what = "set the capabilities";
        if self.no_new_privileges {
            rustix::thread::set_no_new_privs(true)
                .map_err(|error| cannot("set no_new_privs")(error.into()))?;
        } else if self.filter.is_some() {
            self.install_filter()?;
            what =
                "set the capabilities, for which the seccomp profile must allow capset and prctl";
        }
        process::set_capabilities(&self.capabilities).map_err(cannot(what))
    }

    /// Installs the filter of a process with no_new_privs. Without hooks and an init process, the profile then
    /// need only allow `execve` and the calls of the program.
    fn install_late_filter(&self) -> Result<(), RuntimeFailure> {
        match self.no_new_privileges {
            true => self.install_filter(),
            false => Ok(()),
        }
    }

    /// Forks. Returns only in the child, which then executes the program. The parent becomes the
    /// container's init process, with the same filter and capabilities as the program.
    fn become_init(&self, single: &SingleThread) -> Result<(), RuntimeFailure> {
        let signals = signal::AllSignals::open().map_err(cannot("receive signals"))?;
        // The program must not run beside an init process that still has its privileges. So the
        // child waits until the init process closes its end of this pipe.
        let (mut gate, keeper) = io::pipe().map_err(cannot("create a pipe"))?;
        let Fork::Parent(child) = single.fork().map_err(cannot("fork the program"))? else {
            drop(keeper);
            gate.read_to_end(&mut Vec::new())
                .map_err(cannot("wait for the init process"))?;
            signal::reset();
            init::take_terminal();
            return Ok(());
        };
        drop(gate);
        let keeper = keeper.into_raw_fd();

        // The name and the title of the init process only serve `ps`, so errors are ignored.
        let mut title: Vec<&[u8]> = vec![INIT_PATH.as_bytes(), b"--"];
        title.extend(self.args.iter().map(|word| word.as_bytes()));
        let _ = process::set_title(&title);
        let _ = rustix::thread::set_name(c"docker-init");

        self.drop_privileges()?;
        self.install_late_filter()?;
        // The init process must not keep file descriptors of the host. It must also close its copy
        // of the report pipe, because the shim takes the closed pipe as the sign that the program
        // runs. The child is released last.
        let signals_fd = signals.as_fd().as_raw_fd();
        process::close_all_but(&[0, 1, 2, signals_fd, keeper])
            .and_then(|()| process::close_all_but(&[0, 1, 2, signals_fd]))
            .map_err(cannot("close file descriptors"))?;
        process::exit_now(init::supervise(child, signals).unwrap_or(1))
    }

    fn install_filter(&self) -> Result<(), RuntimeFailure> {
        let Some(filter) = &self.filter else {
            return Ok(());
        };
        process::install_syscall_filter(filter).map_err(cannot("install the seccomp filter"))
    }
}

fn cannot(what: &'static str) -> impl Fn(io::Error) -> RuntimeFailure {
    move |error| RuntimeFailure::new(FailureKind::CannotApply, format!("cannot {what}: {error}"))
}

fn c_strings(list: Vec<String>) -> Result<Vec<CString>, RuntimeFailure> {
    let c_string = |text: String| {
        CString::new(text)
            .map_err(|_| RuntimeFailure::other("an argument or variable contains a null byte"))
    };
    list.into_iter().map(c_string).collect()
}

/// Returns an error if the path is a directory or if nobody has permission to execute the file.
fn check_program(path: &Path) -> io::Result<CString> {
    // Profiles that were recorded with runc allow this call, but not always the `statx` of the standard library.
    let mode = rustix::fs::statat(rustix::fs::CWD, path, rustix::fs::AtFlags::empty())?.st_mode;
    if rustix::fs::FileType::from_raw_mode(mode).is_dir() {
        return Err(io::Error::new(
            io::ErrorKind::IsADirectory,
            "is a directory",
        ));
    }
    if mode & 0o111 == 0 {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    Ok(CString::new(path.as_os_str().as_bytes())?)
}

/// Formats an error as Go does, in lower case and without Rust's `(os error 8)`, so that messages
/// equal those of runc.
fn as_go_prints(error: &io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error")
        .next()
        .unwrap_or(&text)
        .to_lowercase()
}

fn capability_sets(process: &Process) -> Capabilities {
    let Some(wanted) = process.capabilities() else {
        return Capabilities::default();
    };
    let bits = |set: &Option<OciCapabilities>| -> u64 {
        let names: Vec<String> = set.iter().flatten().map(capability_name).collect();
        capabilities::bits(names.iter().map(String::as_str))
    };
    Capabilities {
        bounding: bits(wanted.bounding()),
        permitted: bits(wanted.permitted()),
        effective: bits(wanted.effective()),
        inheritable: bits(wanted.inheritable()),
        ambient: bits(wanted.ambient()),
    }
}

/// Returns the name of a capability, such as `CAP_CHOWN`.
fn capability_name(capability: &oci_spec::runtime::Capability) -> String {
    match serde_json::to_value(capability) {
        Ok(serde_json::Value::String(name)) => name,
        _ => String::new(),
    }
}

/// Waits until the program runs or its launch has failed, and returns the reported failure. `pipe`
/// is the shim's end of the pipe given to [`Launch::new`].
pub(crate) fn read_report(
    pipe: OwnedFd,
    cancellation: Option<Cancellation<'_>>,
) -> Result<(), RuntimeFailure> {
    if cancellation.is_some() {
        // Wait until the report arrives or the pipe closes. The report is written with a single
        // call, so reading the rest does not block.
        wait_unless_cancelled(pipe.as_fd(), cancellation)?;
    }

    let mut bytes = Vec::new();
    let read = io::Read::read_to_end(&mut std::fs::File::from(pipe), &mut bytes);
    if bytes.is_empty() {
        return read
            .map(|_| ())
            .map_err(|error| RuntimeFailure::other(format!("cannot read the report: {error}")));
    }
    let text = String::from_utf8_lossy(&bytes);
    Err(serde_json::from_slice(&bytes).unwrap_or_else(|_| RuntimeFailure::other(text)))
}

/// Enters the working directory with `enter`, and changes to the user. Returns the result of `enter`.
///
/// Root enters first, because the path may lead through a directory that is closed to the user. On NFS with
/// `root_squash` it is the other way round, so the user tries if root is refused.
pub(crate) fn enter_and_become(
    user: &oci_spec::runtime::User,
    enter: impl Fn() -> io::Result<()>,
) -> Result<io::Result<()>, RuntimeFailure> {
    let as_root = enter();
    let groups = user.additional_gids().clone().unwrap_or_default();
    process::become_user(user.uid(), user.gid(), &groups).map_err(|error| {
        let text = format!("cannot change to the user of the process: {error}");
        RuntimeFailure::new(FailureKind::CannotApply, text)
    })?;
    Ok(match as_root {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => enter(),
        result => result,
    })
}
