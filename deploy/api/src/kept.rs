//! Warnings that a service keeps its image because nobody knows a newer one for its tag.
//!
//! A client asks for the digest of a tag, and then creates or updates the service. Only the second answer
//! can have warnings, so they wait here.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use shoal_engine::image::reference::Reference;

/// The kept digest and its warning, by tag.
#[derive(Debug, Default)]
pub(crate) struct KeptDigests(Mutex<HashMap<String, (String, String)>>);

impl KeptDigests {
    fn all(&self) -> MutexGuard<'_, HashMap<String, (String, String)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a client was given the digest that services have already.
    pub(crate) fn note(&self, tag: &Reference, digest: &str, warning: String) {
        let kept = (digest.to_owned(), warning);
        self.all().insert(tag.to_string(), kept);
    }

    pub(crate) fn forget(&self, tag: &Reference) {
        self.all().remove(&tag.to_string());
    }

    /// Returns the warning for the image of a service, once.
    pub(crate) fn take(&self, image: &str) -> Option<String> {
        let (name, digest) = image.split_once('@')?;
        let tag = Reference::parse(name).ok()?.to_string();
        let (kept, warning) = self.all().remove(&tag)?;
        (kept == digest).then_some(warning)
    }
}
