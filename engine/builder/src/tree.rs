//! [`Tree`], the files that a step of a build reads or leaves.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use shoal_engine_sys::fs::Directory;
use shoal_image::layer::LayerPin;
use shoal_image::snapshot::MountedRoot;
use shoal_image::{Digest, ImageStore};
use shoal_proto::time::Timestamp;

use crate::BuildError;

mod digest;
mod list;
pub(crate) mod pattern;
pub(crate) mod select;

pub use digest::{Digests, digest_of};
pub use list::{FileList, ListedFile, compare_paths};
pub use select::Selector;

/// Immutable files: the result of a step. Clones are cheap. The files stay on the disk as long as a clone
/// lives.
#[derive(Debug, Clone)]
pub enum Tree {
    /// Layers of the image store, starting with the lowest. No layers are an empty root directory.
    Layers(Arc<[Arc<LayerPin>]>),
    /// A folder of its own, such as the build context that a client has sent.
    Folder(Arc<Folder>),
}

/// A folder with files that nobody changes while this value lives.
#[derive(Debug)]
pub struct Folder {
    pub path: PathBuf,
    /// Digest of all names, contents, modes, owners and links, without times.
    pub digest: Digest,
    /// Keeps the folder from being changed or deleted.
    pub lease: Box<dyn Lease>,
}

/// Whatever keeps a folder alive.
pub trait Lease: std::fmt::Debug + Send + Sync {
    /// Returns the list of the files, if it is known without reading them.
    fn list(&self) -> Option<&FileList> {
        None
    }
}

/// The root directory of a [`Tree`], for reading only.
#[derive(Debug)]
pub enum View {
    Layers(MountedRoot),
    Folder(Directory, Arc<Folder>),
}

impl View {
    pub fn directory(&self) -> &Directory {
        match self {
            Self::Layers(root) => root.directory(),
            Self::Folder(directory, _) => directory,
        }
    }
}

impl Tree {
    /// Returns when a step has made each layer, starting with the lowest.
    pub(crate) fn times(&self) -> impl Iterator<Item = Option<Timestamp>> {
        let pins = match self {
            Self::Layers(pins) => &pins[..],
            _ => &[],
        };
        pins.iter().map(|pin| pin.record().created)
    }

    /// An empty root directory, as `FROM scratch` has it.
    pub fn empty() -> Self {
        Self::Layers(Arc::from([]))
    }

    /// Returns the digests of the layers, or `None` if the files are a folder.
    pub fn layers(&self) -> Option<Vec<Digest>> {
        match self {
            Self::Layers(pins) => Some(pins.iter().map(|pin| pin.record().digest).collect()),
            Self::Folder(_) => None,
        }
    }

    /// Opens the files for reading. Blocks the calling thread.
    ///
    /// # Errors
    /// Fails if the files cannot be mounted or read.
    pub fn open(&self, images: &ImageStore) -> Result<View, BuildError> {
        Ok(match self {
            Self::Layers(pins) => {
                let layers: Vec<_> = pins.iter().map(|pin| pin.record().digest).collect();
                View::Layers(images.open_tree(&layers)?)
            }
            Self::Folder(folder) => {
                View::Folder(Directory::open(&folder.path)?, Arc::clone(folder))
            }
        })
    }

    /// Returns these layers with another one on top.
    #[must_use]
    pub fn with(self, layer: Option<LayerPin>) -> Self {
        match (&self, layer) {
            (Self::Layers(below), Some(layer)) => {
                below.iter().cloned().chain([Arc::new(layer)]).collect()
            }
            _ => self,
        }
    }
}

impl FromIterator<Arc<LayerPin>> for Tree {
    fn from_iter<I: IntoIterator<Item = Arc<LayerPin>>>(layers: I) -> Self {
        Self::Layers(layers.into_iter().collect())
    }
}

/// Reads a file of at most `limit` bytes. Links stay below the root directory.
pub(crate) fn read_file(root: &Directory, path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let file = root.open_file(path.strip_prefix("/").unwrap_or(path))?;
    let mut bytes = Vec::new();
    file.take(limit + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > limit {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok(bytes)
}

/// Maximum depth of folders. Each level keeps up to two file descriptors open.
const DEEPEST: usize = 250;

/// # Errors
/// Fails if folders are nested too deep to be read.
pub(crate) fn check_depth(depth: usize) -> Result<(), BuildError> {
    if depth > DEEPEST {
        let text = format!("folders are nested more than {DEEPEST} levels deep");
        return Err(BuildError::invalid(text));
    }
    Ok(())
}

/// Runs blocking work on a thread of the runtime's blocking pool.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BuildError> + Send + 'static,
) -> Result<T, BuildError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|error| Err(shoal_proto::error::Failure::internal(&error).into()))
}
