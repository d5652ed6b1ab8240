//! Finds companions that no daemon can reach, because somebody has emptied the exec root.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use shoal_engine_sys::namespace;

/// Returns the pidfds of the companions that were started for the directory `dir`.
pub(super) fn find(dir: &Path) -> io::Result<Vec<OwnedFd>> {
    let arguments = [b"\0companion\0--dir\0", dir.as_os_str().as_bytes(), b"\0"].concat();
    let own = std::fs::metadata(dir)?;
    let is_companion = |process: &Path| {
        let line = std::fs::read(process.join("cmdline"));
        line.is_ok_and(|line| line.ends_with(&arguments))
    };
    // A daemon in a container has another directory under the same path.
    let has_own_dir = |process: &Path| {
        let relative = dir.strip_prefix("/").unwrap_or(dir);
        let seen = std::fs::metadata(process.join("root").join(relative));
        seen.is_ok_and(|seen| (seen.dev(), seen.ino()) == (own.dev(), own.ino()))
    };

    let mut found = Vec::new();
    for entry in std::fs::read_dir("/proc")? {
        let entry = entry?;
        let Ok(pid) = entry.file_name().to_string_lossy().parse() else {
            continue;
        };
        let folder = entry.path();
        // Reading the arguments of a process that waits for a dead NFS server can block. Reading its name cannot.
        if std::fs::read(folder.join("comm")).is_ok_and(|name| name == b"shoal\n")
            && let Ok(process) = namespace::open_process(pid)
            && is_companion(&folder)
            && has_own_dir(&folder)
        {
            found.push(process);
        }
    }
    Ok(found)
}
