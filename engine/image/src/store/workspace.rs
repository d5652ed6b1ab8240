//! [`Workspace`], in which a step of a build changes the files of layers.
//!
//! ## Design notes
//! - The changes are the upper directory of an overlayfs mount in the staging area of the layer store.
//!   [`Workspace::adopt`] turns this directory into a layer without copying a file: it only computes the
//!   tar archive that the directory stands for, and then moves the directory.
//! - A crash leaves nothing behind, because the store empties its staging area when it is opened.
//! - If the file system does not support overlayfs, a workspace is a full copy of the layers, and `adopt`
//!   compares it with them.

use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::sync::Arc;

use shoal_engine_sys::fs::{self, Directory};
use shoal_host::remap::IdMap;
use shoal_host::rootfs::{RootfsKind, RootfsMount};
use shoal_proto::error::Failure;

use super::commit::store_changes;
use super::inner::Inner;
use crate::ImageStore;
use crate::digest::Digest;
use crate::failure::failed;
use crate::layer::{LayerError, LayerPin, LayerRecord, Staged};
use crate::snapshot::{EMPTY_LAYER, MountedRoot, SnapshotDriver, copy_contents};
use crate::tar::write::END;

mod adopt;
pub(crate) mod assemble;
mod built;

pub use assemble::{Annotations, Attestation, Packing, Statement, StepLayers};
pub(crate) use assemble::{Assembled, assemble};
pub(crate) use built::add as add_built;
pub use built::{AddedImage, BuiltImage};

/// Name of the changed files in the staging directory. A layer has its files under the same name.
const FILES: &str = "files";
const WORK: &str = "work";
const ROOT: &str = "root";

/// The files of some layers, which a step of a build can change. The methods block the calling thread.
pub struct Workspace {
    inner: Arc<Inner>,
    layers: Vec<Digest>,
    /// Keep the layers on the disk.
    _pins: Vec<LayerPin>,
    staged: Staged,
    view: Option<MountedRoot>,
    /// Whether a container has used the files, which also needs those of the `init` layer.
    is_for_container: bool,
    /// What has been copied, if there is no overlayfs.
    copied: Option<Copied>,
    id_map: Option<IdMap>,
    /// Path of the folder below the changes, for [`Self::over`].
    folder: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Copied {
    Layers,
    LayersAndInit,
}

impl std::fmt::Debug for Workspace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Workspace")
            .field("layers", &self.layers)
            .field("staged", &self.staged)
            .finish_non_exhaustive()
    }
}

impl Workspace {
    /// Creates a workspace on top of some layers, which start with the lowest. Without layers, it is an
    /// empty root directory.
    ///
    /// # Errors
    /// Fails if a layer is missing or the disk cannot be written.
    pub fn new(store: &ImageStore, layers: &[Digest]) -> Result<Self, Failure> {
        Self::on(Arc::clone(store.inner()), layers)
    }

    /// Creates a workspace on top of a folder, which nobody may change meanwhile. It can be mounted in a container,
    /// but not as its root file system. Returns `None` if the file system does not support overlayfs, because the
    /// files have to be copied then.
    ///
    /// # Errors
    /// Fails if the disk cannot be written.
    pub fn over(store: &ImageStore, folder: &Path) -> Result<Option<Self>, Failure> {
        let is_supported = store.inner().snapshots.driver() == SnapshotDriver::Overlay;
        let Some(folder) = folder.to_str().filter(|_| is_supported) else {
            return Ok(None);
        };
        Ok(Some(Self {
            folder: Some(folder.to_owned()),
            ..Self::new(store, &[])?
        }))
    }

    fn on(inner: Arc<Inner>, layers: &[Digest]) -> Result<Self, Failure> {
        let pins = pin(&inner, layers)?;
        let staged = Staged::new(&inner.layers)?;
        for part in [FILES, WORK, ROOT] {
            let made = staged.directory().make_path(Path::new(part), 0o755);
            // The umask of the daemon may have reduced the mode.
            made.and_then(|made| fs::set_mode(&made, 0o755))
                .map_err(|error| failed("cannot make a directory for a build step", &error))?;
        }
        Ok(Self {
            inner,
            layers: layers.to_vec(),
            _pins: pins,
            staged,
            view: None,
            is_for_container: false,
            copied: None,
            id_map: None,
            folder: None,
        })
    }

    /// Returns the root directory with all files of the layers and the changes. Files that the caller
    /// changes here are changes of the step. Must not be used while a container runs on the workspace.
    ///
    /// # Errors
    /// Fails if the layers cannot be mounted.
    pub fn root(&mut self) -> Result<&Directory, Failure> {
        let view = match self.view.take() {
            Some(view) => view,
            None => self.open_root()?,
        };
        Ok(self.view.insert(view).directory())
    }

    fn open_root(&mut self) -> Result<MountedRoot, Failure> {
        let cannot = |error| failed("cannot open the files of a build step", &error);
        if self.is_for_container {
            let mount = self.describe()?;
            let tree = self.inner.snapshots.open_described(&mount);
            return MountedRoot::new(tree.map_err(cannot)?, &mount.target).map_err(cannot);
        }
        if self.inner.snapshots.driver() == SnapshotDriver::Copy {
            self.fill(Copied::Layers)?;
            return MountedRoot::new(None, &self.staged.path().join(ROOT)).map_err(cannot);
        }
        // Nothing lies below the changes, so they are the whole view. Files are created faster without
        // overlayfs.
        let lower = self.lower()?;
        if lower.is_empty() {
            return MountedRoot::new(None, &self.staged.path().join(FILES)).map_err(cannot);
        }
        let mount = RootfsMount {
            target: self.staged.path().join(ROOT),
            kind: self.overlay(lower),
        };
        let tree = mount.open(None).map_err(cannot)?;
        MountedRoot::new(tree, &mount.target).map_err(cannot)
    }

    /// Describes the root file system for a container with the ID map `id_map`. It also contains the files
    /// that every container needs, such as `/etc/hosts`, which do not count as changes.
    ///
    /// # Errors
    /// Fails if a layer is missing or the disk cannot be written.
    pub fn rootfs(&mut self, id_map: Option<&IdMap>) -> Result<RootfsMount, Failure> {
        self.for_container(id_map, Copied::LayersAndInit)
    }

    fn for_container(
        &mut self,
        id_map: Option<&IdMap>,
        to_copy: Copied,
    ) -> Result<RootfsMount, Failure> {
        // Two mounts must not write to the same files.
        self.view = None;
        if !self.is_for_container {
            self.is_for_container = true;
            self.id_map = id_map.cloned();
            if let Some(map) = id_map {
                self.hand_over(map)
                    .map_err(|error| failed("cannot prepare a build step", &error))?;
            }
            if self.inner.snapshots.driver() == SnapshotDriver::Copy {
                self.fill(to_copy)?;
            }
        }
        self.describe()
    }

    /// Describes the files for a mount in a container, without the files that every container needs.
    ///
    /// # Errors
    /// Fails if a layer is missing or the disk cannot be written.
    pub fn folder(&mut self, id_map: Option<&IdMap>) -> Result<RootfsMount, Failure> {
        let mut mount = self.for_container(id_map, Copied::Layers)?;
        if let RootfsKind::Overlay { lower, .. } = &mut mount.kind {
            *lower = self.lower()?;
            lower.push(EMPTY_LAYER.to_owned());
        }
        Ok(mount)
    }

    /// Returns what lies below the changes, starting with the uppermost layer.
    fn lower(&self) -> Result<Vec<String>, Failure> {
        let mut lower = self.inner.snapshots.lower_names(&self.layers)?;
        // An absolute path is valid in place of a name.
        lower.extend(self.folder.clone());
        Ok(lower)
    }

    fn describe(&self) -> Result<RootfsMount, Failure> {
        let kind = match self.inner.snapshots.driver() {
            SnapshotDriver::Copy => RootfsKind::Directory,
            SnapshotDriver::Overlay if self.folder.is_some() => self.overlay(self.lower()?),
            SnapshotDriver::Overlay => {
                self.overlay(self.inner.snapshots.lower_with_init(&self.layers)?)
            }
        };
        Ok(RootfsMount {
            target: self.staged.path().join(ROOT),
            kind,
        })
    }

    fn overlay(&self, lower: Vec<String>) -> RootfsKind {
        let path = self.staged.path();
        RootfsKind::Overlay {
            layers: self.inner.layers.links_path(),
            lower,
            upper: path.join(FILES),
            work: path.join(WORK),
            // A crash of the host ends the build anyway, and the image store syncs the files of images.
            volatile: true,
            id_map: self.id_map.clone(),
        }
    }

    /// Gives the files of earlier changes to the users that the ID map has for them, and lets the
    /// container's root user pass through the directories above.
    fn hand_over(&self, map: &IdMap) -> io::Result<()> {
        map.let_through(&self.staged.area())?;
        map.let_through(&self.staged.path())?;
        let changed = match self.inner.snapshots.driver() {
            SnapshotDriver::Copy => ROOT,
            SnapshotDriver::Overlay => FILES,
        };
        let files = self.staged.directory().enter(OsStr::new(changed))?;
        adopt::change_owners(&files, map)
    }

    /// Copies what has not been copied yet.
    fn fill(&mut self, to_copy: Copied) -> Result<(), Failure> {
        let layers = match (self.copied, to_copy) {
            (None, _) => &self.layers[..],
            (Some(Copied::Layers), Copied::LayersAndInit) => &[],
            (Some(_), _) => return Ok(()),
        };
        let cannot = |error| failed("cannot copy the layers of a build step", &error);
        let root = self.staged.directory().enter(OsStr::new(ROOT));
        let root = root.map_err(cannot)?;
        let with_init = to_copy == Copied::LayersAndInit;
        let snapshots = &self.inner.snapshots;
        snapshots.copy_layers(layers, with_init, &root, self.id_map.as_ref())?;
        self.copied = Some(to_copy);
        Ok(())
    }

    /// Returns a workspace whose changes are all files, because no layer has those of the folder.
    fn with_folder(mut self) -> Result<Self, Failure> {
        let cannot = |error| failed("cannot copy the files of a build step", &error);
        let mut whole = Self::on(Arc::clone(&self.inner), &[])?;
        // The files have the owners of the container.
        whole.id_map = self.id_map.clone();
        let files = whole.staged.directory().enter(OsStr::new(FILES));
        copy_contents(self.root()?, &files.map_err(cannot)?).map_err(cannot)?;
        // The files below the view are deleted with `self`.
        self.view = None;
        Ok(whole)
    }

    /// Turns the changes into a layer. Returns `None` if there are none. All processes that use the
    /// files must have ended.
    ///
    /// # Errors
    /// Fails if a file cannot be part of an image, or if the disk cannot be read or written.
    pub fn adopt(mut self) -> Result<Option<LayerPin>, Failure> {
        if self.folder.is_some() {
            self = self.with_folder()?;
        }
        self.view = None;
        match self.inner.snapshots.driver() {
            SnapshotDriver::Copy => self.pack(),
            SnapshotDriver::Overlay => {
                for part in [WORK, ROOT] {
                    self.staged.remove(part)?;
                }
                let lower = self.layers.iter().map(|layer| {
                    let files = self.inner.layers.open_files(layer)?;
                    Ok::<_, LayerError>(files)
                });
                let lower = lower.collect::<Result<_, _>>()?;
                let created = Some(self.inner.options.clock.now());
                let dated = |record| LayerRecord { created, ..record };
                Ok(adopt::adopt(self.staged, lower, self.id_map, dated)?)
            }
        }
    }

    /// Turns the changes into a layer like [`Self::adopt`]. Without changes, this is the empty layer, so that each
    /// step of a build has one. Images leave it out. The pin has the time of this step, even if the layer is older.
    ///
    /// # Errors
    /// See [`Self::adopt`].
    pub fn finish(self) -> Result<LayerPin, Failure> {
        let layers = Arc::clone(&self.inner.layers);
        let clock = Arc::clone(&self.inner.options.clock);
        let layer = match self.adopt()? {
            Some(layer) => layer,
            None => layers.add(&END[..], None)?,
        };
        Ok(layer.dated(Some(clock.now())))
    }

    /// Finds the changes in the copy of all files, and stores them as a layer.
    fn pack(&self) -> Result<Option<LayerPin>, Failure> {
        let Some(copied) = self.copied else {
            return Ok(None);
        };
        let with_init = copied == Copied::LayersAndInit;
        let path = self.staged.path().join(ROOT);
        let root = Directory::open(&path).map_err(|error| Failure::internal(&error))?;
        store_changes(&self.inner, |output| {
            let snapshots = &self.inner.snapshots;
            let map = self.id_map.as_ref();
            snapshots.write_changes(&root, &self.layers, with_init, map, output)
        })
    }
}

/// Protects layers from deletion. Fails if one of them is missing.
pub(crate) fn pin(inner: &Inner, layers: &[Digest]) -> Result<Vec<LayerPin>, Failure> {
    let pins = layers.iter().map(|layer| {
        let pin = inner.layers.pin(layer);
        pin.ok_or_else(|| LayerError::Missing(*layer).into())
    });
    pins.collect()
}

/// Returns a view of the files of some layers, which start with the lowest. Nobody may change the files.
pub(crate) fn open_tree(inner: &Arc<Inner>, layers: &[Digest]) -> Result<MountedRoot, Failure> {
    let cannot = |error| failed("cannot open the files of layers", &error);
    let pins = pin(inner, layers)?;
    let view = match inner.snapshots.driver() {
        SnapshotDriver::Overlay => inner.snapshots.open_layers(layers)?,
        SnapshotDriver::Copy => {
            let staged = Staged::new(&inner.layers)?;
            let snapshots = &inner.snapshots;
            snapshots.copy_layers(layers, false, staged.directory(), None)?;
            let view = MountedRoot::new(None, &staged.path()).map_err(cannot)?;
            view.with(staged)
        }
    };
    Ok(view.with(pins))
}
