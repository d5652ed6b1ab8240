//! Places the secrets and configs of a plain container in memory, from where they are mounted as those of a task.
//!
//! ## Design notes
//! - Each start places the files anew, so they outlast a reboot, and a restart shows a changed source. Contents without a
//!   source are in the container's record, which only root can read.
//! - A copied file stays a bind mount in the request and the record. A daemon that ignores `Files` mounts it as it is.

use std::io::{self, Read};

use rustix::fs::{Mode, OFlags};
use shoal_model::{InternalFile, OwnFile};
use shoal_proto::error::{ErrorKind, Failure};

use crate::container::mounts;
use crate::container::network::files;
use crate::container::record::{MountKind, PlacedFile, Record};
use crate::engine::Inner;

/// Size of the largest file that is copied into memory.
const LIMIT_BYTES: u64 = 16 << 20;

/// Places the files of a new container once, so that errors show before Compose stops its predecessor. Returns warnings.
/// Blocks.
pub(crate) fn check(inner: &Inner, record: &Record) -> Result<Vec<String>, Failure> {
    let placed = place(inner, record)?;
    let mut warnings = Vec::new();
    for file in &record.own_files {
        let path = mounts::clean(&file.path);
        if placed.iter().all(|one| one.target != path) {
            warnings.push(format!(
                "{path} keeps the owner and mode of its source, which is not a regular file of at most {} MiB",
                LIMIT_BYTES >> 20
            ));
        }
    }
    Ok(warnings)
}

/// Writes the files to the container's folder for secrets. Leaves out those whose sources cannot be copied. Blocks.
pub(crate) fn place(inner: &Inner, record: &Record) -> Result<Vec<PlacedFile>, Failure> {
    if record.own_files.is_empty() {
        return Ok(Vec::new());
    }

    let mut filled = Vec::new();
    for file in &record.own_files {
        filled.extend(content(record, file)?.map(|data| InternalFile {
            path: file.path.clone(),
            uid: file.uid,
            gid: file.gid,
            mode: file.mode,
            data,
        }));
    }

    let folder = inner.files_folder(&record.id);
    files::remove(&folder);
    files::write_secrets(&folder, &filled, inner.id_map(&record.host_config))
}

fn content(record: &Record, file: &OwnFile) -> Result<Option<Vec<u8>>, Failure> {
    if let Some(text) = &file.content {
        return Ok(Some(text.clone().into_bytes()));
    }

    let path = mounts::clean(&file.path);
    let mut all = record.mounts.iter();
    let bind = all.find(|mount| mount.kind == MountKind::Bind && mount.destination == path);
    let Some(bind) = bind else {
        return Err(Failure::invalid(format!(
            "the file {path} needs either Content or a bind mount at its path"
        )));
    };
    read(&bind.source).map_err(|error| {
        let message = format!("cannot read {} for {path}: {error}", bind.source);
        Failure::new(ErrorKind::Internal, message)
    })
}

/// Returns `None` for a folder, a special file and a file above the limit.
fn read(source: &str) -> io::Result<Option<Vec<u8>>> {
    if !std::fs::metadata(source)?.is_file() {
        return Ok(None);
    }

    // A named pipe that has replaced the file meanwhile would block the start.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = std::fs::File::from(rustix::fs::open(source, flags, Mode::empty())?);
    let mut data = Vec::new();
    file.take(LIMIT_BYTES + 1).read_to_end(&mut data)?;
    Ok((data.len() as u64 <= LIMIT_BYTES).then_some(data))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::container::record::tests::record;

    #[test]
    fn only_small_regular_files_are_copied() {
        let folder = tempfile::tempdir().unwrap();
        let [small, large] = ["small", "large"].map(|name| folder.path().join(name));
        std::fs::write(&small, "key").unwrap();
        let file = std::fs::File::create(&large).unwrap();
        file.set_len(LIMIT_BYTES + 1).unwrap();

        let copy = |path: &std::path::Path| read(path.to_str().unwrap()).unwrap();
        assert_eq!(copy(&small), Some(b"key".to_vec()));
        assert!(copy(&large).is_none() && copy(folder.path()).is_none());
    }

    #[test]
    fn a_file_without_content_needs_a_bind_mount() {
        let file = OwnFile {
            path: "/key".to_owned(),
            ..OwnFile::default()
        };
        let failure = content(&record(&"1".repeat(64), "c"), &file).unwrap_err();
        assert!(failure.message.contains("/key needs"), "{failure}");
    }
}
