//! Looks up the user of an exec or a health check in a running container.

use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use shoal_engine_sys::fs::Directory;
use shoal_engine_sys::mount_tree;
use shoal_runtime::user::{self, ContainerUser, UserError};

/// Looks up a user and its groups in the container whose first process is `pid`. Blocks.
///
/// As at the container's start, a `passwd` or `group` file that is mounted from elsewhere decides `HOME`, but not the
/// ids. Unlike in dockerd, it does count for names that the container's own files lack.
pub(crate) fn resolve(pid: i64, name: &str, groups: &[String]) -> Result<ContainerUser, UserError> {
    let failed = |source| UserError::Read { file: "/", source };
    let seen = mounts_of(pid)
        .and_then(mount_tree::root_of)
        .map_err(failed)?;
    let own = has_mounted_accounts(&seen).then(|| without_mounts(pid));
    let Some(own) = own.transpose().map_err(failed)? else {
        return user::resolve(&seen, name, groups);
    };
    let mut found = match (user::resolve(&own, name, groups), name.split_once(':')) {
        (Err(UserError::NoUser(_)), _) => return user::resolve(&seen, name, groups),
        (Err(UserError::NoGroup(_)), Some((user, group))) => {
            let gid = user::resolve(&seen, &format!("0:{group}"), &[])?.gid;
            user::resolve(&own, &format!("{user}:{gid}"), groups)?
        }
        (found, _) => found?,
    };
    if let Ok(mounted) = user::resolve(&seen, &found.uid.to_string(), &[])
        && mounted.home != "/"
    {
        found.home = mounted.home;
    }
    Ok(found)
}

fn has_mounted_accounts(root: &Directory) -> bool {
    let is_mount =
        |folder: &Directory, name| folder.is_mount_root(OsStr::new(name)).unwrap_or(false);
    let etc = root.open_dir(Path::new("etc"));
    is_mount(root, "etc")
        || etc.is_ok_and(|etc| is_mount(&etc, "passwd") || is_mount(&etc, "group"))
}

/// Opens the root file system of a process without the mounts in it.
fn without_mounts(pid: i64) -> io::Result<Directory> {
    Ok(mount_tree::copy_from(mounts_of(pid)?, Vec::new())?
        .root
        .into())
}

fn mounts_of(pid: i64) -> io::Result<OwnedFd> {
    std::fs::File::open(format!("/proc/{pid}/ns/mnt")).map(OwnedFd::from)
}
