//! [`Arriving`], the images that a build has added and not yet named. A prune leaves them alone.

use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::digest::Digest;

/// Lists an image once for each build that has it.
#[derive(Debug, Default)]
pub(crate) struct Arriving(Mutex<Vec<Digest>>);

/// Keeps an image in the list until it is dropped.
pub(crate) struct Arrival<'a> {
    list: &'a Arriving,
    image: Digest,
}

impl Arriving {
    fn images(&self) -> MutexGuard<'_, Vec<Digest>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn begin(&self, image: Digest) -> Arrival<'_> {
        self.images().push(image);
        Arrival { list: self, image }
    }

    pub(crate) fn contains(&self, image: &Digest) -> bool {
        self.images().contains(image)
    }
}

impl Drop for Arrival<'_> {
    fn drop(&mut self) {
        let mut images = self.list.images();
        if let Some(place) = images.iter().position(|image| *image == self.image) {
            images.swap_remove(place);
        }
    }
}
