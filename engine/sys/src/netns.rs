//! Network namespaces.
//!
//! No function changes the network namespace of the calling thread. Work in another namespace runs
//! on a short-lived thread that enters the namespace.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::mount::{MountPropagationFlags, UnmountFlags};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::fs::ignore_missing;

const NSFS_MAGIC: i64 = 0x6e73_6673;
const STACK_BYTES: usize = 256 * 1024;

/// Handle of a network namespace. The namespace exists at least as long as the handle.
#[derive(Debug)]
pub struct Namespace {
    file: OwnedFd,
}

impl AsFd for Namespace {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

impl Namespace {
    /// Opens the network namespace of the calling thread.
    pub fn current() -> io::Result<Self> {
        Ok(Self {
            file: File::open("/proc/thread-self/ns/net")?.into(),
        })
    }

    /// Opens the network namespace that is bound to `path`.
    pub fn open(path: &Path) -> io::Result<Self> {
        let file: OwnedFd = File::open(path)?.into();
        if !is_namespace_file(&file)? {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "not a network namespace",
            ));
        }

        Ok(Self { file })
    }

    /// Creates a network namespace and runs `work` in it, on a new thread.
    pub fn create<T: Send>(work: impl FnOnce() -> T + Send) -> io::Result<(Self, T)> {
        on_thread(|| {
            unshare_network()?;
            Ok((Self::current()?, work()))
        })?
    }

    /// Runs `work` in the namespace, on a new thread. Sockets that `work` opens remain in the
    /// namespace.
    pub fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        on_thread(|| {
            move_into_link_name_space(self.as_fd(), Some(LinkNameSpaceType::Network))?;
            Ok(work())
        })?
    }

    /// Binds the namespace to a path. The namespace then exists until it is unbound, even after
    /// this process has exited. Fails if the path exists.
    pub fn bind(&self, path: &Path) -> io::Result<()> {
        bind_handle(self.file.as_fd(), path)
    }

    /// Returns the device and inode number, which identify the namespace.
    pub fn identity(&self) -> io::Result<(u64, u64)> {
        let metadata = File::from(self.file.try_clone()?).metadata()?;
        Ok((metadata.dev(), metadata.ino()))
    }
}

#[expect(
    unsafe_code,
    reason = "rustix marks unshare unsafe for the sake of CLONE_FILES"
)]
fn unshare_network() -> io::Result<()> {
    // SAFETY: only the network namespace of this thread changes. File descriptors remain shared
    // with the other threads.
    unsafe { rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::NEWNET) }
        .map_err(Into::into)
}

fn on_thread<T: Send>(work: impl FnOnce() -> T + Send) -> io::Result<T> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new()
            .name("netns".to_owned())
            .stack_size(STACK_BYTES);
        let handle = thread.spawn_scoped(scope, work)?;
        handle
            .join()
            .map_err(|_| io::Error::other("the thread in the network namespace panicked"))
    })
}

/// Binds a namespace of any kind to a path. Fails if the path exists.
pub(crate) fn bind_handle(namespace: BorrowedFd<'_>, path: &Path) -> io::Result<()> {
    File::options().write(true).create_new(true).open(path)?;
    let source = format!("/proc/self/fd/{}", namespace.as_raw_fd());
    rustix::mount::mount_bind(source, path).map_err(|error| {
        let _ = std::fs::remove_file(path);
        error.into()
    })
}

pub(crate) fn is_namespace_file(file: &OwnedFd) -> io::Result<bool> {
    #[expect(
        clippy::useless_conversion,
        reason = "the field's type differs between machines"
    )]
    Ok(i64::from(rustix::fs::fstatfs(file)?.f_type) == NSFS_MAGIC)
}

/// Returns whether a namespace is bound to this path.
pub fn is_bound(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| is_namespace_file(&file.into()).unwrap_or(false))
}

/// Returns whether a process runs in one of the namespaces that are bound to `paths`. Paths without a
/// namespace are skipped.
pub fn has_processes(paths: &[std::path::PathBuf]) -> io::Result<bool> {
    let identity = |path: &Path| {
        let file = std::fs::metadata(path).ok()?;
        Some((file.dev(), file.ino()))
    };

    let wanted: Vec<_> = paths.iter().filter_map(|path| identity(path)).collect();
    for process in std::fs::read_dir("/proc")? {
        // Folders that belong to no process have no such file.
        let namespace = identity(&process?.path().join("ns/net"));
        if namespace.is_some_and(|namespace| wanted.contains(&namespace)) {
            return Ok(true);
        }
    }

    Ok(false)
}

/// Unbinds a namespace and removes the path. The kernel removes the namespace once no process uses
/// it. A missing path is not an error.
pub fn unbind(path: &Path) -> io::Result<()> {
    match rustix::mount::unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
        Ok(()) | Err(rustix::io::Errno::NOENT | rustix::io::Errno::INVAL) => {}
        Err(error) => return Err(error.into()),
    }

    ignore_missing(std::fs::remove_file(path))
}

/// Creates the directory in which namespaces are bound, and makes it a private mount point, unless
/// it already is one.
///
/// Without the private mount point, other mount namespaces would get copies of the bound
/// namespaces. These copies would keep the namespaces alive after they are unbound.
pub fn prepare_folder(folder: &Path) -> io::Result<()> {
    // The first containers may start together. A second mount would hide the namespaces in the first one.
    #[expect(clippy::disallowed_types, reason = "a poisoned lock still excludes")]
    static PREPARING: std::sync::Mutex<()> = std::sync::Mutex::new(());
    let _preparing = PREPARING.lock();

    std::fs::create_dir_all(folder)?;
    if is_mount_point(folder)? {
        return Ok(());
    }

    rustix::mount::mount_bind(folder, folder)?;
    rustix::mount::mount_change(folder, MountPropagationFlags::PRIVATE)?;
    Ok(())
}

/// Unmounts and removes a directory created by [`prepare_folder`]. The directory must be empty.
pub fn remove_folder(folder: &Path) -> io::Result<()> {
    match rustix::mount::unmount(folder, UnmountFlags::DETACH) {
        Ok(()) | Err(rustix::io::Errno::NOENT | rustix::io::Errno::INVAL) => {}
        Err(error) => return Err(error.into()),
    }

    ignore_missing(std::fs::remove_dir(folder))
}

fn is_mount_point(folder: &Path) -> io::Result<bool> {
    use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
    let status = statx(CWD, folder, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty())?;
    Ok(status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

/// Writes a network setting of the calling thread's namespace. `name` is a path below
/// `/proc/sys/net`, such as `ipv4/ip_forward`.
pub fn write_setting(name: &str, value: &str) -> io::Result<()> {
    use std::io::Write;
    let mut file = File::options()
        .write(true)
        .open(format!("/proc/sys/net/{name}"))?;
    file.write_all(value.as_bytes())
}

/// Reads a network setting of the calling thread's namespace. `name` is a path below
/// `/proc/sys/net`.
pub fn read_setting(name: &str) -> io::Result<String> {
    Ok(std::fs::read_to_string(format!("/proc/sys/net/{name}"))?
        .trim_end()
        .to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netlink::{Family, NetlinkSocket, link};

    #[test]
    fn as_root_a_new_namespace_is_another_one_and_the_caller_stays_where_it_is() {
        let before = Namespace::current().unwrap().identity().unwrap();
        let (namespace, links) = Namespace::create(|| {
            link::list(&mut NetlinkSocket::open(Family::Route).unwrap())
                .unwrap()
                .into_iter()
                .map(|l| l.name)
                .collect()
        })
        .map(|(n, l): (Namespace, Vec<String>)| (n, l))
        .unwrap();
        assert!(links.contains(&"lo".to_owned()));
        assert_ne!(namespace.identity().unwrap(), before);
        assert_eq!(Namespace::current().unwrap().identity().unwrap(), before);
        let inside = namespace
            .enter(|| Namespace::current().unwrap().identity().unwrap())
            .unwrap();
        assert_eq!(inside, namespace.identity().unwrap());
    }

    #[test]
    fn as_root_a_folder_that_many_threads_prepare_is_mounted_once() {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("netns");
        let start = std::sync::Barrier::new(8);
        let prepare = || {
            start.wait();
            prepare_folder(&folder).unwrap();
        };
        for _ in 0..100 {
            std::thread::scope(|scope| (0..8).for_each(|_| drop(scope.spawn(prepare))));
            remove_folder(&folder).unwrap();
        }
    }

    #[test]
    fn as_root_a_bound_namespace_can_be_opened_until_it_is_unbound() {
        let folder = std::env::temp_dir().join(format!("shoal-netns-test-{}", std::process::id()));
        prepare_folder(&folder).unwrap();
        prepare_folder(&folder).unwrap();
        let path = folder.join("one");
        let (namespace, ()) = Namespace::create(|| ()).unwrap();
        namespace.bind(&path).unwrap();
        assert!(is_bound(&path));
        assert!(!has_processes(std::slice::from_ref(&path)).unwrap());
        assert!(has_processes(&[path.clone(), "/proc/self/ns/net".into()]).unwrap());
        assert_eq!(
            Namespace::open(&path).unwrap().identity().unwrap(),
            namespace.identity().unwrap()
        );

        assert!(namespace.bind(&path).is_err(), "bound twice");
        unbind(&path).unwrap();
        unbind(&path).unwrap();
        assert!(!is_bound(&path));
        remove_folder(&folder).unwrap();
        assert!(!folder.exists());
    }
}
