//! The built-in runtime: a container's first process makes its own namespaces, mounts and limits.
//!
//! ## Design notes
//! - The shim forks once, directly into the new namespaces. The child sets up the container from
//!   inside and then executes the program. `execve` releases the memory that the set-up needed.
//! - Every mount is made detached and then attached to a file descriptor that was resolved below
//!   the container's root (`RESOLVE_IN_ROOT`, no magic links). A symbolic link in the image, or a
//!   file that is renamed meanwhile, cannot lead a mount to the host.
//! - Nothing reads the host's mount table, so a start takes the same time on a host with a thousand
//!   containers.
//! - A specification that asks for something unsupported is refused: see
//!   [`child::refuse_unsupported`].
//! - The library libcontainer is not used. It reads the host's mount table about thirty times for
//!   each container, which dominates a start once a few hundred containers run, and its seccomp
//!   support drops rules.
//! - One conformance suite, `engine/runtime/tests/runtime`, runs on this runtime and on runc. Its
//!   module `attack` begins with a table of CVEs and their tests. The attacks on a whole engine are
//!   in `engine/tests/container/attack.rs`.

mod cgroups;
mod child;
mod dev;
mod options;
mod rootfs;
mod stage;
mod watch;

use std::io::Write;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use oci_spec::runtime::{LinuxNamespace, LinuxNamespaceType};
use shoal_engine_sys::namespace;
use shoal_engine_sys::process::{Fork, SingleThread};

pub(super) use child::enter_cgroup;

use crate::bundle::SpecPart;
use crate::cancellation::Cancellation;
use crate::cgroup::{Cgroup, OomKills};
use crate::creator::{self, Message, Messages, pipe};
use crate::hooks::{HostHooks, LastHook};
use crate::launch::read_report;
use crate::runtime::{ChildStreams, Created, Runtime, wrong_state};
use crate::shim::config::ShimConfig;
use crate::shim::protocol::{CreateTimings, FailureKind, RuntimeFailure};

/// A container of the built-in runtime.
#[derive(Debug)]
pub(crate) struct Builtin {
    dir: PathBuf,
    config: ShimConfig,
    /// Pipe on which the container's first process reports why it could not execute the program.
    report: Option<OwnedFd>,
    /// Pipe on which the container's first process waits. A byte lets the process continue; closing
    /// the pipe ends the process.
    resume: Option<OwnedFd>,
    /// Process id of the container's first process, as seen on the host.
    pid: u32,
    hooks: HostHooks,
}

impl Builtin {
    pub(crate) fn new(dir: &Path, config: &ShimConfig) -> Self {
        Self {
            dir: dir.to_owned(),
            config: config.clone(),
            report: None,
            resume: None,
            pid: 0,
            hooks: HostHooks::default(),
        }
    }

    fn cgroup(&self) -> Result<Cgroup, RuntimeFailure> {
        Cgroup::open(&self.config.cgroup).map_err(|error| cannot("use cgroups", &error))
    }
}

impl Runtime for Builtin {
    fn create(
        &mut self,
        streams: ChildStreams,
        cancellation: Option<Cancellation<'_>>,
    ) -> Result<Created, RuntimeFailure> {
        let spec = SpecPart::read(&self.dir)?;
        self.hooks = HostHooks::new(spec.hooks, spec.annotations, &self.config.id, &self.dir);
        let namespaces = Namespaces::plan(&spec.linux.namespaces)?;

        let (messages, messages_end) = pipe()?;
        let (report, report_end) = pipe()?;
        let (resume_end, resume) = pipe()?;

        // If the container is in a user namespace, the forked child forks the container's first
        // process and sends its id on a separate pipe: see `child::enter_user_namespace`.
        let has_second_child = namespaces.user.is_some();
        let mut new_namespaces = namespaces.new;
        let mut second_pid = None;
        let mut second_pid_end = None;
        if has_second_child {
            new_namespaces = LinuxNamespaceType::Mount as u32;
            let (read, write) = pipe()?;
            second_pid = Some(read);
            second_pid_end = Some(write);
        } else if let Some(path) = &namespaces.joined_pid {
            // Join the PID namespace before the fork, because joining affects only processes that
            // are forked afterwards.
            namespace::enter(path, LinuxNamespaceType::Pid as u32)
                .map_err(|error| cannot(&format!("join the PID namespace {path:?}"), &error))?;
        }

        let forked_at = watch::now();
        let forked = SingleThread::prove().and_then(|single| single.fork_into(new_namespaces));
        let Fork::Parent(child) =
            forked.map_err(|error| cannot("make the container's namespaces", &error))?
        else {
            drop((messages, report, resume, second_pid));
            let pipes = child::Pipes {
                messages: messages_end,
                report: report_end,
                resume: resume_end,
                second_pid: second_pid_end,
            };
            child::run(
                &self.dir,
                &self.config,
                &namespaces,
                streams,
                pipes,
                forked_at,
            );
        };
        drop((
            messages_end,
            report_end,
            resume_end,
            second_pid_end,
            streams,
        ));

        let mut first_process = FirstProcess {
            forked_child: child,
            pid: child,
            second_pid: second_pid.map(Messages::new),
            messages: Messages::new(messages),
        };
        let timings = first_process.wait_until_created(&self.hooks, &resume, cancellation)?;

        self.pid = first_process.pid()?;
        self.report = Some(report);
        self.resume = Some(resume);
        Ok(Created {
            pid: Some(self.pid),
            timings,
        })
    }

    fn start(
        &mut self,
        cancellation: Option<Cancellation<'_>>,
    ) -> Result<Option<u32>, RuntimeFailure> {
        let already_started = || wrong_state("already started");
        let report = self.report.take().ok_or_else(already_started)?;
        let resume = self.resume.take().ok_or_else(already_started)?;

        // Ignore errors. Writing fails if the container's first process has died, and then the
        // report or the exit status of that process gives the reason.
        let _ = std::fs::File::from(resume).write_all(b"!");

        // Only hooks can delay the start. Without hooks, the program starts at once and a
        // cancellation would come too late, so do not wait for one.
        let cancellation = cancellation.filter(|_| self.hooks.runs_at_start());
        let started = read_report(report, cancellation)
            .and_then(|()| self.hooks.poststart(self.pid, cancellation));
        if started.is_err() {
            // As in runc, a failed hook kills the container.
            self.signal_all(rustix::process::Signal::KILL.as_raw())?;
        }
        started.map(|()| None)
    }

    fn pause(&mut self) -> Result<(), RuntimeFailure> {
        self.cgroup()?
            .freeze()
            .map_err(|error| cannot("freeze the container", &error))
    }

    fn resume(&mut self) -> Result<(), RuntimeFailure> {
        self.cgroup()?
            .thaw()
            .map_err(|error| cannot("thaw the container", &error))
    }

    fn is_paused(&self) -> bool {
        self.cgroup()
            .is_ok_and(|cgroup| cgroup.is_frozen().unwrap_or(false))
    }

    fn signal_all(&mut self, signal: i32) -> Result<(), RuntimeFailure> {
        self.cgroup()?.signal_all(signal);
        Ok(())
    }

    fn oom_kills(&self) -> OomKills {
        self.cgroup()
            .map_or(OomKills::default(), |cgroup| cgroup.oom_kills())
    }

    fn delete(&mut self) -> Result<(), RuntimeFailure> {
        self.report = None;
        self.resume = None;
        let cgroup = self.cgroup()?;
        cgroup.signal_all(rustix::process::Signal::KILL.as_raw());
        // A frozen process dies only after it is thawed.
        if cgroup.is_frozen().unwrap_or(false) {
            let _ = cgroup.thaw();
        }
        cgroup
            .remove()
            .map_err(|error| cannot("remove the cgroup", &error))
    }

    fn next_last_hook(&mut self) -> Option<LastHook> {
        self.hooks.next_poststop()
    }
}

/// The namespaces of a container, grouped by how its first process enters them.
#[derive(Debug)]
struct Namespaces {
    /// `CLONE_NEW*` flags of the new namespaces that a fork can make. A new cgroup namespace is
    /// made later, when the process is in its cgroup. A new time namespace is also made later,
    /// because `clone` cannot make one.
    new: u32,
    new_cgroup: bool,
    new_time: bool,
    /// Path of the PID namespace to join.
    joined_pid: Option<PathBuf>,
    /// Path of the user namespace to join. It owns the new namespaces.
    user: Option<PathBuf>,
    /// Paths of the other namespaces to join.
    joined: Vec<(LinuxNamespaceType, PathBuf)>,
    /// Whether the container has a new UTS namespace, in which its host name is set.
    own_uts: bool,
}

impl Namespaces {
    fn plan(namespaces: &[LinuxNamespace]) -> Result<Self, RuntimeFailure> {
        use LinuxNamespaceType as Kind;
        let refuse = |text: &str| Err(RuntimeFailure::new(FailureKind::CannotApply, text));
        let mut plan = Self {
            new: 0,
            new_cgroup: false,
            new_time: false,
            joined_pid: None,
            user: None,
            joined: Vec::new(),
            own_uts: false,
        };
        for namespace in namespaces {
            let kind = namespace.typ();
            match (kind, namespace.path()) {
                (Kind::User, Some(path)) => plan.user = Some(path.clone()),
                (Kind::User, None) => {
                    return refuse(
                        "the built-in runtime cannot make a user namespace; \
                         give the path of an existing one",
                    );
                }
                (Kind::Time, None) => plan.new_time = true,
                (Kind::Mount, Some(_)) => {
                    return refuse("a container needs a mount namespace of its own");
                }
                (Kind::Cgroup, None) => plan.new_cgroup = true,
                (kind, None) => plan.new |= kind as u32,
                (Kind::Pid, Some(path)) => plan.joined_pid = Some(path.clone()),
                (kind, Some(path)) => plan.joined.push((kind, path.clone())),
            }
        }
        if plan.new & Kind::Mount as u32 == 0 {
            return refuse("a container needs a mount namespace of its own");
        }
        plan.own_uts = plan.new & Kind::Uts as u32 != 0;
        Ok(plan)
    }
}

/// The container's first process while it sets up the container.
struct FirstProcess {
    /// Process id of the forked child.
    forked_child: u32,
    /// Process id of the container's first process. If the container is in a user namespace, the
    /// forked child forks the first process. Until the id of the first process is known, this field
    /// equals `forked_child`.
    pid: u32,
    /// Pipe on which the forked child sends the id of the container's first process. `None` if the
    /// forked child itself is the first process.
    second_pid: Option<Messages>,
    /// Pipe on which the first process reports its progress.
    messages: Messages,
}

impl FirstProcess {
    /// Waits until the first process has set up the container, and runs the hooks when the process
    /// asks for them. Returns the duration of each step.
    ///
    /// After an error, the caller must close `resume`, because the closed pipe ends the first
    /// process.
    fn wait_until_created(
        &mut self,
        hooks: &HostHooks,
        resume: &OwnedFd,
        cancellation: Option<Cancellation<'_>>,
    ) -> Result<Option<CreateTimings>, RuntimeFailure> {
        loop {
            let message = self
                .messages
                .receive_unless_cancelled(cancellation)
                .inspect_err(|_| creator::kill(self.forked_child))?;
            match message {
                Ok(Message::RunHooks) => {
                    hooks.create_runtime(self.pid()?, cancellation)?;
                    rustix::io::write(resume, b"h").map_err(|error| {
                        cannot("resume the container's first process", &error.into())
                    })?;
                }
                Ok(Message::Created(_, timings)) => return Ok(timings),
                Ok(Message::Failed(failure)) => return Err(failure),
                Err(_) => {
                    return Err(RuntimeFailure::other(
                        "the container's first process died; see shim.log",
                    ));
                }
            }
        }
    }

    /// Returns the id of the container's first process. If the forked child had to fork that
    /// process, waits until the child has sent the id. Call this only after a message of the first
    /// process has arrived, because the forked child then sends the id without delay.
    fn pid(&mut self) -> Result<u32, RuntimeFailure> {
        if let Some(mut second_pid) = self.second_pid.take() {
            let Ok(Message::Created(pid, _)) = second_pid.receive() else {
                return Err(RuntimeFailure::other(
                    "the process that made the container's first process died",
                ));
            };
            self.pid = pid;
        }
        Ok(self.pid)
    }
}

fn cannot(what: &str, error: &std::io::Error) -> RuntimeFailure {
    RuntimeFailure::new(FailureKind::CannotApply, format!("cannot {what}: {error}"))
}
