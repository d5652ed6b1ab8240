//! The root file systems of containers. Each consists of the layers of an image and a writable
//! layer for the container's changes.
//!
//! Begin with [`Snapshots::prepare`], which creates a root file system, and [`Snapshots::diff`],
//! which lists the changes of a container.
//!
//! ## Design notes
//! - `<image root>/snapshots/<container>/` holds `snapshot.json`. With overlayfs, it also holds
//!   `upper`, `work` and the empty directory `root`, which is the mount point. On file systems
//!   without overlayfs support, `root` is a full copy of all layers.
//! - The daemon mounts nothing in the host's mount namespace, so a crash cannot leave mounts
//!   behind. It sends a [`RootfsMount`] as JSON to the shim, which mounts the file system in its
//!   own mount namespace. To read the files of a stopped container, the daemon uses a mount that is
//!   not attached to any path.
//! - The lowest layer is always `init`. It contains the files and directories that every container
//!   needs, such as `/etc/hosts`, `/proc` and `/.dockerenv`. Files of the image take precedence
//!   over this layer, except for links in place of the network files.
//! - `prepare` does not sync its files. After a power failure, the engine calls `prepare` again
//!   with the same layers, which repairs the directory and keeps the container's changes.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shoal_engine_sys::fs::{self, Directory};
use shoal_engine_sys::mount::{self, Overlay};
use shoal_proto::error::{ErrorKind, Failure, chain};

use crate::Digest;
use crate::layer::{LayerError, LayerPin, LayerStore};
use shoal_host::remap::{IdMap, MountNamespace};
use shoal_model::GraphDriver;

mod copy;
mod diff;
mod fill;
mod init;
mod layer;
mod mount_id;
mod rootfs;
mod stack;
mod tree;
mod view;

pub use copy::copy_contents;
pub(crate) use copy::owner_on_host;
pub use rootfs::MountedRoot;
pub use stack::Origins;
pub use tree::{Detail, tree_digest};

pub(crate) use init::EMPTY as EMPTY_LAYER;

use rootfs::probe;
use shoal_host::rootfs::{RootfsKind, RootfsMount};
use strum::IntoStaticStr;

/// Options of a new root file system.
#[derive(Debug, Clone, Default)]
pub struct PrepareOptions {
    /// Whether the container's changes may be lost in a power failure. True for containers that are
    /// removed when they exit (`docker run --rm`).
    pub volatile: bool,
    /// ID map of the container's user namespace; `None` if the container shares the host's
    /// namespace.
    pub id_map: Option<IdMap>,
}

/// A path that a container changed, as `docker diff` reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Change {
    /// Absolute path in the container.
    pub path: String,
    /// 0 for a modified file, 1 for an added file, and 2 for a deleted file.
    pub kind: u8,
}

/// Disk usage of a container's writable layer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SnapshotUsage {
    /// Total size of the files in bytes.
    pub bytes: u64,
    /// Number of files, directories and other inodes.
    pub inodes: u64,
}

/// Method of combining an image's layers with a container's changes.
/// The names are Docker's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, IntoStaticStr)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum SnapshotDriver {
    /// The layers are mounted with overlayfs.
    #[strum(serialize = "overlay2")]
    Overlay,
    /// Each container gets a full copy of the image. Used on file systems that overlayfs does not
    /// support for its writable layer.
    #[strum(serialize = "vfs")]
    Copy,
}

/// Content of `snapshot.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    driver: SnapshotDriver,
    layers: Vec<Digest>,
    volatile: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    id_map: Option<IdMap>,
    /// Whether the `cover` layer lies over `layers`, see [`init`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    covered: bool,
}

/// Error of the store of root file systems.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("there is no root file system for container {0}")]
    Missing(String),
    /// The container ID is empty or contains invalid characters.
    #[error("{0:?} is not a container id")]
    Name(String),
    #[error("cannot use the image's layers")]
    Layer(#[from] LayerError),
    /// The files of a layer are missing. Clients pull an image when they read the first three words.
    #[error(
        "No such image layer: {0} is missing or damaged on the disk: repair the image with 'shoal image verify', \
         or pull or load it again"
    )]
    Lost(Digest),
    #[error("cannot open the containers' root file systems in {}", path.display())]
    Open {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("cannot {doing} of container {container}")]
    Io {
        /// Operation that failed, such as "open the root file system".
        doing: &'static str,
        container: String,
        #[source]
        source: io::Error,
    },
}

impl From<SnapshotError> for Failure {
    fn from(error: SnapshotError) -> Self {
        let kind = match &error {
            SnapshotError::Missing(_)
            | SnapshotError::Lost(_)
            | SnapshotError::Layer(LayerError::Missing(_)) => ErrorKind::NotFound,
            SnapshotError::Name(_) => ErrorKind::InvalidArgument,
            _ => ErrorKind::Internal,
        };
        Self::new(kind, chain(&error))
    }
}

/// The root file systems of this node's containers. Clones are cheap and share the same store.
#[derive(Debug, Clone)]
pub struct Snapshots {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    path: PathBuf,
    root: Directory,
    layers: Arc<LayerStore>,
    driver: SnapshotDriver,
    known: Mutex<HashMap<String, Arc<Record>>>,
    user: MountNamespace,
}

impl Inner {
    fn known(&self) -> parking_lot::MutexGuard<'_, HashMap<String, Arc<Record>>> {
        self.known.lock()
    }

    fn record(&self, container: &str) -> Result<Arc<Record>, SnapshotError> {
        self.known()
            .get(container)
            .cloned()
            .ok_or_else(|| SnapshotError::Missing(container.to_owned()))
    }

    /// Fails if the files or the record of a layer are missing.
    fn check(&self, layer: &Digest) -> Result<(), SnapshotError> {
        if self.layers.is_lost(layer) {
            return Err(SnapshotError::Lost(*layer));
        }
        Ok(())
    }

    fn directory(&self, container: &str) -> Result<Directory, SnapshotError> {
        self.root
            .enter(OsStr::new(container))
            .map_err(failed("open the root file system", container))
    }
}

fn failed(doing: &'static str, container: &str) -> impl Fn(io::Error) -> SnapshotError {
    move |source| SnapshotError::Io {
        doing,
        container: container.to_owned(),
        source,
    }
}

impl Snapshots {
    /// Opens the store of root file systems in `<image root>/snapshots`. The layers of these root
    /// file systems are then protected from deletion. If `driver` is `None`, uses overlayfs if the
    /// file system supports it, and full copies otherwise.
    ///
    /// # Errors
    /// Fails if the disk cannot be read or written.
    pub fn open(
        image_root: &Path,
        layers: Arc<LayerStore>,
        driver: Option<SnapshotDriver>,
    ) -> Result<Self, SnapshotError> {
        let path = image_root.join("snapshots");
        let opened = |source| SnapshotError::Open {
            path: path.clone(),
            source,
        };

        let root = layers
            .root()
            .make_path(Path::new("snapshots"), 0o700)
            .map_err(&opened)?;
        fs::remove_default_acl(&root).map_err(&opened)?;
        init::make(layers.root()).map_err(&opened)?;
        if let Err(error) = mount_id::link(layers.root()) {
            tracing::warn!(%error, "cAdvisor will not find the containers");
        }
        let mut known = HashMap::new();
        for entry in root.entries().map_err(&opened)? {
            let name = entry.name.to_string_lossy().into_owned();
            if name.starts_with('.') {
                crate::folders::remove_leftover(&root, &entry.name);
                continue;
            }
            let record = match read_record(&root, &entry.name) {
                Ok(record) => record,
                Err(error) => {
                    tracing::warn!(
                        container = name,
                        %error,
                        "cannot read the record of a container's root file system"
                    );
                    continue;
                }
            };
            layers
                .pin_all(&record.layers)
                .into_iter()
                .for_each(LayerPin::keep);
            // Snapshots of earlier versions have no such file.
            let written = root
                .enter(&entry.name)
                .and_then(|snapshot| mount_id::write(&snapshot, &name));
            if let Err(error) = written {
                tracing::warn!(container = name, %error, "cAdvisor will not find the container");
            }
            known.insert(name, Arc::new(record));
        }

        let driver = match driver {
            Some(driver) => driver,
            None => probe(&path, &root, &layers).map_err(&opened)?,
        };

        Ok(Self {
            inner: Arc::new(Inner {
                path,
                root,
                layers,
                driver,
                known: Mutex::new(known),
                user: MountNamespace::default(),
            }),
        })
    }

    pub fn driver(&self) -> SnapshotDriver {
        self.inner.driver
    }

    /// Returns whether the files of a container are on the disk, even if their record is damaged.
    pub fn has_folder(&self, container: &str) -> bool {
        self.inner.directory(container).is_ok()
    }

    /// Returns the IDs of all containers that have a root file system.
    pub fn list(&self) -> Vec<String> {
        let mut names: Vec<_> = self.inner.known().keys().cloned().collect();
        names.sort();
        names
    }

    /// Creates the root file system of a container. `layers` are the layers of its image, starting
    /// with the lowest. If the container already has a root file system, returns its description
    /// unchanged.
    ///
    /// # Errors
    /// Fails if a layer is missing or the disk cannot be written.
    pub fn prepare(
        &self,
        container: &str,
        layers: &[Digest],
        options: PrepareOptions,
    ) -> Result<RootfsMount, Failure> {
        let inner = &*self.inner;
        let is_name = !container.is_empty()
            && container
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        if !is_name {
            return Err(SnapshotError::Name(container.to_owned()).into());
        }
        if inner.known().contains_key(container) {
            return self.describe(container);
        }

        let mut pins = Vec::with_capacity(layers.len());
        for layer in layers {
            inner.check(layer)?;
            pins.push(
                inner
                    .layers
                    .pin(layer)
                    .ok_or(SnapshotError::Layer(LayerError::Missing(*layer)))?,
            );
        }

        let image =
            stack::Stack::open_layers(&inner.layers, layers).map_err(SnapshotError::from)?;
        let covered = init::needs_cover(&image).map_err(failed("open the image", container))?;
        let PrepareOptions { volatile, id_map } = options;
        let record = Record {
            driver: inner.driver,
            layers: layers.to_vec(),
            volatile,
            id_map,
            covered,
        };

        // After a power failure, the directory may exist without a valid `snapshot.json`. Keep such
        // a directory, because it contains the files that the container wrote.
        let name = OsStr::new(container);
        let found = inner.root.stat(name);
        let found = found.map_err(failed("open the root file system", container))?;
        if let Err(error) = self.make(container, &record, found.is_some()) {
            if found.is_none() {
                let _ = inner.root.remove_tree(name);
            }
            return Err(error.into());
        }

        pins.into_iter().for_each(LayerPin::keep);
        inner.known().insert(container.to_owned(), Arc::new(record));
        self.describe(container)
    }

    fn make(&self, container: &str, record: &Record, found: bool) -> Result<(), SnapshotError> {
        let inner = &*self.inner;
        let make = failed("make the root file system", container);
        let name = OsStr::new(container);
        if !found {
            inner.root.make_dir(name, 0o700).map_err(&make)?;
        }

        let directory = inner.directory(container)?;
        let is_overlay = record.driver == SnapshotDriver::Overlay;
        let parts: &[&str] = if is_overlay {
            &["upper", "work", "root"]
        } else {
            &["root"]
        };

        for part in parts {
            match directory.make_dir(OsStr::new(part), 0o755) {
                Err(error) if found && error.kind() == io::ErrorKind::AlreadyExists => {}
                other => other.map_err(&make)?,
            }
        }

        let top = directory.enter(OsStr::new(parts[0])).map_err(&make)?;
        if fs::metadata(&top).map_err(&make)?.mode != 0o755 && !found {
            fs::set_mode(&top, 0o755).map_err(&make)?;
        }
        if let Some(map) = &record.id_map {
            // External runtimes access the root directory as the container's root user, who must be
            // able to pass through the parent directory.
            fs::set_owner(&directory, 0, map.root().1)
                .and_then(|()| fs::set_mode(&directory, 0o710))
                .map_err(&make)?;
            fs::set_owner(&top, map.root().0, map.root().1).map_err(&make)?;
        }

        if !is_overlay && !found {
            let lower = stack::Stack::of(&inner.layers, record)?;
            copy::copy_stack(&lower, &top, record.id_map.as_ref())
                .map_err(failed("copy the layers", container))?;
        }

        let json = serde_json::to_vec(record)
            .map_err(io::Error::other)
            .map_err(&make)?;
        directory
            .remove_tree(OsStr::new("snapshot.json"))
            .map_err(&make)?;
        let mut file = directory
            .create_file(OsStr::new("snapshot.json"), 0o600)
            .map_err(&make)?;
        file.write_all(&json).map_err(&make)?;
        mount_id::write(&directory, container).map_err(&make)
    }

    /// Describes the root file system of a container, with the same result as [`Self::prepare`].
    ///
    /// # Errors
    /// Fails if the container has no root file system.
    pub fn describe(&self, container: &str) -> Result<RootfsMount, Failure> {
        let record = self.inner.record(container)?;
        let path = self.inner.path.join(container);
        let kind = match record.driver {
            SnapshotDriver::Copy => RootfsKind::Directory,
            SnapshotDriver::Overlay => RootfsKind::Overlay {
                layers: self.inner.layers.links_path(),
                lower: self.lower_of(&record)?,
                upper: path.join("upper"),
                work: path.join("work"),
                volatile: record.volatile,
                id_map: record.id_map.clone(),
            },
        };

        Ok(RootfsMount {
            target: path.join("root"),
            kind,
        })
    }

    /// Returns where the root file system of a container is, and how it is made. Needs none of its layers.
    ///
    /// # Errors
    /// Fails if the container has no root file system.
    pub fn place(&self, container: &str) -> Result<(PathBuf, SnapshotDriver), Failure> {
        let driver = self.inner.record(container)?.driver;
        Ok((self.inner.path.join(container).join("root"), driver))
    }

    /// Returns the names of all layers below the changes of a container, starting with the uppermost.
    fn lower_of(&self, record: &Record) -> Result<Vec<String>, SnapshotError> {
        let mut names = self.lower_with_init(&record.layers)?;
        if record.covered {
            names.insert(0, init::COVER.to_owned());
        }
        Ok(names)
    }

    /// Returns the names of the links in `<image root>/l` for a container's layers and the `init` layer,
    /// starting with the uppermost layer.
    pub(crate) fn lower_with_init(&self, layers: &[Digest]) -> Result<Vec<String>, SnapshotError> {
        let mut names = self.lower_names(layers)?;
        names.push(init::NAME.to_owned());
        Ok(names)
    }

    /// Returns the names of the links in `<image root>/l` for some layers, starting with the uppermost.
    pub(crate) fn lower_names(&self, layers: &[Digest]) -> Result<Vec<String>, SnapshotError> {
        let mut names = Vec::with_capacity(layers.len() + 2);
        for layer in layers.iter().rev() {
            self.inner.check(layer)?;
            let known = self
                .inner
                .layers
                .record(layer)
                .ok_or(LayerError::Missing(*layer))?;
            // The empty layers of build steps need no mount.
            if known.entries == 0 {
                continue;
            }
            // The kernel refuses a directory that occurs twice. The uppermost occurrence hides the
            // others anyway.
            if !names.contains(&known.short) {
                names.push(known.short.clone());
            }
        }
        Ok(names)
    }

    /// Opens the root directory of a container that is NOT running. For a running container use
    /// `/proc/<pid>/root`, because two overlayfs mounts must not write to the same upper directory.
    ///
    /// # Errors
    /// Fails if the container has no root file system or mounting fails.
    pub fn open_root(&self, container: &str) -> Result<MountedRoot, Failure> {
        let mount = self.describe(container)?;
        let failed = failed("open the root file system", container);
        let tree = self.open_described(&mount).map_err(&failed)?;
        Ok(MountedRoot::new(tree, &mount.target).map_err(&failed)?)
    }

    /// Mounts a root file system without attaching it to a path. Returns `None` if the driver needs
    /// no mount.
    pub fn open_described(&self, mount: &RootfsMount) -> io::Result<Option<OwnedFd>> {
        let user = match &mount.kind {
            RootfsKind::Overlay {
                id_map: Some(map), ..
            } => Some(self.inner.user.of(map)?),
            _ => None,
        };
        mount.open(user.as_deref())
    }

    /// Tests whether this node can mount root file systems with mapped IDs, so that a problem is
    /// reported before a container needs such a mount.
    ///
    /// # Errors
    /// Returns the kernel's error. Overlayfs supports mapped IDs since Linux 6.15.
    pub fn try_mapped(&self, map: &IdMap) -> io::Result<()> {
        let inner = &*self.inner;
        let user = inner.user.of(map)?;
        match inner.driver {
            SnapshotDriver::Overlay => rootfs::try_overlay(&inner.path, &inner.root, Some(&user))?,
            // A copied root file system already has the host IDs on disk.
            SnapshotDriver::Copy => Ok(()),
        }
    }

    /// Opens the files of the container's image, without the container's changes. The container may
    /// be running.
    fn open_image(&self, container: &str) -> Result<MountedRoot, SnapshotError> {
        let record = self.inner.record(container)?;
        let failed = failed("open the image", container);
        match record.driver {
            SnapshotDriver::Copy => {
                let path = self.inner.path.join(container).join("root");
                MountedRoot::new(None, &path).map_err(failed)
            }
            // Overlayfs cannot mount a single folder, and empty layers do not count.
            SnapshotDriver::Overlay if self.lower_names(&record.layers)?.is_empty() => {
                let init = self.inner.layers.links_path().join(init::NAME);
                let mapped = record
                    .id_map
                    .as_ref()
                    .map(|map| mount::clone_mapped(&init, &*self.inner.user.of(map)?));
                MountedRoot::new(mapped.transpose().map_err(&failed)?, &init).map_err(failed)
            }
            SnapshotDriver::Overlay => {
                let layers = self.inner.layers.links_path();
                let user = record
                    .id_map
                    .as_ref()
                    .map(|map| self.inner.user.of(map))
                    .transpose()
                    .map_err(&failed)?;
                let lower_ids = user.as_deref();
                let overlay = Overlay {
                    layers,
                    lower: self.lower_of(&record)?,
                    lower_ids,
                    ..Overlay::default()
                };
                let tree = overlay.open().map_err(&failed)?;
                MountedRoot::new(Some(tree), Path::new("")).map_err(failed)
            }
        }
    }

    /// Deletes the root file system of a container. Does nothing if the container has none.
    ///
    /// # Errors
    /// Fails if the files cannot be deleted.
    pub fn remove(&self, container: &str) -> Result<(), Failure> {
        self.remove_telling(container, || ())
    }

    /// As [`Self::remove`]. Calls `released` if only the deletion of hidden files is left, which [`Self::open`] would
    /// complete.
    ///
    /// # Errors
    /// Fails if the files cannot be deleted.
    pub fn remove_telling(&self, container: &str, released: impl FnOnce()) -> Result<(), Failure> {
        let inner = &*self.inner;
        let Some(record) = inner.known().remove(container) else {
            return match read_record(&inner.root, OsStr::new(container)) {
                // The store does not know this root file system, because its `snapshot.json` cannot
                // be read. Delete the directory nevertheless.
                Err(_)
                    if !container.is_empty()
                        && !container.contains('/')
                        && container != "."
                        && container != ".." =>
                {
                    let remove = inner.root.remove_tree(OsStr::new(container));
                    Ok(remove.map_err(failed("remove the root file system", container))?)
                }
                _ => Ok(()),
            };
        };

        // Rename the directory before deleting it. If the deletion is interrupted, `open`
        // recognizes the new name and deletes the remaining files.
        let name = OsStr::new(container);
        let hidden = OsString::from(format!(".{container}"));
        let renamed = inner.root.rename(name, &inner.root, &hidden);
        // Deleting the files can take long, and somebody may want to delete the image meanwhile.
        let layers = record.layers.iter();
        let layers = Vec::from_iter(layers.map(|layer| inner.layers.release(layer)));
        let removed = match renamed {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(_) => inner.root.remove_tree(name),
            Ok(()) => {
                released();
                inner.root.remove_tree(&hidden)
            }
        };
        for result in layers {
            result.map_err(SnapshotError::Layer)?;
        }

        Ok(removed.map_err(failed("remove the root file system", container))?)
    }

    /// Returns the paths that a container has changed, in alphabetical order.
    ///
    /// # Errors
    /// Fails if the container has no root file system or the disk cannot be read.
    pub fn diff(&self, container: &str) -> Result<Vec<Change>, Failure> {
        Ok(self
            .changes(container)?
            .0
            .into_iter()
            .map(Change::from)
            .collect())
    }

    /// Writes the container's changes as the tar archive of a layer. Writes nothing and returns
    /// false if there are no changes.
    ///
    /// # Errors
    /// Fails if the container has no root file system, the disk cannot be read, or writing to
    /// `output` fails.
    pub(crate) fn write_layer(
        &self,
        container: &str,
        output: &mut impl Write,
    ) -> Result<bool, Failure> {
        let changes = self.changes(container)?.0;
        if changes.is_empty() {
            return Ok(false);
        }
        let pack = failed("pack the changes", container);
        let upper = self.upper(container).map_err(&pack)?;
        let map = self.inner.record(container)?.id_map.clone();
        layer::pack(&upper, &changes, map, output).map_err(&pack)?;
        Ok(true)
    }

    /// Opens the writable layer of a container. Without overlayfs, this is the full copy of its
    /// root file system.
    fn upper(&self, container: &str) -> io::Result<Directory> {
        let is_overlay = self
            .inner
            .record(container)
            .is_ok_and(|record| record.driver == SnapshotDriver::Overlay);
        let directory = self.inner.root.enter(OsStr::new(container))?;
        directory.enter(OsStr::new(if is_overlay { "upper" } else { "root" }))
    }

    /// Returns the disk usage of a container's changes.
    ///
    /// # Errors
    /// Fails if the container has no root file system or the disk cannot be read.
    pub fn usage(&self, container: &str) -> Result<SnapshotUsage, Failure> {
        Ok(self.changes(container)?.1)
    }

    fn changes(
        &self,
        container: &str,
    ) -> Result<(Vec<diff::Changed>, SnapshotUsage), SnapshotError> {
        let record = self.inner.record(container)?;
        let compare = failed("compare the root file system", container);
        let lower = stack::Stack::of(&self.inner.layers, &record)?;
        let is_overlay = record.driver == SnapshotDriver::Overlay;
        let upper = self.upper(container).map_err(&compare)?;
        diff::compare(&upper, lower, is_overlay, record.id_map.as_ref()).map_err(compare)
    }

    /// Returns the ID map of the container's user namespace; `None` if the container shares the
    /// host's namespace.
    pub fn id_map(&self, container: &str) -> Option<IdMap> {
        self.inner.record(container).ok()?.id_map.clone()
    }

    /// Allows the root user of containers with the ID map `map` to pass through the directories
    /// above the root file systems. External runtimes access them as this user.
    pub fn let_through(&self, map: &IdMap) -> io::Result<()> {
        map.let_through(self.inner.path.parent().unwrap_or(&self.inner.path))?;
        map.let_through(&self.inner.path)
    }

    /// Returns the storage driver and the directories of a container, for `docker inspect`.
    pub fn graph_driver(&self, container: &str) -> GraphDriver {
        let name = self.inner.driver.into_str().to_owned();
        let Ok(record) = self.inner.record(container) else {
            return GraphDriver { data: None, name };
        };

        let path = self.inner.path.join(container);
        let show = |path: PathBuf| path.display().to_string();
        let mut data =
            std::collections::BTreeMap::from([("MergedDir".to_owned(), show(path.join("root")))]);
        if record.driver == SnapshotDriver::Overlay {
            let lower = record
                .layers
                .iter()
                .rev()
                .map(|layer| show(self.inner.layers.files_path(layer)));
            data.insert("ID".to_owned(), container.to_owned());
            data.insert("LowerDir".to_owned(), lower.collect::<Vec<_>>().join(":"));
            data.insert("UpperDir".to_owned(), show(path.join("upper")));
            data.insert("WorkDir".to_owned(), show(path.join("work")));
        }

        GraphDriver {
            data: Some(data),
            name,
        }
    }

    /// Returns whether the image of a container has a folder at `path`.
    ///
    /// # Errors
    /// Fails if the container has no root file system.
    pub fn image_has_folder(&self, container: &str, path: &Path) -> Result<bool, Failure> {
        Ok(self
            .open_image(container)?
            .directory()
            .open_dir(path)
            .is_ok())
    }
}

fn read_record(root: &Directory, name: &OsStr) -> io::Result<Record> {
    let file = root.enter(name)?.open_file(Path::new("snapshot.json"))?;
    serde_json::from_reader(io::BufReader::new(file)).map_err(io::Error::other)
}
