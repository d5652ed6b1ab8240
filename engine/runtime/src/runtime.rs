//! The trait that all runtimes implement, and the choice of the runtime for a container or an exec.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use crate::binary::{Binary, BinaryExec};
use crate::builtin::Builtin;
use crate::cancellation::Cancellation;
use crate::cgroup::OomKills;
use crate::exec::BuiltinExec;
use crate::hooks::LastHook;
use crate::restored::Restored;
use crate::shim::config::{ExecConfig, RuntimeKind, ShimConfig};
use crate::shim::protocol::{CreateTimings, FailureKind, RuntimeFailure};

/// Creates, starts and deletes one container or one exec.
///
/// An exec has a single process and shares the cgroup of its container. Methods that act on the
/// whole container have a default implementation for execs, which does nothing or returns an error.
///
/// The shim calls `create`, then `start`. When the process has exited, the shim calls `delete`, and
/// then `next_last_hook` until it returns `None`. After a failed `create`, `delete` removes
/// everything that was made. All methods run on the shim's only thread.
pub(crate) trait Runtime: std::fmt::Debug {
    /// Prepares the container or exec, but does not execute its program. Returns an error if the
    /// request is cancelled.
    fn create(
        &mut self,
        streams: ChildStreams,
        cancellation: Option<Cancellation<'_>>,
    ) -> Result<Created, RuntimeFailure>;

    /// Runs the program and returns when the kernel has executed it. Returns the process id if
    /// `create` returned none. Returns an error if the request is cancelled while a hook runs.
    fn start(
        &mut self,
        cancellation: Option<Cancellation<'_>>,
    ) -> Result<Option<u32>, RuntimeFailure>;

    /// Releases resources that only `start` would need. The shim calls this when the process will
    /// not be started.
    fn abandon(&mut self) {}

    /// Freezes every process of the container.
    fn pause(&mut self) -> Result<(), RuntimeFailure> {
        Err(wrong_state("an exec cannot be paused"))
    }

    /// Thaws every process of the container.
    fn resume(&mut self) -> Result<(), RuntimeFailure> {
        Err(wrong_state("an exec cannot be paused"))
    }

    fn is_paused(&self) -> bool {
        false
    }

    /// Sends a signal to every process of the container.
    fn signal_all(&mut self, _signal: i32) -> Result<(), RuntimeFailure> {
        Err(wrong_state("only SIGKILL reaches all processes of an exec"))
    }

    /// Returns the processes of the container that the kernel has killed for lack of memory.
    fn oom_kills(&self) -> OomKills {
        OomKills::default()
    }

    /// Kills the remaining processes of the container and removes its cgroup.
    fn delete(&mut self) -> Result<(), RuntimeFailure> {
        Ok(())
    }

    /// Starts the next command that runs after the container is deleted, such as a `poststop` hook.
    /// Returns `None` when all have been started.
    fn next_last_hook(&mut self) -> Option<LastHook> {
        None
    }
}

/// Standard streams for a new process.
#[derive(Debug)]
pub(crate) enum ChildStreams {
    Pipes {
        stdin: OwnedFd,
        stdout: OwnedFd,
        stderr: OwnedFd,
    },
    /// A terminal that the runtime allocates in the container. The runtime sends the master side to
    /// the shim.
    Terminal {
        /// Path of the Unix socket on which the shim receives the master side.
        console_socket: PathBuf,
    },
}

/// Result of [`Runtime::create`].
#[derive(Debug)]
pub(crate) struct Created {
    /// Process id on the host. An exec and a restored container have no process before the start.
    pub(crate) pid: Option<u32>,
    /// Duration of each step, if the runtime measures it.
    pub(crate) timings: Option<CreateTimings>,
}

impl Created {
    /// Result of `create` for a runtime that creates the process only in `start`.
    pub(crate) const AT_START: Self = Self {
        pid: None,
        timings: None,
    };
}

/// Returns the error for a request that the current state of the container or exec does not allow.
pub(crate) fn wrong_state(message: &str) -> RuntimeFailure {
    RuntimeFailure::new(FailureKind::WrongState, message)
}

/// Returns the runtime of a container. `dir` is the shim's directory.
pub(crate) fn for_container(dir: &Path, config: &ShimConfig) -> Box<dyn Runtime> {
    match (&config.runtime, &config.restore) {
        (RuntimeKind::Builtin, None) => Box::new(Builtin::new(dir, config)),
        (RuntimeKind::Builtin, Some(restore)) => Box::new(Restored::new(dir, config, restore)),
        (RuntimeKind::Binary { path, args }, _) => Box::new(Binary::new(dir, config, path, args)),
    }
}

/// Returns the runtime of an exec, which is the runtime that created the container. `dir` is the
/// directory of the exec's shim.
pub(crate) fn for_exec(
    dir: &Path,
    config: &ExecConfig,
    container: &ShimConfig,
) -> Box<dyn Runtime> {
    match &container.runtime {
        RuntimeKind::Builtin => Box::new(BuiltinExec::new(config, container)),
        RuntimeKind::Binary { path, args } => {
            Box::new(BinaryExec::new(dir, config, container, path, args))
        }
    }
}
