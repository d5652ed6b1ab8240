//! Joins and creates namespaces, and changes the attributes of mounts.

#![expect(
    unsafe_code,
    reason = "the kernel's call for new namespaces has no safe wrapper"
)]

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::mount::{MountPropagationFlags, mount_change};
use rustix::process::{Pid, PidfdFlags};
use rustix::thread::{LinkNameSpaceType, ThreadNameSpaceType, UnshareFlags};

/// Opens a pidfd for a process. Unlike the process id, the pidfd never refers to a later process.
/// Fails with `ESRCH` if there is no such process.
pub fn open_process(pid: u32) -> io::Result<OwnedFd> {
    let pid = i32::try_from(pid)
        .ok()
        .and_then(Pid::from_raw)
        .ok_or(rustix::io::Errno::SRCH)?;

    Ok(rustix::process::pidfd_open(pid, PidfdFlags::empty())?)
}

/// Returns whether a process is running, given its pidfd. A zombie process counts as not running.
pub fn is_alive(process: impl AsFd) -> bool {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    let mut ended = [PollFd::new(&process, PollFlags::IN)];
    matches!(
        poll(
            &mut ended,
            Some(&Timespec {
                tv_sec: 0,
                tv_nsec: 0
            })
        ),
        Ok(0)
    )
}

/// Moves the calling process into the namespaces of the process behind `pidfd`. The calling process
/// must have a single thread, and must exit after a failure.
///
/// Only children of the calling process enter the PID namespace. The calling process itself stays
/// in its PID namespace. The time namespace is joined only if it differs from the caller's.
///
/// `is_remapped` says that the other process was started in a user namespace. The caller then
/// becomes root there. The caller never joins a user namespace that the other process has made
/// itself. Such a namespace lacks the container's ids.
pub fn enter_all(pidfd: impl AsFd, pid: u32, is_remapped: bool) -> io::Result<()> {
    let mut kinds = ThreadNameSpaceType::MOUNT
        | ThreadNameSpaceType::NETWORK
        | ThreadNameSpaceType::INTER_PROCESS_COMMUNICATION
        | ThreadNameSpaceType::HOST_NAME_AND_NIS_DOMAIN_NAME
        | ThreadNameSpaceType::PROCESS_ID
        | ThreadNameSpaceType::CONTROL_GROUP;

    let user = is_remapped.then(|| first_user_namespace(pid)).transpose()?;

    // On kernels without time namespaces, the link `ns/time` is missing for both processes. No time
    // namespace is then joined.
    let time = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/time")).ok();
    if time("self") != time(&pid.to_string()) {
        kinds |= ThreadNameSpaceType::TIME;
    }

    rustix::thread::move_into_thread_name_spaces(pidfd.as_fd(), kinds)?;
    let Some(user) = user else {
        return Ok(());
    };

    rustix::thread::move_into_link_name_space(user.as_fd(), Some(LinkNameSpaceType::User))?;
    // The process has all capabilities in the new user namespace, but its user id has no mapping
    // there. Files that it creates would belong to the overflow user `nobody`. The process
    // therefore becomes root.
    crate::process::become_user(0, 0, &[])
}

/// Opens the child of the caller's user namespace that contains a process, directly or in further
/// namespaces.
fn first_user_namespace(pid: u32) -> io::Result<File> {
    let own = std::fs::metadata("/proc/self/ns/user")?.ino();
    let mut namespace = File::open(format!("/proc/{pid}/ns/user"))?;
    // The kernel nests at most 32 namespaces, and refuses to name the parent of the caller's own.
    loop {
        let parent = user_namespace_of(&namespace)?;
        if parent.metadata()?.ino() == own {
            return Ok(namespace);
        }
        namespace = parent;
    }
}

/// Opens the user namespace that owns a namespace. The owner of a user namespace is its parent.
/// Fails with `EPERM` if the owner lies above the caller's user namespace.
pub fn user_namespace_of(namespace: &File) -> io::Result<File> {
    // SAFETY: the file descriptor is open, and the request takes no argument.
    let owner = unsafe { libc::ioctl(namespace.as_raw_fd(), libc::NS_GET_USERNS) };
    if owner < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the kernel has just opened this file descriptor, and nothing else owns it.
    Ok(unsafe { File::from_raw_fd(owner) })
}

/// Creates a mount namespace for the calling process, as a copy of the current one. The process
/// must have a single thread.
pub fn new_mount_namespace() -> io::Result<()> {
    // SAFETY: a new mount namespace changes only how paths are resolved. It does not affect memory
    // or file descriptors.
    Ok(unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNS) }?)
}

/// Prevents later mounts at `target` from appearing in other mount namespaces. Must be called in a
/// new mount namespace.
///
/// Mounts that the host creates later still appear in the new namespace.
///
/// Without `keep_shared`, all mounts of the new namespace are isolated. With `keep_shared`, only
/// the mount that contains `target` becomes private. Later mounts below other shared mounts still
/// appear on the host.
pub fn isolate_mounts(target: &Path, keep_shared: bool) -> io::Result<()> {
    if !keep_shared {
        return Ok(mount_change(
            "/",
            MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC,
        )?);
    }

    // The kernel changes the propagation of a whole mount, and only by the path of its root. Search
    // upwards for the root of the mount that contains `target`.
    for place in target.ancestors() {
        match mount_change(place, MountPropagationFlags::PRIVATE) {
            Err(rustix::io::Errno::INVAL) => {}
            other => return Ok(other?),
        }
    }

    Err(rustix::io::Errno::NOENT.into())
}

/// Joins the namespace at `path`. `kind` is its `CLONE_NEW*` flag. The kernel refuses a namespace
/// of another kind.
pub fn enter(path: &Path, kind: u32) -> io::Result<()> {
    let file = File::open(path)?;
    let kind = ThreadNameSpaceType::from_bits_retain(kind);
    // SAFETY: `setns` changes which namespace this thread uses. It does not affect memory or file
    // descriptors.
    match unsafe { libc::setns(file.as_raw_fd(), kind.bits().cast_signed()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Creates a cgroup namespace. The process then sees its current cgroups as the roots of the cgroup
/// hierarchies.
pub fn new_cgroup_namespace() -> io::Result<()> {
    // SAFETY: a new cgroup namespace changes only which cgroup paths are shown. It does not affect
    // memory or file descriptors.
    Ok(unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWCGROUP) }?)
}

/// Open file `/proc/self/timens_offsets`, which sets the clock offsets of a new time namespace.
///
/// The process must open the file before it enters a user namespace, because the kernel checks the
/// capabilities that the process had when it opened the file. The process must have a single
/// thread.
#[derive(Debug)]
pub struct TimeOffsets(File);

impl TimeOffsets {
    /// Opens the file. Fails if the kernel has no time namespaces.
    pub fn open() -> io::Result<Self> {
        std::fs::OpenOptions::new()
            .write(true)
            .open("/proc/self/timens_offsets")
            .map(Self)
    }

    /// Creates a time namespace for the children of this process.
    ///
    /// Each line of `offsets` holds the name of a clock, seconds and nanoseconds, in the format of
    /// `/proc/<pid>/timens_offsets`.
    pub fn make(mut self, offsets: &str) -> io::Result<()> {
        // SAFETY: a new time namespace for children does not affect memory or file descriptors.
        unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWTIME) }?;
        // The kernel requires a single `write` call for all offsets.
        if offsets.is_empty() {
            Ok(())
        } else {
            io::Write::write_all(&mut self.0, offsets.as_bytes())
        }
    }
}

/// Moves the calling process into the time namespace that was created for its children.
pub fn enter_clocks_of_children() -> io::Result<()> {
    enter(
        Path::new("/proc/self/ns/time_for_children"),
        ThreadNameSpaceType::TIME.bits(),
    )
}

/// Creates the namespaces given by `kinds`, a combination of `CLONE_NEW*` flags. The calling
/// process must have a single thread.
pub fn new_namespaces(kinds: u32) -> io::Result<()> {
    // SAFETY: callers pass only namespace flags. New namespaces do not affect memory or file
    // descriptors.
    Ok(unsafe { rustix::thread::unshare_unsafe(UnshareFlags::from_bits_retain(kinds)) }?)
}

/// A change of the attributes of a mount, as `mount_setattr(2)` takes it.
#[derive(Debug, Clone, Copy, Default)]
pub struct MountChange {
    /// `MOUNT_ATTR_*` flags to set.
    pub set: u64,
    /// `MOUNT_ATTR_*` flags to clear.
    pub clear: u64,
    /// New propagation type, such as `MS_PRIVATE`. Zero keeps the current type.
    pub propagation: u64,
    /// Whether to change all mounts below this one as well.
    pub recursive: bool,
}

impl MountChange {
    /// Applies the change to a mount. `mount` is an open file descriptor of the mount's root.
    pub fn apply(&self, mount: impl AsFd) -> io::Result<()> {
        let attributes = libc::mount_attr {
            attr_set: self.set,
            attr_clr: self.clear,
            propagation: self.propagation,
            userns_fd: 0,
        };

        set_attributes(mount.as_fd(), &attributes, self.recursive)
    }
}

/// Makes a detached mount show the owners of its files as mapped by the user namespace `user`.
/// Fails with `EINVAL` if the file system does not support mapped ids.
pub fn map_ids(mount: impl AsFd, user: impl AsFd) -> io::Result<()> {
    let userns_fd =
        u64::try_from(user.as_fd().as_raw_fd()).map_err(|_| io::ErrorKind::InvalidInput)?;
    let attributes = libc::mount_attr {
        attr_set: libc::MOUNT_ATTR_IDMAP,
        attr_clr: 0,
        propagation: 0,
        userns_fd,
    };

    set_attributes(mount.as_fd(), &attributes, false)
}

fn set_attributes(
    mount: BorrowedFd<'_>,
    attributes: &libc::mount_attr,
    recursive: bool,
) -> io::Result<()> {
    let recursive = if recursive { libc::AT_RECURSIVE } else { 0 };
    // SAFETY: the file descriptor is open, the empty path is a C string, and the size is that of
    // the structure.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            mount.as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH | recursive,
            std::ptr::from_ref(attributes),
            size_of::<libc::mount_attr>(),
        )
    };

    if result == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}
