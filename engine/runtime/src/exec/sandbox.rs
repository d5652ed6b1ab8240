//! Guards execs in a container whose first process has built a sandbox, as with `unshare -Urm`.
//!
//! Such a process needs no privileges to replace every file that an exec sees, including
//! `/bin/sh` and `/etc/passwd`. An exec must therefore have no ids that the process lacks.
//!
//! An exec never joins a user namespace that the process has made. If the process is not root and
//! controls the mounts, the exec gets only the ids of the process.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;

use oci_spec::runtime::User;
use rustix::fs::{Mode, OFlags, openat};
use shoal_engine_sys::namespace;

/// Fails if `user` would gain rights for the first process `pid`. The caller has already joined
/// the container, so the process cannot swap the namespace after the check. `proc` is the host's
/// `/proc`, which must not stay open in a container.
pub(super) fn check(proc: File, pid: u32, user: &User) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC;
    let open = move |path: &str| openat(&proc, path, flags, Mode::empty()).map(File::from);
    let owner = match namespace::user_namespace_of(&open("self/ns/mnt")?) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(()),
        owner => owner?,
    };
    if owner.metadata()?.ino() == open("self/ns/user")?.metadata()?.ino() {
        return Ok(());
    }

    let status = io::read_to_string(open(&format!("{pid}/status"))?)?;
    let has = |field: &str, id: u32| {
        let ids = status.lines().filter_map(|line| line.strip_prefix(field));
        ids.flat_map(str::split_whitespace)
            .any(|one| one.parse() == Ok(id))
    };
    let mut groups = user
        .additional_gids()
        .iter()
        .flatten()
        .copied()
        .chain([user.gid()]);
    let has_groups = groups.all(|gid| has("Gid:", gid) || has("Groups:", gid));
    if has("Uid:", 0) || has("Uid:", user.uid()) && has_groups {
        return Ok(());
    }
    Err(io::Error::other(
        "the first process controls all files from a user namespace of its own: use its user, or \
         run the container with --init",
    ))
}
