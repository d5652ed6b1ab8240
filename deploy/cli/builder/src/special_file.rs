//! Creates devices and pipes, and reads the numbers of devices.

use std::fs::Metadata;
use std::io;
use std::path::Path;

use rustix::fs::FileType;

#[cfg(target_os = "linux")]
pub fn create(
    path: &Path,
    kind: FileType,
    mode: u32,
    (major, minor): (u32, u32),
) -> io::Result<()> {
    use rustix::fs::{CWD, Mode, makedev, mknodat};

    let device = makedev(major, minor);
    Ok(mknodat(CWD, path, kind, Mode::from_raw_mode(mode), device)?)
}

#[cfg(target_os = "linux")]
pub fn numbers(device: &Metadata) -> (u32, u32) {
    let number = std::os::unix::fs::MetadataExt::rdev(device);
    (rustix::fs::major(number), rustix::fs::minor(number))
}

/// This system's numbers would mean other devices in a container.
#[cfg(not(target_os = "linux"))]
pub const fn numbers(_: &Metadata) -> (u32, u32) {
    (0, 0)
}

/// Linux's numbers mean other devices here, so the file is left out.
#[cfg(not(target_os = "linux"))]
pub fn create(path: &Path, _: FileType, _: u32, _: (u32, u32)) -> io::Result<()> {
    use std::io::Write as _;

    writeln!(io::stderr(), "WARNING: skipping the special file {path:?}")
}
