//! Containers of the built-in runtime that start from a checkpoint.
//!
//! CRIU makes the processes, their namespaces and their mounts. The cgroup, the network namespace
//! and the root file system are made by Shoal as for any other container. CRIU exits when the
//! processes run, and the processes become children of the shim, which is a subreaper. From then on
//! the container behaves as if the built-in runtime had created it.

use std::convert::Infallible;
use std::ffi::CString;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use oci_spec::runtime::{LinuxNamespaceType, Spec};
use shoal_engine_sys::process::{self, Ended, Fork, SingleThread};
use shoal_engine_sys::{namespace, signal};

use crate::builtin::{Builtin, enter_cgroup};
use crate::bundle::{SpecPart, read_spec};
use crate::cancellation::{Cancellation, Waited, start_cancelled, wait_for};
use crate::cgroup::OomKills;
use crate::creator::{self, pipe};
use crate::criu::{self, ExternalResources};
use crate::hooks::LastHook;
use crate::launch::read_report;
use crate::rootfs;
use crate::runtime::{ChildStreams, Created, Runtime, wrong_state};
use crate::shim::config::{Restore, ShimConfig};
use crate::shim::protocol::{FailureKind, RuntimeFailure};

#[derive(Debug)]
pub(crate) struct Restored {
    dir: PathBuf,
    config: ShimConfig,
    restore: Restore,
    streams: Option<ChildStreams>,
    /// Runtime that manages the container after CRIU has restored its processes.
    runtime: Builtin,
}

impl Restored {
    pub(crate) fn new(dir: &Path, config: &ShimConfig, restore: &Restore) -> Self {
        Self {
            dir: dir.to_owned(),
            config: config.clone(),
            restore: restore.clone(),
            streams: None,
            runtime: Builtin::new(dir, config),
        }
    }

    /// Prepares the container's root file system, cgroup and network, and replaces this process by
    /// CRIU. Returns only on failure.
    fn become_criu(&self, streams: &[OwnedFd; 3]) -> Result<Infallible, RuntimeFailure> {
        let spec = read_spec(&self.dir)?;
        let root = spec
            .root()
            .as_ref()
            .ok_or_else(|| RuntimeFailure::other("the specification has no root"))?
            .path();
        let externals = ExternalResources::of(&self.dir, &self.config)
            .map_err(cannot("find the container's mounts"))?;
        let network = externals
            .network()
            .map(std::fs::File::open)
            .transpose()
            .map_err(cannot("open the network namespace"))?
            .map(OwnedFd::from);

        rootfs::mount(&SpecPart::read(&self.dir)?.linux, &self.config)
            .map_err(cannot("mount the root file system"))?;
        // Enter the container's cgroup before CRIU runs, because the restored processes inherit the
        // cgroup from CRIU.
        self.enter_cgroup(&spec)?;

        let descriptors = streams.each_ref().map(AsRawFd::as_raw_fd);
        let paths = (root.as_path(), self.dir.as_path());
        let network_descriptor = network.as_ref().map(AsRawFd::as_raw_fd);
        let arguments = criu::restore_arguments(
            &self.restore,
            &externals,
            paths,
            descriptors,
            network_descriptor,
        );
        for descriptor in streams.iter().chain(&network) {
            // Clear the close-on-exec flag, so that CRIU inherits the file descriptor.
            rustix::io::fcntl_setfd(descriptor, rustix::io::FdFlags::empty())
                .map_err(|error| cannot("pass file descriptors to CRIU")(error.into()))?;
        }
        signal::reset();

        let program = c_string(self.restore.criu.as_os_str().as_bytes().to_vec())?;
        let mut words = vec![program.clone()];
        for argument in arguments {
            words.push(c_string(argument.into_vec())?);
        }
        let mut path = b"PATH=".to_vec();
        path.extend(criu::search_path(&self.restore.criu).into_vec());
        let error = process::execute(&program, &words, &[c_string(path)?]);
        Err(cannot("run CRIU")(error))
    }

    fn enter_cgroup(&self, spec: &Spec) -> Result<(), RuntimeFailure> {
        let linux = spec
            .linux()
            .as_ref()
            .ok_or_else(|| RuntimeFailure::other("the specification is not for Linux"))?;
        enter_cgroup(&self.config, linux)?;

        let has_new_cgroup_namespace = linux.namespaces().iter().flatten().any(|namespace| {
            namespace.typ() == LinuxNamespaceType::Cgroup && namespace.path().is_none()
        });
        if has_new_cgroup_namespace {
            namespace::new_cgroup_namespace().map_err(cannot("make a cgroup namespace"))?;
        }
        Ok(())
    }
}

impl Runtime for Restored {
    /// Only stores the standard streams. A process runs as soon as CRIU has restored it, so CRIU is
    /// called by `start` and not here.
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
        cancellation: Option<Cancellation<'_>>,
    ) -> Result<Option<u32>, RuntimeFailure> {
        let Some(ChildStreams::Pipes {
            stdin,
            stdout,
            stderr,
        }) = self.streams.take()
        else {
            return Err(wrong_state("no streams to restore"));
        };
        let streams = [stdin, stdout, stderr];

        let (report, report_end) = pipe()?;
        let forked = SingleThread::prove().and_then(|single| single.fork());
        let Fork::Parent(criu) = forked.map_err(cannot("fork"))? else {
            let Err(failure) = self.become_criu(&streams);
            let bytes = serde_json::to_vec(&failure).unwrap_or_default();
            // The pipe is the only way to report an error. If writing to it fails, nothing is left
            // to do.
            let _ = io::Write::write_all(&mut std::fs::File::from(report_end), &bytes);
            process::exit_now(1);
        };
        drop((streams, report_end));
        read_report(report, None)?;

        let handle = namespace::open_process(criu).map_err(cannot("watch CRIU"))?;
        let waited = wait_for(handle.as_fd(), cancellation, None);
        if waited.map_err(cannot("wait for CRIU"))? == Waited::Cancelled {
            // Kill the processes that CRIU has restored so far. Each is in the container's cgroup
            // or in CRIU's process group.
            creator::kill(criu);
            self.signal_all(rustix::process::Signal::KILL.as_raw())?;
            return Err(start_cancelled());
        }

        match process::wait_for(criu).map_err(cannot("wait for CRIU"))? {
            Ended::Code(0) => criu::restored(&self.dir)
                .map(Some)
                .map_err(cannot("find the restored process")),
            ended => {
                let error = criu::told(&criu::restore_log(&self.dir));
                Err(RuntimeFailure::other(
                    error.unwrap_or_else(|| format!("CRIU ended with {ended:?}")),
                ))
            }
        }
    }

    fn abandon(&mut self) {
        self.streams = None;
    }

    fn pause(&mut self) -> Result<(), RuntimeFailure> {
        self.runtime.pause()
    }

    fn resume(&mut self) -> Result<(), RuntimeFailure> {
        self.runtime.resume()
    }

    fn is_paused(&self) -> bool {
        self.runtime.is_paused()
    }

    fn signal_all(&mut self, signal: i32) -> Result<(), RuntimeFailure> {
        self.runtime.signal_all(signal)
    }

    fn oom_kills(&self) -> OomKills {
        self.runtime.oom_kills()
    }

    fn delete(&mut self) -> Result<(), RuntimeFailure> {
        self.runtime.delete()
    }

    fn next_last_hook(&mut self) -> Option<LastHook> {
        self.runtime.next_last_hook()
    }
}

fn c_string(text: Vec<u8>) -> Result<CString, RuntimeFailure> {
    CString::new(text).map_err(|_| RuntimeFailure::other("a path contains a null byte"))
}

fn cannot(what: &'static str) -> impl Fn(io::Error) -> RuntimeFailure {
    move |error| RuntimeFailure::new(FailureKind::CannotApply, format!("cannot {what}: {error}"))
}
