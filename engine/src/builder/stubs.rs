//! Mount points that a step needs and its image does not have. They must not become part of the result.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Path, PathBuf};

use shoal_engine_sys::fs::{self, Directory, FileKind, ProcLinks, is_missing};

/// Folders with file systems of the kernel, in which mount points leave nothing behind.
const KERNEL_FOLDERS: [&str; 3] = ["/proc", "/sys", "/dev"];

/// A mount point that a step needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Target {
    /// Absolute path in the container.
    pub(super) path: PathBuf,
    pub(super) is_directory: bool,
    /// Permissions of a new folder. A file system in memory takes them over.
    pub(super) mode: u32,
}

impl Target {
    pub(super) fn file(path: &str) -> Self {
        Self {
            path: PathBuf::from(path),
            is_directory: false,
            mode: 0o755,
        }
    }
}

/// The mount points that were made for a step, parents first.
#[derive(Debug, Default)]
pub(super) struct Stubs(Vec<PathBuf>);

impl Stubs {
    /// Makes the missing mount points below `root`. The folder `cwd` belongs to the result, so it is made,
    /// too, but stays. With `removes_parents`, the missing parents of mount points are stubs like them. `owner` is the
    /// root user of a step in a user namespace.
    pub(super) fn make(
        root: &Directory,
        mut targets: Vec<Target>,
        cwd: &Path,
        removes_parents: bool,
        owner: Option<(u32, u32)>,
    ) -> io::Result<Self> {
        if root.open_dir(cwd).is_err() {
            root.make_path_for(&root.settle(cwd, ProcLinks::Refused)?, 0o755, owner)?;
        }
        targets.sort_by_key(|target| target.path.components().count());
        let paths: Vec<_> = targets.iter().map(|target| target.path.clone()).collect();
        let mut stubs = Self::default();
        for (number, target) in targets.iter().enumerate() {
            let is_inside = |outer: &Path| target.path.starts_with(outer);
            let is_elsewhere = paths[..number].iter().any(|outer| is_inside(outer))
                || KERNEL_FOLDERS
                    .iter()
                    .any(|outer| is_inside(Path::new(outer)));
            if is_elsewhere {
                continue;
            }
            let made = make(root, target, owner)?;
            let first = if removes_parents {
                0
            } else {
                made.len().saturating_sub(1)
            };
            stubs.0.extend_from_slice(&made[first..]);
        }
        Ok(stubs)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes the mount points in which the step has left nothing.
    pub(super) fn remove(&self, root: &Directory) -> io::Result<()> {
        for path in self.0.iter().rev() {
            let Some((parent, name)) = enter(root, path)? else {
                continue;
            };
            let is_unused = match parent.stat(name)? {
                Some(found) if found.is_dir() => parent.enter(name)?.is_empty()?,
                Some(found) => found.kind == FileKind::File && found.size == 0,
                None => false,
            };
            if is_unused {
                keeping_time(&parent, || parent.remove_tree(name))?;
            }
        }
        Ok(())
    }
}

/// Makes a mount point with its missing parents. Returns the paths that did not exist.
fn make(root: &Directory, target: &Target, owner: Option<(u32, u32)>) -> io::Result<Vec<PathBuf>> {
    // The runtime reports mount points that cannot be made.
    let Ok(path) = root.settle(&target.path, ProcLinks::Refused) else {
        return Ok(Vec::new());
    };
    let mut made = Vec::new();
    let mut parent = root.try_clone()?;
    let mut done = PathBuf::new();
    let names: Vec<OsString> = path.iter().map(OsStr::to_owned).collect();
    for (depth, name) in names.iter().enumerate() {
        done.push(name);
        let is_directory = target.is_directory || depth + 1 < names.len();
        match parent.stat(name)? {
            Some(found) if !found.is_dir() => break,
            Some(_) => {}
            None => {
                keeping_time(&parent, || match is_directory {
                    true => parent.make_dir(name, 0o755),
                    false => parent.create_file(name, 0o755).map(drop),
                })?;
                owner.map_or(Ok(()), |(uid, gid)| parent.set_owner(name, uid, gid))?;
                made.push(done.clone());
            }
        }
        if is_directory {
            parent = parent.enter(name)?;
        }
    }
    if target.is_directory && made.last() == Some(&path) {
        fs::set_mode(&parent, target.mode)?;
    }
    Ok(made)
}

/// Opens the parent of a path; `None` if it is gone. `path` contains no links.
fn enter<'a>(root: &Directory, path: &'a Path) -> io::Result<Option<(Directory, &'a OsStr)>> {
    let Some(name) = path.file_name() else {
        return Ok(None);
    };
    let mut parent = root.try_clone()?;
    for part in path.parent().into_iter().flat_map(Path::iter) {
        parent = match parent.enter(part) {
            Err(error) if is_gone(&error) => return Ok(None),
            found => found?,
        };
    }
    Ok(Some((parent, name)))
}

fn is_gone(error: &io::Error) -> bool {
    is_missing(error) || error.raw_os_error() == Some(rustix::io::Errno::LOOP.raw_os_error())
}

/// Changes the entries of a folder without changing its modification time, so that equal steps leave equal
/// files.
fn keeping_time(folder: &Directory, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let before = fs::metadata(folder)?.modified;
    change()?;
    fs::set_times(folder, before)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Fixture(tempfile::TempDir);

    impl Fixture {
        fn new() -> Self {
            let folder = tempfile::tempdir().unwrap();
            std::fs::create_dir(folder.path().join("root")).unwrap();
            Self(folder)
        }

        fn directory(&self) -> Directory {
            Directory::open(self.0.path()).unwrap()
        }

        fn stubs(&self, targets: &[(&str, bool)], removes_parents: bool) -> Stubs {
            let targets = targets.iter().map(|(path, is_directory)| Target {
                path: PathBuf::from(path),
                is_directory: *is_directory,
                mode: 0o1777,
            });
            let root = self.directory();
            Stubs::make(
                &root,
                targets.collect(),
                Path::new("/app"),
                removes_parents,
                None,
            )
            .unwrap()
        }

        fn has(&self, path: &str) -> bool {
            self.0.path().join(path).exists()
        }
    }

    #[test]
    fn unused_mount_points_vanish_with_their_parents() {
        let image = Fixture::new();
        let time = |image: &Fixture| {
            let root = image.directory().enter(OsStr::new("root")).unwrap();
            fs::metadata(&root).unwrap().modified
        };
        let before = time(&image);
        let stubs = image.stubs(
            &[("/root/.cache/go", true), ("/run/secrets/key", false)],
            true,
        );
        assert!(image.has("root/.cache/go") && image.has("run/secrets/key") && image.has("app"));
        let mode = |path: &str| {
            let found = image.directory().open_any(Path::new(path), false).unwrap();
            fs::metadata(&found).unwrap().mode
        };
        assert_eq!(
            (mode("root/.cache/go"), mode("root/.cache")),
            (0o1777, 0o755)
        );

        stubs.remove(&image.directory()).unwrap();
        assert!(!image.has("root/.cache") && !image.has("run"));
        assert!(
            image.has("root") && image.has("app"),
            "these belong to the image"
        );
        assert_eq!(time(&image), before);
    }

    #[test]
    fn parents_stay_unless_they_are_asked_for() {
        let image = Fixture::new();
        let stubs = image.stubs(&[("/a/b", true)], false);
        stubs.remove(&image.directory()).unwrap();
        assert!(image.has("a") && !image.has("a/b"));
    }

    #[test]
    fn files_of_the_step_stay() {
        let image = Fixture::new();
        let stubs = image.stubs(&[("/a/b", true), ("/c", false)], true);
        std::fs::write(image.0.path().join("a/mine"), "1").unwrap();
        std::fs::write(image.0.path().join("c"), "1").unwrap();
        stubs.remove(&image.directory()).unwrap();
        assert!(image.has("a/mine") && !image.has("a/b") && image.has("c"));
    }

    #[test]
    fn some_mount_points_are_not_in_the_image() {
        let image = Fixture::new();
        std::fs::create_dir(image.0.path().join("data")).unwrap();
        let targets = [("/dev/shm", true), ("/data", true), ("/data/inner", true)];
        assert!(image.stubs(&targets, true).is_empty());
        assert!(!image.has("dev") && !image.has("data/inner"));
    }
}
