//! Finds the image that a tag stands for, in its registry or in the cluster.

mod answers;
mod lookup;

use shoal_engine::image::reference::Reference;
use shoal_manager_core::cluster::tags::TagName;

pub use answers::{Answer, Answers};
pub(crate) use lookup::REGISTRY_TIMEOUT;
pub use lookup::{Found, Scope, ask, look_up};

pub(crate) fn tag_name(reference: &Reference) -> TagName {
    TagName {
        full: reference.to_string(),
        familiar: reference.familiar(),
        expand: |name| Some(Reference::parse(name).ok()?.to_string()),
    }
}

/// Splits `NAME:TAG@DIGEST`. Returns `None` for other forms.
pub fn tag_and_digest(image: &str) -> Option<(TagName, &str)> {
    let (name, digest) = image.split_once('@')?;
    let tag = Reference::parse(name)
        .ok()
        .filter(|name| name.tag().is_some())?;
    Some((tag_name(&tag), digest))
}
