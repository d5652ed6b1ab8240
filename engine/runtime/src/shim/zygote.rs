//! The zygote: a waiting process that new shims are forked from.
//!
//! A message on the zygote's socket consists of `run` or `exec`, a space, and the shim's directory.
//! Two file descriptors come with the message: the first connection of the new shim, and its
//! `shim.log`. The zygote sends no response; the new shim answers on its own connection.

use std::io::{self, IoSlice, IoSliceMut, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use parking_lot::Mutex;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType,
};
use shoal_engine_sys::memory;
use shoal_engine_sys::process::{self, Fork, SealedProgram, SingleThread};

use super::protocol::{Response, RuntimeFailure, message};

/// Maximum length of a message, which consists of a verb and a path.
const MAX_MESSAGE_BYTES: usize = 4096 + 16;

/// Bytes reserved on the zygote's command line, so that a forked shim can replace it with its own
/// longer title.
const TITLE_BYTES: usize = 400;

/// The daemon's handle on the zygote. Starts the zygote when it is needed, and again if it has
/// exited.
#[derive(Debug)]
pub(super) struct Zygote {
    pub(super) program: SealedProgram,
    running: Mutex<Option<Running>>,
}

#[derive(Debug)]
struct Running {
    child: Child,
    socket: OwnedFd,
}

impl Drop for Running {
    fn drop(&mut self) {
        // The zygote exits when its socket closes. The additional signal ensures that `wait`
        // returns at once.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Zygote {
    pub(super) fn new(program: SealedProgram) -> Self {
        Self {
            program,
            running: Mutex::new(None),
        }
    }

    /// Starts the zygote ahead of time, so that the first container does not wait for it.
    pub(super) fn warm_up(&self) -> io::Result<()> {
        let mut running = self.running.lock();
        if running.is_none() {
            *running = Some(self.start()?);
        }
        Ok(())
    }

    fn start(&self) -> io::Result<Running> {
        let flags = SocketFlags::CLOEXEC;
        let (ours, theirs) =
            rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
        let mut command = self.program.command();
        command
            .args(["shim", "zygote"])
            .arg("-".repeat(TITLE_BYTES));
        command
            .stdin(Stdio::from(theirs))
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let running = Running {
            child: command.spawn()?,
            socket: ours,
        };
        // Set the descriptor limit of the running zygote. This is early enough, because the zygote
        // forks no shim before the first message. Containers thus inherit the descriptor limit that
        // the daemon was started with.
        process::give_first_descriptor_limit(running.child.id())?;
        Ok(running)
    }

    /// Forks a shim that serves the connection `control`.
    pub(super) fn launch(
        &self,
        verb: &str,
        dir: &Path,
        control: OwnedFd,
        log: OwnedFd,
    ) -> io::Result<()> {
        let mut text = format!("{verb} ").into_bytes();
        text.extend_from_slice(dir.as_os_str().as_bytes());
        if text.len() > MAX_MESSAGE_BYTES {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "the path of the shim's directory is too long",
            ));
        }
        let mut running = self.running.lock();
        if let Some(zygote) = running.as_ref() {
            match send(&zygote.socket, &text, &control, &log) {
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset
                    ) => {}
                other => return other,
            }
        }
        let zygote = running.insert(self.start()?);
        send(&zygote.socket, &text, &control, &log)
    }
}

fn send(socket: &OwnedFd, text: &[u8], control: &OwnedFd, log: &OwnedFd) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    let descriptors = [control.as_fd(), log.as_fd()];
    ancillary.push(SendAncillaryMessage::ScmRights(&descriptors));
    rustix::net::sendmsg(
        socket,
        &[IoSlice::new(text)],
        &mut ancillary,
        SendFlags::NOSIGNAL,
    )?;
    Ok(())
}

/// Arguments of a new shim process.
pub(super) struct ShimLaunch {
    pub(super) is_exec: bool,
    pub(super) dir: PathBuf,
    pub(super) control: OwnedFd,
}

/// Runs the zygote. Returns `Some` in each forked shim, and `None` in the zygote itself once the
/// daemon has exited.
pub(super) fn run(socket: OwnedFd) -> io::Result<Option<ShimLaunch>> {
    rustix::thread::set_name(c"shoal-zygote")?;
    process::ignore_children(true);
    // The title only helps people who read `ps`.
    let _ = process::set_title(&[b"shoal", b"shim", b"zygote"]);
    let single = SingleThread::prove()?;
    // The shims inherit the result, and report a failure themselves.
    let _ = crate::cgroup::tree::Layout::detect();
    // Release the memory pages of the program. This does not slow down the forked shims, because a
    // fork does not copy the mappings of these pages.
    let _ = memory::release_program();
    loop {
        let Some((launch, log)) = receive(&socket)? else {
            return Ok(None);
        };
        match single.fork() {
            Ok(Fork::Parent(_)) => {}
            Ok(Fork::Child) => {
                drop(socket);
                process::ignore_children(false);
                rustix::stdio::dup2_stderr(&log)?;
                return Ok(Some(launch));
            }
            Err(error) => {
                let failure = RuntimeFailure::other(format!("cannot fork a shim: {error}"));
                let mut control = UnixStream::from(launch.control);
                // Ignore a write error: it means that the daemon has closed the connection and
                // expects no response.
                let _ = control.write_all(&message(&Response::Failed(failure)));
            }
        }
    }
}

fn receive(socket: &OwnedFd) -> io::Result<Option<(ShimLaunch, OwnedFd)>> {
    loop {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
        let mut ancillary = RecvAncillaryBuffer::new(&mut space);
        let mut text = [0_u8; MAX_MESSAGE_BYTES];
        let received = loop {
            let buffers = &mut [IoSliceMut::new(&mut text)];
            match rustix::net::recvmsg(socket, buffers, &mut ancillary, RecvFlags::CMSG_CLOEXEC) {
                Err(rustix::io::Errno::INTR) => {}
                other => break other?,
            }
        };
        if received.bytes == 0 {
            return Ok(None);
        }
        let mut descriptors = ancillary.drain().filter_map(|message| match message {
            RecvAncillaryMessage::ScmRights(descriptors) => Some(descriptors),
            _ => None,
        });
        let mut descriptors = descriptors.next().into_iter().flatten();
        let (Some(control), Some(log)) = (descriptors.next(), descriptors.next()) else {
            continue;
        };
        let text = &text[..received.bytes];
        let (is_exec, dir) = match text.strip_prefix(b"exec ") {
            Some(dir) => (true, dir),
            None => match text.strip_prefix(b"run ") {
                Some(dir) => (false, dir),
                None => continue,
            },
        };
        let dir = PathBuf::from(std::ffi::OsString::from_vec(dir.to_vec()));
        return Ok(Some((
            ShimLaunch {
                is_exec,
                dir,
                control,
            },
            log,
        )));
    }
}
