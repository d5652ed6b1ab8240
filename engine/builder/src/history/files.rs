//! [`Files`], the folder of the history.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use prost::Message;
use shoal_buildkit::control::BuildHistoryRecord;
use shoal_engine_sys::fs::ignore_missing;
use shoal_image::Digest;
use shoal_image::digest::Hasher;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::time::Timestamp;
use tracing::warn;

/// The folder `<data root>/build/history`, in which only this builder writes.
#[derive(Debug)]
pub(super) struct Files {
    folder: PathBuf,
    last_temporary: AtomicU64,
}

/// Passes a content to a function in parts.
pub(super) type Copy<'a> = &'a dyn Fn(&mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()>;

fn failed(what: &str, error: &io::Error) -> Failure {
    Failure::new(ErrorKind::Internal, format!("{what}: {error}"))
}

impl Files {
    pub(super) fn open(folder: PathBuf) -> Result<Self, Failure> {
        let make = || {
            // Other users of the host must not read the output of builds.
            let directory = shoal_image::folders::open_or_make(&folder)?;
            // What a crash has left.
            let temporary = directory.make_path("temporary".as_ref(), 0o700)?;
            for entry in temporary.entries()? {
                shoal_image::folders::remove_leftover(&temporary, &entry.name);
            }
            for name in ["records", "contents"] {
                fs::create_dir_all(folder.join(name))?;
            }
            Ok(())
        };
        make().map_err(|error| failed("cannot open the history of builds", &error))?;
        Ok(Self {
            folder,
            last_temporary: AtomicU64::new(0),
        })
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Names of builds come from clients, so files have the digest of the name.
    fn record_path(&self, id: &str) -> PathBuf {
        let name = Digest::of(id.as_bytes()).hex();
        self.folder.join("records").join(name)
    }

    fn content_path(&self, digest: &Digest) -> PathBuf {
        self.folder.join("contents").join(digest.hex())
    }

    /// Returns all records by the name of their build. Unreadable ones are skipped, and damaged ones deleted.
    pub(super) fn records(&self) -> Result<BTreeMap<String, Arc<BuildHistoryRecord>>, Failure> {
        let read = || {
            let mut records = BTreeMap::new();
            for entry in fs::read_dir(self.folder.join("records"))? {
                let path = entry?.path();
                match fs::read(&path).and_then(|bytes| Ok(BuildHistoryRecord::decode(&*bytes)?)) {
                    Ok(record) => {
                        records.insert(record.r#ref.clone(), Arc::new(record));
                    }
                    Err(error) => {
                        warn!(path = %path.display(), %error, "skipped an unreadable record of a build");
                        if error.kind() == io::ErrorKind::InvalidData {
                            let _ = fs::remove_file(&path);
                        }
                    }
                }
            }
            Ok(records)
        };
        read().map_err(|error| failed("cannot read the history of builds", &error))
    }

    pub(super) fn write_record(&self, record: &BuildHistoryRecord) -> Result<(), Failure> {
        let bytes = record.encode_to_vec();
        self.write(&|write| write(&bytes), |_| self.record_path(&record.r#ref))
            .map(drop)
    }

    pub(super) fn remove_record(&self, id: &str) -> Result<(), Failure> {
        ignore_missing(fs::remove_file(self.record_path(id)))
            .map_err(|error| failed("cannot delete the record of a build", &error))
    }

    /// Writes a content. Returns its digest and size.
    pub(super) fn write_content(&self, copy: Copy<'_>) -> Result<(Digest, u64), Failure> {
        self.write(copy, |digest| self.content_path(digest))
    }

    /// Writes a file that appears whole or not at all.
    fn write(
        &self,
        copy: Copy<'_>,
        path: impl FnOnce(&Digest) -> PathBuf,
    ) -> Result<(Digest, u64), Failure> {
        let number = self.last_temporary.fetch_add(1, Ordering::Relaxed);
        let temporary = self.folder.join("temporary").join(number.to_string());
        let write = || {
            let mut file = File::create(&temporary)?;
            let mut hasher = Hasher::new();
            let mut size = 0;
            copy(&mut |bytes| {
                hasher.update(bytes);
                size += bytes.len() as u64;
                file.write_all(bytes)
            })?;
            let digest = hasher.finish();
            fs::rename(&temporary, path(&digest))?;
            Ok((digest, size))
        };
        write().map_err(|error| {
            // The next start deletes it otherwise.
            let _ = fs::remove_file(&temporary);
            failed("cannot write the history of builds", &error)
        })
    }

    pub(super) fn remove_content(&self, digest: &Digest) {
        if let Err(error) = ignore_missing(fs::remove_file(self.content_path(digest))) {
            warn!(%digest, %error, "cannot delete a content of the history of builds");
        }
    }

    /// Deletes all contents except for some.
    pub(super) fn keep_only(&self, wanted: &BTreeSet<Digest>) {
        let Ok(entries) = fs::read_dir(self.folder.join("contents")) else {
            return;
        };
        for entry in entries.flatten() {
            let digest = entry.file_name().to_str().and_then(Digest::from_hex);
            if let Some(digest) = digest.filter(|digest| !wanted.contains(digest)) {
                self.remove_content(&digest);
            }
        }
    }

    pub(super) fn open_content(&self, digest: &Digest) -> Result<(File, u64, Timestamp), Failure> {
        let open = || {
            let file = File::open(self.content_path(digest))?;
            let metadata = file.metadata()?;
            let since_epoch = metadata
                .modified()?
                .duration_since(std::time::UNIX_EPOCH)
                .unwrap_or_default();
            let time = i64::try_from(since_epoch.as_nanos()).unwrap_or(i64::MAX);
            Ok((file, metadata.len(), Timestamp(time)))
        };
        open().map_err(|error: io::Error| {
            if error.kind() == io::ErrorKind::NotFound {
                return Failure::not_found(format!(
                    "the history of builds has no content {digest}"
                ));
            }
            failed("cannot read the history of builds", &error)
        })
    }
}
