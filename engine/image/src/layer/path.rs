//! Parses the paths of archive entries without accessing a file system.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Prefix of whiteouts: the file `.wh.x` deletes the file `x` of the lower layers.
const WHITEOUT: &[u8] = b".wh.";

/// Prefix of file names that older storage drivers used for internal purposes.
const RESERVED: &[u8] = b".wh..wh.";

/// Directory in which the storage driver aufs kept files with several names. Later entries of a layer are hard
/// links to these files.
pub(super) const AUFS_LINKS: &str = ".wh..wh.plnk";

/// Name of the marker for an opaque directory, which hides all files of the lower layers.
const OPAQUE: &[u8] = b".wh..wh..opq";

/// Reason why the path of an archive entry is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PathError {
    /// The path leads out of the root directory.
    #[error("{path:?} is outside of the archive's root")]
    Outside {
        /// Path as written in the archive.
        path: String,
    },
    /// The path is a whiteout of `.` or `..`, or has a whiteout as a parent directory.
    #[error("{path:?} is not a valid whiteout")]
    Whiteout {
        /// Path as written in the archive.
        path: String,
    },
    /// The path contains a NUL byte, or one of its components is longer than 255 bytes.
    #[error("{path:?} is not a valid path")]
    Invalid {
        /// Path as written in the archive.
        path: String,
    },
}

/// Kind of an archive entry, as its path tells.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EntryPath {
    /// The root directory of the archive.
    Root,
    /// An ordinary file or directory.
    Name {
        /// Parent directory relative to the root, without `..` components; empty for the root
        /// itself.
        parent: PathBuf,
        /// Name within the parent directory.
        name: Vec<u8>,
    },
    /// A whiteout, which deletes a file of the lower layers.
    Whiteout {
        /// Parent directory relative to the root.
        parent: PathBuf,
        /// Name of the deleted file.
        name: Vec<u8>,
    },
    /// The marker of an opaque directory, which hides all files of the lower layers.
    Opaque {
        /// The opaque directory, relative to the root.
        parent: PathBuf,
    },
    /// A file in the directory `.wh..wh.plnk`, which is only a target for hard links.
    LinkTarget {
        /// Name within that directory.
        name: Vec<u8>,
    },
    /// An internal file of an older storage driver, which must be ignored.
    Reserved,
}

/// Splits a path into its components and resolves `.` and `..`, as Go's `filepath.Clean` does.
///
/// # Errors
/// Fails if the path is invalid or leads out of the root directory. dockerd refuses such paths,
/// too.
pub fn clean(path: &[u8]) -> Result<Vec<&[u8]>, PathError> {
    let absolute = path.first() == Some(&b'/');
    let mut parts: Vec<&[u8]> = Vec::new();
    for part in path.split(|byte| *byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => {
                if parts.pop().is_none() && !absolute {
                    return Err(PathError::Outside {
                        path: String::from_utf8_lossy(path).into_owned(),
                    });
                }
            }
            _ if part.contains(&0) || part.len() > 255 => {
                return Err(PathError::Invalid {
                    path: String::from_utf8_lossy(path).into_owned(),
                });
            }
            _ => parts.push(part),
        }
    }

    Ok(parts)
}

/// Determines the meaning of an entry's path. If `whiteouts` is false, every path is an ordinary
/// file.
///
/// # Errors
/// Fails if the path is invalid.
pub fn classify(path: &[u8], whiteouts: bool) -> Result<EntryPath, PathError> {
    let parts = clean(path)?;
    let Some((name, above)) = parts.split_last() else {
        return Ok(EntryPath::Root);
    };

    let parent: PathBuf = above
        .iter()
        .map(|part| Path::new(OsStr::from_bytes(part)))
        .collect();
    if !whiteouts {
        return Ok(EntryPath::Name {
            parent,
            name: name.to_vec(),
        });
    }

    let invalid = || PathError::Whiteout {
        path: String::from_utf8_lossy(path).into_owned(),
    };
    if above == [AUFS_LINKS.as_bytes()] {
        return Ok(EntryPath::LinkTarget {
            name: name.to_vec(),
        });
    }
    if parts[0].starts_with(RESERVED) && parts[0] != OPAQUE {
        return Ok(EntryPath::Reserved);
    }
    if above.iter().any(|part| part.starts_with(WHITEOUT)) {
        return Err(invalid());
    }
    if *name == OPAQUE {
        return Ok(EntryPath::Opaque { parent });
    }
    if name.starts_with(RESERVED) {
        return Ok(EntryPath::Reserved);
    }

    match name.strip_prefix(WHITEOUT) {
        Some(b"" | b"." | b"..") => Err(invalid()),
        Some(gone) => Ok(EntryPath::Whiteout {
            parent,
            name: gone.to_vec(),
        }),
        None => Ok(EntryPath::Name {
            parent,
            name: name.to_vec(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn named(parent: &str, name: &str) -> EntryPath {
        EntryPath::Name {
            parent: PathBuf::from(parent),
            name: name.as_bytes().to_vec(),
        }
    }

    #[test]
    fn paths_are_cleaned_as_go_does() {
        assert_eq!(classify(b"a/b", true), Ok(named("a", "b")));
        assert_eq!(classify(b"./a/./b//", true), Ok(named("a", "b")));
        assert_eq!(classify(b"/etc/passwd", true), Ok(named("etc", "passwd")));
        assert_eq!(classify(b"/../../x", true), Ok(named("", "x")));
        assert_eq!(classify(b"a/../b", true), Ok(named("", "b")));
        assert_eq!(classify(b"./", true), Ok(EntryPath::Root));
        for path in ["../x", "..", "a/../../x", "./../x"] {
            assert!(
                matches!(
                    classify(path.as_bytes(), true),
                    Err(PathError::Outside { .. })
                ),
                "{path}"
            );
        }
    }

    #[test]
    fn whiteouts_never_name_the_directory_itself_or_its_parent() {
        for path in [".wh.", "a/.wh..", "a/.wh...", ".wh.a/b", "x/.wh.y/z"] {
            assert!(
                matches!(
                    classify(path.as_bytes(), true),
                    Err(PathError::Whiteout { .. })
                ),
                "{path}"
            );
        }
        let gone = EntryPath::Whiteout {
            parent: PathBuf::from("a"),
            name: b"b".to_vec(),
        };
        assert_eq!(classify(b"a/.wh.b", true), Ok(gone));
        assert_eq!(
            classify(b"a/.wh..wh..opq", true),
            Ok(EntryPath::Opaque {
                parent: PathBuf::from("a")
            })
        );
        assert_eq!(
            classify(b".wh..wh..opq", true),
            Ok(EntryPath::Opaque {
                parent: PathBuf::new()
            })
        );
        assert_eq!(classify(b".wh..wh.orph/1.2", true), Ok(EntryPath::Reserved));
        assert_eq!(classify(b".wh..wh.aufs", true), Ok(EntryPath::Reserved));
        assert_eq!(classify(b"a/.wh.b", false), Ok(named("a", ".wh.b")));
    }

    proptest! {
        #[test]
        fn whatever_is_accepted_is_below_the_root(path in "[a./\\x00]{0,24}|(\\.\\.|\\.|a|\\.wh\\.|b|/){0,12}") {
            if let Ok(entry_path) = classify(path.as_bytes(), true) {
                let (parent, name) = match entry_path {
                    EntryPath::Name { parent, name } | EntryPath::Whiteout { parent, name } => (parent, name),
                    EntryPath::Opaque { parent } => (parent, b"x".to_vec()),
                    EntryPath::LinkTarget { name } => (PathBuf::from(AUFS_LINKS), name),
                    EntryPath::Root | EntryPath::Reserved => return Ok(()),
                };
                prop_assert!(!name.is_empty() && name != b"." && name != b".." && !name.contains(&b'/'));
                prop_assert!(parent.is_relative());
                prop_assert!(parent.components().all(|part| matches!(part, std::path::Component::Normal(_))));
            }
        }
    }
}
