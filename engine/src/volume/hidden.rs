//! Copies that no container sees, and the tombstones of removed volumes.
//!
//! ## Design notes
//! The folder's name has the state, as in `.retired-<id>`. So a change of state is one rename, and needs no space.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::sync::Weak;
use std::time::Duration;

use shoal_engine_sys::fs::Directory;
use shoal_image::folders::remove_leftover;
use shoal_proto::id::VolumeId;
use shoal_proto::volume::{CopyReport, CopyState, Storage};

use super::copies::Copies;
use super::spare::Role;
use super::transfer::ReadProgress;
use super::{DATA, Record, VolumeStore, durable, name};

/// Time for which a hidden copy stays after the cluster has ceased to need it.
pub(super) const LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);
/// Time for which a prune spares a restored copy. The order to open it can be late, as on a node that is cut off.
pub(super) const RESTORE_GRACE: Duration = Duration::from_secs(24 * 3600);

/// A node has at most one hidden copy of each kind for a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Incoming,
    Retired,
    Tombstone,
    Spare(Role),
}

pub(super) type Key = (VolumeId, Kind);
pub(super) type HiddenCopies = BTreeMap<Key, Hidden>;

#[derive(Clone)]
pub(super) struct Hidden {
    pub(super) key: Key,
    pub(super) record: Record,
    /// The attempt that has verified an incoming copy; `None` for a partial one.
    pub(super) verified_by: Option<u64>,
    /// Alive while a pass writes to the copy.
    pub(super) pass: Weak<ReadProgress>,
}

impl Hidden {
    pub(super) fn new(key: Key, record: Record) -> Self {
        Self {
            key,
            record,
            verified_by: None,
            pass: Weak::new(),
        }
    }

    pub(super) fn folder(&self) -> String {
        match (self.key, self.verified_by) {
            ((id, Kind::Incoming), None) => format!(".partial-{id}"),
            ((id, Kind::Incoming), Some(attempt)) => format!(".verified-{id}-{attempt}"),
            ((id, Kind::Retired), _) => format!(".retired-{id}"),
            ((id, Kind::Tombstone), _) => format!(".removed-{id}"),
            ((id, Kind::Spare(Role::Shadow)), _) => format!(".shadow-{id}"),
            ((id, Kind::Spare(Role::Standby)), _) => format!(".standby-{id}"),
            ((id, Kind::Spare(Role::Restored)), _) => format!(".restored-{id}"),
        }
    }

    fn from_folder(folder: &str) -> Option<Self> {
        let (id, kind, verified_by) = match Vec::from_iter(folder.split('-'))[..] {
            [".partial", id] => (id, Kind::Incoming, None),
            [".verified", id, attempt] => (id, Kind::Incoming, Some(attempt.parse().ok()?)),
            [".retired", id] => (id, Kind::Retired, None),
            [".removed", id] => (id, Kind::Tombstone, None),
            [".shadow", id] => (id, Kind::Spare(Role::Shadow), None),
            [".standby", id] => (id, Kind::Spare(Role::Standby), None),
            [".restored", id] => (id, Kind::Spare(Role::Restored), None),
            _ => return None,
        };
        let copy = Self::new((id.parse().ok()?, kind), Record::default());
        Some(Self {
            verified_by,
            ..copy
        })
    }

    pub(super) fn state(&self) -> CopyState {
        match (self.key.1, self.verified_by) {
            (Kind::Incoming, None) => CopyState::Partial,
            (Kind::Incoming, Some(attempt)) => CopyState::Verified { attempt },
            (Kind::Retired, _) => CopyState::Retired,
            (Kind::Tombstone, _) => CopyState::Removed,
            (Kind::Spare(role), _) => match (role, self.record.point) {
                (Role::Restored, Some(at)) => CopyState::Restored { at },
                (_, Some(at)) => CopyState::Standby { at },
                (_, None) => CopyState::Partial,
            },
        }
    }

    pub(super) fn has_data(&self) -> bool {
        self.key.1 != Kind::Tombstone
    }

    pub(super) fn report(&self) -> CopyReport {
        CopyReport {
            name: self.record.name.clone(),
            mark: self.record.mark,
            state: self.state(),
            storage: Storage::Folder,
        }
    }
}

/// Finds the hidden copies, and completes interrupted removals. A copy with a damaged record has no mark, so the
/// cluster does not learn of it.
pub(super) fn read(root: &Directory, path: &Path) -> io::Result<HiddenCopies> {
    let mut copies = HiddenCopies::new();
    for entry in root.entries()? {
        let Some(mut copy) = entry.name.to_str().and_then(Hidden::from_folder) else {
            continue;
        };
        match Record::read(&path.join(&entry.name)) {
            Ok(record) => copy.record = record,
            Err(error) => {
                tracing::warn!(folder = copy.folder(), %error, "cannot read the record of a volume")
            }
        }
        if !copy.has_data()
            && let Ok(folder) = root.enter(&entry.name)
        {
            remove_leftover(&folder, OsStr::new(DATA));
        }
        copies.insert(copy.key, copy);
    }

    // The last daemon may have died between a rename and its flush.
    if !copies.is_empty() {
        durable::sync(root)?;
    }
    Ok(copies)
}

impl Copies<'_> {
    /// Returns whether the copy is retired, and its volume has come back since, or is on its way.
    pub(super) fn is_superseded(&self, copy: &Hidden) -> bool {
        let (id, kind) = copy.key;
        let visible = self.known.get(&copy.record.name);
        let mark = visible.and_then(|known| known.record.mark);
        kind == Kind::Retired
            && (mark.is_some_and(|mark| mark.id == id)
                || self.hidden.contains_key(&(id, Kind::Incoming))
                || self.hidden.contains_key(&(id, Kind::Tombstone)))
    }

    pub(super) fn needs_hidden(&self, copy: &Hidden) -> bool {
        let (id, kind) = copy.key;
        let counts = match kind {
            // The next backup makes a shadow anew, but that of a standby may have its only whole data.
            Kind::Spare(Role::Shadow) => {
                self.hidden.contains_key(&(id, Kind::Spare(Role::Standby)))
            }
            Kind::Spare(Role::Restored) => false,
            _ => !self.is_superseded(copy),
        };
        copy.pass.strong_count() > 0 || counts && self.needs.has_id(id)
    }

    /// Returns whether the managers may already have made a restored copy the current one.
    pub(super) fn may_be_ordered(&self, copy: &Hidden) -> bool {
        let now = self.inner.options.clock.now();
        let is_fresh = |end| now.after(LIFETIME - RESTORE_GRACE) < end;
        copy.key.1 == Kind::Spare(Role::Restored)
            && copy.record.point.is_some()
            && copy.record.expires_at.is_none_or(is_fresh)
    }

    /// Outside of a cluster, a standby copy may be the only one of its volume, and a restored cluster will look for it.
    pub(super) fn may_expire(&self, copy: &Hidden) -> bool {
        let (id, kind) = copy.key;
        let is_of_standby = matches!(kind, Kind::Spare(Role::Standby | Role::Shadow))
            && self.hidden.contains_key(&(id, Kind::Spare(Role::Standby)));
        !self.needs_hidden(copy) && (self.needs.is_in_cluster() || !is_of_standby)
    }

    /// Gives up a hidden copy, if it exists. Its files are deleted after the locks are released.
    pub(super) fn discard(&mut self, key: Key) -> io::Result<()> {
        let Some(copy) = self.hidden.get(&key) else {
            return Ok(());
        };
        let gone = name::hidden("gone", &name::random(&self.inner.options.entropy));
        match self.inner.rename(&copy.folder(), &gone) {
            Ok(()) => self.trash.folders.push(gone),
            // Somebody may have deleted the folder to free space.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        self.hidden.remove(&key);
        self.inner.changes.send_replace(());
        Ok(())
    }

    pub(super) fn insert_hidden(&mut self, copy: Hidden) {
        self.hidden.insert(copy.key, copy);
        self.inner.changes.send_replace(());
    }

    fn expire(&mut self, key: Key) -> io::Result<()> {
        let Some(mut copy) = self.hidden.get(&key).cloned() else {
            return Ok(());
        };
        let now = self.inner.options.clock.now();
        copy.record.expires_at = match (self.may_expire(&copy), copy.record.expires_at) {
            (true, Some(end)) if end <= now => return self.discard(key),
            (true, Some(_)) | (false, None) => return Ok(()),
            (true, None) => Some(now.after(LIFETIME)),
            (false, Some(_)) => None,
        };
        // The time also runs on a full disk.
        let saved = self.inner.write_record(&copy.folder(), &copy.record);
        self.hidden.insert(key, copy);
        saved
    }
}

impl VolumeStore {
    /// Starts the week of each hidden copy that has become needless, and deletes the copies whose week is over.
    /// Kept volumes expire likewise.
    pub(crate) fn expire_copies(&self) {
        self.expire_kept();
        let keys = Vec::from_iter(self.inner.copies().hidden.keys().copied());
        for key in keys {
            if let Err(error) = self.inner.copies().expire(key) {
                tracing::warn!(volume = %key.0, %error, "cannot let a hidden copy expire");
            }
        }
    }
}
