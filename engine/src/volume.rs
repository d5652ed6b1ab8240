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

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard, RwLock};
use serde::{Deserialize, Serialize};
use shoal_engine_sys::fs::{self, Directory};
use shoal_engine_sys::mount;
use shoal_kit::clock::Clock;
use shoal_kit::entropy::Entropy;
use shoal_proto::error::{ErrorKind, Failure, chain};
use shoal_proto::time::Timestamp;

use shoal_image::folders::{open_or_make, remove_leftover};
use shoal_model::{Filters, Volume, VolumeCreate, VolumeUsage, VolumesPruneReport};

mod discovery;
mod drivers;
pub(crate) mod name;
mod options;
mod plugin;
mod plugin_volume;
mod plugins;
mod server;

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

use options::MountSource;
pub(crate) use plugin_volume::Lease;
use plugins::Plugins;

/// Name of the built-in driver.
pub(crate) const LOCAL: &str = "local";

/// Label that marks anonymous volumes.
const ANONYMOUS: &str = "com.docker.volume.anonymous";

/// Name of the directory that holds a volume's data.
const DATA: &str = "_data";
/// Folder beside the data, which a crash of release 0.3 may have left.
const STAGE: &str = "filling";

/// Name of the file that holds a volume's record.
const RECORD: &str = "volume.json";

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
}

/// Content of `volume.json`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    created: Timestamp,
    labels: Option<BTreeMap<String, String>>,
    options: Option<BTreeMap<String, String>>,
}

#[derive(Debug)]
struct Known {
    record: Record,
    source: Option<MountSource>,
    /// Whether the record is damaged, so that the labels are unknown.
    is_damaged: bool,
    /// Whether the record is damaged and there is no local data. The data is then probably on a share.
    has_lost_options: bool,
    /// Ids of the running containers that the volume is mounted for.
    mounted_for: Mutex<BTreeSet<String>>,
}

impl Known {
    /// Reads the volume in a folder. An administrator may have put the folder there, or a link to another
    /// disk. The link counts even while that disk is missing, so that no empty volume takes its name.
    fn find(folder: &Path) -> Option<Self> {
        let kind = folder.symlink_metadata().ok()?.file_type();
        if !kind.is_dir() && !kind.is_symlink() {
            return None;
        }
        let read = std::fs::read(folder.join(RECORD));
        let read = read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        let is_damaged = read
            .as_ref()
            .is_err_and(|error: &io::Error| error.kind() != io::ErrorKind::NotFound);
        let is_empty =
            || std::fs::read_dir(folder.join(DATA)).is_ok_and(|mut files| files.next().is_none());
        // The volume's data is worth more than its record.
        let record: Record = read.unwrap_or_else(|error: io::Error| {
            let options = options::of_dockerd(folder);
            if options.is_none() {
                tracing::warn!(
                    volume = %folder.display(), %error,
                    "cannot read the record of a volume; using default options"
                );
            }
            let since_epoch = folder.metadata().map_or(0, |found| found.mtime());
            Record {
                created: Timestamp::from_seconds(since_epoch),
                options,
                ..Record::default()
            }
        });
        let source = options::parse(record.options.as_ref().unwrap_or(&BTreeMap::new()));
        Some(Self {
            record,
            source: source.unwrap_or_default(),
            is_damaged,
            has_lost_options: is_damaged && is_empty(),
            mounted_for: Mutex::default(),
        })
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
        let users = self.users(name);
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
        let json = serde_json::to_vec(record).map_err(io::Error::other)?;
        fs::replace_file(&directory, OsStr::new(RECORD), &json, 0o600)?;

        self.root.rename(temporary, &self.root, OsStr::new(name))
    }

    /// Renames the volume's directory, then removes it. If some data cannot be deleted, the volume stays with the rest.
    fn remove_directory(&self, name: &str) -> io::Result<()> {
        let hidden = name::hidden("gone", name);
        let gone = OsStr::new(&hidden);

        remove_leftover(&self.root, gone);
        self.root.rename(OsStr::new(name), &self.root, gone)?;
        // Somebody may have replaced the folder by a link, which is not followed.
        let emptied = self
            .root
            .enter(gone)
            .map_or(Ok(()), |volume| volume.remove_tree(OsStr::new(DATA)));
        if let Err(error) = emptied {
            self.root.rename(gone, &self.root, OsStr::new(name))?;
            return Err(io::Error::new(
                error.kind(),
                error.to_string().replacen(&hidden, name, 1),
            ));
        }
        remove_leftover(&self.root, gone);
        Ok(())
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
        let mut known = inner.known();
        if let Some(driver) = inner.plugins.owner(&name) {
            return Err(name_taken(&name, &driver));
        }
        if let Some(existing) = known.get(&name) {
            return Ok(inner.show(&name, &existing.record));
        }
        let folder = inner.options.root.join(&name);
        if folder.join(DATA).exists()
            && let Some(found) = Known::find(&folder)
        {
            let volume = inner.show(&name, &found.record);
            known.insert(name, Arc::new(found));
            return Ok(volume);
        }
        let options = request.driver_opts;
        let source = options::parse(options.as_ref().unwrap_or(&BTreeMap::new()))?;
        let record = Record {
            created: inner.options.clock.now(),
            labels: request.labels,
            options,
        };
        inner
            .create_directory(&name, &record)
            .map_err(|error| failed("create", &name, &error))?;
        let volume = inner.show(&name, &record);
        known.insert(
            name,
            Arc::new(Known {
                record,
                source,
                is_damaged: false,
                has_lost_options: false,
                mounted_for: Mutex::default(),
            }),
        );
        Ok(volume)
    }

    /// Returns the local volumes with their disk usage and the number of containers that refer to them,
    /// for `/system/df`. Slow, because the size of every file is read.
    pub fn usage(&self) -> Vec<Volume> {
        let all: Vec<_> = self
            .inner
            .known()
            .iter()
            .map(|(name, known)| (name.clone(), Arc::clone(known)))
            .collect();
        let show = |(name, known): (String, Arc<Known>)| {
            let ref_count = i64::try_from(self.inner.users(&name).len()).unwrap_or(i64::MAX);
            let usage = VolumeUsage {
                ref_count,
                // A share of another machine takes no space here, and may not answer.
                size: match known.source {
                    Some(_) => -1,
                    // An administrator may have moved the data to another disk, and left a link.
                    None => Directory::open(&self.inner.data_path(&name))
                        .and_then(|data| bytes_below(&data, 0))
                        .map_or(-1, saturate),
                },
            };
            Volume {
                usage_data: Some(usage),
                ..self.inner.show(&name, &known.record)
            }
        };
        all.into_iter().map(show).collect()
    }

    /// Disk usage of a volume in bytes; `None` if it cannot be read.
    fn bytes(&self, name: &str) -> Option<u64> {
        let data = self
            .inner
            .root
            .enter(OsStr::new(name))
            .ok()?
            .enter(OsStr::new(DATA))
            .ok()?;
        bytes_below(&data, 0).ok()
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

    fn remove_local(&self, name: &str, force: bool) -> Result<(), Failure> {
        let inner = &*self.inner;
        let mut known = inner.known();
        let Some(volume) = known.get(name).cloned() else {
            return if force {
                Ok(())
            } else {
                Err(no_such_volume(name))
            };
        };
        inner.check_unused(name)?;
        // Somebody may have deleted the folder to free space.
        let folder = inner.root.stat(OsStr::new(name));
        if !matches!(folder, Ok(None)) {
            if volume.source.is_some() {
                mount::detach_alone(&inner.data_path(name))
                    .map_err(|error| failed("unmount", name, &error))?;
            }
            inner
                .remove_directory(name)
                .map_err(|error| failed("remove", name, &error))?;
        }
        known.remove(name);
        Ok(())
    }

    /// Removes local volumes that no container refers to. Only anonymous volumes are removed, unless the
    /// filter `all=true` is given. As in dockerd, volumes that mount a file system stay: their removal
    /// frees no space, and the next container would get an empty local volume of the same name.
    pub fn prune(&self, filters: &Filters) -> Result<VolumesPruneReport, Failure> {
        filters.check(&["label", "label!", "all"])?;
        let all = filters.boolean("all")?.unwrap_or(false);
        let candidates: Vec<_> = self
            .inner
            .known()
            .iter()
            .map(|(name, known)| (name.clone(), Arc::clone(known)))
            .collect();
        let mut report = VolumesPruneReport {
            volumes_deleted: Some(Vec::new()),
            ..VolumesPruneReport::default()
        };
        for (name, known) in candidates {
            let labels = known.record.labels.clone().unwrap_or_default();
            let chosen = (all || labels.contains_key(ANONYMOUS))
                && known.source.is_none()
                && !(known.is_damaged && filters.contains("label!"))
                && filters.prunes_labels(&labels);
            if !chosen || !self.inner.users(&name).is_empty() {
                continue;
            }
            let bytes = self.bytes(&name).unwrap_or(0);
            match self.remove_local(&name, true) {
                Ok(()) => {
                    report.space_reclaimed += bytes;
                    report.volumes_deleted.get_or_insert_default().push(name);
                }
                Err(failure) => tracing::warn!(volume = name, %failure, "cannot remove a volume"),
            }
        }
        Ok(report)
    }

    /// Mounts the volume for a container if the volume's options name a file system, and returns
    /// the path of the data.
    fn mount_local(&self, name: &str, container: &str) -> Result<PathBuf, Failure> {
        let known = self.inner.get(name)?;
        let path = self.inner.data_path(name);
        if known.has_lost_options {
            return Err(Failure::conflict(format!(
                "volume {name} is empty and its options are lost: restore {} and restart the daemon, or remove the \
                 volume and create it again",
                path.with_file_name(RECORD).display()
            )));
        }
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
        if known.source.is_none() {
            return Ok(());
        }
        let mut mounted_for = known.mounted_for.lock();
        mounted_for.remove(container);
        if mounted_for.is_empty() {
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

fn saturate(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// Returns the total size of all files in a directory. Ignores directories nested more than 250
/// levels deep.
fn bytes_below(directory: &Directory, depth: usize) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in directory.entries()? {
        let Some(metadata) = directory.stat(&entry.name)? else {
            continue;
        };
        match metadata.kind {
            fs::FileKind::Directory if depth < 250 => {
                // Another process may have removed the directory in the meantime.
                bytes += directory
                    .enter(&entry.name)
                    .map_or(0, |inner| bytes_below(&inner, depth + 1).unwrap_or(0));
            }
            fs::FileKind::File => bytes += metadata.size / metadata.links.max(1),
            _ => {}
        }
    }
    Ok(bytes)
}
