//! The devices and links in a container's `/dev`.

use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use oci_spec::runtime::{LinuxDevice, LinuxDeviceType};
use shoal_engine_sys::fs::{self, Directory, FileKind};

use super::cannot;
use super::rootfs::attach;
use super::stage::Stage;
use crate::shim::protocol::RuntimeFailure;

/// Devices of every container, with major and minor number. Every user may read and write them.
const DEFAULT_DEVICES: &[(&str, (u32, u32))] = &[
    ("null", (1, 3)),
    ("zero", (1, 5)),
    ("full", (1, 7)),
    ("random", (1, 8)),
    ("urandom", (1, 9)),
    ("tty", (5, 0)),
];

const LINKS: &[(&str, &str)] = &[
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
    ("ptmx", "pts/ptmx"),
];

struct Node {
    path: PathBuf,
    kind: FileKind,
    mode: u32,
    /// Device number: major and minor.
    numbers: (u32, u32),
    /// Owner: user id and group id.
    owner: (u32, u32),
}

/// Directory on the staging tmpfs for the devices of a container in a user namespace.
pub(super) const STAGED: &str = "devices";

/// Creates the devices and links in the container's `/dev`. A process in a user namespace cannot
/// create devices. It bind-mounts the devices that were created on the staging tmpfs instead.
pub(super) fn fill(
    root: &Directory,
    devices: &[LinuxDevice],
    stage: Option<&Stage>,
    is_mounted: impl Fn(&Path) -> bool,
) -> Result<(), RuntimeFailure> {
    without_umask(|| fill_inner(root, devices, stage, is_mounted))
}

/// Creates the devices for a container in a user namespace on the staging tmpfs. The name of each
/// device is its position in the list of devices. As with dockerd, the devices have the same owners
/// and modes as on the host.
pub(super) fn stage(stage: &Directory, devices: &[LinuxDevice]) -> Result<(), RuntimeFailure> {
    without_umask(|| {
        let directory = stage
            .make_path(Path::new(STAGED), 0o711)
            .map_err(|error| cannot("make /dev", &error))?;
        for (index, node) in nodes(devices).enumerate() {
            let made = node.and_then(|node| {
                let path = PathBuf::from(index.to_string());
                make(&directory, &Node { path, ..node })
            });
            made.map_err(|error| cannot("make a device", &error))?;
        }
        Ok(())
    })
}

/// Runs `work` with an empty umask, so that new files get exactly the requested mode.
fn without_umask<T>(work: impl FnOnce() -> T) -> T {
    let old = rustix::process::umask(rustix::fs::Mode::empty());
    let result = work();
    rustix::process::umask(old);
    result
}

/// Returns the default devices, followed by the devices of the specification. Leaves out default
/// devices whose paths the specification uses.
fn nodes(devices: &[LinuxDevice]) -> impl Iterator<Item = io::Result<Node>> {
    let default = DEFAULT_DEVICES.iter().map(|(name, numbers)| Node {
        path: Path::new("/dev").join(name),
        kind: FileKind::CharacterDevice,
        mode: 0o666,
        numbers: *numbers,
        owner: (0, 0),
    });
    let default = default.filter(|node| devices.iter().all(|device| *device.path() != node.path));
    default.map(Ok).chain(devices.iter().map(node))
}

fn fill_inner(
    root: &Directory,
    devices: &[LinuxDevice],
    stage: Option<&Stage>,
    is_mounted: impl Fn(&Path) -> bool,
) -> Result<(), RuntimeFailure> {
    let failed = |error: io::Error| cannot("fill /dev", &error);
    let dev = root.make_path(Path::new("/dev"), 0o755).map_err(failed)?;
    for (index, node) in nodes(devices).enumerate() {
        let node = node.map_err(failed)?;
        // The user's mount stays, such as `/dev/urandom` at `/dev/random`. Masking needs the real null device.
        if is_mounted(&node.path) && node.path != Path::new("/dev/null") {
            continue;
        }
        let made = root
            .make_path(node.path.parent().unwrap_or(Path::new("/")), 0o755)
            .and_then(|parent| match stage {
                None => make(&parent, &node),
                Some(stage) => bind(&parent, &node, &stage.take_device(&index.to_string())?),
            });
        made.map_err(|error| cannot(&format!("make device {:?}", node.path), &error))?;
    }
    for (name, text) in LINKS {
        match dev.make_link(OsStr::new(name), OsStr::new(text)) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(failed(error));
            }
            _ => {}
        }
    }
    Ok(())
}

fn node(device: &LinuxDevice) -> io::Result<Node> {
    let number = |number: i64| {
        u32::try_from(number).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))
    };
    let kind = match device.typ() {
        LinuxDeviceType::B => FileKind::BlockDevice,
        LinuxDeviceType::C | LinuxDeviceType::U => FileKind::CharacterDevice,
        _ => return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a device")),
    };
    Ok(Node {
        path: device.path().clone(),
        kind,
        mode: device.file_mode().unwrap_or(0o666) & 0o7777,
        numbers: (number(device.major())?, number(device.minor())?),
        owner: (device.uid().unwrap_or(0), device.gid().unwrap_or(0)),
    })
}

/// Attaches `device`, the detached mount of a device, at the path of `node`.
fn bind(parent: &Directory, node: &Node, device: &OwnedFd) -> io::Result<()> {
    let name = node.path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    match parent.create_file(name, 0o666) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        made => drop(made?),
    }
    attach(device, parent.open_any(Path::new(name), false)?)
}

fn make(parent: &Directory, node: &Node) -> io::Result<()> {
    let name = node.path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    match parent.make_special(name, node.kind, node.mode, node.numbers) {
        // An image or a volume can contain a `/dev` of its own. An existing file is accepted if it
        // is the expected device.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            return check_existing(parent, name, node);
        }
        other => other?,
    }
    if node.owner != (0, 0) {
        parent.set_owner(name, node.owner.0, node.owner.1)?;
    }
    Ok(())
}

/// Returns an error if the existing file is not the device that `node` describes.
fn check_existing(parent: &Directory, name: &OsStr, node: &Node) -> io::Result<()> {
    let found = fs::metadata(parent.open_any(Path::new(name), false)?)?;
    if found.kind == node.kind && found.special == node.numbers {
        return Ok(());
    }
    Err(io::Error::new(
        io::ErrorKind::AlreadyExists,
        format!("{:?} exists and is not this device", node.path),
    ))
}
