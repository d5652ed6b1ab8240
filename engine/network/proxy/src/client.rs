//! The daemon's side of the proxy.

mod link;
mod ports;
mod supervisor;

use std::fs::Metadata;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::network::requests::NodeCounts;
use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, sleep, sleep_until};

use self::supervisor::{Error, Supervisor};
use crate::limits;
use crate::table::{Keys, Wanted};

#[derive(Debug, Clone)]
pub struct Options {
    /// Started as `<program> proxy --dir <folder>`. A process from another file is replaced.
    pub program: PathBuf,
    /// For the control sockets and `proxy.pid`. Created when the first process starts.
    pub folder: PathBuf,
    /// For `access.log`, `access.log.1` and the process's own `proxy.log`.
    pub log_folder: PathBuf,
}

/// The proxy of a node. Its process keeps running when this is dropped.
#[derive(Debug)]
pub struct Proxy {
    supervisor: Arc<Mutex<Supervisor>>,
    crashed: Arc<Notify>,
    /// The earliest time for the next report of a crash.
    next_report: parking_lot::Mutex<Instant>,
}

impl Proxy {
    /// Starts nothing.
    pub fn new(options: Options) -> Self {
        let crashed = Arc::new(Notify::new());
        Self {
            supervisor: Arc::new(Mutex::new(Supervisor::new(options, Arc::clone(&crashed)))),
            crashed,
            next_report: Instant::now().into(),
        }
    }

    /// Adopts, starts or replaces the process, and sends it the parts that have changed.
    ///
    /// A port that is taken and a certificate that is unusable fail each call with a message that
    /// names them, but everything else takes effect.
    pub async fn apply(&self, wanted: &Wanted) -> Result<(), Failure> {
        let wanted = wanted.clone();
        self.run(|supervisor| supervisor.apply(wanted)).await
    }

    /// Fails the readiness check from now on, while requests are still served. Returns when the
    /// balancers have had time to notice, at the latest after [`limits::SHUTDOWN_NOTICE`].
    pub async fn announce_shutdown(&self) {
        match self.run(Supervisor::announce_shutdown).await {
            Ok(notice) if notice.is_zero() => {}
            Ok(notice) => {
                tracing::info!(?notice, "waiting for load balancers to notice the shutdown");
                sleep(notice).await;
            }
            Err(failure) => tracing::warn!(%failure, "cannot tell load balancers of the shutdown"),
        }
    }

    /// Closes all listeners, also those of a process that an earlier daemon has left. Open requests
    /// finish afterwards. After [`Self::announce_shutdown`], this waits for them, for at most
    /// [`limits::SHUTDOWN_REQUESTS`].
    pub async fn stop(&self) -> Result<(), Failure> {
        self.run(Supervisor::stop).await
    }

    /// Returns when the process has died, so that `apply` can start another. Safe to cancel.
    pub async fn ended(&self) {
        let earliest = *self.next_report.lock();
        sleep_until(earliest).await;
        self.crashed.notified().await;
        *self.next_report.lock() = Instant::now() + limits::RESTART;
    }

    /// Returns the default value if no process of this program runs.
    pub async fn counts(&self) -> Result<NodeCounts, Failure> {
        self.run(Supervisor::counts).await
    }

    /// Returns the default value if no process serves.
    pub async fn keys(&self) -> Result<Keys, Failure> {
        self.run(Supervisor::keys).await
    }

    /// Returns the hop's listener of the last `apply`, or that of an earlier daemon's process, which
    /// keeps the address bound.
    pub async fn hop_listener(&self) -> Option<Arc<TcpListener>> {
        self.run(|supervisor| Ok(supervisor.hop_listener()))
            .await
            .ok()?
    }

    /// The work keeps the lock until its end, so calls stay in order even if a caller gives up.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Supervisor) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Failure> {
        let mut supervisor = Arc::clone(&self.supervisor).lock_owned().await;
        match tokio::task::spawn_blocking(move || work(&mut supervisor)).await {
            Ok(result) => result.map_err(|error| Failure::unavailable(error.to_string())),
            Err(error) => Err(Failure::internal(&error)),
        }
    }
}

/// Identifies the file of a program, so that a daemon notices a process of another release.
pub(crate) fn program_id(file: &Metadata) -> String {
    let identity = (
        file.dev(),
        file.ino(),
        file.mtime(),
        file.mtime_nsec(),
        file.len(),
    );
    format!("{identity:?}")
}
