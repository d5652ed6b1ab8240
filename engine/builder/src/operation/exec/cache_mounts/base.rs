//! The first files of a cache mount, and its size.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::ffi::OsStrExt;

use shoal_engine_sys::fs::Directory;
use shoal_image::snapshot::{MountedRoot, copy_contents};
use shoal_image::{Digest, ImageStore};
use shoal_proto::error::Failure;

use crate::Tree;
use crate::tree::check_depth;

/// Number of files up to which a tree is recognised by its files and not by its layers.
const FEW: usize = 64;

fn open(images: &ImageStore, tree: &Tree) -> Result<Opened, Failure> {
    match tree {
        Tree::Folder(folder) => {
            let directory = Directory::open(&folder.path);
            let directory = directory.map_err(|error| Failure::internal(&error))?;
            Ok(Opened::Folder(directory))
        }
        Tree::Layers(_) => {
            let layers = tree.layers().unwrap_or_default();
            images.open_tree(&layers).map(Opened::Layers)
        }
    }
}

enum Opened {
    Folder(Directory),
    Layers(MountedRoot),
}

impl Opened {
    fn directory(&self) -> &Directory {
        match self {
            Self::Folder(directory) => directory,
            Self::Layers(root) => root.directory(),
        }
    }
}

/// Copies the first files of a cache mount. Blocks.
pub(super) fn copy(
    images: &ImageStore,
    base: Option<Tree>,
    files: &Directory,
) -> Result<(), Failure> {
    let Some(base) = base else { return Ok(()) };
    let source = open(images, &base)?;
    copy_contents(source.directory(), files).map_err(|error| Failure::internal(&error))
}

/// Returns a text that is equal for trees with equal files. Blocks.
///
/// The options `uid`, `gid` and `mode` of a mount come as a tree with one directory. Its layer contains the
/// time at which it was made, so small trees are compared without times.
pub(super) fn key(images: &ImageStore, tree: &Tree) -> Result<String, Failure> {
    let layers = match tree {
        Tree::Folder(folder) => return Ok(folder.digest.to_string()),
        Tree::Layers(layers) => layers,
    };
    let entries: u64 = layers.iter().map(|layer| layer.record().entries).sum();
    let mut text = Vec::new();
    if usize::try_from(entries).is_ok_and(|entries| entries <= FEW) {
        let root = open(images, tree)?;
        describe(root.directory(), &mut text, 0).map_err(|error| Failure::internal(&error))?;
    } else {
        for layer in layers.iter() {
            text.extend_from_slice(layer.record().digest.to_string().as_bytes());
        }
    }
    Ok(Digest::of(&text).to_string())
}

/// Adds names, kinds, modes, owners, sizes and times of all files to `text`. Folders have no time, because making
/// them again is no change.
fn describe(directory: &Directory, text: &mut Vec<u8>, depth: usize) -> io::Result<()> {
    check_depth(depth).map_err(io::Error::other)?;
    let names: BTreeSet<_> = directory
        .entries()?
        .into_iter()
        .map(|entry| entry.name)
        .collect();
    for name in names {
        let Some(metadata) = directory.stat(&name)? else {
            continue;
        };
        text.extend_from_slice(name.as_bytes());
        let (uid, gid) = (metadata.uid, metadata.gid);
        let size = if metadata.is_dir() { 0 } else { metadata.size };
        let time = (!metadata.is_dir()).then_some(metadata.modified);
        let rest = format!(
            "\0{:?} {:o} {uid} {gid} {size} {time:?}\n",
            metadata.kind, metadata.mode
        );
        text.extend_from_slice(rest.as_bytes());
        if metadata.is_dir() {
            describe(&directory.enter(&name)?, text, depth + 1)?;
            text.push(b'\n');
        }
    }
    Ok(())
}

/// Returns the disk usage of a folder in bytes. Files that vanish meanwhile do not count.
pub(super) fn size(directory: &Directory, depth: usize) -> io::Result<u64> {
    check_depth(depth).map_err(io::Error::other)?;
    let mut bytes = 0;
    for entry in directory.entries()? {
        let Some(metadata) = directory.stat(&entry.name)? else {
            continue;
        };
        bytes += metadata.blocks * 512 / metadata.links.max(1);
        if metadata.is_dir() {
            bytes += match directory.enter(&entry.name) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
                inner => size(&inner?, depth + 1)?,
            };
        }
    }
    Ok(bytes)
}
