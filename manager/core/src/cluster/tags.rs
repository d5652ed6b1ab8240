//! Decides which image a service gets for a tag if no registry tells it.
//!
//! A manager gathers the [`Facts`]. [`TagSearch`] chooses among the tags of the managers, and [`decide`] between
//! that tag and the image that a service runs.

mod decide;
mod deployed;
mod search;
#[cfg(test)]
mod tests;

use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::object::Service;
use shoal_proto::object::image::ImageDescriptor;
use shoal_proto::spec::DigestSource;

pub use decide::{Facts, decide};
pub use deployed::Deployed;
pub use search::{LatestTag, TagSearch};

use crate::store::Store;

/// A parsed reference of an image.
#[derive(Debug, Clone)]
pub struct TagName {
    /// Such as `docker.io/library/web:1`.
    pub full: String,
    /// Such as `web:1`.
    pub familiar: String,
    /// Returns the full form of a valid reference. The engine knows this grammar.
    pub expand: fn(&str) -> Option<String>,
}

impl TagName {
    /// Returns whether the name has neither a registry nor an owner.
    pub fn is_plain(&self) -> bool {
        self.full.starts_with("docker.io/library/")
    }

    /// Returns the digest of `image` if it consists of this tag and a digest.
    pub fn digest_in<'a>(&self, image: &'a str) -> Option<&'a str> {
        let (name, digest) = image.split_once('@')?;
        ((self.expand)(name)? == self.full).then_some(digest)
    }
}

/// A tag for which a registry has named no image.
#[derive(Debug, Clone)]
pub struct Question {
    pub tag: TagName,
    /// The answer of the registry; `None` if it was not asked.
    pub refusal: Option<Failure>,
    /// Whether neither the client nor a service has a login for the registry.
    pub is_anonymous: bool,
    /// Whether the tag gets a digest even in a cluster of one node, so that two builds of it can be told apart.
    pub needs_digest: bool,
}

impl Question {
    pub const fn without_registry(tag: TagName) -> Self {
        Self {
            tag,
            refusal: None,
            is_anonymous: true,
            needs_digest: false,
        }
    }
}

/// The image that a tag means in the cluster.
#[derive(Debug, Clone, Default)]
pub struct Resolution {
    pub image: ImageDescriptor,
    pub source: DigestSource,
    pub warning: Option<String>,
    /// The reason why a deployment of the tag has to fail; `None` unless a newer image is known to be gone.
    pub obstacle: Option<Failure>,
}

/// Returns whether a registry wants another login. As in dockerd, a pull reports this as "not found".
pub fn is_denied(failure: &Failure) -> bool {
    failure.kind == ErrorKind::PermissionDenied || failure.message.starts_with("pull access denied")
}

/// Returns whether all nodes can load images from each other.
pub fn exchanges_images(store: &Store) -> bool {
    let mut descriptions = store.nodes().filter_map(|node| node.description.as_ref());
    descriptions.all(|description| description.exchanges_images)
}

/// Returns the origin of the digest in `image`; `None` if neither the service nor its rollback has this image.
pub fn source_in(service: &Service, image: &str) -> Option<DigestSource> {
    let mut specs = std::iter::once(&service.spec).chain(service.previous_spec.as_deref());
    Some(
        specs
            .find(|spec| spec.task.container.image == image)?
            .digest_source,
    )
}
