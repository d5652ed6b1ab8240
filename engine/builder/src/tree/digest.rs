//! Digests of some files of a tree, with which the cache recognises unchanged inputs.

use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::hash::Hash;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use shoal_engine_sys::fs::{self, Directory, FileKind, Metadata};
use shoal_image::Digest;
use shoal_image::digest::Hasher;
use shoal_image::layer::apply::is_allowed;

use super::pattern::{Selected, Selection};
use super::select::{self, ResolvedPath};
use super::{FileList, Selector, Tree, blocking, check_depth};
use crate::{BuildError, Services};

/// Number of results that are kept in memory. A result takes about 100 bytes.
const MAX_CACHED_DIGESTS: usize = 1 << 20;

/// Digests that are already known.
#[derive(Debug, Default)]
pub struct Digests {
    /// Of the contents of files.
    files: Mutex<HashMap<FileKey, Digest>>,
    /// Of selected files, by the digests of the tree and the selectors.
    selections: Mutex<HashMap<Digest, Digest>>,
}

impl Digests {
    /// Returns the layer that was made from other files, by a key that names these and the change.
    pub(crate) fn derived(&self, key: &Digest) -> Option<Digest> {
        get(&self.selections, key)
    }

    pub(crate) fn note_derived(&self, key: Digest, layer: Digest) {
        put(&self.selections, key, layer);
    }

    /// Forgets all digests.
    pub(crate) fn clear(&self) {
        self.files.lock().clear();
        self.selections.lock().clear();
    }
}

/// Identifies the content of a file. The kernel sets the time of the last change, so no program can write other
/// content under the same key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct FileKey {
    inode: u64,
    size: u64,
    changed: (i64, u32),
}

fn get<K: Hash + Eq>(known: &Mutex<HashMap<K, Digest>>, key: &K) -> Option<Digest> {
    let known = known.lock();
    known.get(key).copied()
}

fn put<K: Hash + Eq>(known: &Mutex<HashMap<K, Digest>>, key: K, digest: Digest) {
    let mut known = known.lock();
    if known.len() >= MAX_CACHED_DIGESTS {
        known.clear();
    }
    known.insert(key, digest);
}

/// Returns a digest of the names, contents, modes, owners, links and attributes of the selected files,
/// without their times.
///
/// # Errors
/// Fails if a path without wildcards does not exist, or the files cannot be read.
pub async fn digest_of(
    services: &Arc<Services>,
    tree: &Tree,
    selectors: &[Selector],
) -> Result<Digest, BuildError> {
    let key = key_of(tree, selectors);
    if let Some(known) = get(&services.digests.selections, &key) {
        return Ok(known);
    }
    let services = Arc::clone(services);
    let tree = tree.clone();
    let selectors = selectors.to_vec();
    blocking(move || {
        let view = tree.open(&services.images)?;
        let digest = match &tree {
            Tree::Folder(folder) if let Some(list) = folder.lease.list() => {
                digest_listed(list, view.directory(), &selectors)?
            }
            _ => digest_files(&services.digests, view.directory(), &selectors)?,
        };
        put(&services.digests.selections, key, digest);
        Ok(digest)
    })
    .await
}

fn key_of(tree: &Tree, selectors: &[Selector]) -> Digest {
    let mut hasher = Hasher::new();
    match tree {
        Tree::Layers(pins) => {
            hasher.update(b"layers");
            for pin in pins.iter() {
                hasher.update(pin.record().digest.hex().as_bytes());
            }
        }
        Tree::Folder(folder) => {
            hasher.update(b"folder");
            hasher.update(folder.digest.hex().as_bytes());
        }
    }
    hasher.update(format!("{selectors:?}").as_bytes());
    hasher.finish()
}

fn digest_files(
    known: &Digests,
    root: &Directory,
    selectors: &[Selector],
) -> Result<Digest, BuildError> {
    let mut walk = Walk {
        known,
        hasher: Hasher::new(),
        links: HashMap::new(),
        buffer: vec![0; 256 << 10],
        seen: HashSet::new(),
    };
    for selector in selectors {
        walk.text(b"selector");
        for path in select::expand(root, &selector.path, selector.has_wildcard)? {
            let found = select::find(root, &path, selector.follows_links)?;
            let selection = Selection::new(&selector.include, &selector.exclude)?;
            // Several paths can select the same files.
            if selection.takes_all() && !walk.seen.insert((path.clone(), found.path.clone())) {
                continue;
            }
            walk.top(&path, &found, &selection)?;
        }
    }
    Ok(walk.hasher.finish())
}

/// Returns the digest of selected files from the list of all files.
fn digest_listed(
    list: &FileList,
    root: &Directory,
    selectors: &[Selector],
) -> Result<Digest, BuildError> {
    let mut hasher = Hasher::new();
    for selector in selectors {
        hasher.update(b"selector");
        for path in select::expand(root, &selector.path, selector.has_wildcard)? {
            let found = select::find(root, &path, selector.follows_links)?;
            let selection = Selection::new(&selector.include, &selector.exclude)?;
            let path = path.as_os_str().as_bytes();
            hasher.update(&(path.len() as u64).to_le_bytes());
            hasher.update(path);
            list.add_to(&mut hasher, found.path.as_os_str().as_bytes(), &selection);
        }
    }
    Ok(hasher.finish())
}

struct Walk<'a> {
    known: &'a Digests,
    hasher: Hasher,
    /// Position of the first name of files with several names.
    links: HashMap<(u64, u64), usize>,
    buffer: Vec<u8>,
    seen: HashSet<(std::path::PathBuf, std::path::PathBuf)>,
}

impl Walk<'_> {
    fn text(&mut self, text: &[u8]) {
        self.hasher.update(&(text.len() as u64).to_le_bytes());
        self.hasher.update(text);
    }

    fn top(
        &mut self,
        path: &Path,
        found: &ResolvedPath,
        selection: &Selection,
    ) -> Result<(), BuildError> {
        self.text(path.as_os_str().as_bytes());
        if !found.metadata.is_dir() {
            return Ok(self.file(&found.parent, found.name(), &found.metadata)?);
        }
        let folder = found.open()?;
        // A copy of the root directory takes only its contents.
        if !path.as_os_str().is_empty() {
            self.properties(&folder, &found.metadata)?;
        }
        let mut pending = Vec::new();
        self.folder(
            &folder,
            &mut Vec::new(),
            (selection, &Selected::default()),
            &mut pending,
            0,
        )
    }

    /// Adds the selected files in a folder. `pending` are folders above that count only if something in them is
    /// selected.
    fn folder(
        &mut self,
        folder: &Directory,
        path: &mut Vec<u8>,
        (selection, above): (&Selection, &Selected),
        pending: &mut Vec<(Vec<u8>, Metadata)>,
        depth: usize,
    ) -> Result<(), BuildError> {
        check_depth(depth)?;
        let mut names: Vec<_> = folder
            .entries()?
            .into_iter()
            .map(|entry| entry.name)
            .collect();
        names.sort();
        let length = path.len();
        for name in names {
            let Some(metadata) = folder.stat(&name)? else {
                continue;
            };
            if length > 0 {
                path.push(b'/');
            }
            path.extend_from_slice(name.as_bytes());
            let selected = selection.select(path, above);
            if selected.is_copied {
                for (path, metadata) in std::mem::take(pending) {
                    self.text(&path);
                    self.numbers(&metadata);
                }
                self.text(path);
                if !metadata.is_dir() {
                    self.file(folder, &name, &metadata)?;
                }
            }
            if metadata.is_dir() && (selected.is_copied || selected.has_more) {
                let inner = folder.enter(&name)?;
                let waiting = pending.len();
                if selected.is_copied {
                    self.properties(&inner, &metadata)?;
                } else {
                    pending.push((path.clone(), metadata));
                }
                if selected.has_more {
                    self.folder(&inner, path, (selection, &selected), pending, depth + 1)?;
                }
                pending.truncate(waiting);
            }
            path.truncate(length);
        }
        Ok(())
    }

    fn numbers(&mut self, metadata: &Metadata) {
        let (major, minor) = metadata.special;
        let numbers = [
            metadata.kind as u32,
            metadata.mode,
            metadata.uid,
            metadata.gid,
            major,
            minor,
        ];
        for number in numbers {
            self.hasher.update(&number.to_le_bytes());
        }
    }

    fn properties(&mut self, file: impl AsFd, metadata: &Metadata) -> io::Result<()> {
        self.numbers(metadata);
        let mut names = fs::attributes(&file)?;
        names.retain(|name| is_allowed(name.as_bytes()));
        names.sort();
        for name in names {
            let value = fs::attribute(&file, &name)?.unwrap_or_default();
            self.text(name.as_bytes());
            self.text(&value);
        }
        Ok(())
    }

    fn file(&mut self, folder: &Directory, name: &OsStr, metadata: &Metadata) -> io::Result<()> {
        match metadata.kind {
            FileKind::File => {
                let file = folder.open_regular(name)?;
                self.properties(&file, metadata)?;
                if metadata.links > 1 {
                    // Names of one file are copied as such. A single name is like that of any other file,
                    // because the further ones may lie outside of the tree.
                    let next = self.links.len();
                    let key = (metadata.device, metadata.inode);
                    if let Some(first) = self.links.get(&key) {
                        self.hasher.update(&(*first as u64).to_le_bytes());
                    } else {
                        self.links.insert(key, next);
                    }
                }
                let content = self.content(&file, metadata)?;
                self.text(content.hex().as_bytes());
            }
            FileKind::Link => {
                self.numbers(metadata);
                self.text(folder.read_link(name)?.as_bytes());
            }
            _ => self.numbers(metadata),
        }
        Ok(())
    }

    fn content(&mut self, mut file: &std::fs::File, metadata: &Metadata) -> io::Result<Digest> {
        let key = FileKey {
            inode: metadata.inode,
            size: metadata.size,
            changed: metadata.changed,
        };
        if let Some(known) = get(&self.known.files, &key) {
            return Ok(known);
        }
        let mut hasher = Hasher::new();
        loop {
            match file.read(&mut self.buffer)? {
                0 => break,
                length => hasher.update(&self.buffer[..length]),
            }
        }
        let digest = hasher.finish();
        put(&self.known.files, key, digest);
        Ok(digest)
    }
}

#[cfg(test)]
mod tests;
