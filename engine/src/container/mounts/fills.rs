//! Lets one new container at a time copy its image's files into a volume. Compose creates containers that share a
//! volume side by side.

use std::collections::BTreeSet;
use std::os::fd::AsFd;
use std::path::Path;

use parking_lot::{Condvar, Mutex, MutexGuard};
use shoal_image::Digest;
use shoal_proto::error::Failure;

use crate::container::record::MountRecord;
use crate::engine::Inner;

/// Copies the image's files into the volume that is mounted at `directory`, if the volume is empty. Blocks.
pub(crate) fn fill(
    inner: &Inner,
    id: &str,
    mount: &MountRecord,
    directory: &Path,
    is_durable: bool,
) -> Result<(), Failure> {
    if inner.volumes.has_moved(&mount.volume) || inner.volumes.is_kept(&mount.volume) {
        return Ok(());
    }
    let fill = |directory: &Path| {
        let _turn = inner.fills.turn(&mount.volume);
        // Other nodes, and other volumes of this node, may lead to the same storage.
        let stage = Digest::of(format!("{} {}", inner.id, mount.volume).as_bytes()).hex();
        let path = Path::new(&mount.destination);
        let copied = inner
            .snapshots
            .copy_up(id, path, directory, &stage[..16], is_durable);
        copied.map_err(|failure| {
            let advice = format!("the option nocopy mounts {} without them", mount.volume);
            Failure::new(failure.kind, format!("{failure} ({advice})"))
        })
    };
    match &*mount.subpath {
        "" => fill(directory),
        // The start reports a missing subpath. The handle keeps links from leading out of the volume.
        subpath => match inner
            .volumes
            .open_subpath(&mount.volume, Path::new(subpath))
        {
            Ok(handle) => fill(&shoal_engine_sys::fs::handle_path(handle.as_fd())),
            Err(_) => Ok(()),
        },
    }
}

/// The volumes that are being filled.
#[derive(Debug, Default)]
pub(crate) struct Fills {
    busy: Mutex<BTreeSet<String>>,
    ended: Condvar,
}

/// The right to fill a volume, which lasts until this value is dropped.
struct Turn<'a> {
    fills: &'a Fills,
    volume: &'a str,
}

impl Fills {
    fn busy(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.busy.lock()
    }

    /// Waits until nobody else fills the volume. Blocks the calling thread.
    fn turn<'a>(&'a self, volume: &'a str) -> Turn<'a> {
        let is_taken = |busy: &mut BTreeSet<String>| !busy.insert(volume.to_owned());
        self.ended.wait_while(&mut self.busy(), is_taken);
        Turn {
            fills: self,
            volume,
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.fills.busy().remove(self.volume);
        self.fills.ended.notify_all();
    }
}
