//! Regular backups of the cluster to a folder, with `--backup-to`.
//!
//! ## Design notes
//! Every manager with this option writes backups of its own, so that they exist wherever the next
//! disaster happens. The names of the files contain the node and the time, which decide when the next
//! backup is due and which ones are too old.

use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use shoal_kit::clock::{Clock, SystemClock};
use shoal_kit::entropy::Entropy;
use shoal_manager::ManagerHandle;
use shoal_manager::backup::{Backup, Passphrase};
use shoal_node::Node;
use shoal_node::control::NodeControl;
use tokio_util::sync::CancellationToken;

use super::options::BackupOptions;

/// End of the names of backups.
const SUFFIX: &str = ".backup";
/// Pause after a failure, and between two looks at the folder.
const PAUSE: Duration = Duration::from_secs(60);

/// Returns the names of the backups of one node until `now`, oldest first. Those with a time in the future,
/// which a wrong clock has left, neither delay the next backup nor replace older ones.
fn backups_of(node: &str, now: i64, names: impl Iterator<Item = String>) -> Vec<String> {
    let prefix = format!("swarm-{node}-");
    let newest = name(node, now);
    let mut own: Vec<String> = names
        .filter(|name| name.starts_with(&prefix) && name.ends_with(SUFFIX) && *name <= newest)
        .collect();
    own.sort_unstable();
    own
}

/// Returns the name of a backup of `node` at `seconds` since 1970.
fn name(node: &str, seconds: i64) -> String {
    format!("swarm-{node}-{seconds:012}{SUFFIX}")
}

/// Returns whether the next backup is due.
fn is_due(newest: Option<&String>, every: Duration, now: i64) -> bool {
    let made_at = newest.and_then(|name| {
        name.strip_suffix(SUFFIX)?
            .rsplit('-')
            .next()?
            .parse::<i64>()
            .ok()
    });
    let age = made_at.and_then(|made_at| u64::try_from(now - made_at).ok());
    age.is_none_or(|age| Duration::from_secs(age) >= every)
}

fn list(folder: &Path, node: &str, now: i64) -> io::Result<Vec<String>> {
    let entries = std::fs::read_dir(folder)?;
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    Ok(backups_of(node, now, names))
}

/// Writes backups until `shutdown` is cancelled.
pub(crate) async fn run(options: BackupOptions, node: Node, shutdown: CancellationToken) {
    let mut problem = String::new();
    let mut last_keys: Option<(String, String)> = None;
    loop {
        if let Some(manager) = node.running_manager() {
            // The nodes would refuse a cluster that is restored with a former root, and the operator may
            // discard a former unlock key.
            let keys = manager
                .local()
                .cluster()
                .map(|cluster| (cluster.root_ca.trust_pem(), cluster.unlock_key.clone()));
            let is_outdated = last_keys.is_some() && keys != last_keys;
            match back_up_if_due(&options, &node, &manager, is_outdated).await {
                Ok(()) => {
                    problem.clear();
                    last_keys = keys;
                }
                Err(error) => {
                    let error = format!("{error:#}");
                    if error != problem {
                        tracing::warn!(error, "cannot back up the cluster; trying again");
                        problem = error;
                    }
                }
            }
        }

        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(PAUSE.min(options.every)) => {}
        }
    }
}

async fn back_up_if_due(
    options: &BackupOptions,
    member: &Node,
    manager: &ManagerHandle,
    is_outdated: bool,
) -> anyhow::Result<()> {
    let node = manager.node_id().to_string();
    let folder = options.folder.clone();
    let id = node.clone();
    let now = SystemClock.now().0 / 1_000_000_000;
    let known = tokio::task::spawn_blocking(move || {
        std::fs::create_dir_all(&folder)
            .and_then(|()| list(&folder, &id, now))
            .with_context(|| format!("cannot read the folder {}", folder.display()))
    });
    let known = known.await??;
    if !is_outdated && !is_due(known.last(), options.every, now) {
        return Ok(());
    }

    let backup = manager.backup().await?;
    let options = options.clone();
    tokio::task::spawn_blocking(move || {
        let file = options.folder.join(name(&node, now));
        write(&backup, options.passphrase_file.as_deref(), &file)?;
        let needs_images =
            Vec::from_iter(backup.needed_images().into_iter().map(|image| image.name));
        tracing::info!(file = %file.display(), ?needs_images, "backed up the cluster");

        // The number of old backups counts without the new one.
        let too_many = (known.len() + 1).saturating_sub(options.keep.max(1));
        for old in known.iter().take(too_many) {
            std::fs::remove_file(options.folder.join(old))
                .with_context(|| format!("cannot remove the old backup {old}"))?;
        }

        anyhow::Ok(())
    })
    .await??;

    member.note_backup().await;
    Ok(())
}

/// Reads the passphrase of the backups.
pub(super) fn passphrase(file: &Path) -> anyhow::Result<Passphrase> {
    let unusable = || format!("cannot use the passphrase file {}", file.display());
    let content = std::fs::read(file).with_context(unusable)?;
    let line = shoal_proto::syntax::text::passphrase(&content).map_err(anyhow::Error::msg);
    Ok(Passphrase::new(line.with_context(unusable)?))
}

/// Writes a backup under a temporary name, syncs and renames it.
fn write(backup: &Backup, passphrase_file: Option<&Path>, file: &Path) -> anyhow::Result<()> {
    let passphrase = match (passphrase_file, backup.unlock_key()) {
        (None, key) => key.context("backup-with-unlock-key is set, but autolock is off")?,
        (Some(path), None) => passphrase(path)?,
        (Some(path), Some(_)) => {
            tracing::warn!(
                "the passphrase file opens this backup even while the manager is locked: use \
                 backup-with-unlock-key instead"
            );
            passphrase(path)?
        }
    };
    let partial = file.with_extension("partial");
    let written = (|| {
        let mut sink = std::fs::OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&partial)?;
        backup.write(&passphrase, &Entropy::from_system(), &mut sink)?;
        sink.flush()?;
        sink.sync_all()?;
        std::fs::rename(&partial, file)
    })();
    if written.is_err() {
        let _ = std::fs::remove_file(&partial);
    }

    written.with_context(|| format!("cannot write {}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    #[test]
    fn the_next_backup_is_due_when_the_newest_one_is_old() {
        let now = 1_800_000_000;
        let newest = |age| name("n1", now - age);
        assert!(is_due(None, DAY, now));
        assert!(!is_due(Some(&newest(86_399)), DAY, now));
        assert!(is_due(Some(&newest(86_400)), DAY, now));
    }

    #[test]
    fn a_node_counts_its_own_backups_until_now() {
        let names = [
            name("n1", 20),
            name("n2", 30),
            name("n1", 10),
            "swarm-n1-000000000005.partial".to_owned(),
            "notes.txt".to_owned(),
            name("n1", 40),
        ];
        let own = backups_of("n1", 20, names.into_iter());
        assert_eq!(own, [name("n1", 10), name("n1", 20)]);
    }
}
