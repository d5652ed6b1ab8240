//! The store of volumes, and its `local` driver. The module `drivers` chooses between this driver and plugins.
//!
//! ## Design notes
//! - Each volume is a directory `<root>/<name>/` with a record, `volume.json`, and the data in
//!   `_data`.
//! - Creation prepares the directory under a temporary name and then renames it. Removal renames
//!   the directory first. After a crash, a volume thus exists completely or not at all.
//! - If the volume's options (`type`, `device`, `o`) name a file system, it is mounted at `_data`
//!   while containers use the volume.
//! - The store does not record which containers use a volume. It asks the containers
//!   ([`VolumeUsers`]).
//! - Files in a volume are only opened below a directory handle, so that symbolic links cannot lead
//!   out of the volume.
//! - The module `copies` has the states that a cluster gives to volumes.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard, RwLock};
use shoal_engine_sys::fs::{self, Directory};
use shoal_engine_sys::mount;
use shoal_kit::clock::Clock;
use shoal_kit::entropy::Entropy;
use shoal_proto::error::{ErrorKind, Failure, chain};
use shoal_proto::time::Timestamp;
use tokio::sync::watch;

use shoal_image::folders::{open_or_make, remove_leftover};
use shoal_model::{Volume, VolumeCreate};

mod copies;
mod discovery;
mod drivers;
mod durable;
mod hidden;
mod kept;
pub(crate) mod name;
mod needs;
mod options;
mod plugin;
mod plugin_volume;
mod plugins;
mod record;
mod remove;
mod server;
mod spare;
mod transfer;
mod usage;

/// Hides the passwords in mount options. Two commas stand for a comma in a password.
fn without_passwords(options: &str) -> String {
    let escaped = options.replace(",,", "\0");
    let hidden = escaped
        .split(',')
        .map(|option| match option.split_once('=') {
            Some((name @ ("pass" | "password" | "password2" | "secret"), _)) => {
                format!("{name}=********")
            }
            _ => option.replace('\0', ",,"),
        });
    hidden.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests;

use hidden::HiddenCopies;
pub(crate) use kept::Filling;
pub use needs::Needs;
use needs::StoredNeeds;
pub(crate) use plugin_volume::Lease;
use plugins::Plugins;
pub(crate) use record::AccessGuard;
use record::{Known, Record};
pub use shoal_proto::volume::Description;
pub use spare::{Role, Shadows, Spare};
pub use transfer::{Incoming, Outgoing, Progress};
pub use usage::CopyUsage;

/// Name of the built-in driver.
pub(crate) const LOCAL: &str = "local";

/// Label that marks anonymous volumes.
const ANONYMOUS: &str = "com.docker.volume.anonymous";
/// Label of data that a backup or a standby copy has replaced, with its former name. Prunes spare such a volume.
const REPLACED: &str = "shoal.replaced";

/// Name of the directory that holds a volume's data.
const DATA: &str = "_data";
/// Folder beside the data, which a crash of release 0.3 may have left.
const STAGE: &str = "filling";

/// Name of the file that holds a volume's record.
const RECORD: &str = "volume.json";

/// Empty file that closes a volume. Unlike a new record, it fits on a full disk, from which data must be able to move.
const CLOSED: &str = "closed";
/// Folder in a hidden copy with the copier's notes for the next pass.
const COPIER: &str = "copier";

/// Arguments of [`VolumeStore::open`].
#[derive(Debug, Clone)]
pub struct VolumeStoreOptions {
    /// Directory that holds all volumes, `<data-root>/volumes`.
    pub root: PathBuf,
    /// Clock for the creation time of volumes.
    pub clock: Arc<dyn Clock>,
    /// Source of random names for anonymous volumes.
    pub entropy: Entropy,
    /// User id and group id that own the data of new volumes.
    pub owner: (u32, u32),
    /// Folders with the sockets of plugins, or with files that name these sockets.
    pub plugin_folders: Vec<PathBuf>,
}

/// Finds the containers that refer to a volume, whether they run or not.
pub trait VolumeUsers: Send + Sync {
    /// Returns the ids of the containers that refer to the volume.
    fn users(&self, volume: &str) -> Vec<String>;

    /// Names one of these containers that belongs to no task.
    fn plain_user(&self, volume: &str) -> Option<String> {
        self.users(volume).pop()
    }
}

/// Store of this node's volumes. Clones are cheap.
#[derive(Clone)]
pub struct VolumeStore {
    inner: Arc<Inner>,
}

struct Inner {
    options: VolumeStoreOptions,
    root: Directory,
    known: Mutex<BTreeMap<String, Arc<Known>>>,
    hidden: Mutex<HiddenCopies>,
    needs: Mutex<StoredNeeds>,
    changes: watch::Sender<()>,
    sizes: usage::Sizes,
    plugins: Plugins,
    users: RwLock<Option<Arc<dyn VolumeUsers>>>,
    /// Volumes of containers that are being created, with the ids of these.
    held: Mutex<Vec<(String, String)>>,
}

impl std::fmt::Debug for VolumeStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("VolumeStore")
            .field("root", &self.inner.options.root)
            .finish_non_exhaustive()
    }
}

fn failed(doing: &str, name: &str, error: &io::Error) -> Failure {
    Failure::new(
        ErrorKind::Internal,
        format!("cannot {doing} volume {name}: {}", chain(error)),
    )
}

fn no_such_volume(name: &str) -> Failure {
    Failure::not_found(format!("get {name}: no such volume"))
}

fn name_taken(name: &str, driver: &str) -> Failure {
    Failure::conflict(format!(
        "a volume named {name} already exists with the driver {driver}: remove it, or choose another name"
    ))
}

impl Inner {
    fn known(&self) -> parking_lot::MutexGuard<'_, BTreeMap<String, Arc<Known>>> {
        self.known.lock()
    }

    fn get(&self, name: &str) -> Result<Arc<Known>, Failure> {
        self.known()
            .get(name)
            .cloned()
            .ok_or_else(|| no_such_volume(name))
    }

    fn users(&self, name: &str) -> Vec<String> {
        let users = self.users.read();
        // A new container is released only after `users` knows it, so ask in this order.
        let held = self
            .held()
            .iter()
            .filter(|(volume, _)| volume == name)
            .map(|(_, container)| container.clone())
            .collect();
        let known = users.as_ref().map(|users| users.users(name));
        known.filter(|known| !known.is_empty()).unwrap_or(held)
    }

    fn check_unused(&self, name: &str) -> Result<(), Failure> {
        self.check_unused_without(name, &[])
    }

    /// Fails if the volume has other users than the `leaving` containers.
    fn check_unused_without(&self, name: &str, leaving: &[String]) -> Result<(), Failure> {
        let mut users = self.users(name);
        users.retain(|user| !leaving.contains(user));
        if users.is_empty() {
            return Ok(());
        }
        Err(Failure::conflict(format!(
            "remove {name}: volume is in use - [{}]",
            users.join(", ")
        )))
    }

    fn held(&self) -> MutexGuard<'_, Vec<(String, String)>> {
        self.held.lock()
    }

    fn data_path(&self, name: &str) -> PathBuf {
        self.options.root.join(name).join(DATA)
    }

    fn check_options(&self, name: &str, known: &Known) -> Result<(), Failure> {
        if known.has_lost_options {
            return Err(Failure::conflict(format!(
                "volume {name} is empty and its options are lost: restore {} and restart the daemon, or remove the \
                 volume and create it again",
                self.data_path(name).with_file_name(RECORD).display()
            )));
        }
        Ok(())
    }

    fn show(&self, name: &str, record: &Record) -> Volume {
        // Docker reports the creation time in whole seconds.
        let seconds = record.created.0.div_euclid(1_000_000_000);
        Volume {
            created_at: Timestamp::from_seconds(seconds).to_string(),
            driver: LOCAL.to_owned(),
            labels: record.labels.clone(),
            mountpoint: self.data_path(name).display().to_string(),
            name: name.to_owned(),
            options: record.options.clone(),
            scope: "local".to_owned(),
            status: None,
            usage_data: None,
        }
    }

    /// Creates the volume's directory under a temporary name, then renames it.
    fn create_directory(&self, name: &str, record: &Record) -> io::Result<()> {
        let temporary = name::hidden("new", name);
        let temporary = OsStr::new(&temporary);

        remove_leftover(&self.root, temporary);
        self.root.make_dir(temporary, 0o700)?;
        let directory = self.root.enter(temporary)?;
        directory.make_dir(OsStr::new(DATA), 0o755)?;
        let data = directory.enter(OsStr::new(DATA))?;
        fs::set_mode(&data, 0o755)?;
        fs::set_owner(&data, self.options.owner.0, self.options.owner.1)?;
        durable::write(&directory, RECORD, record)?;

        self.root.rename(temporary, &self.root, OsStr::new(name))
    }
}

impl VolumeStore {
    /// Opens the store, and completes or reverts operations that a crash interrupted.
    pub fn open(options: VolumeStoreOptions) -> Result<Self, Failure> {
        let open = |error: io::Error| {
            let place = options.root.display();
            Failure::new(
                ErrorKind::Internal,
                format!("cannot open the volumes in {place}: {}", chain(&error)),
            )
        };
        let root = open_or_make(&options.root).map_err(open)?;
        let mut known = BTreeMap::new();
        for entry in root.entries().map_err(open)? {
            let name = entry.name.to_string_lossy().into_owned();
            if name.starts_with(".new-") || name.starts_with(".gone-") {
                remove_leftover(&root, &entry.name);
                continue;
            }
            if name::check(&name).is_ok()
                && let Some(found) = Known::find(&options.root.join(&name))
            {
                known.insert(name, Arc::new(found));
                if let Ok(folder) = root.enter(&entry.name) {
                    remove_leftover(&folder, OsStr::new(STAGE));
                }
            }
        }
        let plugins = Plugins::open(&options.root, options.plugin_folders.clone()).map_err(open)?;
        let inner = Inner {
            hidden: Mutex::new(hidden::read(&root, &options.root).map_err(open)?),
            needs: Mutex::new(StoredNeeds::read(&options.root)),
            changes: watch::Sender::new(()),
            sizes: usage::Sizes::default(),
            plugins,
            options,
            root,
            known: Mutex::new(known),
            users: RwLock::default(),
            held: Mutex::default(),
        };
        Ok(Self {
            inner: Arc::new(inner),
        })
    }

    /// Sets the source of information about containers. Before this call, no volume counts as used.
    pub fn set_users(&self, users: Arc<dyn VolumeUsers>) {
        *self.inner.users.write() = Some(users);
    }

    /// Gives a request without a name a random one, and the label of anonymous volumes.
    pub fn named(&self, mut request: VolumeCreate) -> VolumeCreate {
        if request.name.is_empty() {
            request.name = name::random(&self.inner.options.entropy);
            let labels = request.labels.get_or_insert_default();
            labels.insert(ANONYMOUS.to_owned(), String::new());
        }
        request
    }

    /// Creates a volume. If a volume of this name exists, returns the existing volume unchanged. That
    /// includes a folder that was restored while the daemon runs.
    fn create_local(&self, request: VolumeCreate) -> Result<Volume, Failure> {
        let inner = &*self.inner;
        let name = request.name;
        // The lock prevents other threads from creating or removing a volume at the same time.
        let mut copies = inner.copies();
        if let Some(driver) = inner.plugins.owner(&name) {
            return Err(name_taken(&name, &driver));
        }
        if let Some(existing) = copies.known.get(&name) {
            return Ok(inner.show(&name, &existing.record));
        }
        copies.check_not_arriving(&name)?;
        let folder = inner.options.root.join(&name);
        if folder.join(DATA).exists()
            && let Some(found) = Known::find(&folder)
        {
            let volume = inner.show(&name, &found.record);
            copies.insert(name, found);
            return Ok(volume);
        }
        let options = request.driver_opts;
        let source = options::parse(options.as_ref().unwrap_or(&BTreeMap::new()))?;
        let record = Record {
            created: inner.options.clock.now(),
            labels: request.labels,
            options,
            ..Record::default()
        };
        inner
            .create_directory(&name, &record)
            .map_err(|error| failed("create", &name, &error))?;
        let volume = inner.show(&name, &record);
        let created = Known {
            record,
            source,
            ..Known::default()
        };
        copies.insert(name, created);
        Ok(volume)
    }

    /// Protects a volume for a container that is being created, until [`Self::release`].
    pub fn hold(&self, name: &str, container: &str) {
        self.inner
            .held()
            .push((name.to_owned(), container.to_owned()));
    }

    /// Ends the protection of [`Self::hold`].
    pub fn release(&self, container: &str) {
        self.inner.held().retain(|(_, holder)| holder != container);
    }

    /// Mounts the volume for a container if the volume's options name a file system, and returns
    /// the path of the data. A container that already runs keeps even a closed volume.
    fn mount_local(
        &self,
        name: &str,
        container: &str,
        is_running: bool,
    ) -> Result<PathBuf, Failure> {
        let known = self.inner.copies().admit(name, container, is_running)?;
        let path = self.inner.data_path(name);
        let Some(source) = &known.source else {
            return Ok(path);
        };
        let mut mounted_for = known.mounted_for.lock();
        let mount = |error: io::Error| {
            Failure::new(
                ErrorKind::Internal,
                format!(
                    "failed to mount local volume: mount {}:{}, flags: {}: {}",
                    source.device,
                    path.display(),
                    without_passwords(&source.options),
                    chain(&error)
                ),
            )
        };
        if !mount::is_mountpoint(&path).map_err(mount)? {
            let (options, data) = mount::parse_options(&source.options);
            let data = server::with_address(&source.kind, &source.device, &data).map_err(mount)?;
            let attempt =
                |data: &str| mount::mount_with(&source.kind, &source.device, &path, &options, data);
            server::with_any_version(&source.kind, &data, attempt).map_err(mount)?;
        }
        mounted_for.insert(container.to_owned());
        Ok(path)
    }

    /// Records that a container no longer uses the volume. Unmounts the volume's file system if no
    /// other container uses the volume.
    fn unmount_local(&self, name: &str, container: &str) -> Result<(), Failure> {
        let Ok(known) = self.inner.get(name) else {
            return Ok(());
        };
        let mut mounted_for = known.mounted_for.lock();
        mounted_for.remove(container);
        if mounted_for.is_empty() && known.source.is_some() {
            mount::detach_alone(&self.inner.data_path(name))
                .map_err(|error| failed("unmount", name, &error))?;
        }
        Ok(())
    }

    /// Unmounts file systems that a crashed daemon left mounted.
    fn unmount_unused_local(&self) {
        let all: Vec<_> = self
            .inner
            .known()
            .iter()
            .map(|(name, known)| (name.clone(), Arc::clone(known)))
            .collect();
        for (name, known) in all.into_iter().filter(|(_, known)| known.source.is_some()) {
            let mounted_for = known.mounted_for.lock();
            if mounted_for.is_empty()
                && let Err(error) = mount::detach_alone(&self.inner.data_path(&name))
            {
                tracing::warn!(volume = name, %error, "cannot unmount an unused volume");
            }
        }
    }

    /// Opens a file or directory in a volume. Symbolic links cannot lead out of the volume. The
    /// volume must be mounted.
    pub fn open_subpath(&self, name: &str, subpath: &Path) -> Result<OwnedFd, Failure> {
        let data = self.mounted_path(name)?;
        let mut parts = subpath.components();
        if subpath.is_absolute() || parts.any(|part| part == std::path::Component::ParentDir) {
            return Err(Failure::invalid(format!(
                "invalid subpath {:?}: the path must be relative and must not contain \"..\"",
                subpath.display().to_string()
            )));
        }
        let open = || {
            // Open the data directory by its path. If a file system is mounted there, this opens
            // the root directory of the mounted file system.
            Directory::open(&data)?.open_subpath(subpath)
        };
        open().map_err(|error: io::Error| {
            let message = format!(
                "subpath {:?} of volume {name}: {}",
                subpath.display().to_string(),
                chain(&error)
            );
            match error.kind() {
                io::ErrorKind::NotFound => Failure::not_found(message),
                io::ErrorKind::InvalidInput => Failure::invalid(message),
                _ => Failure::new(ErrorKind::Internal, message),
            }
        })
    }
}
