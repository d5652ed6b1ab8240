//! The folder with the stored assignments, and with an empty marker for each task that may boot. All functions block.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use serde::{Deserialize, Serialize};
use shoal_kit::entropy::Entropy;
use shoal_kit::identity::{Credentials, write_private};
use shoal_kit::unlock_key::UnlockKey;
use shoal_proto::assignment::AssignmentSet;
use shoal_proto::codec;
use shoal_proto::id::TaskId;
use shoal_proto::level::{LEVEL, check_format};
use shoal_proto::network::encryption::PrivateKeys;
use shoal_proto::time::Timestamp;

use super::roster::Run;

const FILE: &str = "set";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Stored {
    pub(super) format: u32,
    /// A running node renews this time.
    pub(super) written_at: Timestamp,
    /// The address that the node advertised.
    pub(super) addr: IpAddr,
    pub(super) has_secrets: bool,
    pub(super) set: AssignmentSet,
    pub(super) runs: BTreeMap<TaskId, Run>,
    /// The tasks that an earlier boot has left down, and the reasons. Only reports need them.
    pub(super) left_down: Vec<(String, String)>,
    /// The peers know only these keys, and no manager could announce a new one.
    #[serde(default)]
    pub(super) tunnel_keys: PrivateKeys,
}

/// The node's private key seals the file. So autolock covers the file, and no other identity opens it.
fn key(credentials: &Credentials) -> io::Result<UnlockKey> {
    UnlockKey::new(credentials.material.key_pem.trim())
        .ok_or_else(|| io::Error::other("the node has no key"))
}

fn ignore_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

fn flush(folder: &Path) -> io::Result<()> {
    ignore_missing(File::open(folder))?.map_or(Ok(()), |folder| folder.sync_all())
}

pub(super) fn read(folder: &Path, credentials: &Credentials) -> io::Result<Option<Stored>> {
    let Some(sealed) = ignore_missing(fs::read(folder.join(FILE)))? else {
        return Ok(None);
    };
    let opened = key(credentials)?.open(&sealed);
    let bytes = opened.map_err(|_| io::Error::other("damaged, or sealed with an earlier key"))?;
    let stored: Stored = codec::decode(&bytes).map_err(io::Error::other)?;
    check_format(stored.format, LEVEL).map_err(io::Error::other)?;
    Ok(Some(stored))
}

/// Also flushes new markers.
pub(super) fn write(
    folder: &Path,
    stored: &Stored,
    credentials: &Credentials,
    entropy: &Entropy,
) -> io::Result<()> {
    let sealed = key(credentials)?.seal(&codec::encode(stored), entropy);
    let sealed = sealed.map_err(io::Error::other)?;
    write_private(&folder.join(FILE), sealed.as_bytes()).map_err(io::Error::other)
}

/// Without the assignments, the markers permit nothing. A crash may have left a part of the next file.
pub(super) fn remove(folder: &Path) -> io::Result<()> {
    let file = folder.join(FILE);
    ignore_missing(fs::remove_file(file.with_extension("tmp")))?;
    ignore_missing(fs::remove_file(file))?.map_or(Ok(()), |()| flush(folder))
}

pub(super) fn markers(folder: &Path) -> io::Result<BTreeSet<TaskId>> {
    let mut tasks = BTreeSet::new();
    for entry in ignore_missing(fs::read_dir(folder))?.into_iter().flatten() {
        tasks.extend(entry?.file_name().to_string_lossy().parse::<TaskId>());
    }
    Ok(tasks)
}

/// Creates the folder, too.
pub(super) fn mark(folder: &Path, tasks: &[TaskId]) -> io::Result<()> {
    if !folder.exists() {
        DirBuilder::new().mode(0o700).create(folder)?;
        folder.parent().map_or(Ok(()), flush)?;
    }
    let create = |task: &TaskId| File::create(folder.join(task.to_string())).map(drop);
    tasks.iter().try_for_each(create)
}

/// Needs no room, so it works on a full disk.
pub(super) fn unmark(folder: &Path, tasks: &[TaskId]) -> io::Result<()> {
    for task in tasks {
        ignore_missing(fs::remove_file(folder.join(task.to_string())))?;
    }
    flush(folder)
}
