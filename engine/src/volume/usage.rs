//! Measures the sizes of volumes.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};
use shoal_engine_sys::fs::{self, Directory};
use shoal_model::{Volume, VolumeUsage};
use shoal_proto::time::Timestamp;
use shoal_proto::volume::{CopyState, Mark};
use tokio::time::Instant;

use super::Role;
use super::hidden::Kind;
use super::hidden::LIFETIME;
use super::{Inner, Known, Progress, VolumeStore};

const SIZE_LIFETIME: Duration = Duration::from_secs(10);
/// A size also lasts this many times as long as its measurement took, so that polling keeps no disk busy.
const REST_FACTOR: u32 = 50;
/// Longest wait for new sizes.
const PATIENCE: Duration = Duration::from_secs(1);

/// A named local volume or a hidden copy, with the facts that the cluster does not store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyUsage {
    pub name: String,
    pub mark: Option<Mark>,
    pub state: CopyState,
    /// Whether the copy only serves backups and standby copies.
    #[serde(default)]
    pub is_shadow: bool,
    /// `None` for a mounted file system, and until the first measurement has ended.
    pub bytes: Option<u64>,
    /// `None` unless the copy is hidden and needless.
    pub expires_at: Option<Timestamp>,
    /// `None` unless a pass writes to the copy.
    pub progress: Option<Progress>,
}

#[derive(Default)]
pub(super) struct Sizes {
    cache: Mutex<Cache>,
    measured: Condvar,
}

#[derive(Default)]
struct Cache {
    by_folder: BTreeMap<String, Size>,
    is_measuring: bool,
}

struct Size {
    bytes: Option<u64>,
    valid_until: Instant,
}

impl Inner {
    /// An administrator may have moved the data to another disk, and left a link.
    fn measure(&self, folder: &str) -> Option<u64> {
        let data = Directory::open(&self.data_path(folder)).ok()?;
        bytes_below(&data, 0).ok()
    }

    fn refresh_sizes(&self, folders: Vec<String>) {
        for folder in folders {
            let begin = Instant::now();
            let bytes = self.measure(&folder);
            let valid_until = Instant::now() + SIZE_LIFETIME.max(begin.elapsed() * REST_FACTOR);
            let size = Size { bytes, valid_until };
            self.sizes.cache.lock().by_folder.insert(folder, size);
        }
        self.sizes.cache.lock().is_measuring = false;
        self.sizes.measured.notify_all();
    }
}

impl VolumeStore {
    /// Returns the local volumes with their disk usage and the number of containers that refer to them,
    /// for `/system/df`. Slow, because the size of every file is read.
    pub fn usage(&self) -> Vec<Volume> {
        let all = self.inner.known().clone();
        let show = |(name, known): (String, Arc<Known>)| {
            let ref_count = i64::try_from(self.inner.users(&name).len()).unwrap_or(i64::MAX);
            let usage = VolumeUsage {
                ref_count,
                // A share of another machine takes no space here, and may not answer.
                size: match known.source {
                    Some(_) => -1,
                    None => self.inner.measure(&name).map_or(-1, saturate),
                },
            };
            Volume {
                usage_data: Some(usage),
                ..self.inner.show(&name, &known.record)
            }
        };
        all.into_iter().map(show).collect()
    }

    /// Returns the named volumes and the hidden copies. The sizes come from a cache, which one thread refreshes.
    pub fn copy_usage(&self) -> Vec<CopyUsage> {
        let (mut folders, mounted) = self.unmeasured();
        let sizes = &self.inner.sizes;
        let mut cache = sizes.cache.lock();
        cache
            .by_folder
            .retain(|folder, _| folders.contains_key(folder));

        let now = Instant::now();
        let is_stale = |folder: &&String| {
            let size = cache.by_folder.get(*folder);
            size.is_none_or(|size| size.valid_until <= now)
        };
        let stale = Vec::from_iter(folders.keys().filter(is_stale).cloned());
        if !stale.is_empty() && !cache.is_measuring {
            let inner = Arc::clone(&self.inner);
            match std::thread::Builder::new().spawn(move || inner.refresh_sizes(stale)) {
                Ok(_) => cache.is_measuring = true,
                Err(error) => tracing::warn!(%error, "cannot measure the volumes"),
            }
        }
        sizes
            .measured
            .wait_while_for(&mut cache, |cache| cache.is_measuring, PATIENCE);

        for (folder, usage) in &mut folders {
            usage.bytes = cache.by_folder.get(folder).and_then(|size| size.bytes);
        }
        folders.into_values().chain(mounted).collect()
    }

    /// Returns the copies that a pass writes to, without their sizes.
    pub fn copies_in_work(&self) -> Vec<CopyUsage> {
        let copies = self.unmeasured().0.into_values();
        copies.filter(|copy| copy.progress.is_some()).collect()
    }

    /// Returns the copies with local data by their folders, and the volumes that mount a file system.
    fn unmeasured(&self) -> (BTreeMap<String, CopyUsage>, Vec<CopyUsage>) {
        let copies = self.inner.copies();
        let mut folders = BTreeMap::new();
        let mut mounted = Vec::new();
        for (name, known) in copies.named() {
            let usage = CopyUsage {
                name: name.clone(),
                mark: known.record.mark,
                state: known.state(),
                is_shadow: false,
                bytes: None,
                expires_at: None,
                progress: None,
            };
            match known.source {
                Some(_) => mounted.push(usage),
                None => drop(folders.insert(name.clone(), usage)),
            }
        }

        let next_expiry = self.inner.options.clock.now().after(LIFETIME);
        for copy in copies.hidden.values().filter(|copy| copy.has_data()) {
            let expires_at = copy.record.expires_at.unwrap_or(next_expiry);
            let usage = CopyUsage {
                name: copy.record.name.clone(),
                mark: copy.record.mark,
                state: copy.state(),
                is_shadow: copy.key.1 == Kind::Spare(Role::Shadow),
                bytes: None,
                expires_at: copies.may_expire(copy).then_some(expires_at),
                progress: copy.pass.upgrade().map(|progress| progress()),
            };
            folders.insert(copy.folder(), usage);
        }
        (folders, mounted)
    }
}

fn saturate(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// Returns the total size of all files in a directory. Ignores directories nested more than 250
/// levels deep.
pub(super) fn bytes_below(directory: &Directory, depth: usize) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in directory.entries()? {
        let Some(metadata) = directory.stat(&entry.name)? else {
            continue;
        };
        match metadata.kind {
            fs::FileKind::Directory if depth < 250 => {
                // Another process may have removed the directory in the meantime.
                bytes += directory
                    .enter(&entry.name)
                    .map_or(0, |inner| bytes_below(&inner, depth + 1).unwrap_or(0));
            }
            fs::FileKind::File => bytes += metadata.size / metadata.links.max(1),
            _ => {}
        }
    }
    Ok(bytes)
}
