//! A process that freezes containers for a moment, and thaws them whatever becomes of the daemon.
//!
//! ## Design notes
//! The containers' own shims could do this, but those of an older release run on after an upgrade. The process thaws at
//! its limit, and when the daemon closes their socket or dies.

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::time::Duration;

use shoal_engine_sys::fs::ignore_missing;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;

use super::client::ShimProgram;
use crate::cgroup::Cgroup;

pub(super) const VERB: &str = "freeze";
/// The process sends this byte once all cgroups are frozen, or else the text of its error.
const FROZEN: u8 = 0;
/// The process sends this byte if the daemon's request to thaw has come before the limit.
const IN_TIME: u8 = 1;

/// Thaws when it is dropped.
#[derive(Debug)]
pub struct Freezer {
    socket: tokio::net::UnixStream,
    cgroups: Vec<String>,
}

impl Freezer {
    /// Returns once all processes in the cgroups are frozen. The limit counts from the first one.
    pub async fn freeze(
        program: &ShimProgram,
        cgroups: Vec<String>,
        limit: Duration,
    ) -> io::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        let mut command = program.0.program.command();
        command
            .args(["shim", VERB, &limit.as_millis().to_string()])
            .args(&cgroups)
            .stdin(Stdio::from(OwnedFd::from(theirs)))
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let mut child = command.spawn()?;
        drop(command);
        tokio::task::spawn_blocking(move || child.wait());

        ours.set_nonblocking(true)?;
        let mut socket = tokio::net::UnixStream::from_std(ours)?;
        let first = socket.read_u8().await?;
        if first != FROZEN {
            let mut text = vec![first];
            socket.read_to_end(&mut text).await?;
            return Err(io::Error::other(String::from_utf8_lossy(&text)));
        }
        Ok(Self { socket, cgroups })
    }

    /// Waits until the process has thawed by itself. The caller may drop the future.
    pub async fn expired(&mut self) {
        drop(self.socket.read_u8().await);
    }

    /// Returns whether the cgroups have stayed frozen until now.
    pub async fn thaw(mut self) -> io::Result<bool> {
        drop(self.socket.shutdown().await);
        if self
            .socket
            .read_u8()
            .await
            .is_ok_and(|answer| answer == IN_TIME)
        {
            return Ok(true);
        }

        // The process may also have been killed.
        tokio::task::spawn_blocking(move || thaw_all(&self.cgroups)).await??;
        Ok(false)
    }
}

/// A container may have ended meanwhile.
fn thaw_all(paths: &[String]) -> io::Result<()> {
    let thaw = |path: &String| ignore_missing(Cgroup::open(path).and_then(|cgroup| cgroup.thaw()));
    Vec::from_iter(paths.iter().map(thaw)).into_iter().collect()
}

/// `args` are the limit in milliseconds, and the cgroups. Standard input is the socket to the daemon.
pub(super) fn main(args: &[OsString]) -> i32 {
    let words = Vec::from_iter(args.iter().map(|word| word.to_string_lossy().into_owned()));
    let limit = words.first().and_then(|word| word.parse().ok());
    let (Some(limit_ms), Ok(socket)) = (limit, io::stdin().as_fd().try_clone_to_owned()) else {
        return 2;
    };
    // A signal to the daemon's process group must not leave the containers frozen.
    let _ = rustix::process::setsid();

    let mut socket = UnixStream::from(socket);
    let held = hold(&mut socket, &words[1..], Duration::from_millis(limit_ms));
    let thawed = thaw_all(&words[1..]);
    let sent = match (held, thawed) {
        (Ok(true), Ok(())) => socket.write_all(&[IN_TIME]),
        (Err(error), _) => socket.write_all(error.to_string().as_bytes()),
        (Ok(_), _) => return 1,
    };
    i32::from(sent.is_err())
}

/// Returns whether the daemon has asked to thaw in time.
fn hold(socket: &mut UnixStream, paths: &[String], limit: Duration) -> io::Result<bool> {
    let begin = Instant::now();
    for path in paths {
        Cgroup::open(path)?.freeze()?;
    }
    socket.write_all(&[FROZEN])?;

    let rest = limit.saturating_sub(begin.elapsed());
    Ok(!rest.is_zero()
        && socket.set_read_timeout(Some(rest)).is_ok()
        && socket.read(&mut [0]).is_ok())
}
