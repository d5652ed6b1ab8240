//! The `init` layer, which is the lowest layer of every container. It contains the files and
//! directories that a container needs regardless of its image.
//!
//! Some images have a link in place of a network file, such as `/etc/resolv.conf` of systemd. A mount would
//! follow this link, perhaps into a volume. Containers of such images get the `cover` layer as their uppermost one,
//! which has plain files instead.

use std::ffi::OsStr;
use std::io;
use std::path::Path;

use shoal_engine_sys::fs::{self, Directory, FileKind};

use super::stack::Stack;

/// Name of the directory of the `init` layer, and of the link to it in `<image root>/l`.
pub(super) const NAME: &str = "init";

/// Name of the directory of the `cover` layer, and of the link to it.
pub(super) const COVER: &str = "cover";

/// Name of an empty directory, and of the link to it in `<image root>/l`. Overlayfs needs two lower
/// directories if nothing can be written.
pub(crate) const EMPTY: &str = "empty";

/// Directories of the layer. The layer has the same directories and files as in dockerd.
const DIRECTORIES: [&str; 4] = ["dev/pts", "dev/shm", "proc", "sys"];
const FILES: [&str; 2] = [".dockerenv", "dev/console"];
/// Files in `/etc`, onto which the engine mounts its own.
const NETWORK_FILES: [&str; 3] = ["hostname", "hosts", "resolv.conf"];

/// Creates the layers in the directory of the image store, if they do not exist yet.
pub(super) fn make(root: &Directory) -> io::Result<()> {
    make_network_files(&make_layer(root, COVER)?)?;
    make_layer(root, EMPTY)?;

    let layer = make_layer(root, NAME)?;
    for directory in DIRECTORIES {
        layer.make_path(Path::new(directory), 0o755)?;
    }

    for file in FILES {
        let path = Path::new(file);
        let parent = path.parent().unwrap_or(Path::new(""));
        let name = path.file_name().unwrap_or_default();
        exists(layer.open_dir(parent)?.create_file(name, 0o755).map(drop))?;
    }

    let etc = make_network_files(&layer)?;
    exists(etc.make_link(OsStr::new("mtab"), OsStr::new("/proc/mounts")))
}

/// Creates the directory of a layer and the link to it.
fn make_layer(root: &Directory, name: &str) -> io::Result<Directory> {
    let layer = root.make_path(Path::new(name), 0o755)?;
    fs::set_mode(&layer, 0o755)?;
    let links = root.make_path(Path::new("l"), 0o700)?;
    exists(links.make_link(OsStr::new(name), OsStr::new(&format!("../{name}"))))?;
    Ok(layer)
}

/// Creates the network files in a layer, and returns its directory `etc`.
fn make_network_files(layer: &Directory) -> io::Result<Directory> {
    let etc = layer.make_path(Path::new("etc"), 0o755)?;
    fs::set_mode(&etc, 0o755)?;
    for name in NETWORK_FILES {
        exists(etc.create_file(OsStr::new(name), 0o755).map(drop))?;
    }
    Ok(etc)
}

/// Returns whether one of the network files of an image is a link.
pub(super) fn needs_cover(image: &Stack) -> io::Result<bool> {
    let etc = image.enter(OsStr::new("etc"))?;
    for name in NETWORK_FILES {
        let found = etc.look_up(OsStr::new(name))?;
        if found.is_some_and(|(metadata, _)| metadata.kind == FileKind::Link) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn exists(made: io::Result<()>) -> io::Result<()> {
    match made {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        other => other,
    }
}
