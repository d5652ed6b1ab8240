//! The record of a local volume, on disk and in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shoal_proto::time::Timestamp;
use shoal_proto::volume::Mark;

use super::options::{self, MountSource};
use super::{ANONYMOUS, CLOSED, DATA, RECORD};

/// Content of `volume.json`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    pub(super) created: Timestamp,
    pub(super) labels: Option<BTreeMap<String, String>>,
    pub(super) options: Option<BTreeMap<String, String>>,
    /// `None` until a cluster knows the volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) mark: Option<Mark>,
    /// Name under which the volume got its mark.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) name: String,
    /// Whether the data came from another node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_moved: bool,
    /// `None` until a hidden copy or a kept volume is found to be needless.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) expires_at: Option<Timestamp>,
    /// The time whose data a spare copy has; `None` unless the copy is whole and flushed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) point: Option<Timestamp>,
}

impl Record {
    pub(super) fn read(folder: &Path) -> io::Result<Self> {
        Ok(serde_json::from_slice(&std::fs::read(
            folder.join(RECORD),
        )?)?)
    }

    pub(super) fn is_anonymous(&self) -> bool {
        let labels = self.labels.as_ref();
        labels.is_some_and(|labels| labels.contains_key(ANONYMOUS))
    }
}

/// A volume that is not hidden. Clones share the users.
#[derive(Debug, Clone, Default)]
pub(super) struct Known {
    pub(super) record: Record,
    pub(super) source: Option<MountSource>,
    /// Whether the record is damaged, so that the labels are unknown.
    pub(super) is_damaged: bool,
    /// Whether the record is damaged and there is no local data. The data is then probably on a share.
    pub(super) has_lost_options: bool,
    pub(super) is_closed: bool,
    /// Ids of the running containers that the volume is mounted for.
    pub(super) mounted_for: Arc<Mutex<BTreeSet<String>>>,
    /// Held by requests such as `cp`, which can outlast their container's process.
    pub(super) file_access: Access,
    /// Held while another node reads the volume.
    pub(super) sending: Access,
}

/// Counts the [`AccessGuard`]s that exist.
#[derive(Debug, Clone, Default)]
pub(super) struct Access(Arc<()>);

#[derive(Debug)]
pub(crate) struct AccessGuard {
    _counted: std::sync::Weak<()>,
}

impl Access {
    pub(super) fn begin(&self) -> AccessGuard {
        AccessGuard {
            _counted: Arc::downgrade(&self.0),
        }
    }

    pub(super) fn is_active(&self) -> bool {
        Arc::weak_count(&self.0) > 0
    }
}

impl Known {
    /// Reads the volume in a folder. An administrator may have put the folder there, or a link to another
    /// disk. The link counts even while that disk is missing, so that no empty volume takes its name.
    pub(super) fn find(folder: &Path) -> Option<Self> {
        let kind = folder.symlink_metadata().ok()?.file_type();
        if !kind.is_dir() && !kind.is_symlink() {
            return None;
        }
        let read = Record::read(folder);
        let is_damaged = read
            .as_ref()
            .is_err_and(|error: &io::Error| error.kind() != io::ErrorKind::NotFound);
        let is_empty =
            || std::fs::read_dir(folder.join(DATA)).is_ok_and(|mut files| files.next().is_none());
        // The volume's data is worth more than its record.
        let mut record: Record = read.unwrap_or_else(|error: io::Error| {
            let options = options::of_dockerd(folder);
            if options.is_none() {
                tracing::warn!(
                    volume = %folder.display(), %error,
                    "cannot read the record of a volume; using default options"
                );
            }
            let since_epoch = folder.metadata().map_or(0, |found| found.mtime());
            Record {
                created: Timestamp::from_seconds(since_epoch),
                options,
                ..Record::default()
            }
        });
        // A folder that an administrator has copied or renamed is another volume.
        if !folder.ends_with(&record.name) {
            record.mark = None;
        }
        let source = options::parse(record.options.as_ref().unwrap_or(&BTreeMap::new()));
        Some(Self {
            is_closed: record.mark.is_some() && folder.join(CLOSED).exists(),
            record,
            source: source.unwrap_or_default(),
            is_damaged,
            has_lost_options: is_damaged && is_empty(),
            ..Self::default()
        })
    }
}
