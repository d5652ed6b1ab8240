//! Moves the key files of a manager, and those of its kept copies, to another unlock key or to none.
//!
//! ## Design notes
//! The identity's file decides which key unlocks the manager, and one rename changes it. Each step replaces or
//! removes a file atomically, and their order lets the identity's key open all other files at any time:
//!
//! - Turning autolock on locks the identity first, and removes the plain key after its last use.
//! - A rotation first stores the old key, encrypted with the new one. It then changes the identity and the other
//!   files, and removes the old key.
//! - Turning autolock off opens the identity last.
//!
//! Steps can be repeated, so the next plan completes an interrupted one.
//! The files follow only a store that a leader has confirmed.

use std::io;
use std::path::{Path, PathBuf};

use shoal_kit::identity::{NODE_FILE, NodeIdentity, Storage, write_private};
use shoal_kit::unlock_key::{UnlockKey, is_sealed};
use shoal_proto::spec::NodeRole;

use super::SealError;
use super::key_file::{self, FORMER_KEY, KeyFiles, PLAIN_KEY, read_file};

/// Word in the name of a cluster folder that a node has kept after it left, as in `cluster-kept-TIME`.
pub const KEPT: &str = "kept";

#[derive(Debug, Clone)]
enum Step {
    /// Stores this former key.
    Remember(UnlockKey),
    Identity,
    /// Rewrites the keys of the raft directory that is in use.
    DataKeys(PathBuf),
    KeptDataKeys(PathBuf),
    KeptIdentity(PathBuf),
    Remove(PathBuf),
}

/// Steps, each with the key under which it writes.
type Plan<'a> = Vec<(Step, Option<&'a UnlockKey>)>;

impl KeyFiles {
    /// Makes `wanted` the only key that opens the files. Blocks.
    pub(crate) fn relock(&self, wanted: Option<&UnlockKey>) -> Result<(), SealError> {
        let mut storage = self.identity.storage();
        let present = storage.unlock_key();

        // A demoted manager may still run for a moment. Its files keep their key until they are removed.
        if self.identity.role() == NodeRole::Worker {
            return Ok(());
        }

        for (step, key) in self.plan(present.as_ref(), wanted)? {
            self.apply(&mut storage, &step, key)?;
        }
        Ok(())
    }

    fn plan<'a>(
        &self,
        present: Option<&'a UnlockKey>,
        wanted: Option<&'a UnlockKey>,
    ) -> Result<Plan<'a>, SealError> {
        let mut plan = Plan::new();
        match (present, wanted) {
            (None, None) => return Ok(plan),
            (Some(_), None) => {
                plan.extend(self.other_files(None)?);
                plan.push((Step::Identity, None));
            }
            (_, Some(new)) => {
                if let Some(old) = present.filter(|old| *old != new) {
                    // Only one former key is stored, so an interrupted rotation has to be completed first.
                    plan.extend(self.other_files(present)?);
                    plan.push((Step::Remember(old.clone()), wanted));
                }
                plan.push((Step::Identity, wanted));
                plan.extend(self.other_files(wanted)?);
            }
        }

        plan.push((Step::Remove(self.folder.join(FORMER_KEY)), wanted));
        Ok(plan)
    }

    /// Returns the steps that move all files but the node's identity to a key.
    fn other_files<'a>(&self, key: Option<&'a UnlockKey>) -> Result<Plan<'a>, SealError> {
        let name = self.folder.file_name().unwrap_or_default().display();
        let kept = directories(&self.folder.with_file_name("."), &format!("{name}-{KEPT}-"))?;

        let mut steps = Vec::new();
        for folder in std::iter::once(&self.folder).chain(&kept) {
            for directory in directories(folder, "raft")? {
                if directory == self.folder.join("raft") {
                    steps.push(Step::DataKeys(directory));
                } else {
                    steps.push(Step::KeptDataKeys(directory));
                }
            }
            if *folder != self.folder {
                steps.push(Step::KeptIdentity(
                    NodeIdentity::directory(folder).join(NODE_FILE),
                ));
            }
            if key.is_some() {
                steps.push(Step::Remove(folder.join(PLAIN_KEY)));
            }
        }
        Ok(steps.into_iter().map(|step| (step, key)).collect())
    }

    fn apply(
        &self,
        storage: &mut Storage<'_>,
        step: &Step,
        key: Option<&UnlockKey>,
    ) -> Result<(), SealError> {
        let known = self.known_keys(storage)?;
        match step {
            Step::Remember(old) => {
                self.write(&self.folder.join(FORMER_KEY), old.as_str().as_bytes(), key)
            }
            Step::Identity => storage
                .set_unlock_key(key, &self.entropy)
                .map_err(SealError::Write),
            Step::DataKeys(directory) => self.move_data_keys(directory, &known, key),
            Step::KeptDataKeys(directory) => {
                skip_unusable(directory, self.move_data_keys(directory, &known, key))
            }
            Step::KeptIdentity(path) => skip_unusable(path, self.move_identity(path, &known, key)),
            Step::Remove(path) => remove(path),
        }
    }

    fn move_data_keys(
        &self,
        directory: &Path,
        known: &[UnlockKey],
        key: Option<&UnlockKey>,
    ) -> Result<(), SealError> {
        let stored = key_file::read_existing(directory, known)?;
        if stored.unlock_key.as_ref() == key {
            return Ok(());
        }
        key_file::write(directory, &stored.keys, key, &self.entropy)
    }

    /// Does not parse the identity, because a damaged file may still contain the private key.
    fn move_identity(
        &self,
        path: &Path,
        known: &[UnlockKey],
        key: Option<&UnlockKey>,
    ) -> Result<(), SealError> {
        let Some(content) = read_file(path)? else {
            return Ok(());
        };
        let (content, present) = if is_sealed(&content) {
            let opened = known
                .iter()
                .find_map(|one| Some((one.open(&content).ok()?, Some(one))));
            opened.ok_or_else(|| SealError::Locked(path.to_owned()))?
        } else {
            (content, None)
        };
        if present == key {
            return Ok(());
        }
        self.write(path, &content, key)
    }

    fn write(&self, path: &Path, content: &[u8], key: Option<&UnlockKey>) -> Result<(), SealError> {
        let sealed = key.map(|key| key.seal(content, &self.entropy)).transpose();
        let sealed = sealed.map_err(|error| SealError::Write(error.into()))?;
        let content = sealed.as_ref().map_or(content, String::as_bytes);
        write_private(path, content).map_err(SealError::Write)
    }
}

/// Ignores a kept copy that no known key opens. It would otherwise prevent every change of the key.
fn skip_unusable(path: &Path, moved: Result<(), SealError>) -> Result<(), SealError> {
    match moved {
        Err(SealError::Locked(_) | SealError::Missing(_) | SealError::Damaged { .. }) => {
            tracing::warn!(
                path = %path.display(),
                "a kept copy is damaged or has an earlier unlock key: delete it if you do not need it"
            );
            Ok(())
        }
        other => other,
    }
}

/// Returns the directories in `parent` whose names have this prefix, in the order of their names.
fn directories(parent: &Path, prefix: &str) -> Result<Vec<PathBuf>, SealError> {
    let unreadable = |source| SealError::Read {
        path: parent.to_owned(),
        source,
    };
    let mut found = Vec::new();
    for entry in std::fs::read_dir(parent).map_err(unreadable)? {
        let entry = entry.map_err(unreadable)?;
        if entry.file_name().to_string_lossy().starts_with(prefix) && entry.path().is_dir() {
            found.push(entry.path());
        }
    }

    found.sort();
    Ok(found)
}

/// Removes a file, if it exists, so that no power cut brings it back.
fn remove(path: &Path) -> Result<(), SealError> {
    let removed = std::fs::remove_file(path)
        .and_then(|()| std::fs::File::open(path.with_file_name("."))?.sync_all());
    match removed {
        Err(source) if source.kind() != io::ErrorKind::NotFound => Err(SealError::Remove {
            path: path.to_owned(),
            source,
        }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
