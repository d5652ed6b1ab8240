//! Lists a tree that may change meanwhile.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use aws_lc_rs::digest;
use prost::Message;
use rustix::fs::{FileType, StatxAttributes, makedev};
use shoal_engine_sys::fs::link_text;

use crate::blocks::PAGE_BYTES;
use crate::control::{Control, Pass};
use crate::error::{Context, Error};
use crate::inode::Inode;
use crate::message::{Entry, Metadata, Stamp};
use crate::scope::Scope;
use crate::tree::{MAX_PATH_BYTES, Tree, unless_gone};
use crate::watch::Watch;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Each change of an attribute also changes the stamp, so the entries need none.
    Stamps,
    List,
    ListAndDigest,
}

impl From<Pass> for Purpose {
    fn from(pass: Pass) -> Self {
        if pass.is_verified() {
            Self::ListAndDigest
        } else {
            Self::List
        }
    }
}

pub(crate) struct Walk<'a> {
    tree: Tree,
    control: &'a Control,
    /// `None` stands for the whole tree.
    scope: Option<&'a Scope>,
    watch: Watch,
    path: Vec<u8>,
    /// The names to visit, last first, each with the length of its folder's path.
    waiting: Vec<(usize, Vec<u8>)>,
    /// The first path of each file with hard links, by device and inode.
    first_paths: HashMap<(u64, u64), Vec<u8>>,
    stamps: DefaultHasher,
    purpose: Purpose,
    /// `None` unless the purpose asks for it.
    digest: Option<digest::Context>,
}

impl<'a> Walk<'a> {
    pub(crate) fn new(root: &Path, control: &'a Control, purpose: Purpose) -> Result<Self, Error> {
        Ok(Self {
            tree: Tree::open(root)?,
            control,
            scope: None,
            watch: Watch::default(),
            path: Vec::new(),
            waiting: vec![(0, Vec::new())],
            first_paths: HashMap::new(),
            stamps: DefaultHasher::new(),
            purpose,
            digest: (purpose == Purpose::ListAndDigest)
                .then(|| digest::Context::new(&digest::SHA256)),
        })
    }

    pub(crate) fn within(self, scope: Option<&'a Scope>) -> Self {
        Self { scope, ..self }
    }

    pub(crate) fn watched(self, watch: Watch) -> Self {
        Self { watch, ..self }
    }

    pub(crate) fn next(&mut self) -> Result<Option<Entry>, Error> {
        while let Some((length, name)) = self.waiting.pop() {
            self.control.check()?;
            self.path.truncate(length);
            if length > 0 {
                self.path.push(b'/');
            }
            self.path.extend(name);

            if let Some(entry) = unless_gone(self.visit()).cannot("copy", &self.path)? {
                // Others may write beside a single file that is copied.
                if self.scope.is_none() || !entry.path.is_empty() {
                    (&entry.path, entry.stamp).hash(&mut self.stamps);
                }
                if let Some(digest) = &mut self.digest {
                    digest.update(&entry.path.encode_length_delimited_to_vec());
                    digest.update(&entry.metadata.encode_length_delimited_to_vec());
                }
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }

    /// Walks to the end, and returns the digest of the paths and their metadata.
    pub(crate) fn digest(&mut self) -> Result<Vec<u8>, Error> {
        while self.next()?.is_some() {}
        let digest = self.digest.take().expect("the walk keeps a digest");
        Ok(digest.finish().as_ref().to_vec())
    }

    /// Returns the digest of a walk that has ended, if a second one finds the same stamps.
    pub(crate) fn confirmed_digest(&mut self, root: &Path) -> Result<Vec<u8>, Error> {
        let mut second = Self::new(root, self.control, Purpose::Stamps)?.within(self.scope);
        while second.next()?.is_some() {}
        if second.stamps.finish() != self.stamps.finish() {
            return Err(Error::Changed(root.display().to_string()));
        }
        self.digest()
    }

    fn visit(&mut self) -> io::Result<Entry> {
        if self.path.len() > MAX_PATH_BYTES {
            return Err(io::Error::other("its path exceeds 64 KiB: shorten it"));
        }

        let mut entry = describe(&mut self.tree, &self.path, self.purpose)?;
        if entry.has_content() {
            self.watch.add_file(entry.stamp, &self.path);
        }
        let names = self.scope.and_then(|scope| scope.names_in(&self.path));
        if let Some(names) = names.filter(|_| entry.is_folder()) {
            let names = names.iter().rev();
            self.waiting
                .extend(names.map(|name| (self.path.len(), name.clone())));
        } else if entry.is_folder() {
            let folder = self.tree.folder(&self.path)?;
            self.watch.add_folder(folder, &self.path, entry.stamp);
            let mut children = folder.entries()?;
            children.sort_unstable_by(|one, other| other.name.cmp(&one.name));
            // A name that is replaced during the reading can appear twice.
            children.dedup_by(|one, other| one.name == other.name);
            let names = children.into_iter().map(|child| child.name.into_vec());
            self.waiting
                .extend(names.map(|name| (self.path.len(), name)));
        } else if entry.has_hard_links {
            let first = self
                .first_paths
                .entry((entry.stamp.device, entry.stamp.inode));
            let first = first.or_insert_with(|| self.path.clone());
            if *first != self.path {
                entry.metadata.first_path = Some(first.clone());
                entry.allocated_bytes = 0;
            }
        }
        Ok(entry)
    }
}

/// Returns the entry of one path, as if it were the first name of its file.
pub(crate) fn describe(tree: &mut Tree, path: &[u8], purpose: Purpose) -> io::Result<Entry> {
    let (folder, name) = tree.locate(path)?;
    let inode = Inode::Named(folder, name);
    let status = inode.status()?;
    if !path.is_empty() && status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT) {
        return Err(io::Error::other("it is a mount point: unmount it first"));
    }

    let mut metadata = Metadata {
        mode: status.stx_mode.into(),
        uid: status.stx_uid,
        gid: status.stx_gid,
        modified: status.stx_mtime.into(),
        device_number: makedev(status.stx_rdev_major, status.stx_rdev_minor),
        attributes: match purpose {
            Purpose::Stamps => Vec::new(),
            _ => inode.attributes()?,
        },
        ..Metadata::default()
    };
    let kind = FileType::from_raw_mode(metadata.mode);
    match kind {
        FileType::RegularFile => metadata.size = status.stx_size,
        // Through a handle, a file that is no longer a link counts as missing.
        FileType::Symlink => metadata.link_text = link_text(folder.open_name(name)?)?.into_vec(),
        _ => {}
    }

    let filled_bytes = metadata.size.next_multiple_of(PAGE_BYTES as u64);
    Ok(Entry {
        path: path.to_vec(),
        metadata,
        stamp: Stamp::from(&status),
        accessed: status.stx_atime.into(),
        allocated_bytes: status.stx_blocks.saturating_mul(512).min(filled_bytes),
        has_hard_links: status.stx_nlink > 1 && kind != FileType::Directory,
    })
}
