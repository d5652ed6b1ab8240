//! Starts a cluster again with a single manager: from the files of a manager whose raft group has lost
//! its majority, or from a backup.
//!
//! ## Design notes
//! A raft group cannot change its members without a majority. So the survivor gets a new group, with
//! itself as the only member and a new raft id. The new group begins with a snapshot of the old state,
//! to which `shoal_manager_core::cluster::recovery` adds a few changes.
//!
//! The new group is written to a directory beside the old one, and then both change their names in one
//! step. A crash therefore leaves either the old group or the new one. The old files are kept, because
//! the operator may have chosen the wrong manager.
//!
//! Entries that the survivor has in its log count as written, although it cannot know whether the lost
//! majority had confirmed them. A client may have been told so.
//!
//! The other managers may come back. [`fence`] tells them that they are no members any more.
//!
//! Of two recoveries, the later one by the clock is valid: the store version of a new group follows the
//! clock, so agents refuse the earlier state.

pub(crate) mod dropped;
pub(crate) mod fence;
mod roots;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use openraft::storage::RaftLogStorage;
use openraft::{EntryPayload, Membership, RaftLogReader};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;
use shoal_kit::backoff::Backoff;
use shoal_manager_core::cluster::recovery::{self, Survivor};
use shoal_manager_core::store::Store;
use shoal_proto::codec;
use shoal_proto::error::{ErrorKind, Failure, chain};
use shoal_proto::id::NodeId;
use shoal_proto::object::ManagerMember;
use shoal_proto::time::Timestamp;

use super::level::{refuse_held, release_old_level};
use crate::backup::Backup;
use crate::inner::{ManagerHandle, ManagerOptions};
use crate::manager::Manager;
use crate::membership::member_file::MemberFile;
use crate::raft::state::{State, StateCell};
use crate::raft::state_machine::StateMachine;
use crate::raft::storage::database;
use crate::raft::storage::log_files::OnDamage;
use crate::raft::storage::log_store::LogStore;
use crate::raft::storage::snapshot_file::SnapshotFolder;
use crate::raft::types::{LogId, RaftMember, SnapshotMeta, StoredMembership};
use crate::seal::{Keyring, autolock};

/// Time limit for the new group to elect its only member.
const ELECTION: Duration = Duration::from_secs(10);
/// Number of attempts to open the log, which the thread of a stopped manager may still use.
const OPENINGS: u32 = 20;
/// Name of the file with which the operator accepts a recovery without the log, or without its end.
const CONSENT: &str = "recover-without-log";
/// Largest error of the clock that made a backup. A hardware clock in local time is up to 14 hours ahead.
const CLOCK_ERROR: Duration = Duration::from_hours(24);

fn internal(error: &(dyn std::error::Error + 'static)) -> Failure {
    Failure::internal(error)
}

impl Manager {
    /// Makes this node the only manager of its cluster, with the state in the files of its stopped
    /// manager. Services, networks, secrets and the CA stay; the other managers are no members any more.
    /// [`Manager::start`] then starts the cluster.
    ///
    /// Returns a description of the loss for the operator; `None` if the files were complete.
    /// Fails if the files cannot be read or contain no cluster. They stay as they are then.
    pub async fn recover(options: &ManagerOptions) -> Result<Option<String>, Failure> {
        if !Self::exists(options)? {
            return Err(Failure::not_found(
                "this node is not a manager: it has no data of the cluster",
            ));
        }

        let (state, is_complete) = if database::is_lost(&options.raft_dir().join("log")) {
            (read_without_log(options).await?, false)
        } else {
            read_state(options, &options.raft_dir()).await?
        };
        refuse_held(&state.store)?;
        let loss = (!is_complete).then(|| recovery::describe_loss(&state.store));
        replace_group(options, state, None, None, false).await?;
        Ok(loss.inspect(|loss| tracing::warn!("{loss}")))
    }

    /// Makes this node the only manager of a cluster, with the state in a backup. The node may be new.
    /// `present` is the last state of this node's manager, if one has run. [`Manager::start`] then
    /// starts the cluster.
    pub async fn restore(
        options: &ManagerOptions,
        backup: Backup,
        mut present: Option<Store>,
    ) -> Result<(), Failure> {
        let now = options.clock.now();
        if now.after(CLOCK_ERROR) < backup.info.created_at {
            return Err(Failure::conflict(
                "the backup was made more than a day after the present time of this machine: set its clock first",
            ));
        }

        // A manager that has restarted without a quorum has not applied the end of its log, which may revoke access.
        if let Some(applied) = &mut present
            && let Ok(logged) = inspect(options).await
            && logged.version() > applied.version()
        {
            *applied = logged;
        }

        let state = State {
            store: backup.store,
            ..State::default()
        };
        replace_group(
            options,
            state,
            Some(backup.info.node),
            present,
            backup.is_for_new_site,
        )
        .await
    }

    /// Renames the files of the manager, after the cluster was recovered without it. Returns their new
    /// path; `None` if there are none.
    pub fn set_aside(options: &ManagerOptions) -> Result<Option<PathBuf>, Failure> {
        let directory = options.raft_dir();
        if !directory.exists() {
            return Ok(None);
        }

        let kept = free_name(&directory, options.clock.now());
        std::fs::rename(&directory, &kept).map_err(|error| internal(&error))?;
        Ok(Some(kept))
    }
}

impl ManagerHandle {
    /// Waits until this manager leads, for example after a recovery. Fails if this takes too long; the
    /// manager continues nevertheless.
    pub async fn wait_leading(&self) -> Result<(), Failure> {
        let mut states = self.changes();
        let elected = async { while !self.is_leader() && states.changed().await.is_ok() {} };
        match tokio::time::timeout(ELECTION, elected).await {
            Ok(()) => Ok(()),
            Err(_) => Err(Failure::unavailable(self.failure().unwrap_or_else(|| {
                "this manager did not become the leader in time".to_owned()
            }))),
        }
    }
}

async fn replace_group(
    options: &ManagerOptions,
    state: State,
    replaces: Option<NodeId>,
    present: Option<Store>,
    is_new_site: bool,
) -> Result<(), Failure> {
    options.adopt_level(state.store.level()).await?;
    // A new manager is locked before its disk gets any state.
    if !options.raft_dir().exists() && options.unlock_key().is_none() {
        options.relock(autolock::key_of(&state.store)).await?;
    }

    let present = present.unwrap_or_default();
    let options = options.clone();
    let writing = shoal_kit::blocking::run(move || {
        write_group(&options, state, replaces, &present, is_new_site)
    });
    writing.await.map_err(|error| internal(&error))?
}

/// Returns the store of a stopped manager without changing its files. Opening a log writes to it, so this opens a copy.
pub(crate) async fn inspect(options: &ManagerOptions) -> Result<Store, Failure> {
    let copy = options.data_dir.with_extension("inspected");
    let copying = || {
        std::fs::create_dir_all(&copy)?;
        let files = ["log", "journal"].map(|name| (options.raft_dir().join(name), copy.join(name)));
        let mut present = files.iter().filter(|(from, _)| from.exists());
        present.try_for_each(|(from, to)| std::fs::copy(from, to).map(drop))
    };
    let read = match copying() {
        Ok(()) => read_state(options, &copy).await,
        Err(error) => Err(internal(&error)),
    };
    std::fs::remove_dir_all(&copy).map_err(|error| internal(&error))?;
    Ok(read?.0.store)
}

/// Reads the state from the newest snapshot of a stopped manager and the log in `log_dir`. Also returns whether the log
/// is complete.
async fn read_state(options: &ManagerOptions, log_dir: &Path) -> Result<(State, bool), Failure> {
    let mut backoff = Backoff::new(
        Duration::from_millis(10),
        Duration::from_millis(500),
        options.entropy.clone(),
    );
    let mut attempts = 0;
    let (mut log, mut state, is_complete) = loop {
        let source = options.clone();
        let path = log_dir.join("log");
        let opening = shoal_kit::blocking::run(move || open(&source, &path));
        match opening.await.map_err(|error| internal(&error))? {
            Ok(opened) => break opened,
            Err(failure) if attempts == OPENINGS || failure.kind != ErrorKind::Internal => {
                return Err(failure);
            }
            Err(_) => attempts += 1,
        }

        tokio::time::sleep(backoff.next_delay()).await;
    };

    let unreadable = |error: io::Error| {
        Failure::unavailable(format!(
            "the raft log of this manager is damaged: {}. Recover the cluster on another manager, or \
             from a backup",
            chain(&error)
        ))
    };
    let last = log.get_log_state().await.map_err(unreadable)?.last_log_id;
    let end = last.map_or(0, |id| id.index + 1);
    loop {
        let next = state.applied.map_or(0, |id| id.index + 1);
        if next >= end {
            return Ok((state, is_complete));
        }

        let entries = log.limited_get_log_entries(next, end).await;
        let entries = entries.map_err(unreadable)?;
        if entries
            .first()
            .is_none_or(|entry| entry.log_id.index != next)
        {
            return Err(unreadable(io::Error::other(format!(
                "entry {next} is missing"
            ))));
        }

        for entry in entries {
            let log_id = entry.log_id;
            if let EntryPayload::Normal(batch) = &entry.payload {
                state.apply(
                    log_id.committed_leader_id().term,
                    log_id.index,
                    batch.body(),
                );
            }

            state.applied = Some(log_id);
        }
    }
}

/// Reads the state from the newest snapshot of a manager that has lost its log, if the operator has accepted that.
async fn read_without_log(options: &ManagerOptions) -> Result<State, Failure> {
    const LOST: &str = "the raft log of this manager is missing or empty. Recover the cluster on another manager, or \
        from a backup";
    let source = options.clone();
    let reading = shoal_kit::blocking::run(move || open_snapshot(&source, open_keyring(&source)?));
    let state = reading.await.map_err(|error| internal(&error))??;
    if state.store.cluster().is_none() {
        return Err(Failure::unavailable(LOST));
    }
    let consent = options.raft_dir().join(CONSENT);
    if !consent.exists() {
        return Err(Failure::unavailable(format!(
            "{LOST}. To continue from the last snapshot and lose all later changes, create the file {} and try again",
            consent.display()
        )));
    }
    Ok(state)
}

fn open(options: &ManagerOptions, path: &Path) -> Result<(LogStore, State, bool), Failure> {
    let keyring = open_keyring(options)?;
    let open =
        |on_damage| LogStore::open_with(path, Arc::clone(&keyring), &options.disk, on_damage);
    let consent = options.raft_dir().join(CONSENT);
    let (log, is_complete) = match open(OnDamage::Fail) {
        Ok(log) => (log, true),
        Err(error) if error.source.kind() != io::ErrorKind::InvalidData => {
            return Err(internal(&error));
        }
        Err(error) => match open(OnDamage::Salvage) {
            Ok(log) if consent.exists() => (log, false),
            Ok(_) => {
                return Err(Failure::unavailable(format!(
                    "{}. Recover the cluster on another manager, or from a backup. To continue without the \
                     latest changes, create the file {} and try again",
                    chain(&error),
                    consent.display()
                )));
            }
            Err(_) => return Err(internal(&error)),
        },
    };
    Ok((log, open_snapshot(options, keyring)?, is_complete))
}

fn open_keyring(options: &ManagerOptions) -> Result<Arc<Keyring>, Failure> {
    let keyring = Keyring::open(&options.raft_dir(), &options.key_files());
    keyring.map(Arc::new).map_err(|error| internal(&error))
}

fn open_snapshot(options: &ManagerOptions, keyring: Arc<Keyring>) -> Result<State, Failure> {
    let folder = SnapshotFolder::open(&options.raft_dir().join("snapshots"), keyring, 0);
    let folder = folder.map_err(|error| internal(&error))?;
    let cell = Arc::new(StateCell::default());
    StateMachine::open(folder, Arc::clone(&cell)).map_err(|error| internal(&error))?;
    Ok(State::clone(&cell.load()))
}

/// Writes the files of a new raft group with this state and puts them in the place of the old ones.
fn write_group(
    options: &ManagerOptions,
    mut state: State,
    replaces: Option<NodeId>,
    present: &Store,
    is_new_site: bool,
) -> Result<(), Failure> {
    let raft_id = (options.entropy.next_u64() >> 1).max(1);
    let node = options.identity.node_id();
    let addr = options.advertise_addr;
    let survivor = Survivor {
        node,
        member: ManagerMember { raft_id, addr },
        replaces,
        displaced: recovery::managers(present),
        is_new_site,
    };
    let now = options.clock.now();
    let mut version = recovery::next_version(&state.store, now);
    // The clock of an earlier recovery may have been ahead.
    if present.cluster().is_some_and(|one| one.recovery.is_some()) {
        version = version.max(recovery::next_version(present, now));
    }
    let mut changes = recovery::plan(&state.store, &survivor, version, now).ok_or_else(|| {
        Failure::unavailable(
            "this manager has no data of the cluster yet: recover the cluster on another manager, or \
             from a backup",
        )
    })?;
    // An old state must not turn autolock off or bring back a former key, and the end of the log may have a key
    // that nobody has seen. Only a restore, which prints the key, can turn autolock on.
    let key = options.unlock_key();
    if key.is_some() || replaces.is_none() {
        autolock::keep_key(&mut changes, key.as_ref());
    }
    if replaces.is_some() {
        roots::adapt_backup(&mut changes, state.store.version(), present);
        release_old_level(&mut changes);
    }
    state.store.apply(version, now, &changes)?;
    roots::check(&options.identity, &state.store)?;

    // Terms begin again, too, because no member of the old group belongs to the new one.
    let log_id = LogId {
        leader_id: 0.into(),
        index: version,
    };
    let members = BTreeMap::from([(
        raft_id,
        RaftMember {
            node_id: node,
            addr,
        },
    )]);
    let membership = Membership::new(vec![BTreeSet::from([raft_id])], members);
    let membership = membership.map_err(|error| internal(&error))?;
    state.applied = Some(log_id);
    state.membership = StoredMembership::new(Some(log_id), membership);

    let member = MemberFile {
        raft_id,
        node_id: node,
        cluster_id: options.identity.cluster_id(),
    };
    let directory = options.raft_dir();
    let fresh = directory.with_extension("new");
    write_files(&fresh, options, &state, &member)?;
    let kept = exchange(&fresh, &directory, now, swap).map_err(|error| internal(&error))?;
    let kept = kept.map(|path| path.display().to_string());
    tracing::warn!(
        version,
        former_state = kept,
        "this manager continues the cluster alone"
    );
    Ok(())
}

fn write_files(
    directory: &Path,
    options: &ManagerOptions,
    state: &State,
    member: &MemberFile,
) -> Result<(), Failure> {
    use std::os::unix::fs::DirBuilderExt;

    // An interrupted recovery may have left files.
    match std::fs::remove_dir_all(directory) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(internal(&error)),
        _ => {}
    }
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)
        .map_err(|error| internal(&error))?;
    let keyring = Keyring::open(directory, &options.key_files());
    let keyring = Arc::new(keyring.map_err(|error| internal(&error))?);
    let folder = SnapshotFolder::open(&directory.join("snapshots"), keyring, 0);
    let folder = folder.map_err(|error| internal(&error))?;
    let meta = SnapshotMeta {
        last_log_id: state.applied,
        last_membership: state.membership.clone(),
    };
    let requests = codec::encode(&state.requests.to_marks());
    let records = std::iter::once(requests).chain(state.store.snapshot());
    folder
        .write(&meta, records)
        .map_err(|error| internal(&error))?;
    database::create(directory, &options.disk).map_err(|error| internal(&error))?;
    member.store(directory).map_err(|error| internal(&error))
}

/// Exchanges the names of two directories in one step.
fn swap(one: &Path, other: &Path) -> rustix::io::Result<()> {
    renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE)
}

/// Puts the directory `fresh` in the place of `current`. Returns the new path of the old directory;
/// `None` if there was none.
fn exchange(
    fresh: &Path,
    current: &Path,
    now: Timestamp,
    swap: impl Fn(&Path, &Path) -> rustix::io::Result<()>,
) -> io::Result<Option<PathBuf>> {
    let kept = if current.exists() {
        // After a crash, the next recovery deletes `fresh`. So the old files never have this name.
        let kept = free_name(current, now);
        std::fs::rename(fresh, &kept)?;
        match swap(&kept, current) {
            Ok(()) => Some(kept),
            // NFS and old versions of ZFS need two steps. After a crash between them, both directories
            // have names of former ones.
            Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => {
                let old = free_name(current, now);
                std::fs::rename(current, &old)?;
                std::fs::rename(&kept, current)?;
                Some(old)
            }
            Err(error) => {
                std::fs::rename(&kept, fresh)?;
                return Err(error.into());
            }
        }
    } else {
        std::fs::rename(fresh, current)?;
        None
    };
    if let Some(parent) = current.parent() {
        std::fs::File::open(parent)?.sync_all()?;
    }

    Ok(kept)
}

/// Returns a name beside `directory` that does not exist yet, with the time `now`.
fn free_name(directory: &Path, now: Timestamp) -> PathBuf {
    let seconds = now.0 / 1_000_000_000;
    let mut name = directory.with_extension(format!("former-{seconds}"));
    let mut number = 1;
    while name.exists() {
        name = directory.with_extension(format!("former-{seconds}-{number}"));
        number += 1;
    }

    name
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Exchanges two directories, each with a file that has its name. Returns the path of the old one.
    fn exchanged(
        folder: &Path,
        swap: impl Fn(&Path, &Path) -> rustix::io::Result<()>,
    ) -> io::Result<Option<PathBuf>> {
        let (fresh, current) = (folder.join("raft.new"), folder.join("raft"));
        for directory in [&fresh, &current] {
            std::fs::create_dir(directory)?;
            std::fs::write(directory.join(directory.file_name().unwrap()), "")?;
        }

        exchange(&fresh, &current, Timestamp::from_seconds(7), swap)
    }

    #[test]
    fn the_old_files_are_kept_on_every_file_system() {
        let unsupported = |_: &Path, _: &Path| Err(Errno::INVAL);
        let ways: [fn(&Path, &Path) -> rustix::io::Result<()>; 2] = [swap, unsupported];
        for swap in ways {
            let folder = tempfile::tempdir().unwrap();
            let kept = exchanged(folder.path(), swap).unwrap().expect("a name");
            assert!(kept.join("raft").exists());
            assert!(folder.path().join("raft/raft.new").exists());
            assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 2);
        }
    }

    #[test]
    fn a_failed_exchange_changes_nothing() {
        let folder = tempfile::tempdir().unwrap();
        exchanged(folder.path(), |_, _| Err(Errno::IO)).unwrap_err();
        assert!(folder.path().join("raft/raft").exists());
        assert!(folder.path().join("raft.new/raft.new").exists());
    }
}
