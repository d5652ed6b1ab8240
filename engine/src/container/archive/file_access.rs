//! Opens the files of a running or stopped container as one tree: the root file system with volumes
//! and bind mounts.
//!
//! ## Design notes
//! - As in dockerd, the tree contains the root file system, volumes, bind mounts and the network
//!   files (`/etc/hostname`, `/etc/hosts` and `/etc/resolv.conf`). Unlike in dockerd, it also contains
//!   the tmpfs of a running container. It contains none of the kernel's file systems, such as `/proc`.
//!   At the mount point of such a file system, the tree shows the directory that the mount hides in the
//!   container.
//! - For a running container, the mounts are copied from its mount namespace. The copies keep their
//!   properties, such as read-only. For a stopped container, the root file system and the volumes
//!   are mounted as a start would mount them. So is a source that was replaced while the container ran, for
//!   example by `sed -i`. A deleted source without a successor cannot be mounted, so copies to and from it are
//!   refused.
//! - Two overlay mounts must not write to one upper directory. Therefore all readers of a stopped
//!   container share one tree, and a start of the container waits until the last reader has closed
//!   the tree.
//! - The kernel resolves every path below the tree's root directory (`RESOLVE_IN_ROOT`). The engine
//!   never executes or loads a file of the container.

pub(crate) mod socket_mounts;

use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::fs::{Mode, OFlags};
use rustix::mount::MountAttrFlags;
use shoal_engine_sys::fs::{Directory, ProcLinks, metadata};
use shoal_engine_sys::mount_tree::{self, MountTree, Part};
use shoal_engine_sys::namespace::{self, MountChange};
use shoal_proto::error::{ErrorKind, Failure, chain};
use tokio::sync::OwnedRwLockReadGuard;

use crate::container::instance::Container;
use crate::container::lifecycle::Phase;
use crate::container::network::files;
use crate::container::record::{MountKind, MountRecord, Record};
use crate::container::{launch, mounts};
use crate::engine::Inner;
use crate::volume::{AccessGuard, Lease};
use shoal_host::rootfs::RootfsMount;
use shoal_image::snapshot::SnapshotDriver;

/// Longest time between the exit of a container's process and the update of the container's state.
const STATE_UPDATE_TIMEOUT: Duration = Duration::from_secs(10);

/// Mount attribute that makes a mount read-only.
const READ_ONLY: u64 = MountAttrFlags::MOUNT_ATTR_RDONLY.bits() as u64;

/// The mounts of a container.
#[derive(Debug)]
pub(crate) struct Tree {
    mounts: MountTree,
    /// A plugin may detach its disk although the tree uses it. So these volumes are released after the mounts.
    _leases: Vec<Lease>,
    _local_volumes: Vec<AccessGuard>,
}

/// Access to a container's files. A start or a removal of the container waits until this value is dropped.
#[derive(Debug)]
pub(crate) struct ContainerFiles {
    tree: Arc<Tree>,
    /// Destinations of the mounts that the tree lacks, because their sources were deleted.
    lost: Vec<PathBuf>,
    /// Locks that delay a start and a removal. The field is declared after `tree`, so that the
    /// tree is unmounted before the locks are released.
    _locks: [OwnedRwLockReadGuard<()>; 2],
}

impl ContainerFiles {
    /// Returns the root directory with volumes and bind mounts.
    pub(crate) fn root(&self) -> &Directory {
        self.tree.mounts.root()
    }

    /// Returns the absolute `path` with its links resolved. A mount at `/var/run/app`, for example, lies at
    /// `/run/app` in most images. A path that leads nowhere, as through a loop of links, stays as it is.
    pub(crate) fn locate(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        let settled = self.root().settle(path, ProcLinks::AsText);
        Path::new("/").join(settled.as_deref().unwrap_or(path))
    }

    /// Fails if the tree has something else at the absolute `path` than the container sees there.
    pub(crate) fn check_mounted(&self, path: &Path) -> Result<(), Failure> {
        let holds = |lost: &&PathBuf| path.starts_with(lost) || path.starts_with(self.locate(lost));
        match self.lost.iter().find(holds) {
            Some(lost) => Err(Failure::conflict(format!(
                "the source of the mount at {} was deleted on the host: create it again, and restart the container",
                lost.display()
            ))),
            None => Ok(()),
        }
    }

    /// Returns the root file system without any mounts in it.
    pub(crate) fn bare(&self) -> Result<Directory, Failure> {
        self.tree
            .mounts
            .bare()
            .map_err(|error| Failure::internal(&error))
    }
}

/// Opens the files for a request about the absolute path `asked`.
pub(crate) async fn open(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    asked: &Path,
) -> Result<ContainerFiles, Failure> {
    let memory = shared_memory(&container.record(), asked);
    loop {
        let locks = [
            Arc::clone(&container.file_access).read_owned().await,
            Arc::clone(&container.file_users).read_owned().await,
        ];
        let (phase, pid) = {
            let record = container.record();
            (record.state.phase, record.state.pid)
        };
        if matches!(phase, Phase::Removing | Phase::Dead) {
            return Err(Failure::conflict(format!(
                "container {} is marked for removal",
                container.id
            )));
        }
        let engine = Arc::clone(inner);
        let subject = Arc::clone(container);
        let opened = tokio::task::spawn_blocking(move || match phase.has_process() {
            true => running(&engine, &subject, pid, memory),
            false => stopped(&engine, &subject).map(|tree| Some((tree, Vec::new()))),
        });
        match opened.await.map_err(|error| Failure::internal(&error))?? {
            Some((tree, lost)) => {
                return Ok(ContainerFiles {
                    tree,
                    lost,
                    _locks: locks,
                });
            }
            // The process has exited since the container's state was read. Wait until the engine
            // has recorded the exit, and then try again.
            None => drop(locks),
        }
        tokio::time::timeout(STATE_UPDATE_TIMEOUT, container.ended())
            .await
            .map_err(|_| {
                let message = format!(
                    "the process of container {} has exited, but the container's state was not \
                     updated in time",
                    container.id
                );
                Failure::new(ErrorKind::Internal, message)
            })?;
    }
}

fn failed(container: &Container) -> impl Fn(std::io::Error) -> Failure + '_ {
    move |error| {
        Failure::new(
            ErrorKind::Internal,
            format!(
                "cannot open the files of container {}: {}",
                container.id,
                chain(&error)
            ),
        )
    }
}

/// Returns the mounts of a stopped container. It has no tmpfs yet.
fn visible_mounts(container: &Container) -> Vec<MountRecord> {
    let record = container.record();
    mounts::uncovered(&record.mounts, &record.host_config)
        .filter(|mount| mount.kind != MountKind::Tmpfs)
        .cloned()
        .collect()
}

/// Keeps the container's volumes from moving away while a tree can write to them.
fn access_volumes(inner: &Inner, container: &Container) -> Vec<AccessGuard> {
    visible_mounts(container)
        .iter()
        .filter(|mount| mount.kind == MountKind::Volume)
        .filter_map(|mount| inner.volumes.access_files(&mount.volume))
        .collect()
}

/// Returns the path of the container's shared memory if `asked` lies in it. A copy to `/` must not reach it: archives
/// of root file systems have their own `dev/shm`, and the memory may be the host's.
pub(crate) fn shared_memory(record: &Record, asked: &Path) -> Option<&'static str> {
    let has_own_dev = record
        .mounts
        .iter()
        .any(|mount| mount.destination == "/dev");
    let exists = record.host_config.ipc_mode != "none" && !has_own_dev;
    Some("/dev/shm").filter(|path| exists && asked.starts_with(path))
}

/// A tree, and the destinations of the mounts that it lacks.
type Opened = (Arc<Tree>, Vec<PathBuf>);

/// Copies the mounts of a running container into a tree. Returns `None` if its process has exited.
fn running(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    pid: u32,
    memory: Option<&str>,
) -> Result<Option<Opened>, Failure> {
    let failed = failed(container);
    let local_volumes = access_volumes(inner, container);
    let Some(namespace) = mounts_of(&container.id, pid) else {
        return Ok(None);
    };
    let mut destinations: Vec<_> = {
        let record = container.record();
        let mounts = record.mounts.iter().map(|mount| &mount.destination);
        let tmpfs = record
            .host_config
            .tmpfs
            .iter()
            .flatten()
            .map(|(path, _)| path);
        let own = mounts.chain(tmpfs).map(String::as_str);
        memory.into_iter().chain(own).map(PathBuf::from).collect()
    };

    destinations.extend(
        files::mounts(inner, container)
            .into_iter()
            .map(|(_, destination)| PathBuf::from(destination)),
    );

    let found = mount_tree::copy_from(namespace, destinations.clone()).map_err(&failed)?;
    let (mut parts, mut lost) = (Vec::new(), Vec::new());
    for (destination, mount) in destinations.into_iter().zip(found.parts) {
        let mount = match mount {
            Some(mount) if mount_tree::is_deleted(mount.as_fd()) => {
                successor(inner, container, &destination, &mount)
            }
            Some(mount) => Some(mount),
            None => continue,
        };
        match mount {
            Some(mount) => parts.push(Part { mount, destination }),
            None => lost.push(destination),
        }
    }

    let (target, driver) = inner.snapshots.place(&container.id)?;
    let root = match driver {
        SnapshotDriver::Overlay => found.root,
        SnapshotDriver::Copy => directory_mount(&target).map_err(&failed)?,
    };

    MountTree::build(root, &target, parts, mapped_root(inner, container))
        .map(|mounts| Tree {
            mounts,
            _leases: Vec::new(),
            _local_volumes: local_volumes,
        })
        .map(|tree| Some((Arc::new(tree), lost)))
        .map_err(&failed)
}

/// Mounts the present source in the place of the `deleted` one. Returns `None` if there is none of the same kind.
fn successor(
    inner: &Arc<Inner>,
    container: &Container,
    destination: &Path,
    deleted: &OwnedFd,
) -> Option<OwnedFd> {
    let mut mounts = visible_mounts(container).into_iter();
    let record = mounts.find(|mount| Path::new(&mount.destination) == destination)?;
    let source = match record.kind {
        MountKind::Volume => Volumes::new(inner).open(&record, &container.id).ok()?,
        _ => open_source(Path::new(&record.source)).ok()?,
    };
    let is_folder = |handle: &OwnedFd| metadata(handle).map(|found| found.is_dir()).ok();
    if is_folder(&source)? != is_folder(deleted)? {
        return None;
    }

    let tree = mount_tree::clone_mount(source.as_fd(), !record.non_recursive).ok()?;
    protect(&tree, &record).ok()?;
    Some(tree)
}

/// Makes a mount read-only unless it is meant to be writable.
fn protect(tree: &OwnedFd, record: &MountRecord) -> std::io::Result<()> {
    if record.writable {
        return Ok(());
    }
    let change = MountChange {
        set: READ_ONLY,
        ..MountChange::default()
    };
    change.apply(tree)
}

/// Opens the mount namespace of a container's process. Returns `None` if the process has exited. If
/// the kernel has reused `pid` for another process, that process is not in the container's cgroup,
/// and the result is `None` as well.
pub(crate) fn mounts_of(id: &str, pid: u32) -> Option<OwnedFd> {
    let process = namespace::open_process(pid).ok()?;
    let mounts = std::fs::File::open(format!("/proc/{pid}/ns/mnt")).ok()?;
    let cgroups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let is_it = cgroups
        .lines()
        .any(|line| line.split('/').any(|part| part == id));
    // The process is still alive, so `pid` referred to it during all of the steps above.
    (is_it && namespace::is_alive(&process)).then(|| mounts.into())
}

/// Returns the shared tree of a stopped container, and mounts it for the first reader.
fn stopped(inner: &Arc<Inner>, container: &Arc<Container>) -> Result<Arc<Tree>, Failure> {
    let mut shared = container.opened_files.lock();
    if let Some(tree) = shared.upgrade() {
        return Ok(tree);
    }
    let tree = Arc::new(mount_stopped(inner, container)?);
    if container.phase() == Phase::Created {
        // The start tries again and reports the error. The other files are accessible nevertheless.
        let _ = make_working_directory(inner, container, tree.mounts.root());
    }
    *shared = Arc::downgrade(&tree);
    Ok(tree)
}

/// Returns the host's user and group for the root of a container in a user namespace.
fn mapped_root(inner: &Inner, container: &Container) -> Option<(u32, u32)> {
    inner.snapshots.id_map(&container.id).map(|map| map.root())
}

/// Creates a missing working directory. dockerd creates it with the container, so clients copy files
/// into it before the first start.
fn make_working_directory(
    inner: &Inner,
    container: &Container,
    root: &Directory,
) -> std::io::Result<()> {
    let path = PathBuf::from(&container.record().config.working_dir);
    let (uid, gid) = mapped_root(inner, container).unwrap_or_default();
    let is_missing = |path: &&Path| path.is_absolute() && root.open_dir(path).is_err();
    let missing: Vec<_> = path.ancestors().take_while(is_missing).collect();

    for path in missing.into_iter().rev() {
        // With `..` or a link, the path can lead to an existing directory by now, which keeps its owner.
        if !is_missing(&path) {
            continue;
        }
        let directory = root.make_path(path, 0o755)?;
        std::os::unix::fs::fchown(&directory, Some(uid), Some(gid))?;
        rustix::fs::fchmod(&directory, Mode::from_raw_mode(0o755))?;
    }
    Ok(())
}

/// Opens the source of a bind mount without access to its contents: a socket cannot be opened for
/// reading, and a named pipe would block.
fn open_source(path: &Path) -> std::io::Result<OwnedFd> {
    Ok(rustix::fs::open(
        path,
        OFlags::PATH | OFlags::CLOEXEC,
        Mode::empty(),
    )?)
}

fn mount_stopped(inner: &Arc<Inner>, container: &Arc<Container>) -> Result<Tree, Failure> {
    let failed = failed(container);
    let mount = inner.snapshots.describe(&container.id)?;
    let root = match inner.snapshots.open_described(&mount).map_err(&failed)? {
        Some(root) => root,
        None => directory_mount(&mount.target).map_err(&failed)?,
    };

    let mut parts = Vec::new();
    let local_volumes = access_volumes(inner, container);
    let mut volumes = Volumes::new(inner);
    let map = inner.id_map(&container.record().host_config);
    for record in visible_mounts(container) {
        let handle = match record.kind {
            MountKind::Volume => Some(volumes.open(&record, &container.id)?),
            MountKind::Image => None,
            _ => Some(open_source(&launch::bind_source(&record, map)?).map_err(&failed)?),
        };
        let tree = match handle {
            Some(handle) => {
                mount_tree::clone_mount(handle.as_fd(), !record.non_recursive).map_err(&failed)?
            }
            None => image_tree(
                inner,
                &inner.snapshots.describe(&record.snapshot)?,
                &record.subpath,
            )
            .map_err(&failed)?,
        };
        protect(&tree, &record).map_err(&failed)?;
        parts.push(Part {
            mount: tree,
            destination: record.destination.into(),
        });
    }

    for (source, destination) in files::mounts(inner, container) {
        // Skip missing network files. They are created at the container's first start.
        if let Ok(file) = std::fs::File::open(source) {
            let mount = mount_tree::clone_mount(file.as_fd(), false).map_err(&failed)?;
            parts.push(Part {
                mount,
                destination: destination.into(),
            });
        }
    }

    let mounts = MountTree::build(root, &mount.target, parts, mapped_root(inner, container));
    Ok(Tree {
        mounts: mounts.map_err(&failed)?,
        _leases: std::mem::take(&mut volumes.leases),
        _local_volumes: local_volumes,
    })
}

/// Opens the mount of an image, or of the folder `subpath` in it.
fn image_tree(inner: &Inner, mount: &RootfsMount, subpath: &str) -> std::io::Result<OwnedFd> {
    let whole = match inner.snapshots.open_described(mount)? {
        Some(whole) => whole,
        None => directory_mount(&mount.target)?,
    };
    if subpath.is_empty() {
        return Ok(whole);
    }
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = Directory::from(rustix::fs::openat(&whole, ".", flags, Mode::empty())?);
    mount_tree::clone_mount(root.open_subpath(Path::new(subpath))?.as_fd(), false)
}

fn directory_mount(path: &Path) -> std::io::Result<OwnedFd> {
    mount_tree::clone_mount(Directory::open(path)?.as_fd(), false)
}

/// Volumes that are mounted while their mounts are copied into a tree. Dropping this value unmounts
/// the volumes. The copies in the tree remain usable, because they keep the file systems in use.
struct Volumes<'a> {
    inner: &'a Arc<Inner>,
    user: String,
    mounted: Vec<String>,
    leases: Vec<Lease>,
}

/// Next number in the names under which readers mount volumes. Unique names keep concurrent readers
/// from unmounting each other's volumes.
static NEXT_USER: AtomicU64 = AtomicU64::new(0);

impl<'a> Volumes<'a> {
    fn new(inner: &'a Arc<Inner>) -> Self {
        Self {
            inner,
            user: String::new(),
            mounted: Vec::new(),
            leases: Vec::new(),
        }
    }

    fn open(&mut self, record: &MountRecord, id: &str) -> Result<OwnedFd, Failure> {
        if self.user.is_empty() {
            self.user = format!("{id} files {}", NEXT_USER.fetch_add(1, Ordering::Relaxed));
        }
        let path = self.inner.volumes.mount(&record.volume, &self.user)?;
        match self.inner.volumes.lease(&record.volume, &self.user) {
            Some(lease) => self.leases.push(lease),
            None => self.mounted.push(record.volume.clone()),
        }
        if !record.subpath.is_empty() {
            return self
                .inner
                .volumes
                .open_subpath(&record.volume, Path::new(&record.subpath));
        }

        Directory::open(&path)
            .map(OwnedFd::from)
            .map_err(|error| Failure::internal(&error))
    }
}

impl Drop for Volumes<'_> {
    fn drop(&mut self) {
        for volume in &self.mounted {
            if let Err(failure) = self.inner.volumes.unmount(volume, &self.user) {
                tracing::warn!(
                    volume,
                    error = failure.message,
                    "cannot unmount a volume after reading a container's files"
                );
            }
        }
    }
}
