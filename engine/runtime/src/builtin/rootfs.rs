//! The container's root file system and everything that is mounted in it. Runs in the container's
//! mount namespace.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use oci_spec::runtime::{Linux, Mount, Spec};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountPropagationFlags, MoveMountFlags,
    OpenTreeFlags, UnmountFlags, fsconfig_create, fsconfig_set_flag, fsconfig_set_string, fsmount,
    fsopen, mount_change, move_mount, open_tree, unmount,
};
use shoal_engine_sys::fs::{self, Directory, FileKind, PROC_MAGIC, ProcLinks, is_missing};
use shoal_engine_sys::mount_tree;
use shoal_engine_sys::namespace::MountChange;
use shoal_engine_sys::user_namespace::UserNamespace;

use super::options::{self, Options, set_attributes, set_propagation};
use super::stage::Stage;
use super::{cannot, cgroups, dev};
use crate::rootfs::isolate;
use crate::shim::config::ShimConfig;
use crate::shim::protocol::{FailureKind, RuntimeFailure};
use crate::spec::REPLACEABLE_IN_PROC;

/// Root file system of a container.
#[derive(Debug)]
pub(super) struct Root {
    pub(super) mount: OwnedFd,
    pub(super) directory: Directory,
    /// The mounts of procfs and sysfs, with the path at which each was attached. Paths to be masked
    /// are looked up in these mounts and not below the root, because a container that shares a
    /// volume could move a mount by renaming a directory above it (CVE-2025-52881).
    kernel_mounts: RefCell<Vec<(PathBuf, Directory)>>,
    /// For a container in a user namespace: the mounts and devices that were made with the rights
    /// of the host's root.
    stage: Option<Stage>,
    /// Sources of the bind mounts that propagate, by their position in the list of mounts.
    propagating: RefCell<BTreeMap<usize, OwnedFd>>,
}

/// Returns the root file system of the container as a detached mount. `path` is the root in the
/// specification; `user` is the container's user namespace.
pub(super) fn detached_root(
    config: &ShimConfig,
    path: &Path,
    user: Option<&UserNamespace>,
) -> io::Result<OwnedFd> {
    let opened = match &config.rootfs {
        Some(rootfs) => rootfs.open(user)?,
        None => None,
    };
    match opened {
        Some(mount) => Ok(mount),
        None => clone_tree(path, true),
    }
}

/// Checks that a mount point is of the same kind as its source. The kernel would only answer "invalid
/// argument".
fn check_kind(target: &OwnedFd, source_is_directory: bool) -> io::Result<()> {
    let target_is_directory = fs::metadata(target)?.kind == FileKind::Directory;
    match (source_is_directory, target_is_directory) {
        (true, false) => Err(io::Error::other(
            "a directory cannot be mounted onto a file; check the path on the host, because -v \
             creates a missing path as a directory",
        )),
        (false, true) => Err(io::Error::other(
            "a file cannot be mounted onto a directory; add the file's name to the path in the \
             container",
        )),
        _ => Ok(()),
    }
}

impl Root {
    /// Returns the root file system of a container in a user namespace. It was mounted on the
    /// staging tmpfs before the process entered the user namespace.
    pub(super) fn of_stage(stage: Stage) -> Result<Self, RuntimeFailure> {
        let mount = stage.root().map_err(cannot_mount_root)?;
        Self::new(mount, Some(stage)).map_err(cannot_mount_root)
    }

    /// Mounts the root file system at the path that the specification names. Only this process sees
    /// the mount.
    pub(super) fn mount(
        config: &ShimConfig,
        spec: &Spec,
        linux: &Linux,
    ) -> Result<Self, RuntimeFailure> {
        let path = root_path(spec)?;
        let mount = || -> io::Result<Self> {
            let propagating = propagating_sources(config, spec, linux);
            isolate(path, linux.rootfs_propagation().as_deref())?;
            let root = Self::new(detached_root(config, path, None)?, None)?;
            root.propagating.replace(propagating);
            attach_at_path(&root.mount, path)?;
            Ok(root)
        };
        mount().map_err(cannot_mount_root)
    }

    fn new(mount: OwnedFd, stage: Option<Stage>) -> io::Result<Self> {
        set_propagation(&mount, options::PRIVATE, false)?;
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let directory = rustix::fs::openat(&mount, ".", flags, Mode::empty())?.into();
        Ok(Self {
            mount,
            directory,
            kernel_mounts: RefCell::default(),
            stage,
            propagating: RefCell::default(),
        })
    }

    /// Makes all mounts and devices of the specification, sets kernel parameters, and masks paths.
    pub(super) fn furnish(
        &self,
        config: &ShimConfig,
        spec: &Spec,
        linux: &Linux,
    ) -> Result<(), RuntimeFailure> {
        let mounts = spec.mounts().as_deref().unwrap_or_default();
        for (index, mount) in mounts.iter().enumerate() {
            let source = match mount.source() {
                Some(source) if kind(mount) == "bind" => source.as_path(),
                _ => Path::new(kind(mount)),
            };
            let target = mount.destination();
            self.add(config, linux, mount, index)
                .map_err(|error| cannot(&format!("mount {source:?} at {target:?}"), &error))?;
        }

        // As in runc, no devices are created in a `/dev` that is a bind mount.
        let is_bound = |path: &Path| {
            let mut binds = mounts.iter().filter(|mount| kind(mount) == "bind");
            binds.any(|mount| mount.destination() == path)
        };
        if !is_bound(Path::new("/dev")) {
            let devices = linux.devices().as_deref().unwrap_or_default();
            dev::fill(&self.directory, devices, self.stage.as_ref(), is_bound)?;
        }

        self.write_sysctls(linux)?;
        self.make_read_only(linux)
            .map_err(|error| cannot("make paths read-only", &error))?;
        self.mask(linux)
            .map_err(|error| cannot("mask paths", &error))?;

        let root = spec.root().as_ref();
        if root.and_then(oci_spec::runtime::Root::readonly) == Some(true) {
            // A missing working directory cannot be created later.
            if let Some(process) = spec.process()
                && let Err(error) = self.directory.make_place(process.cwd(), 0o755)
                && error.kind() != io::ErrorKind::PermissionDenied
            {
                let what = format!("create the working directory {:?}", process.cwd());
                return Err(cannot(&what, &error));
            }
            set_attributes(&self.mount, options::READ_ONLY)
                .map_err(|error| cannot("make the root read-only", &error))?;
        }
        Ok(())
    }

    /// Makes one mount of the specification. `index` is its position in the list of mounts.
    fn add(
        &self,
        config: &ShimConfig,
        linux: &Linux,
        mount: &Mount,
        index: usize,
    ) -> io::Result<()> {
        let words = mount.options().as_deref().unwrap_or_default();
        let options = Options::parse(words).map_err(|failure| io::Error::other(failure.message))?;
        match kind(mount) {
            "bind" => {
                let tree = match &self.stage {
                    None => match self.propagating.borrow_mut().remove(&index) {
                        Some(tree) => tree,
                        None => bind_tree(config, mount, &options, None)?,
                    },
                    Some(stage) => stage.take_mount(index)?,
                };
                let is_directory = fs::metadata(&tree)?.kind == FileKind::Directory;
                let target = self.target(mount.destination(), is_directory)?;
                check_kind(&target, is_directory)?;
                attach(&tree, target)
            }
            "cgroup" | "cgroup2" => {
                cgroups::add(self, config, linux, mount.destination(), &options)
            }
            kind => self.add_file_system(kind, mount, &options),
        }
    }

    fn add_file_system(&self, kind: &str, mount: &Mount, options: &Options) -> io::Result<()> {
        let mut options = options.clone();
        let path = mount.destination();
        let has_mode = options.data.iter().any(|(key, _)| key == "mode");
        let takes_mode =
            kind == "tmpfs" && !has_mode && self.directory.open_any(path, true).is_ok();
        let target = match kind {
            // Programs expect procfs and sysfs at fixed paths, so a symbolic link must not lead the
            // mount to another path (CVE-2019-19921).
            "proc" | "sysfs" => self.target_without_links(path)?,
            _ => self.target(path, true)?,
        };
        if takes_mode {
            // As in runc, a tmpfs that covers a directory of the image gets the mode of that
            // directory. Any other tmpfs is writable for everybody.
            let mode = fs::metadata(&target)?.mode & 0o7777;
            let option = ("mode".to_owned(), Some(format!("{mode:o}")));
            options.data.push(option);
        }

        let source = mount
            .source()
            .as_ref()
            .map_or_else(|| kind.into(), |source| source.to_string_lossy());
        let file_system = new_file_system(kind, &source, &options)?;
        if let Some((propagation, _)) = options.propagation {
            set_propagation(&file_system, propagation, false)?;
        }
        attach(&file_system, &target)?;
        if matches!(kind, "proc" | "sysfs") {
            let directory = Directory::of(&file_system)?;
            self.kernel_mounts
                .borrow_mut()
                .push((path.clone(), directory));
        }
        Ok(())
    }

    /// Opens the mount point at `path`, which is a directory or a file. Creates a missing mount
    /// point.
    pub(super) fn target(&self, path: &Path, is_directory: bool) -> io::Result<OwnedFd> {
        let target = match self.directory.open_any(path, true) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.make_target(path, is_directory)?
            }
            found => found?,
        };
        // The path in the specification was already checked. But a symbolic link in the image or in
        // a volume may lead into `/proc` (CVE-2019-16884). So also check the file system of the
        // opened mount point.
        let is_replaceable = || {
            REPLACEABLE_IN_PROC
                .iter()
                .any(|allowed| path == Path::new(allowed))
        };
        if rustix::fs::fstatfs(&target)?.f_type == PROC_MAGIC && !is_replaceable() {
            return Err(io::Error::other("it is inside /proc"));
        }
        Ok(target)
    }

    fn make_target(&self, path: &Path, is_directory: bool) -> io::Result<OwnedFd> {
        if is_directory {
            return self.directory.make_place(path, 0o755).map(Into::into);
        }
        let path = &self.directory.settle(path, ProcLinks::Refused)?;
        let parent = self
            .directory
            .make_path(path.parent().unwrap_or(Path::new("/")), 0o755)?;
        let name = path
            .file_name()
            .ok_or_else(|| io::Error::from(io::ErrorKind::InvalidInput))?;
        Ok(parent.create_file(name, 0o755)?.into())
    }

    /// Opens the directory at `path` as a mount point, and creates it if it is missing. Returns an
    /// error if the path contains a symbolic link.
    fn target_without_links(&self, path: &Path) -> io::Result<OwnedFd> {
        let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_SYMLINKS;
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        for _ in 0..2 {
            match rustix::fs::openat2(&self.directory, path, flags, Mode::empty(), resolve) {
                Err(rustix::io::Errno::NOENT) => self.directory.make_path(path, 0o755).map(drop)?,
                Err(rustix::io::Errno::LOOP | rustix::io::Errno::NOTDIR) => {
                    return Err(io::Error::other(
                        "it must be mounted on an ordinary directory",
                    ));
                }
                other => return Ok(other?),
            }
        }
        Err(io::ErrorKind::NotFound.into())
    }

    /// Sets the kernel parameters of the specification, through a new procfs that the container
    /// cannot have changed (CVE-2025-52881).
    fn write_sysctls(&self, linux: &Linux) -> Result<(), RuntimeFailure> {
        let Some(sysctls) = linux
            .sysctl()
            .as_ref()
            .filter(|sysctls| !sysctls.is_empty())
        else {
            return Ok(());
        };
        let proc = new_file_system("proc", "proc", &Options::default());
        let proc = proc.map_err(|error| cannot("mount a procfs for sysctls", &error))?;
        for (name, value) in sysctls {
            let path = format!("sys/{}", name.replace('.', "/"));
            let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
            let flags = OFlags::WRONLY | OFlags::CLOEXEC;
            let file = rustix::fs::openat2(&proc, path, flags, Mode::empty(), resolve);
            let written = file.and_then(|file| rustix::io::write(file, value.as_bytes()));
            written.map_err(|error| {
                cannot(&format!("set sysctl {name} to {value:?}"), &error.into())
            })?;
        }
        Ok(())
    }

    /// Makes the read-only paths of the specification read-only. Missing paths are skipped.
    fn make_read_only(&self, linux: &Linux) -> io::Result<()> {
        for path in linux.readonly_paths().iter().flatten() {
            let Some(target) = self.open_existing(path)? else {
                continue;
            };
            let tree = clone_below(&target, true)?;
            MountChange {
                set: options::READ_ONLY,
                recursive: true,
                ..MountChange::default()
            }
            .apply(&tree)?;
            attach(&tree, &target)?;
        }
        Ok(())
    }

    /// Hides the masked paths of the specification. An empty tmpfs covers a directory, and the null
    /// device covers a file.
    fn mask(&self, linux: &Linux) -> io::Result<()> {
        let mut empty: Option<OwnedFd> = None;
        for path in linux.masked_paths().iter().flatten() {
            let Some(target) = self.open_existing(path)? else {
                continue;
            };
            if fs::metadata(&target)?.kind != FileKind::Directory {
                attach(&clone_handle(&self.null_device()?)?, &target)?;
            } else if let Some(empty) = &empty {
                attach(&clone_handle(empty)?, &target)?;
            } else {
                let tmpfs = empty_tmpfs()?;
                attach(&tmpfs, &target)?;
                empty = Some(tmpfs);
            }
        }
        Ok(())
    }

    /// Opens a path that is to be masked or made read-only. Returns `None` if it does not exist.
    /// Paths in procfs and sysfs are looked up in these file systems, see [`Root::kernel_mounts`].
    fn open_existing(&self, path: &str) -> io::Result<Option<OwnedFd>> {
        let path = Path::new(path);
        let kernel_mounts = self.kernel_mounts.borrow();
        let containing = kernel_mounts
            .iter()
            .rev()
            .find_map(|(at, mount)| Some((mount, path.strip_prefix(at).ok()?)));
        let (directory, path) = containing.unwrap_or((&self.directory, path));
        match directory.open_any(path, true) {
            Ok(found) => Ok(Some(found)),
            Err(error) if is_missing(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Opens the container's `/dev/null`. Returns an error if the file is not the null device,
    /// because no other file would hide the masked files (CVE-2025-31133).
    fn null_device(&self) -> io::Result<OwnedFd> {
        let found = self.directory.open_any(Path::new("/dev/null"), false)?;
        let metadata = fs::metadata(&found)?;
        if metadata.kind == FileKind::CharacterDevice && metadata.special == (1, 3) {
            Ok(found)
        } else {
            Err(io::Error::other("/dev/null is not the null device"))
        }
    }

    /// Makes the container's root the root directory of this process, and unmounts the host's root.
    pub(super) fn enter(&self, linux: &Linux) -> io::Result<()> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let old = rustix::fs::open("/", flags, Mode::empty())?;
        rustix::process::fchdir(&self.directory)?;
        rustix::process::pivot_root(".", ".")?;

        rustix::process::fchdir(&old)?;
        // Make the old root a slave mount, so that unmounting it does not affect the host.
        mount_change(
            ".",
            MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC,
        )?;
        unmount(".", UnmountFlags::DETACH)?;
        rustix::process::chdir("/")?;

        let propagation = linux
            .rootfs_propagation()
            .as_deref()
            .and_then(|word| options::propagation(word.trim_start_matches('r')));
        match propagation {
            Some(propagation) => set_propagation(&self.mount, propagation, false),
            None => Ok(()),
        }
    }
}

pub(super) fn cannot_mount_root(error: io::Error) -> RuntimeFailure {
    cannot("mount the root file system", &error)
}

/// Returns the root directory that the specification names.
pub(super) fn root_path(spec: &Spec) -> Result<&Path, RuntimeFailure> {
    match spec.root() {
        Some(root) => Ok(root.path()),
        None => Err(RuntimeFailure::other("the specification has no root")),
    }
}

pub(super) fn is_bind(mount: &Mount) -> bool {
    kind(mount) == "bind"
}

/// Copies the sources of the bind mounts that exchange mounts with the host, if the container has a shared one.
/// [`isolate`] then makes the mount of the data root private, and on many hosts the sources are on that mount, too.
/// A source that fails is left out: it is tried again later, where the error names it.
fn propagating_sources(
    config: &ShimConfig,
    spec: &Spec,
    linux: &Linux,
) -> BTreeMap<usize, OwnedFd> {
    let propagation = linux.rootfs_propagation().as_deref();
    let is_shared = propagation.is_some_and(|kind| kind.ends_with("shared"));
    let mounts = spec.mounts().iter().flatten().enumerate();
    let binds = mounts.filter(|(_, mount)| {
        is_shared && is_bind(mount) && !config.images.contains_key(mount.destination())
    });
    let copy = |(index, mount): (usize, &Mount)| {
        let options = Options::parse(mount.options().as_deref()?).ok()?;
        options
            .propagation
            .filter(|(kind, _)| [options::SHARED, options::SLAVE].contains(kind))?;
        Some((index, bind_tree(config, mount, &options, None).ok()?))
    };
    binds.filter_map(copy).collect()
}

/// Returns the source of a bind mount as a detached mount, with the attributes and the propagation
/// that `options` ask for. `user` is the container's user namespace.
pub(super) fn bind_tree(
    config: &ShimConfig,
    mount: &Mount,
    options: &Options,
    user: Option<&UserNamespace>,
) -> io::Result<OwnedFd> {
    if let Some(image) = config.images.get(mount.destination()) {
        // Mount the image at the source path of the bind mount. This extra mount disappears when
        // the process unmounts the host's root.
        image.mount(user)?;
    }
    let source = mount
        .source()
        .as_deref()
        .ok_or_else(|| io::Error::other("a bind mount needs a source"))?;
    if !options.data.is_empty() {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("unknown options: {:?}", options.data),
        ));
    }

    let recursive = options.bind.unwrap_or(true);
    let tree = match config.subpaths.get(mount.destination()) {
        None => match in_other_process(source) {
            Some((namespace, path)) => copy_from(&namespace, &path)?,
            None => clone_tree(source, recursive)?,
        },
        Some(subpath) => {
            let directory = Directory::open(source)?.open_subpath(subpath)?;
            clone_below(&directory, recursive)?
        }
    };

    let (propagation, recursive) = options.propagation.unwrap_or((options::PRIVATE, true));
    set_propagation(&tree, propagation, recursive)?;
    for change in options.changes() {
        change.apply(&tree)?;
    }
    Ok(tree)
}

/// For a path `/proc/<pid>/root/...`, returns the path of that process's mount namespace and the
/// path inside this namespace. The caller must enter this namespace to copy the mount, because the
/// kernel copies a mount only for processes in the mount's own namespace.
fn in_other_process(source: &Path) -> Option<(PathBuf, PathBuf)> {
    let mut parts = source.strip_prefix("/proc").ok()?.components();
    let pid = parts.next()?.as_os_str().to_str()?.parse::<u32>().ok()?;
    if parts.next()?.as_os_str() != "root" {
        return None;
    }
    let namespace = PathBuf::from(format!("/proc/{pid}/ns/mnt"));
    Some((namespace, Path::new("/").join(parts.as_path())))
}

fn copy_from(namespace: &Path, path: &Path) -> io::Result<OwnedFd> {
    let namespace = std::fs::File::open(namespace)?;
    mount_tree::copy_one_from(namespace.as_fd(), path)?
        .ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// Returns the type of a mount. As in runc, a mount with the option `bind` or `rbind` is a bind
/// mount, even if the specification names another type.
fn kind(mount: &Mount) -> &str {
    let words = mount.options().as_deref().unwrap_or_default();
    if words.iter().any(|word| word == "bind" || word == "rbind") {
        return "bind";
    }
    mount.typ().as_deref().unwrap_or("bind")
}

fn empty_tmpfs() -> io::Result<OwnedFd> {
    let attributes =
        options::READ_ONLY | options::NO_SUID | options::NO_DEVICES | options::NO_EXECUTION;
    let options = Options {
        set: attributes,
        data: vec![("nr_inodes".to_owned(), Some("2".to_owned()))],
        ..Options::default()
    };
    new_file_system("tmpfs", "tmpfs", &options)
}

/// Returns a detached mount of a new file system. `kind` is the kernel's name of the file system
/// type.
pub(super) fn new_file_system(kind: &str, source: &str, options: &Options) -> io::Result<OwnedFd> {
    let context = fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_set_string(&context, "source", source)?;
    for (key, value) in &options.data {
        let set = match value {
            Some(value) => fsconfig_set_string(&context, key.as_str(), value.as_str()),
            None => fsconfig_set_flag(&context, key.as_str()),
        };
        set.map_err(|error| {
            let option = match value {
                Some(value) => format!("{key}={value}"),
                None => key.clone(),
            };
            let error = io::Error::from(error);
            io::Error::new(error.kind(), format!("option {option:?}: {error}"))
        })?;
    }
    fsconfig_create(&context)?;
    let attributes = MountAttrFlags::from_bits_retain(u32::try_from(options.set).unwrap_or(0));
    Ok(fsmount(
        &context,
        FsMountFlags::FSMOUNT_CLOEXEC,
        attributes,
    )?)
}

/// Returns a detached copy of the mount at a path of the host. If `recursive` is true, the copy
/// includes all mounts below it.
pub(super) fn clone_tree(path: &Path, recursive: bool) -> io::Result<OwnedFd> {
    let mut flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    if recursive {
        flags |= OpenTreeFlags::AT_RECURSIVE;
    }
    Ok(open_tree(CWD, path, flags)?)
}

/// Returns a detached copy of the mount that `handle` refers to, without the mounts below it.
pub(super) fn clone_handle(handle: impl AsFd) -> io::Result<OwnedFd> {
    clone_below(handle, false)
}

/// Returns a detached copy of the mount that `handle` refers to. If `recursive` is true, the copy
/// includes all mounts below it.
pub(super) fn clone_below(handle: impl AsFd, recursive: bool) -> io::Result<OwnedFd> {
    let mut flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_EMPTY_PATH;
    if recursive {
        flags |= OpenTreeFlags::AT_RECURSIVE;
    }
    Ok(open_tree(handle, "", flags)?)
}

/// Attaches a detached mount at the file or directory that `target` refers to.
pub(super) fn attach(tree: impl AsFd, target: impl AsFd) -> io::Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    Ok(move_mount(tree, "", target, "", flags)?)
}

/// Attaches a detached mount at a path of the host.
pub(super) fn attach_at_path(tree: impl AsFd, path: &Path) -> io::Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    Ok(move_mount(tree, "", CWD, path, flags)?)
}

/// Returns an error if `rootfsPropagation` in the specification has an unknown value.
pub(super) fn check_propagation(linux: &Linux) -> Result<(), RuntimeFailure> {
    match linux.rootfs_propagation().as_deref() {
        None
        | Some("private" | "rprivate" | "slave" | "rslave" | "shared" | "rshared" | "unbindable") => {
            Ok(())
        }
        Some(other) => Err(RuntimeFailure::new(
            FailureKind::CannotApply,
            format!("unknown root propagation {other:?}"),
        )),
    }
}
