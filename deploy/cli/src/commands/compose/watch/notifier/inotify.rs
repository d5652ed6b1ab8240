//! Linux's events about the entries of folders.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use rustix::io::Errno;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::timeout;

/// Editors and git change files in several steps. A change is over after this time without an event.
const QUIET: Duration = Duration::from_millis(100);

/// A file that is written all the time delays the other changes by at most this time.
const LONGEST_DELAY: Duration = Duration::from_secs(2);

pub(in crate::commands::compose::watch) struct Events(AsyncFd<OwnedFd>);

impl Events {
    #[expect(
        deprecated,
        reason = "the descriptor is owned and never replaced, so it stays valid"
    )]
    pub(super) fn new() -> io::Result<Self> {
        let descriptor = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        AsyncFd::new(descriptor).map(Self)
    }

    pub(super) fn add(&self, folder: &Path) -> anyhow::Result<()> {
        let flags = WatchFlags::MODIFY
            | WatchFlags::ATTRIB
            | WatchFlags::CREATE
            | WatchFlags::DELETE
            | WatchFlags::MOVE;
        match inotify::add_watch(self.0.get_ref(), folder, flags) {
            // The folder above reports when this one appears or becomes readable.
            Ok(_) | Err(Errno::NOENT | Errno::NOTDIR | Errno::ACCESS) => Ok(()),
            Err(Errno::NOSPC) => bail!(
                "cannot watch {}: ignore more folders, or raise fs.inotify.max_user_watches",
                folder.display()
            ),
            Err(error) => Err(error).with_context(|| format!("cannot watch {}", folder.display())),
        }
    }

    pub(super) async fn changed(&self) -> io::Result<()> {
        self.discard_events().await?;
        timeout(LONGEST_DELAY, self.quiet()).await.unwrap_or(Ok(()))
    }

    async fn quiet(&self) -> io::Result<()> {
        while let Ok(result) = timeout(QUIET, self.discard_events()).await {
            result?;
        }
        Ok(())
    }

    /// Waits for at least one event.
    async fn discard_events(&self) -> io::Result<usize> {
        let read = |descriptor: &OwnedFd| Ok(rustix::io::read(descriptor, &mut [0_u8; 8192])?);
        self.0.async_io(Interest::READABLE, read).await
    }
}
