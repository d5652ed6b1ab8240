//! Carries the warnings of shims that an operator must see, such as lost log lines, to the daemon's log.
//!
//! The daemon reads a named pipe in its exec root. A shim never waits for it: while the daemon is away, a
//! warning is only in `shim.log`.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use rustix::fs::{CWD, Mode, OFlags};
use shoal_kit::clock::{Clock, SystemClock};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::net::unix::pipe;

const PIPE_FILE: &str = "warnings";

/// Path of the pipe, and the name of this shim's folder, which is the id of its container.
static SENDER: OnceLock<(PathBuf, String)> = OnceLock::new();

/// Prepares the warnings of the shim in the folder `<exec root>/shim/<id>`.
pub(super) fn prepare(folder: &Path) {
    if let (Some(root), Some(id)) = (folder.ancestors().nth(2), folder.file_name()) {
        SENDER.get_or_init(|| (root.join(PIPE_FILE), id.to_string_lossy().into_owned()));
    }
}

/// Writes a line to `shim.log`. Ignores write errors, for example on a full disk.
pub(crate) fn say(text: &str) {
    let _ = writeln!(io::stderr(), "{} {text}", SystemClock.now());
}

/// Writes a line to `shim.log` and to the daemon's log.
pub(crate) fn warn(text: &str) {
    say(text);
    let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    if let Some((path, id)) = SENDER.get()
        && let Ok(pipe) = rustix::fs::open(path, flags, Mode::empty())
    {
        let _ = rustix::io::write(pipe, format!("{id} {text}\n").as_bytes());
    }
}

/// The daemon's end of the pipe. The pipe is removed when this value is dropped.
#[derive(Debug)]
pub struct Warnings {
    path: PathBuf,
    lines: Lines<BufReader<pipe::Receiver>>,
}

impl Warnings {
    /// Creates the pipe.
    ///
    /// # Errors
    /// Fails if the exec root cannot be written.
    pub fn open(exec_root: &Path) -> io::Result<Self> {
        let path = exec_root.join(PIPE_FILE);
        // A daemon that was killed leaves its pipe behind.
        let _ = std::fs::remove_file(&path);
        rustix::fs::mkfifoat(CWD, &path, Mode::RUSR | Mode::WUSR)?;
        // Without a writer of its own, the pipe would end whenever a shim closes it.
        let pipe = pipe::OpenOptions::new()
            .read_write(true)
            .open_receiver(&path)?;
        let lines = BufReader::new(pipe).lines();
        Ok(Self { path, lines })
    }

    /// Copies the warnings to the log, until the pipe cannot be read.
    pub async fn log(mut self) {
        while let Ok(Some(line)) = self.lines.next_line().await {
            let (container, text) = line.split_once(' ').unwrap_or(("", &line));
            tracing::warn!(container, "{text}");
        }
    }
}

impl Drop for Warnings {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}
