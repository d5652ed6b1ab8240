//! Turns the upper directory of an overlayfs mount into a layer, without copying its files.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use shoal_engine_sys::fs::{self, DEEPEST, Directory, FileKind, Metadata};
use shoal_host::remap::IdMap;
use shoal_proto::error::{ErrorKind, Failure, chain};

use super::FILES;
use crate::digest::Hasher;
use crate::layer::apply::{OPAQUE_ATTRIBUTE, is_allowed};
use crate::layer::pack::{names, without_namespace};
use crate::layer::recipe::RecipeWriter;
use crate::layer::{LayerPin, LayerRecord, Staged};
use crate::snapshot::owner_on_host;
use crate::tar::write::{END, blank, header, padding};
use crate::tar::{EntryKind, Tap, TarEntry};

const CAPABILITY: &[u8] = b"security.capability";

/// Size in bytes from which a file is sent to the disk at once, so that a later sync has less to do.
const LARGE: u64 = 1 << 20;

/// Reason why changed files cannot become a layer.
#[derive(Debug, thiserror::Error)]
enum AdoptError {
    /// Archives use such names for deleted files.
    #[error(
        "{path:?} cannot be part of an image, because names that begin with .wh. mark deleted files: \
         give the file another name"
    )]
    Name { path: String },
    #[error("directories are nested more than {DEEPEST} levels deep at {path:?}")]
    Deep { path: String },
    #[error("cannot store {path:?} in a layer")]
    File {
        path: String,
        #[source]
        source: io::Error,
    },
    #[error("cannot store a layer")]
    Io(#[from] io::Error),
}

impl From<AdoptError> for Failure {
    fn from(error: AdoptError) -> Self {
        let kind = match &error {
            AdoptError::Name { .. } | AdoptError::Deep { .. } => ErrorKind::InvalidArgument,
            AdoptError::File { .. } | AdoptError::Io(_) => ErrorKind::Internal,
        };
        Self::new(kind, chain(&error))
    }
}

/// Turns `files` in the staged directory into a layer. `lower` are the layers below, and `map` is the ID map
/// of the container that has made the changes. `note` completes the record. Returns `None` if there are no changes.
pub(super) fn adopt(
    staged: Staged,
    lower: Vec<Directory>,
    map: Option<IdMap>,
    note: impl FnOnce(LayerRecord) -> LayerRecord,
) -> Result<Option<LayerPin>, Failure> {
    let record = write_recipe(&staged, lower, map)?;
    match record {
        Some(record) => Ok(Some(staged.commit(note(record))?)),
        None => Ok(None),
    }
}

fn write_recipe(
    staged: &Staged,
    lower: Vec<Directory>,
    map: Option<IdMap>,
) -> Result<Option<LayerRecord>, AdoptError> {
    let files = staged.directory().enter(OsStr::new(FILES))?;
    let recipe = staged
        .directory()
        .create_file(OsStr::new("recipe"), 0o600)?;
    let mut adopter = Adopter {
        hasher: Hasher::new(),
        recipe: RecipeWriter::new(recipe)?,
        tar_bytes: 0,
        bytes: 0,
        entries: 0,
        lower,
        map,
        links: HashMap::new(),
        buffer: vec![0; 256 << 10],
    };
    // As for other layers, the attributes of the root directory do not count.
    clean(&files, true)?;
    adopter.contents(&files, &mut Vec::new(), 0)?;
    fs::set_owner(&files, 0, 0)?;
    fs::set_mode(&files, 0o755)?;
    if adopter.entries == 0 {
        return Ok(None);
    }
    adopter.write(&END)?;
    adopter.recipe.finish()?;
    Ok(Some(LayerRecord {
        digest: adopter.hasher.finish(),
        tar_bytes: adopter.tar_bytes,
        bytes: adopter.bytes,
        entries: adopter.entries,
        short: String::new(),
        opaque: Vec::new(),
        has_substitutes: false,
        created: None,
    }))
}

struct Adopter {
    hasher: Hasher,
    recipe: RecipeWriter,
    tar_bytes: u64,
    bytes: u64,
    entries: u64,
    lower: Vec<Directory>,
    map: Option<IdMap>,
    /// The first entry of each file with several hard links, by device and inode.
    links: HashMap<(u64, u64), TarEntry>,
    buffer: Vec<u8>,
}

fn lossy(path: &[u8]) -> String {
    format!("/{}", String::from_utf8_lossy(path))
}

impl Adopter {
    /// Adds the files in `directory`. `path` is empty or ends with a slash. Returns whether a name was removed,
    /// which changes the time of the directory.
    fn contents(
        &mut self,
        directory: &Directory,
        path: &mut Vec<u8>,
        depth: usize,
    ) -> Result<bool, AdoptError> {
        if depth > DEEPEST {
            return Err(AdoptError::Deep { path: lossy(path) });
        }
        let mut has_removed = false;
        let length = path.len();
        for name in names(directory)? {
            path.extend_from_slice(name.as_bytes());
            has_removed |= self.one(directory, &name, path, depth)?;
            path.truncate(length);
        }
        Ok(has_removed)
    }

    fn one(
        &mut self,
        parent: &Directory,
        name: &OsStr,
        path: &mut Vec<u8>,
        depth: usize,
    ) -> Result<bool, AdoptError> {
        let failed = |path: &[u8]| {
            let path = lossy(path);
            |source| AdoptError::File { path, source }
        };
        let Some(metadata) = parent.stat(name).map_err(failed(path))? else {
            return Ok(false);
        };
        if metadata.is_whiteout() {
            return self.whiteout(parent, name, path).map_err(failed(path));
        }
        if name.as_bytes().starts_with(b".wh.") {
            return Err(AdoptError::Name { path: lossy(path) });
        }
        match metadata.kind {
            FileKind::Directory => {
                let directory = parent.enter(name).map_err(failed(path))?;
                self.directory(&directory, metadata, path, depth)?;
            }
            // Archives cannot contain sockets, and nobody listens on them any more.
            FileKind::Socket => {
                parent.remove_file(name).map_err(failed(path))?;
                return Ok(true);
            }
            _ => self
                .other(parent, name, metadata, path)
                .map_err(failed(path))?,
        }
        Ok(false)
    }

    /// Adds a deletion, or removes its mark if no lower layer has the file.
    fn whiteout(&mut self, parent: &Directory, name: &OsStr, path: &[u8]) -> io::Result<bool> {
        if !self.is_below(path) {
            parent.remove_file(name)?;
            return Ok(true);
        }
        let above = &path[..path.len() - name.len()];
        let mark = [above, b".wh.", name.as_bytes()].concat();
        self.entry(&TarEntry {
            path: mark,
            ..blank(EntryKind::File, "", 0)
        })?;
        Ok(false)
    }

    fn is_below(&self, path: &[u8]) -> bool {
        let path = Path::new(OsStr::from_bytes(path));
        self.lower
            .iter()
            .any(|layer| layer.open_any(path, false).is_ok())
    }

    fn directory(
        &mut self,
        directory: &Directory,
        metadata: Metadata,
        path: &mut Vec<u8>,
        depth: usize,
    ) -> Result<(), AdoptError> {
        let failed = |path: &[u8]| {
            let path = lossy(path);
            |source| AdoptError::File { path, source }
        };
        self.fix_owner(directory, &metadata).map_err(failed(path))?;
        let is_opaque = is_opaque(directory).map_err(failed(path))?;
        // Overlayfs marks every new directory, also where nothing is hidden.
        let hides = is_opaque && self.is_below(path);
        let attributes = clean(directory, !hides).map_err(failed(path))?;
        path.push(b'/');
        let entry = self.describe(EntryKind::Directory, path, &metadata);
        self.entry(&TarEntry {
            attributes,
            ..entry
        })?;
        if hides {
            self.entry(&TarEntry {
                path: [path.as_slice(), b".wh..wh..opq"].concat(),
                ..blank(EntryKind::File, "", 0)
            })?;
        }
        let has_removed = self.contents(directory, path, depth + 1)?;
        let kept = kept_time(&metadata);
        if has_removed || kept != metadata.modified {
            fs::set_times(directory, kept).map_err(failed(path))?;
        }
        Ok(())
    }

    /// Adds a file that is not a directory.
    fn other(
        &mut self,
        parent: &Directory,
        name: &OsStr,
        metadata: Metadata,
        path: &[u8],
    ) -> io::Result<()> {
        let kind = match metadata.kind {
            FileKind::File => EntryKind::File,
            FileKind::Link => EntryKind::Link,
            FileKind::CharacterDevice => EntryKind::CharacterDevice,
            FileKind::BlockDevice => EntryKind::BlockDevice,
            _ => EntryKind::Fifo,
        };
        let mut entry = self.describe(kind, path, &metadata);
        if metadata.links > 1 {
            let key = (metadata.device, metadata.inode);
            if let Some(first) = self.links.get(&key) {
                // The file has the owner of the image by now, which must not be mapped again.
                (entry.uid, entry.gid) = (first.uid, first.gid);
                entry.link.clone_from(&first.path);
                entry.kind = EntryKind::HardLink;
                return self.entry(&entry);
            }
            self.links.insert(key, entry.clone());
        }

        if kind == EntryKind::File {
            return self.file(&parent.open_regular(name)?, metadata, entry);
        }
        if let Some(map) = &self.map {
            let (uid, gid) = map.owner_inside((metadata.uid, metadata.gid));
            parent.set_owner(name, uid, gid)?;
        }
        if kind == EntryKind::Link {
            entry.link = parent.read_link(name)?.into_encoded_bytes();
            self.bytes += entry.link.len() as u64;
        } else {
            entry.device = metadata.special;
        }
        let kept = kept_time(&metadata);
        if kept != metadata.modified {
            parent.set_times(name, kept)?;
        }
        self.entry(&entry)
    }

    fn file(&mut self, file: &File, metadata: Metadata, mut entry: TarEntry) -> io::Result<()> {
        self.fix_owner(file, &metadata)?;
        entry.size = metadata.size;
        entry.attributes = clean(file, true)?;
        self.entry(&entry)?;
        if metadata.size > 0 {
            let path = Path::new(OsStr::from_bytes(&entry.path));
            let extents = [(0, metadata.size)];
            self.recipe.content(path, metadata.inode, &extents)?;
            let mut content = file.take(metadata.size);
            let mut left = metadata.size;
            while left > 0 {
                let length = content.read(&mut self.buffer)?;
                if length == 0 {
                    return Err(io::Error::other(
                        "the file became shorter while it was read",
                    ));
                }
                self.hasher.update(&self.buffer[..length]);
                left -= length as u64;
            }
            self.tar_bytes += metadata.size;
            self.bytes += metadata.size;
            self.write(padding(metadata.size))?;
        }
        if metadata.size >= LARGE {
            fs::begin_sync(file, 0, 0);
        }
        let kept = kept_time(&metadata);
        if kept != metadata.modified {
            fs::set_times(file, kept)?;
        }
        Ok(())
    }

    /// Gives a file of a container back to the owner that it has in the image.
    fn fix_owner(&self, file: impl AsFd, metadata: &Metadata) -> io::Result<()> {
        let Some(map) = &self.map else {
            return Ok(());
        };
        let owner = map.owner_inside((metadata.uid, metadata.gid));
        set_owner(&file, metadata, owner)?;
        map.lists_to_image(file)
    }

    fn describe(&self, kind: EntryKind, path: &[u8], metadata: &Metadata) -> TarEntry {
        let owner = (metadata.uid, metadata.gid);
        let map = self.map.as_ref();
        let (uid, gid) = map.map_or(owner, |map| map.owner_inside(owner));
        TarEntry {
            path: path.to_vec(),
            mode: metadata.mode,
            uid,
            gid,
            modified: (kept_time(metadata).0, 0),
            ..blank(kind, "", 0)
        }
    }

    fn entry(&mut self, entry: &TarEntry) -> io::Result<()> {
        self.entries += 1;
        self.write(&header(entry))
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.tar_bytes += bytes.len() as u64;
        self.hasher.update(bytes);
        self.recipe.raw(bytes)
    }
}

/// Returns the time that a file keeps in the store. The archive has whole seconds, but several
/// steps run within one second, and programs such as `make` compare the times of their files.
fn kept_time(metadata: &Metadata) -> (i64, u32) {
    metadata.modified.max((0, 0))
}

/// Changes the owner of a file, and restores what this removes: setuid bits and file capabilities.
fn set_owner(file: impl AsFd, metadata: &Metadata, (uid, gid): (u32, u32)) -> io::Result<()> {
    if (uid, gid) == (metadata.uid, metadata.gid) {
        return Ok(());
    }
    let name = OsStr::from_bytes(CAPABILITY);
    let capability = match metadata.kind {
        FileKind::File => fs::attribute(&file, name)?,
        _ => None,
    };
    fs::set_owner(&file, uid, gid)?;
    if metadata.mode & 0o6000 != 0 {
        fs::set_mode(&file, metadata.mode)?;
    }
    if let Some(value) = capability {
        fs::set_attribute(&file, name, &without_namespace(value))?;
    }
    Ok(())
}

fn is_opaque(directory: &Directory) -> io::Result<bool> {
    let value = fs::attribute(directory, OsStr::new(OPAQUE_ATTRIBUTE))?;
    Ok(value.is_some_and(|value| value == b"y"))
}

/// Removes the attributes with which overlayfs connects a file to its lower layers. Returns those that
/// belong in the archive.
fn clean(file: impl AsFd, removes_opaque: bool) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut kept = Vec::new();
    for name in fs::attributes(&file)? {
        let bytes = name.as_bytes();
        if bytes.starts_with(b"trusted.overlay.") {
            if removes_opaque || bytes != OPAQUE_ATTRIBUTE.as_bytes() {
                fs::remove_attribute(&file, &name)?;
            }
        } else if is_allowed(bytes)
            && let Some(value) = fs::attribute(&file, &name)?
        {
            let value = if bytes == CAPABILITY {
                without_namespace(value)
            } else {
                value
            };
            kept.push((bytes.to_vec(), value));
        }
    }
    // The order of the list depends on the file system.
    kept.sort();
    Ok(kept)
}

/// Gives a directory and everything in it to the users that the ID map has for them on the host.
pub(super) fn change_owners(directory: &Directory, map: &IdMap) -> io::Result<()> {
    change_below(directory, map, &mut HashMap::new(), 0)
}

fn hand_over(file: impl AsFd, metadata: &Metadata, map: &IdMap) -> io::Result<()> {
    set_owner(&file, metadata, owner_on_host(metadata, Some(map))?)?;
    map.lists_to_host(file)
}

fn change_below(
    directory: &Directory,
    map: &IdMap,
    seen: &mut HashMap<(u64, u64), OsString>,
    depth: usize,
) -> io::Result<()> {
    if depth > DEEPEST {
        return Err(io::Error::other("directories are nested too deeply"));
    }
    hand_over(directory, &fs::metadata(directory)?, map)?;
    for name in names(directory)? {
        let Some(metadata) = directory.stat(&name)? else {
            continue;
        };
        let key = (metadata.device, metadata.inode);
        if metadata.is_dir() {
            change_below(&directory.enter(&name)?, map, seen, depth + 1)?;
        } else if metadata.is_whiteout()
            || metadata.links > 1 && seen.insert(key, name.clone()).is_some()
        {
            // A file with several names changes once.
        } else if metadata.kind == FileKind::File {
            hand_over(directory.open_regular(&name)?, &metadata, map)?;
        } else {
            let (uid, gid) = owner_on_host(&metadata, Some(map))?;
            directory.set_owner(&name, uid, gid)?;
        }
    }
    Ok(())
}
