//! The node's database of advisories, for asynchronous callers. A node without advisories has no such file.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use parking_lot::Mutex;
use shoal_advisory::{Database, Ecosystem, Error, Freshness, Origin, Snapshot, Software};
use shoal_api_types::{AdvisoryChange, ScanReport, check_advisory_import_size};
use shoal_kit::clock::{Clock, SystemClock};
use shoal_kit::{blocking, folder_format};
use shoal_proto::error::{ErrorKind, Failure, chain};
use tokio::io::{AsyncSeekExt, AsyncWriteExt};
use tokio::sync::{Semaphore, watch};

use super::internal;
use super::recent::RecentReports;

const FORMAT: u32 = 1;
const FILE: &str = "records.redb";
/// Number of scans at the same time. Many workers may ask at once.
const SCANS: usize = 4;
/// Longest silence of the sender of a file.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdvisoryOptions {
    /// The URL in front of `/ECOSYSTEM/all.zip`.
    pub source: String,
    /// The ecosystems to download, unless a user names others.
    pub ecosystems: Vec<Ecosystem>,
    /// `None` if only users start downloads.
    pub update_every: Option<Duration>,
    pub max_age: Duration,
}

#[derive(Debug)]
pub struct AdvisoryStore {
    pub(super) options: AdvisoryOptions,
    pub(super) folder: PathBuf,
    /// `None` before the first use, and after a failure of the disk, from which only a new handle recovers.
    database: Mutex<Option<Arc<Database>>>,
    scans: Semaphore,
    recent: Mutex<RecentReports>,
    checksum: watch::Sender<u64>,
    /// The checksum, but 0 if there are only tombstones.
    changes: watch::Sender<u64>,
}

impl AdvisoryStore {
    pub fn new(data_root: &Path, options: AdvisoryOptions) -> Arc<Self> {
        Arc::new(Self {
            options,
            folder: data_root.join("advisories"),
            database: Mutex::default(),
            scans: Semaphore::new(SCANS),
            recent: Mutex::default(),
            checksum: watch::Sender::new(0),
            changes: watch::Sender::new(0),
        })
    }

    pub(super) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    pub(super) fn checksum(&self) -> watch::Receiver<u64> {
        self.checksum.subscribe()
    }

    pub(super) fn freshness(&self) -> Freshness {
        Freshness {
            now: SystemClock.now(),
            max_age: self.options.max_age,
        }
    }

    pub(super) async fn report(
        self: &Arc<Self>,
        software: Arc<Software>,
    ) -> Result<ScanReport, Failure> {
        let _turn = self.scans.acquire().await;
        let checksum = *self.checksum.borrow();
        if let Some(report) = self.recent.lock().find(checksum, &software) {
            return Ok(report);
        }

        let freshness = self.freshness();
        let list = Arc::clone(&software);
        let report = self.read(move |data| shoal_advisory::scan(data, &list, freshness));
        let Some(report) = report.await? else {
            return Ok(shoal_advisory::without_advisories(&software));
        };

        self.recent.lock().add(checksum, software, report.clone());
        Ok(report)
    }

    pub(super) async fn import(
        self: &Arc<Self>,
        chunks: impl Stream<Item = Result<Bytes, Failure>>,
        origin: Origin,
    ) -> Result<AdvisoryChange, Failure> {
        let file = self.spool(chunks).await?;
        self.write(move |database| database.import(file, origin, SystemClock.now()))
            .await
    }

    /// Returns `None` if the node has no database.
    pub(super) async fn read<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Snapshot) -> Result<T, Error> + Send + 'static,
    ) -> Result<Option<T>, Failure> {
        let store = Arc::clone(self);
        let reading = blocking::run(move || {
            if !store.folder.join(FILE).try_exists().map_err(internal)? {
                return Ok(None);
            }
            store.with_database(|database| work(&database.snapshot()?).map(Some))
        });
        reading.await.map_err(internal)?
    }

    pub(super) async fn write(
        self: &Arc<Self>,
        work: impl FnOnce(&Database) -> Result<AdvisoryChange, Error> + Send + 'static,
    ) -> Result<AdvisoryChange, Failure> {
        let store = Arc::clone(self);
        let writing = blocking::run(move || {
            store.with_database(|database| {
                let change = work(database)?;
                let _in_order = store.database.lock();
                store.announce(database).map(|()| change)
            })
        });
        writing.await.map_err(internal)?
    }

    /// Writes a stream to a temporary file, so that a slow sender holds no transaction open.
    pub(super) async fn spool(
        &self,
        chunks: impl Stream<Item = Result<Bytes, Failure>>,
    ) -> Result<File, Failure> {
        let silent = |_| Failure::unavailable("the transfer has stalled");
        let failed = |error: std::io::Error| self.failure(&error);
        let mut file = tokio::fs::File::from_std(self.temporary_file()?);
        let mut chunks = pin!(chunks);
        let mut length = 0;
        loop {
            let next = tokio::time::timeout(IDLE_TIMEOUT, chunks.try_next()).await;
            let Some(chunk) = next.map_err(silent)?? else {
                break;
            };

            length += chunk.len() as u64;
            check_advisory_import_size(length)?;
            file.write_all(&chunk).await.map_err(failed)?;
        }

        file.flush().await.map_err(failed)?;
        file.rewind().await.map_err(failed)?;
        Ok(file.into_std().await)
    }

    /// Returns a file without a name. `/tmp` may be in memory, so the file is beside the database.
    pub(super) fn temporary_file(&self) -> Result<File, Failure> {
        std::fs::create_dir_all(&self.folder)
            .and_then(|()| tempfile::tempfile_in(&self.folder))
            .map_err(|error| self.failure(&error))
    }

    fn with_database<T>(
        &self,
        work: impl FnOnce(&Database) -> Result<T, Error>,
    ) -> Result<T, Failure> {
        match work(&*self.open()?) {
            Ok(value) => Ok(value),
            Err(Error::Invalid(message)) => Err(Failure::invalid(message)),
            Err(error) => {
                *self.database.lock() = None;
                Err(self.failure(&error))
            }
        }
    }

    fn open(&self) -> Result<Arc<Database>, Failure> {
        let mut kept = self.database.lock();
        let path = self.folder.join(FILE);
        // An operator may have deleted a damaged file.
        if let Some(database) = kept.as_ref().filter(|_| path.exists()) {
            return Ok(Arc::clone(database));
        }

        std::fs::create_dir_all(&self.folder).map_err(|error| self.failure(&error))?;
        folder_format::open(&self.folder, FORMAT).map_err(internal)?;
        let database = Database::open(&path).map_err(|error| self.failure(&error))?;
        self.announce(&database)
            .map_err(|error| self.failure(&error))?;
        Ok(Arc::clone(kept.insert(Arc::new(database))))
    }

    fn announce(&self, database: &Database) -> Result<(), Error> {
        let data = database.snapshot()?;
        let checksum = data.digest()?.checksum();
        let visible = if data.is_empty() { 0 } else { checksum };

        for (sender, new) in [(&self.checksum, checksum), (&self.changes, visible)] {
            sender.send_if_modified(|value| std::mem::replace(value, new) != new);
        }
        Ok(())
    }

    fn failure(&self, error: &(dyn std::error::Error + 'static)) -> Failure {
        let message = format!("cannot use {}: {}", self.folder.display(), chain(error));
        Failure::new(ErrorKind::Internal, message)
    }
}
