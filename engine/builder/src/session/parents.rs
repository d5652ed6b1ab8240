//! [`OpenParents`], which opens the folders of many paths one after another.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Component, Path};

use shoal_engine_sys::fs::Directory;

/// Opens folders below a root without following links. It keeps those of the last path open, because the
/// next path usually lies beside it.
#[derive(Debug)]
pub(super) struct OpenParents {
    root: Directory,
    open: Vec<(OsString, Directory)>,
}

impl OpenParents {
    pub(super) fn new(root: Directory) -> Self {
        Self {
            root,
            open: Vec::new(),
        }
    }

    /// Returns the folder that contains `path`, and the last name of `path`.
    pub(super) fn parent<'a>(&mut self, path: &'a Path) -> io::Result<(&Directory, &'a OsStr)> {
        let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
        let folders = path.parent().into_iter().flat_map(Path::components);
        let mut depth = 0;
        for folder in folders {
            let Component::Normal(folder) = folder else {
                return Err(io::ErrorKind::InvalidInput.into());
            };
            if self.open.get(depth).is_none_or(|open| open.0 != folder) {
                self.open.truncate(depth);
                let entered = self.last().enter(folder)?;
                self.open.push((folder.to_owned(), entered));
            }
            depth += 1;
        }
        self.open.truncate(depth);
        Ok((self.last(), name))
    }

    fn last(&self) -> &Directory {
        self.open.last().map_or(&self.root, |open| &open.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_lead_nowhere() {
        let folder = tempfile::tempdir().expect("folder");
        std::fs::create_dir_all(folder.path().join("a/b")).expect("folders");
        std::os::unix::fs::symlink("a", folder.path().join("link")).expect("link");
        let mut parents = OpenParents::new(Directory::open(folder.path()).expect("open"));

        for path in ["a/b/x", "a/x", "x", "a/b/y"] {
            let (parent, name) = parents.parent(Path::new(path)).expect(path);
            parent.make_dir(name, 0o755).expect("free name");
            assert!(folder.path().join(path).is_dir(), "{path}");
        }
        for path in ["link/x", "../x", "a/../x", "missing/x", "/"] {
            assert!(parents.parent(Path::new(path)).is_err(), "{path}");
        }
    }
}
