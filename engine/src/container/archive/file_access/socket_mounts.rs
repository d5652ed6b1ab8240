//! Keeps the daemon's socket working in containers that outlive the daemon.
//!
//! ## Design notes
//! A bind mount shows one file, but each daemon makes a new socket file. So a new daemon replaces these mounts in the
//! running containers. This needs no process that holds the socket meanwhile, and also works for the containers of
//! older releases. A socket that systemd holds stays the same, and so do its mounts.

use std::path::Path;

use shoal_engine_sys::mount_tree;

use super::mounts_of;
use crate::container::mounts::docker_paths::{is_api_socket, is_named_like_socket};
use crate::container::record::{MountKind, MountRecord};
use crate::engine::Inner;

/// Gives the present socket to each running container that has mounted a former one. Blocks.
pub(crate) fn renew(inner: &Inner) {
    for container in inner.containers.all() {
        let record = container.record().clone();
        for mount in &record.mounts {
            if record.state.phase.has_process()
                && shows_socket(inner, mount)
                && let Err(error) = replace(&record.id, record.state.pid, mount)
            {
                tracing::warn!(
                    container = record.name, path = mount.destination, %error,
                    "cannot mount the daemon's new socket: restart the container"
                );
            }
        }
    }
}

fn shows_socket(inner: &Inner, mount: &MountRecord) -> bool {
    let source = Path::new(&mount.source);
    // Other sources may be on a file server that hangs, which must not hold up the daemon's start.
    mount.kind == MountKind::Bind
        && is_named_like_socket(&inner.options, source)
        && is_api_socket(&inner.options, source)
}

fn replace(id: &str, pid: u32, mount: &MountRecord) -> std::io::Result<()> {
    // The container may have exited meanwhile.
    let Some(namespace) = mounts_of(id, pid) else {
        return Ok(());
    };
    let destination = mount.destination.clone().into();
    mount_tree::replace_socket(
        namespace,
        Path::new(&mount.source),
        destination,
        mount.writable,
    )
}
