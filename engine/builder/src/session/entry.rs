//! [`Entry`], a file of a folder on its way between client and daemon, and the checks of such entries.

use std::cmp::Ordering;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use bytes::Bytes;
use shoal_buildkit::fsutil::Stat;
use shoal_engine_sys::fs::FileKind;
use shoal_image::Digest;
use shoal_image::digest::Hasher;
use shoal_image::layer::apply::is_allowed;

use crate::tree::{FileList, ListedFile, compare_paths};

/// Bits of Go's `os.FileMode` for each kind of file.
const KINDS: [(FileKind, u32); 7] = [
    (FileKind::File, 0),
    (FileKind::Directory, 1 << 31),
    (FileKind::Link, 1 << 27),
    (FileKind::Fifo, 1 << 25),
    (FileKind::Socket, 1 << 24),
    (FileKind::BlockDevice, 1 << 26),
    (FileKind::CharacterDevice, 1 << 26 | 1 << 21),
];
/// Bits of Go's `os.FileMode` for setuid, setgid and sticky, with those of Unix.
const SPECIAL_BITS: [(u32, u32); 3] = [(1 << 23, 0o4000), (1 << 22, 0o2000), (1 << 20, 0o1000)];
/// All bits that name a kind, also one that no file on Linux has (`ModeIrregular`).
const KIND_MASK: u32 = 1 << 31 | 1 << 27 | 1 << 26 | 1 << 25 | 1 << 24 | 1 << 21 | 1 << 19;

/// Longest path in bytes.
const LONGEST_PATH: usize = 4095;

/// A file as its sender describes it.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Entry {
    /// Path, kind, owner, times and attributes. `linkname` of a regular file is an earlier path that is a
    /// hard link to the same file.
    pub(super) stat: Stat,
    /// Digest of the content of a regular file, once it is known.
    pub(super) digest: Option<Digest>,
}

/// Returns the kind of a file, or `None` if Linux has no such files.
pub(super) fn kind(stat: &Stat) -> Option<FileKind> {
    let bits = stat.mode & KIND_MASK;
    let mut kinds = KINDS.iter();
    kinds.find(|kind| kind.1 == bits).map(|kind| kind.0)
}

/// Returns the mode of a file as Unix has it, without the kind.
pub(super) fn permissions(stat: &Stat) -> u32 {
    let special = SPECIAL_BITS.iter().filter(|bit| stat.mode & bit.0 != 0);
    special.fold(stat.mode & 0o777, |mode, bit| mode | bit.1)
}

/// Returns the mode of a file as Go has it.
pub(crate) fn go_mode(kind: FileKind, permissions: u32) -> u32 {
    let kind = KINDS.iter().find(|known| known.0 == kind);
    let special = SPECIAL_BITS.iter().filter(|bit| permissions & bit.1 != 0);
    special.fold(
        permissions & 0o777 | kind.map_or(0, |kind| kind.1),
        |mode, bit| mode | bit.0,
    )
}

/// Returns a time in nanoseconds as seconds and nanoseconds.
pub(super) fn seconds_and_nanos(nanos: i64) -> (i64, u32) {
    let rest = nanos.rem_euclid(1_000_000_000);
    (
        nanos.div_euclid(1_000_000_000),
        u32::try_from(rest).unwrap_or(0),
    )
}

impl Entry {
    /// Takes a description out of a message. Copies its texts, which would otherwise keep the whole
    /// buffer of the connection.
    pub(super) fn new(mut stat: Stat) -> Self {
        // The others belong to the file system or the security module of the client.
        stat.xattrs.retain(|name, _| is_allowed(name.as_bytes()));
        stat.path = Bytes::copy_from_slice(&stat.path);
        stat.linkname = Bytes::copy_from_slice(&stat.linkname);
        for value in stat.xattrs.values_mut() {
            *value = Bytes::copy_from_slice(value);
        }
        Self { stat, digest: None }
    }

    pub(super) fn path(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.stat.path))
    }

    pub(super) fn is_file(&self) -> bool {
        kind(&self.stat) == Some(FileKind::File)
    }

    pub(super) fn is_directory(&self) -> bool {
        kind(&self.stat) == Some(FileKind::Directory)
    }

    /// Returns whether the entry is a further name of an earlier file.
    pub(super) fn is_hard_link(&self) -> bool {
        self.is_file() && !self.stat.linkname.is_empty()
    }

    /// Returns the size in bytes.
    pub(super) fn size(&self) -> u64 {
        u64::try_from(self.stat.size).unwrap_or(0)
    }
}

/// Checks that entries have valid paths and come in order, so that each one is new and lies in a folder.
#[derive(Debug, Default)]
pub(super) struct Order {
    last: Vec<u8>,
    /// Folders that contain the last entry, beginning with the outermost.
    parents: Vec<Vec<u8>>,
}

impl Order {
    /// # Errors
    /// Returns the reason if the entry must not be accepted.
    pub(super) fn check(&mut self, entry: &Entry) -> Result<(), &'static str> {
        let path = &entry.stat.path[..];
        if path.is_empty() || path.len() > LONGEST_PATH || path.contains(&0) {
            return Err("its path is invalid");
        }
        if path
            .split(|byte| *byte == b'/')
            .any(|name| matches!(name, b"" | b"." | b".."))
        {
            return Err("its path leads out of the folder or is not in its shortest form");
        }
        if kind(&entry.stat).is_none() {
            return Err("it is of an unknown kind");
        }
        if entry.stat.size < 0 {
            return Err("its size is negative");
        }
        if !self.last.is_empty() && compare_paths(&self.last, path) != Ordering::Less {
            return Err("it comes twice or out of order");
        }

        let parent = path.iter().rposition(|byte| *byte == b'/');
        let parent = &path[..parent.unwrap_or(0)];
        while self.parents.last().is_some_and(|last| last != parent) {
            self.parents.pop();
        }
        if !parent.is_empty() && self.parents.is_empty() {
            return Err("it does not lie in a folder");
        }
        if entry.is_directory() {
            self.parents.push(path.to_vec());
        }
        self.last = path.to_vec();
        Ok(())
    }
}

/// Returns the digest of everything but the path and the times, which change with every checkout.
fn digest_of_entry(entry: &Entry) -> Digest {
    let stat = &entry.stat;
    let mut bytes = Vec::with_capacity(256);
    let mut add = |part: &[u8]| {
        bytes.extend_from_slice(&(part.len() as u64).to_le_bytes());
        bytes.extend_from_slice(part);
    };
    add(&stat.linkname);
    for number in [stat.mode, stat.uid, stat.gid] {
        add(&number.to_le_bytes());
    }
    for number in [stat.devmajor, stat.devminor] {
        add(&number.to_le_bytes());
    }
    for (name, value) in &stat.xattrs {
        add(name.as_bytes());
        add(value);
    }
    let content = entry.digest.map(|digest| digest.hex());
    add(content.unwrap_or_default().as_bytes());
    Digest::of(&bytes)
}

/// Returns the list of a folder, with which its files can be compared.
pub(super) fn list_of(entries: &[Entry]) -> FileList {
    let listed = entries.iter().map(|entry| ListedFile {
        path: entry.stat.path.clone(),
        is_folder: entry.is_directory(),
        digest: digest_of_entry(entry),
    });
    FileList::new(listed.collect())
}

/// Returns the digest of a folder: of all names, contents, modes, owners, links and extended attributes, without
/// times.
pub(super) fn digest_of(entries: &[Entry]) -> Digest {
    let mut hasher = Hasher::new();
    for entry in entries {
        hasher.update(&(entry.stat.path.len() as u64).to_le_bytes());
        hasher.update(&entry.stat.path);
        hasher.update(digest_of_entry(entry).hex().as_bytes());
    }
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entry(path: &str, mode: u32) -> Entry {
        Entry::new(Stat {
            path: Bytes::copy_from_slice(path.as_bytes()),
            mode,
            ..Stat::default()
        })
    }

    const FOLDER: u32 = 1 << 31 | 0o755;
    const LINK: u32 = 1 << 27 | 0o777;

    fn check(entries: &[(&str, u32)]) -> Result<(), &'static str> {
        let mut order = Order::default();
        let mut entries = entries.iter();
        entries.try_for_each(|(path, mode)| order.check(&entry(path, *mode)))
    }

    #[test]
    fn folders_come_before_their_entries() {
        let valid = [
            ("a", FOLDER),
            ("a/b", FOLDER),
            ("a/b/c", 0o644),
            ("a/d", 0o644),
            ("a.txt", 0o644),
            ("b", LINK),
            ("b b", 0o644),
            ("ä", FOLDER),
            ("ä/..x", 0o644),
        ];
        assert_eq!(check(&valid), Ok(()));
    }

    #[test]
    fn nonsense_is_refused() {
        for (entries, reason) in [
            (&[("../x", 0o644)][..], "leads out"),
            (&[("/x", 0o644)], "leads out"),
            (&[("a//x", 0o644)], "leads out"),
            (&[("a", FOLDER), ("a/./x", 0o644)], "leads out"),
            (&[("a", FOLDER), ("a/", 0o644)], "leads out"),
            (&[("", 0o644)], "invalid"),
            (&[("a\0b", 0o644)], "invalid"),
            (&[("a", 0o644), ("a", 0o644)], "twice"),
            (&[("b", 0o644), ("a", 0o644)], "out of order"),
            (&[("a", LINK), ("a/x", 0o644)], "not lie in a folder"),
            (&[("a/x", 0o644)], "not lie in a folder"),
            (
                &[("a", FOLDER), ("a/x", 0o644), ("a/x/y", 0o644)],
                "not lie",
            ),
            (&[("a", 1 << 31 | 1 << 27)], "unknown kind"),
        ] {
            let refused = check(entries).expect_err("accepted");
            assert!(refused.contains(reason), "{entries:?}: {refused}");
        }
    }

    #[test]
    fn times_do_not_change_the_digest() {
        let old = entry("a", 0o644);
        let mut new = old.clone();
        new.stat.mod_time = 5;
        let digest = |entry: &Entry| digest_of(std::slice::from_ref(entry));
        assert_eq!(digest(&old), digest(&new));
        new.stat.mode = 0o600;
        assert_ne!(digest(&old), digest(&new));
        new.stat.mode = 0o644;
        new.digest = Some(Digest::of(b"x"));
        assert_ne!(digest(&old), digest(&new));
    }

    proptest! {
        #[test]
        fn modes_survive_the_way_to_the_client(kind in 0..KINDS.len(), mode in 0..0o10000_u32) {
            let stat = Stat { mode: go_mode(KINDS[kind].0, mode), ..Stat::default() };
            prop_assert_eq!(super::kind(&stat), Some(KINDS[kind].0));
            prop_assert_eq!(permissions(&stat), mode);
        }
    }
}
