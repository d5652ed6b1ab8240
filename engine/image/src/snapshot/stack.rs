//! The combined view of several layers, with the rules of overlayfs: a whiteout hides a file of the
//! lower layers, and an opaque directory hides the whole directory of the lower layers.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use shoal_engine_sys::fs::{self, Directory, Metadata};

use super::{Record, init};
use crate::Digest;
use crate::layer::apply::OPAQUE_ATTRIBUTE;
use crate::layer::{LayerError, LayerStore};

/// A directory in several layers, starting with the uppermost layer.
#[derive(Debug)]
pub(super) struct Stack {
    parts: Vec<Part>,
}

#[derive(Debug)]
struct Part {
    /// `None` for the layers of [`init`].
    layer: Option<Digest>,
    directory: Directory,
    path: PathBuf,
    /// Opaque directories that the layer store could not mark with an extended attribute, because
    /// the file system does not support the attribute.
    opaque: Arc<BTreeSet<PathBuf>>,
}

impl Part {
    /// Opens one of the layers of [`init`].
    fn own(store: &LayerStore, name: &str) -> io::Result<Self> {
        Ok(Self {
            layer: None,
            directory: store.root().enter(OsStr::new(name))?,
            path: PathBuf::new(),
            opaque: Arc::default(),
        })
    }
}

impl Stack {
    /// Opens the root directories of all layers below the changes of a container.
    pub(super) fn of(store: &LayerStore, record: &Record) -> Result<Self, LayerError> {
        let mut stack = Self::open(store, &record.layers)?;
        if record.covered {
            stack.parts.insert(0, Part::own(store, init::COVER)?);
        }
        Ok(stack)
    }

    /// Opens the root directories of the given layers, which start with the lowest layer. The
    /// `init` layer is added as the lowest layer.
    pub(super) fn open(store: &LayerStore, layers: &[Digest]) -> Result<Self, LayerError> {
        let mut stack = Self::open_layers(store, layers)?;
        stack.parts.push(Part::own(store, init::NAME)?);
        Ok(stack)
    }

    /// Opens the root directories of the given layers only.
    pub(super) fn open_layers(store: &LayerStore, layers: &[Digest]) -> Result<Self, LayerError> {
        let mut parts = Vec::with_capacity(layers.len() + 1);
        for layer in layers.iter().rev() {
            let record = store.record(layer).ok_or(LayerError::Missing(*layer))?;
            let opaque = Arc::new(record.opaque.iter().cloned().collect());
            parts.push(Part {
                layer: Some(*layer),
                directory: store.open_files(layer)?,
                path: PathBuf::new(),
                opaque,
            });
        }

        Ok(Self { parts })
    }

    pub(super) fn empty() -> Self {
        Self { parts: Vec::new() }
    }

    /// Returns the metadata of the visible file `name`, and the directory of the layer that
    /// contains the file.
    pub(super) fn look_up(&self, name: &OsStr) -> io::Result<Option<(Metadata, &Directory)>> {
        for part in &self.parts {
            if let Some(metadata) = part.directory.stat(name)? {
                return Ok((!metadata.is_whiteout()).then_some((metadata, &part.directory)));
            }
        }
        Ok(None)
    }

    /// Opens the subdirectory `name`. The result is empty if there is no such directory.
    pub(super) fn enter(&self, name: &OsStr) -> io::Result<Self> {
        let mut parts = Vec::new();
        for part in &self.parts {
            let Some(metadata) = part.directory.stat(name)? else {
                continue;
            };
            if !metadata.is_dir() {
                break;
            }
            let directory = part.directory.enter(name)?;
            let path = part.path.join(name);
            let is_last = is_opaque(&directory)? || part.opaque.contains(&path);
            parts.push(Part {
                layer: part.layer,
                directory,
                path,
                opaque: Arc::clone(&part.opaque),
            });
            if is_last {
                break;
            }
        }

        Ok(Self { parts })
    }

    /// Returns the names of all visible files.
    pub(super) fn names(&self) -> io::Result<BTreeSet<OsString>> {
        let mut names = BTreeSet::new();
        let mut hidden = BTreeSet::new();
        for part in &self.parts {
            for entry in part.directory.entries()? {
                if names.contains(&entry.name) || hidden.contains(&entry.name) {
                    continue;
                }
                let is_whiteout = part
                    .directory
                    .stat(&entry.name)?
                    .is_some_and(|metadata| metadata.is_whiteout());
                if is_whiteout {
                    hidden.insert(entry.name)
                } else {
                    names.insert(entry.name)
                };
            }
        }

        Ok(names)
    }
}

/// Tells from which layer an image has a file, without mounting the layers.
#[derive(Debug)]
pub struct Origins {
    root: Stack,
    /// The directories of the last path, so that sorted paths open each directory once.
    entered: Vec<(OsString, Stack)>,
}

impl Origins {
    /// Opens some layers, which start with the lowest.
    ///
    /// # Errors
    /// Fails if a layer is missing.
    pub fn open(store: &LayerStore, layers: &[Digest]) -> Result<Self, LayerError> {
        Ok(Self {
            root: Stack::open_layers(store, layers)?,
            entered: Vec::new(),
        })
    }

    /// Returns whether the image shows the file or directory that `layer` has at a relative path. Follows no links.
    ///
    /// # Errors
    /// Fails if the disk cannot be read.
    pub fn is_from(&mut self, path: &Path, layer: &Digest) -> io::Result<bool> {
        let (Some(folder), Some(name)) = (path.parent(), path.file_name()) else {
            return Ok(false);
        };
        let pairs = self.entered.iter().zip(folder);
        let shared = pairs.take_while(|((old, _), new)| old == new).count();
        self.entered.truncate(shared);
        for name in folder.iter().skip(shared) {
            let stack = self.innermost().enter(name)?;
            self.entered.push((name.to_owned(), stack));
        }

        let is_of_layer = |part: &Part| part.layer == Some(*layer);
        for part in &self.innermost().parts {
            match part.directory.stat(name)? {
                Some(found) if found.is_dir() => break,
                Some(found) => return Ok(is_of_layer(part) && !found.is_whiteout()),
                None => {}
            }
        }
        Ok(self.innermost().enter(name)?.parts.iter().any(is_of_layer))
    }

    fn innermost(&self) -> &Stack {
        self.entered.last().map_or(&self.root, |(_, stack)| stack)
    }
}

/// Returns whether a directory hides the files of the lower layers.
pub(super) fn is_opaque(directory: &Directory) -> io::Result<bool> {
    Ok(fs::attribute(directory, OsStr::new(OPAQUE_ATTRIBUTE))?.is_some_and(|value| value == b"y"))
}
