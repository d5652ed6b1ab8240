//! Paths in a container: parsing of the client's text and resolution of symbolic links.

use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use shoal_engine_sys::fs::{Directory, ProcLinks, clean_path};
use shoal_proto::error::Failure;

use super::as_path;

const ELOOP: i32 = rustix::io::Errno::LOOP.raw_os_error();

/// An absolute path in a container, cleaned of `.`, `..` and double slashes. As in dockerd, a slash
/// or a dot at the end is kept, because it marks the path as a directory. Names of files may contain
/// any bytes, so the path need not be UTF-8.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct AskedPath {
    given: PathBuf,
    cleaned: Vec<u8>,
}

impl AskedPath {
    /// Checks a client's path. A relative path starts at the container's root.
    ///
    /// # Errors
    /// The path is empty or contains a NUL byte.
    pub(super) fn new(given: &Path) -> Result<Self, Failure> {
        let bytes = given.as_os_str().as_bytes();
        if bytes.is_empty() {
            return Err(Failure::invalid("bad parameter: pathcannot be empty"));
        }
        if bytes.contains(&0) {
            return Err(Failure::invalid(format!("invalid path {given:?}")));
        }

        let mut cleaned = clean_path(given).into_os_string().into_vec();
        let names_directory = last_part(bytes) == b".";
        if (names_directory || bytes.ends_with(b"/")) && !cleaned.ends_with(b"/") {
            cleaned.push(b'/');
        }
        if names_directory {
            cleaned.push(b'.');
        }
        Ok(Self {
            given: given.to_owned(),
            cleaned,
        })
    }

    /// Returns the path as the client wrote it.
    pub(super) fn as_given(&self) -> &Path {
        &self.given
    }

    /// Returns the cleaned absolute path.
    pub(super) fn absolute(&self) -> &Path {
        as_path(&self.cleaned)
    }

    /// Returns the path relative to the container's root; empty for the root itself.
    pub(super) fn relative(&self) -> &Path {
        as_path(self.cleaned.strip_prefix(b"/").unwrap_or(&self.cleaned))
    }

    /// Returns the last part of the path: `/` for the root, `.` for a path that ends in a dot.
    pub(super) fn base(&self) -> &[u8] {
        match last_part(&self.cleaned) {
            b"" => b"/",
            last => last,
        }
    }
}

/// Returns the part after the last slash, without counting slashes at the end.
fn last_part(path: &[u8]) -> &[u8] {
    let end = path.iter().rposition(|byte| *byte != b'/');
    let trimmed = &path[..end.map_or(0, |last| last + 1)];
    trimmed
        .rsplit(|byte| *byte == b'/')
        .next()
        .unwrap_or(trimmed)
}

/// Resolves all symbolic links of a path, and returns an absolute path in the container. Parts that
/// do not exist are kept. The container may change its links after this call, so the caller must
/// let the kernel resolve the result again below the container's root.
///
/// # Errors
/// The path has too many links, or leads through a file that is not a directory.
pub(super) fn resolve(root: &Directory, path: &Path) -> io::Result<PathBuf> {
    match root.settle(path, ProcLinks::AsText) {
        Ok(settled) => Ok(Path::new("/").join(settled)),
        Err(error) if error.raw_os_error() == Some(ELOOP) => {
            Err(io::Error::other("too many links"))
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trailing_slash_or_dot_of_a_path_is_kept() {
        for (given, text, base) in [
            ("/", "/", "/"),
            ("data", "/data", "data"),
            ("/data/", "/data/", "data"),
            ("/data/.", "/data/.", "."),
            ("/data/./", "/data/.", "."),
            ("/.", "/.", "."),
            (".", "/.", "."),
            ("/a/../../b//c", "/b/c", "c"),
        ] {
            let path = AskedPath::new(Path::new(given)).unwrap();
            assert_eq!(path.absolute().as_os_str(), text, "{given}");
            assert_eq!(path.base(), base.as_bytes(), "{given}");
        }
        for bad in ["", "a\0b"] {
            assert!(AskedPath::new(Path::new(bad)).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn names_may_contain_any_bytes() {
        let path = AskedPath::new(as_path(b"/srv/../K\xfcche/")).unwrap();
        assert_eq!(path.absolute(), as_path(b"/K\xfcche/"));
        assert_eq!(path.base(), b"K\xfcche");
    }

    #[test]
    fn links_resolve_below_the_root_and_may_dangle() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(folder.path().join("a/b")).unwrap();
        let link = |text: &str, name: &str| {
            std::os::unix::fs::symlink(text, folder.path().join(name)).unwrap()
        };
        link("/a/b", "absolute");
        link("../../../../a", "up");
        link("/nowhere/x", "a/dangling");
        link("loop", "loop");
        let root = Directory::open(folder.path()).unwrap();
        let resolved =
            |path: &str| resolve(&root, Path::new(path)).map(|path| path.display().to_string());
        assert_eq!(resolved("absolute/c").unwrap(), "/a/b/c");
        assert_eq!(resolved("up/b/../dangling/y").unwrap(), "/nowhere/x/y");
        assert_eq!(resolved("").unwrap(), "/");
        assert!(resolved("loop").is_err());
    }
}
