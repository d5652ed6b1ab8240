//! The daemon's connection to one proxy process. All calls block.

use std::fs::File;
use std::io;
use std::net::TcpListener;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::sync::Notify;

use crate::limits;
use crate::process::THREADS_VARIABLE;
use crate::protocol::{Hello, Request, Response, Role, Standing, path_of, receive, send};

#[derive(Debug)]
pub(super) struct Link {
    pub(super) pid: Pid,
    stream: UnixStream,
    process: Arc<Process>,
}

#[derive(Debug)]
struct Process {
    pidfd: OwnedFd,
    /// Whether the end of the process would be a crash.
    is_needed: AtomicBool,
}

impl Link {
    #[expect(
        clippy::disallowed_methods,
        reason = "the child closes inherited descriptors itself, and this crate builds without the engine"
    )]
    pub(super) fn start(
        program: &File,
        folder: &Path,
        log: File,
        crashed: &Arc<Notify>,
    ) -> io::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        let threads = std::env::var_os(THREADS_VARIABLE).map(|count| (THREADS_VARIABLE, count));
        let child = Command::new(path_of(program))
            .arg0("shoal")
            .args(["proxy", "--dir"])
            .arg(std::path::absolute(folder)?)
            .env_clear()
            .envs(threads)
            .current_dir("/")
            .stdin(OwnedFd::from(theirs))
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()?;
        Self::new(ours, Pid::from_child(&child), Some(child), crashed)
    }

    pub(super) fn connect(socket: &Path, crashed: &Arc<Notify>) -> io::Result<Self> {
        let stream = UnixStream::connect(socket)?;
        let pid = rustix::net::sockopt::socket_peercred(&stream)?.pid;
        Self::new(stream, pid, None, crashed)
    }

    fn new(
        stream: UnixStream,
        pid: Pid,
        child: Option<Child>,
        crashed: &Arc<Notify>,
    ) -> io::Result<Self> {
        stream.set_read_timeout(Some(limits::CONTROL))?;
        stream.set_write_timeout(Some(limits::CONTROL))?;
        let process = Arc::new(Process {
            pidfd: pidfd_open(pid, PidfdFlags::empty())?,
            is_needed: AtomicBool::new(false),
        });

        let watched = Arc::clone(&process);
        let crashed = Arc::clone(crashed);
        let watcher = std::thread::Builder::new().name("proxy-watch".into());
        watcher.spawn(move || watched.watch(child, &crashed))?;
        Ok(Self {
            pid,
            stream,
            process,
        })
    }

    pub(super) fn set_needed(&self, is_needed: bool) {
        self.process.is_needed.store(is_needed, SeqCst);
    }

    pub(super) fn has_ended(&self) -> bool {
        self.process.ends_within(Some(Duration::ZERO))
    }

    /// Waits a little for the end of the process.
    pub(super) fn await_end(&self, limit: Duration) {
        self.process.ends_within(Some(limit));
    }

    /// Kills the process, and waits until its sockets are closed.
    pub(super) fn kill(&self) {
        // An error means that the process has ended already.
        let _ = pidfd_send_signal(&self.process.pidfd, Signal::KILL);
        self.await_end(limits::CONTROL);
    }

    /// After an error the connection is out of step, and the link must not be used again.
    pub(super) fn ask(
        &self,
        request: &Request,
        attached: &[BorrowedFd<'_>],
    ) -> io::Result<(Response, Vec<OwnedFd>)> {
        send(&self.stream, request, attached)?;
        receive(&self.stream)
    }

    pub(super) fn hello(&self) -> io::Result<(Hello, Vec<(Role, TcpListener)>)> {
        let (Response::Hello(hello), sockets) = self.ask(&Request::Hello, &[])? else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        let roles = hello.listeners.iter().copied();
        let listeners = roles
            .zip(sockets.into_iter().map(TcpListener::from))
            .collect();
        Ok((hello, listeners))
    }

    /// Returns the time that balancers need to notice a failing readiness check.
    pub(super) fn tell(&self, standing: Standing) -> io::Result<Duration> {
        match self.ask(&Request::Standing(standing), &[])?.0 {
            Response::Notice(notice) => Ok(notice),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    /// Returns a message for each part of the change that the process cannot use.
    pub(super) fn change(
        &self,
        request: &Request,
        attached: &[BorrowedFd<'_>],
    ) -> io::Result<Vec<String>> {
        match self.ask(request, attached)?.0 {
            Response::Done(refusals) => Ok(refusals),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }
}

impl Process {
    /// `child` is `None` if an earlier daemon has started the process.
    fn watch(&self, child: Option<Child>, crashed: &Notify) {
        self.ends_within(None);
        if let Some(mut child) = child {
            // This only removes the zombie. The process's log tells the cause of its end.
            let _ = child.wait();
        }
        if self.is_needed.load(SeqCst) {
            crashed.notify_one();
        }
    }

    fn ends_within(&self, limit: Option<Duration>) -> bool {
        let limit = limit.and_then(|limit| Timespec::try_from(limit).ok());
        let mut ended = [PollFd::new(&self.pidfd, PollFlags::IN)];
        rustix::io::retry_on_intr(|| poll(&mut ended, limit.as_ref())) == Ok(1)
    }
}
