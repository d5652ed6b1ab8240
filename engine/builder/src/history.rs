//! Records of past builds, for `docker buildx history`.
//!
//! Each record is a file, and so is each content that it names: messages, provenance, errors. Both formats are
//! BuildKit's own, so clients get the bytes as they are.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use shoal_buildkit::control::{
    BuildHistoryEvent, BuildHistoryEventType, BuildHistoryRecord, UpdateBuildHistoryRequest,
};
use shoal_image::Digest;
use shoal_kit::clock::Clock;
use shoal_proto::error::Failure;
use shoal_proto::time::Timestamp;
use tokio::sync::broadcast;
use tracing::warn;

use crate::job::{Build, Builds, Finished};
use crate::{BuildError, BuilderOptions, Services};

mod files;
mod filter;
mod limits;
mod listen;
mod record;
#[cfg(test)]
mod tests;
mod trace;

use files::Files;
pub use limits::HistoryLimits;

/// Number of events that a slow listener can miss before its stream ends.
const EVENTS: usize = 1024;

/// The running builds, and the records of past ones, which survive restarts.
#[derive(Debug)]
pub struct History {
    pub running: Arc<Builds>,
    clock: Arc<dyn Clock>,
    files: Files,
    /// Records by the client's name of the build.
    records: Mutex<BTreeMap<String, Arc<BuildHistoryRecord>>>,
    events: broadcast::Sender<BuildHistoryEvent>,
    /// Held while records change, because several records can share a content.
    changing: Mutex<()>,
    limits: Mutex<HistoryLimits>,
}

impl History {
    /// # Errors
    /// Fails if the disk cannot be read or written.
    pub fn open(options: &BuilderOptions) -> Result<Self, Failure> {
        let files = Files::open(options.root.join("history"))?;
        let records = files.records()?;
        let history = Self {
            running: Arc::default(),
            clock: Arc::clone(&options.clock),
            records: Mutex::new(records),
            files,
            events: broadcast::Sender::new(EVENTS),
            changing: Mutex::default(),
            limits: Mutex::default(),
        };
        history.files.keep_only(&history.contents());
        Ok(history)
    }

    fn records(&self) -> MutexGuard<'_, BTreeMap<String, Arc<BuildHistoryRecord>>> {
        self.records.lock()
    }

    /// Returns a folder for files without names.
    pub(crate) fn folder(&self) -> PathBuf {
        self.files.folder().to_owned()
    }

    pub(crate) fn get(&self, id: &str) -> Option<Arc<BuildHistoryRecord>> {
        self.records().get(id).cloned()
    }

    /// Tells listeners that a build has begun.
    pub(crate) fn begin(&self, build: &Build) {
        self.tell(BuildHistoryEventType::Started, record::begun(build));
    }

    /// Writes the record of a build. Blocks the calling thread.
    pub(crate) fn end(
        &self,
        services: &Services,
        build: &Build,
        result: &Result<Finished, BuildError>,
    ) {
        let _changing = self.changing.lock();
        let ended = self.clock.now();
        let written = record::ended(services, &self.files, build, result, ended)
            .and_then(|record| self.store(record));
        // The build itself has its result.
        if let Err(error) = written {
            warn!(build = build.job.id, %error, "cannot write the record of a build");
        }
        self.trim();
    }

    fn store(&self, record: BuildHistoryRecord) -> Result<(), Failure> {
        self.files.write_record(&record)?;
        let known = Arc::new(record.clone());
        self.records().insert(record.r#ref.clone(), known);
        self.tell(BuildHistoryEventType::Complete, record);
        Ok(())
    }

    fn tell(&self, kind: BuildHistoryEventType, record: BuildHistoryRecord) {
        // Nobody may listen.
        let _ = self.events.send(BuildHistoryEvent {
            r#type: kind as i32,
            record: Some(record),
        });
    }

    /// Deletes or pins a record.
    ///
    /// # Errors
    /// Fails if there is no such record, or the disk cannot be written.
    pub(crate) fn update(&self, request: &UpdateBuildHistoryRequest) -> Result<(), BuildError> {
        let _changing = self.changing.lock();
        let id = &request.r#ref;
        let record = self.get(id).ok_or_else(|| {
            Failure::not_found(format!(
                "the history has no build with the reference {id:?}"
            ))
        })?;
        // A finished record is always complete, so there is nothing to do for `Finalize`.
        if request.delete {
            self.remove(&record)?;
        } else if !request.finalize {
            let mut record = BuildHistoryRecord::clone(&record);
            record.pinned = request.pinned;
            record.generation += 1;
            self.store(record)?;
        }
        Ok(())
    }

    fn remove(&self, record: &BuildHistoryRecord) -> Result<(), Failure> {
        self.files.remove_record(&record.r#ref)?;
        self.records().remove(&record.r#ref);
        let others = self.contents();
        for content in record::contents(record) {
            if !others.contains(&content) {
                self.files.remove_content(&content);
            }
        }
        let deleted = BuildHistoryRecord {
            r#ref: record.r#ref.clone(),
            ..BuildHistoryRecord::default()
        };
        self.tell(BuildHistoryEventType::Deleted, deleted);
        Ok(())
    }

    /// Sets how many records stay, and deletes the others.
    pub fn set_limits(&self, limits: HistoryLimits) {
        *self.limits.lock() = limits;
        self.trim();
    }

    /// Deletes the records that exceed the limits.
    fn trim(&self) {
        let limits = *self.limits.lock();
        let records = self.records().values().cloned().collect();
        for record in limits.exceeded_by(records, self.clock.now()) {
            if let Err(error) = self.remove(&record) {
                warn!(build = record.r#ref, %error, "cannot delete an old record of a build");
            }
        }
    }

    /// Returns the contents that records name.
    fn contents(&self) -> BTreeSet<Digest> {
        let records = self.records();
        let contents = records.values().flat_map(|record| record::contents(record));
        contents.collect()
    }

    /// Opens a content that a record names. Returns its size, and the time when it was written.
    ///
    /// # Errors
    /// Fails if no record names it.
    pub(crate) fn content(&self, digest: &Digest) -> Result<(File, u64, Timestamp), BuildError> {
        self.files.open_content(digest).map_err(BuildError::from)
    }
}
