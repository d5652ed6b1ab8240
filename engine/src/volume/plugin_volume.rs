//! A volume of a plugin, and the mounts that this node has of it.
//!
//! ## Design notes
//! A plugin may attach a disk to one node only, so a forgotten mount keeps all other nodes from the data. The ID of
//! a mount is therefore stored before `Mount`, and deleted when the plugin has answered `Unmount`. A stored mount
//! that no container uses is a *leftover*: of a crash, a reboot, or a plugin that was away. Leftovers are unmounted
//! in the background, and before any new mount, because many plugins count mounts instead of reading their IDs.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use serde_json::json;
use shoal_engine_sys::fs;
use shoal_image::folders::open_or_make;
use shoal_model::{Volume, VolumeCreate};
use shoal_proto::error::Failure;
use tokio::sync::SemaphorePermit;

use super::plugin::{CHANGE_LIMIT, CallError, Described, Plugin, QUERY_LIMIT};
use super::{failed, no_such_volume};

/// Pause between two attempts to unmount leftovers.
const RETRY: Duration = Duration::from_secs(2);

/// Content of the volume's file. Plugins store neither labels nor options.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct PluginRecord {
    pub(super) driver: String,
    labels: Option<BTreeMap<String, String>>,
    options: Option<BTreeMap<String, String>>,
    /// Mounts by the id of their container.
    mounts: BTreeMap<String, Mount>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Mount {
    id: String,
    /// Empty until the plugin has answered.
    path: PathBuf,
    #[serde(skip)]
    is_used: bool,
}

impl PluginRecord {
    pub(super) fn of(driver: &str) -> Self {
        Self {
            driver: driver.to_owned(),
            ..Self::default()
        }
    }

    pub(super) fn show(&self, plugin: &Plugin, described: Described) -> Volume {
        Volume {
            created_at: described.created_at.unwrap_or_default(),
            driver: self.driver.clone(),
            labels: self.labels.clone(),
            mountpoint: described.mountpoint.unwrap_or_default(),
            name: described.name,
            options: self.options.clone(),
            scope: if plugin.is_global() {
                "global"
            } else {
                "local"
            }
            .to_owned(),
            status: described.status,
            usage_data: None,
        }
    }
}

#[derive(Debug)]
pub(super) struct PluginVolume {
    pub(super) name: String,
    pub(super) plugin: Arc<Plugin>,
    /// Folder of the volume's file.
    folder: PathBuf,
    /// Never locked during a call of the plugin.
    record: Mutex<PluginRecord>,
    /// Whether the volume has its file. Otherwise it only reserves the name during a creation.
    is_stored: AtomicBool,
    /// Locked during each change, so that the plugin gets the changes of one volume in order.
    turn: Mutex<()>,
    /// Whether a thread is unmounting leftovers.
    is_cleaning: Mutex<bool>,
}

impl PluginVolume {
    /// `stored` is the content of the volume's file; `None` if there is no file yet.
    pub(super) fn new(
        name: &str,
        plugin: Arc<Plugin>,
        folder: &Path,
        stored: Option<PluginRecord>,
    ) -> Arc<Self> {
        Arc::new(Self {
            name: name.to_owned(),
            folder: folder.to_owned(),
            is_stored: AtomicBool::new(stored.is_some()),
            record: Mutex::new(stored.unwrap_or_else(|| PluginRecord::of(&plugin.name))),
            plugin,
            turn: Mutex::default(),
            is_cleaning: Mutex::default(),
        })
    }

    pub(super) fn is_stored(&self) -> bool {
        self.is_stored.load(Ordering::SeqCst)
    }

    pub(super) fn show(&self, mut described: Described) -> Volume {
        described.name.clone_from(&self.name);
        self.record.lock().show(&self.plugin, described)
    }

    pub(super) fn inspect(&self) -> Result<Volume, Failure> {
        match self.plugin.get(&self.name, QUERY_LIMIT) {
            Ok(described) => Ok(self.show(described)),
            // Another node may have removed the volume.
            Err(CallError::Refused(reason)) => {
                Err(Failure::not_found(format!("get {}: {reason}", self.name)))
            }
            Err(error) => Ok(self.show(Described {
                status: Some(json!({"Error": format!("the plugin {error}")})),
                ..Described::default()
            })),
        }
    }

    /// Records a volume that the plugin has already.
    pub(super) fn adopt(&self) -> Result<(), Failure> {
        let _turn = self.turn("record")?;
        self.save()
    }

    /// Creates the volume unless the plugin has it.
    pub(super) fn create(&self, request: VolumeCreate) -> Result<Volume, Failure> {
        let _turn = self.turn("create")?;
        let failure = |error| self.failure("create", &error);
        let found = match self.plugin.get(&self.name, CHANGE_LIMIT) {
            Ok(described) if self.is_stored() => return Ok(self.show(described)),
            Err(CallError::Refused(_)) => None,
            other => Some(other.map_err(failure)?),
        };

        let options = request
            .driver_opts
            .or_else(|| self.record.lock().options.clone());
        let described = match found {
            Some(described) => described,
            None => {
                let body = json!({"Name": self.name, "Opts": options.clone().unwrap_or_default()});
                let created = self.plugin.call("Create", &body, CHANGE_LIMIT);
                // Another node may have created the volume at the same time.
                let described = self.plugin.get(&self.name, QUERY_LIMIT);
                described
                    .or_else(|_| created.map(|_| Described::default()))
                    .map_err(failure)?
            }
        };

        let mut record = self.record.lock();
        record.options = options;
        record.labels = request.labels;
        drop(record);
        self.save()?;
        Ok(self.show(described))
    }

    /// Removes the volume with its data. With `force`, this node forgets the volume even if the plugin fails.
    pub(super) fn remove(
        &self,
        force: bool,
        check_unused: &dyn Fn() -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let _turn = self.turn("remove")?;
        check_unused()?;

        let remove = |()| {
            self.plugin
                .call("Remove", &json!({"Name": self.name}), CHANGE_LIMIT)
        };
        let is_gone = |all: Vec<Described>| all.iter().all(|other| other.name != self.name);
        match self.unmount_leftovers().and_then(remove) {
            Ok(_) => {}
            Err(CallError::Refused(_)) if self.plugin.list(CHANGE_LIMIT).is_ok_and(is_gone) => {}
            Err(error) if force => {
                tracing::warn!(volume = self.name, %error, "forgetting a volume that its plugin has not removed")
            }
            Err(error) => return Err(self.failure("remove", &error)),
        }

        let removed = open_or_make(&self.folder)
            .and_then(|folder| folder.remove_tree(OsStr::new(&self.name)));
        removed.map_err(|error| failed("remove", &self.name, &error))?;
        *self.record.lock() = PluginRecord::of(&self.plugin.name);
        self.is_stored.store(false, Ordering::SeqCst);
        Ok(())
    }

    /// Returns the path at which the volume is mounted for a container.
    fn path(&self, container: &str) -> Option<PathBuf> {
        let record = self.record.lock();
        let mount = record.mounts.get(container)?;
        mount.is_used.then(|| mount.path.clone())
    }

    /// Returns the path of any mount that is in use.
    pub(super) fn any_path(&self) -> Option<PathBuf> {
        let record = self.record.lock();
        let mount = record.mounts.values().find(|mount| mount.is_used)?;
        Some(mount.path.clone())
    }

    /// Mounts the volume under a new ID, unless the container has it mounted.
    pub(super) fn mount(self: &Arc<Self>, container: &str, id: &str) -> Result<PathBuf, Failure> {
        let _turn = self.turn("mount")?;
        if !self.is_stored() {
            return Err(no_such_volume(&self.name));
        }
        match self.path(container) {
            Some(path) => Ok(path),
            None => self
                .mount_anew(container, id)
                .inspect_err(|_| self.abandon(container)),
        }
    }

    fn mount_anew(&self, container: &str, id: &str) -> Result<PathBuf, Failure> {
        let failure = |error| self.failure("mount", &error);
        let store = |path: &Path, is_used| {
            let mount = Mount {
                id: id.to_owned(),
                path: path.to_owned(),
                is_used,
            };
            self.record
                .lock()
                .mounts
                .insert(container.to_owned(), mount);
            self.save()
        };
        self.unmount_leftovers().map_err(failure)?;
        store(Path::new(""), false).inspect_err(|_| self.forget_mount(container))?;

        let answer = self
            .plugin
            .call("Mount", &json!({"Name": self.name, "ID": id}), CHANGE_LIMIT);
        if !matches!(answer, Ok(_) | Err(CallError::Unanswered(_))) {
            self.forget_mount(container);
        }
        let path = PathBuf::from(answer.map_err(failure)?.mountpoint.unwrap_or_default());
        if !path.is_absolute() || !path.exists() {
            let reason = format!("this node has no mount point \"{}\"", path.display());
            return Err(failure(CallError::Unanswered(reason)));
        }
        store(&path, true)?;
        Ok(path)
    }

    /// Marks the stored mount of a container as used or as a leftover. Returns whether it was used.
    pub(super) fn set_used(&self, container: &str, is_used: bool) -> bool {
        let mut record = self.record.lock();
        let mount = record.mounts.get_mut(container);
        mount.is_some_and(|mount| std::mem::replace(&mut mount.is_used, is_used))
    }

    /// Unmounts the volume for a container. The mount of a container that exited while no daemon ran is a
    /// leftover already, so the daemon's start waits for no plugin.
    pub(super) fn unmount(self: &Arc<Self>, container: &str) -> Result<(), Failure> {
        if !self.set_used(container, false) {
            return Ok(());
        }
        self.clean().inspect_err(|_| self.clean_in_background())
    }

    /// Unmounts the volume for a container without waiting for the plugin.
    pub(super) fn abandon(self: &Arc<Self>, container: &str) {
        self.set_used(container, false);
        self.clean_in_background();
    }

    /// Unmounts all leftovers on another thread, which tries until the plugin answers or the engine closes.
    pub(super) fn clean_in_background(self: &Arc<Self>) {
        let mut is_cleaning = self.is_cleaning.lock();
        if *is_cleaning || self.leftover().is_none() {
            return;
        }

        let volume = Arc::clone(self);
        match std::thread::Builder::new().spawn(move || volume.keep_cleaning()) {
            Ok(_) => *is_cleaning = true,
            Err(error) => tracing::warn!(volume = self.name, %error, "cannot unmount a volume"),
        }
    }

    fn keep_cleaning(&self) {
        while self.clean().is_ok() || self.plugin.pause(RETRY) {
            let mut is_cleaning = self.is_cleaning.lock();
            if self.leftover().is_none() {
                *is_cleaning = false;
                return;
            }
        }
    }

    fn clean(&self) -> Result<(), Failure> {
        let _turn = self.turn("unmount")?;
        self.unmount_leftovers()
            .map_err(|error| self.failure("unmount", &error))
    }

    /// Returns the container and the ID of a leftover.
    fn leftover(&self) -> Option<(String, String)> {
        let record = self.record.lock();
        let (container, mount) = record.mounts.iter().find(|(_, mount)| !mount.is_used)?;
        Some((container.clone(), mount.id.clone()))
    }

    fn unmount_leftovers(&self) -> Result<(), CallError> {
        while let Some((container, id)) = self.leftover() {
            match self.plugin.call(
                "Unmount",
                &json!({"Name": self.name, "ID": id}),
                CHANGE_LIMIT,
            ) {
                Ok(_) => {}
                // A plugin that counts would take a second call for the mount of another container.
                Err(CallError::Refused(reason)) => tracing::warn!(
                    volume = self.name,
                    reason,
                    "the plugin cannot unmount a volume"
                ),
                Err(error) => return Err(error),
            }
            self.forget_mount(&container);
        }
        Ok(())
    }

    fn forget_mount(&self, container: &str) {
        self.record.lock().mounts.remove(container);
        if let Err(failure) = self.save() {
            tracing::warn!(%failure, "the next daemon may unmount a volume again");
        }
    }

    /// Writes the volume's file. The caller has the turn.
    fn save(&self) -> Result<(), Failure> {
        let write = || -> io::Result<()> {
            let json = serde_json::to_vec(&*self.record.lock())?;
            fs::replace_file(
                &open_or_make(&self.folder)?,
                OsStr::new(&self.name),
                &json,
                0o600,
            )
        };
        write().map_err(|error| failed("record", &self.name, &error))?;
        self.is_stored.store(true, Ordering::SeqCst);
        Ok(())
    }

    fn turn(&self, doing: &str) -> Result<(SemaphorePermit<'_>, MutexGuard<'_, ()>), Failure> {
        let permit = self
            .plugin
            .admit()
            .map_err(|error| self.failure(doing, &error))?;
        let Some(turn) = self.turn.try_lock_for(CHANGE_LIMIT) else {
            let reason = "it has not answered earlier calls for this volume".to_owned();
            return Err(self.failure(doing, &CallError::Unreachable(reason)));
        };
        Ok((permit, turn))
    }

    fn failure(&self, doing: &str, error: &CallError) -> Failure {
        self.plugin.failure(doing, &self.name, error)
    }
}

/// Keeps the volume of a plugin mounted until it is dropped. Dropping it does not block.
#[derive(Debug)]
pub(crate) struct Lease {
    pub(super) volume: Arc<PluginVolume>,
    pub(super) container: String,
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.volume.abandon(&self.container);
    }
}
