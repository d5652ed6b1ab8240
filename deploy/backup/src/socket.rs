//! The worker's end of a gateway: the socket on which restic waits for a manager.
//!
//! ## Design notes
//! The manager keeps one request open, which the node answers with restic's next connection. So the node passes bytes
//! on, and restic needs no network.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;

use shoal_engine_sys::fs::{Directory, handle_path};
use shoal_proto::error::Failure;
use tempfile::TempDir;
use tokio::net::{UnixListener, UnixStream};
use tokio_util::sync::CancellationToken;

use crate::job::Job;
use crate::status::Status;

pub(crate) const NAME: &str = "socket";

pub(crate) struct Socket {
    /// Has nothing but the socket.
    pub(crate) folder: TempDir,
    /// Number of a cache that no other order uses now. Restic caches packs with the gateway's zeros, and loads a pack
    /// again only once in a run.
    pub(crate) cache: usize,
    pub(crate) status: Arc<Status>,
    ended: CancellationToken,
    listener: UnixListener,
}

impl Socket {
    pub(crate) fn bind(job: &Job, cache: usize) -> io::Result<Self> {
        let folder = tempfile::tempdir_in(&job.engine.options().exec_root)?;
        // The whole path may be too long for a socket.
        let handle = Directory::open(folder.path())?;
        Ok(Self {
            listener: UnixListener::bind(handle_path(handle.as_fd()).join(NAME))?,
            folder,
            cache,
            status: Arc::clone(&job.status),
            ended: job.cancel.clone(),
        })
    }

    pub(crate) async fn accept(&self) -> Result<UnixStream, Failure> {
        let accepted = self.ended.run_until_cancelled(self.listener.accept()).await;
        let accepted = accepted.ok_or_else(|| Failure::not_found("the order has ended"))?;
        Ok(accepted.map_err(|error| Failure::internal(&error))?.0)
    }
}
