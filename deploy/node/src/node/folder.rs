//! The folder of the cluster: which of its files are there, and what to do if some are missing.

use std::path::{Path, PathBuf};

use shoal_kit::identity::{IdentityError, NodeIdentity};
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::spec::NodeRole;

use crate::address;
use crate::node_file::NodeFile;

/// End of the name of a folder that is being deleted.
pub(super) const LEFT: &str = "left";

/// Returns the path of a folder beside `folder`, for example `cluster-left` beside `cluster`.
pub(super) fn beside(folder: &Path, ending: &str) -> PathBuf {
    let mut name = folder.file_name().unwrap_or_default().to_owned();
    name.push("-");
    name.push(ending);
    folder.with_file_name(name)
}

pub(super) fn rename_folder(from: &Path, to: &Path) -> Result<(), Failure> {
    match std::fs::rename(from, to) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(Failure::new(
            ErrorKind::Internal,
            format!(
                "cannot rename {} to {}: {error}",
                from.display(),
                to.display()
            ),
        )),
        _ => Ok(()),
    }
}

/// Returns whether the folder has the data of a manager, complete or not.
pub(super) fn has_raft_data(data_dir: &Path) -> bool {
    std::fs::read_dir(data_dir.join("raft")).is_ok_and(|mut entries| entries.next().is_some())
}

/// Returns whether the folder has the data of a manager, or a copy from its time as a manager.
pub(super) fn has_any_raft_data(data_dir: &Path) -> bool {
    let mut entries = std::fs::read_dir(data_dir).into_iter().flatten().flatten();
    has_raft_data(data_dir)
        || entries.any(|entry| {
            entry
                .file_name()
                .to_string_lossy()
                .starts_with("raft.former")
        })
}

/// Returns whether the node was a member of a cluster.
fn holds_state(data_dir: &Path) -> bool {
    let certificates = NodeIdentity::directory(data_dir);
    let is_used = std::fs::read_dir(certificates).is_ok_and(|mut entries| entries.next().is_some());
    is_used || has_raft_data(data_dir)
}

fn identity_files(directory: &Path) -> [PathBuf; 2] {
    ["node.pem", "root-ca.pem"].map(|name| directory.join(name))
}

/// Returns an error that names the missing file if the node was a member of a cluster but lacks its key or
/// a certificate. `directory` is the folder of the certificates.
pub(super) fn lost_identity(directory: &Path, data_dir: &Path) -> Option<Failure> {
    if !holds_state(data_dir) {
        return None;
    }

    let files = identity_files(directory);
    let file = files.into_iter().find(|file| !file.exists())?;
    Some(Failure::conflict(format!(
        "{} is missing: {}",
        file.display(),
        advice(data_dir)
    )))
}

/// Returns the error for a key or a certificate in `directory` that cannot be loaded.
pub(super) fn damaged_identity(
    error: &IdentityError,
    directory: &Path,
    data_dir: &Path,
) -> Failure {
    if matches!(error, IdentityError::Io { source, .. } if source.kind() != std::io::ErrorKind::InvalidData)
    {
        return Failure::internal(error);
    }
    let [node, root] = identity_files(directory);
    Failure::conflict(format!(
        "{} or {} is damaged ({error}): {}",
        node.display(),
        root.display(),
        advice(data_dir)
    ))
}

/// Returns what to do about a lost key or certificate.
fn advice(data_dir: &Path) -> &'static str {
    if has_raft_data(data_dir) {
        "the data of the cluster is unchanged. Put the file back from a backup and restart the daemon. \
         If there is none, but the cluster has other managers, leave it with `swarm leave --force`, \
         which moves the data aside, and join it again"
    } else {
        "put the file back from a backup and restart the daemon, or leave the cluster with \
         `swarm leave --force` and join it again"
    }
}

/// Replaces a missing `node.json` by the default settings. Fails on a worker, which knows its managers only
/// from this file.
pub(super) fn rebuild_file(
    data_dir: &Path,
    role: NodeRole,
    interfaces: &address::Interfaces,
) -> Result<NodeFile, Failure> {
    let path = NodeFile::path(data_dir);
    if role == NodeRole::Worker {
        return Err(Failure::conflict(format!(
            "{} is missing: put the file back from a backup and restart the daemon, or leave the cluster \
             with `swarm leave --force` and join it again",
            path.display()
        )));
    }

    let file = NodeFile::rebuild(interfaces).map_err(|failure| {
        Failure::conflict(format!(
            "{} is missing, and the address of this node is unclear: put the file back from a backup \
             and restart the daemon. The data of the cluster is unchanged ({})",
            path.display(),
            failure.message
        ))
    })?;
    tracing::warn!(
        file = %path.display(), addr = %file.advertise_addr,
        "the file with the addresses of this node is missing: using the default ones. If the node was \
         created with other addresses, put the file back from a backup and restart the daemon"
    );
    Ok(file)
}
