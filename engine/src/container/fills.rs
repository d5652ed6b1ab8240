//! Lets one new container at a time copy its image's files into a volume. Compose creates containers that share a
//! volume side by side.

use std::collections::BTreeSet;

use parking_lot::{Condvar, Mutex, MutexGuard};

/// The volumes that are being filled.
#[derive(Debug, Default)]
pub(crate) struct Fills {
    busy: Mutex<BTreeSet<String>>,
    ended: Condvar,
}

/// The right to fill a volume, which lasts until this value is dropped.
pub(super) struct Turn<'a> {
    fills: &'a Fills,
    volume: &'a str,
}

impl Fills {
    fn busy(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.busy.lock()
    }

    /// Waits until nobody else fills the volume. Blocks the calling thread.
    pub(super) fn turn<'a>(&'a self, volume: &'a str) -> Turn<'a> {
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
