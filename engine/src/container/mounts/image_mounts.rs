//! Snapshots for images that are mounted into a container. Each mounted image has a snapshot of its
//! own, which is removed with the container.

use std::sync::Arc;

use shoal_proto::error::Failure;

use crate::container::record::{MountKind, MountRecord, Record};
use crate::engine::Inner;
use shoal_image::snapshot::PrepareOptions;

/// Resolves the images of the container's image mounts, and chooses the names of their snapshots.
pub(crate) fn resolve(inner: &Inner, id: &str, mounts: &mut [MountRecord]) -> Result<(), Failure> {
    for (number, mount) in mounts
        .iter_mut()
        .filter(|mount| mount.kind == MountKind::Image)
        .enumerate()
    {
        let image = inner.images.resolve(&mount.source)?;
        mount.image = Some(image.id);
        mount.layers = image.layers.clone();
        mount.snapshot = format!("{id}-{number}");
    }
    Ok(())
}

/// Creates the snapshots of the container's image mounts. Blocks.
pub(crate) fn make(inner: &Inner, record: &Record) -> Result<(), Failure> {
    for mount in record
        .mounts
        .iter()
        .filter(|mount| mount.kind == MountKind::Image)
    {
        // The snapshot need not survive a power failure, because the files that a container writes
        // to a mounted image are not worth keeping.
        let options = PrepareOptions {
            volatile: true,
            id_map: inner.id_map(&record.host_config).cloned(),
        };
        inner
            .snapshots
            .prepare(&mount.snapshot, &mount.layers, options)?;
    }

    Ok(())
}

/// Removes all snapshots of image mounts of the container with this id. Logs failures and
/// continues. Blocks.
pub(crate) fn remove(inner: &Arc<Inner>, id: &str) {
    let own = |name: &String| {
        name.strip_prefix(id)
            .is_some_and(|rest| rest.starts_with('-'))
    };
    for name in inner.snapshots.list().into_iter().filter(own) {
        if let Err(failure) = inner.snapshots.remove(&name) {
            tracing::warn!(
                snapshot = name,
                error = failure.message,
                "cannot remove the snapshot of a mounted image"
            );
        }
    }
}
