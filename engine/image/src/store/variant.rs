//! Selects an image by its platform. One name can mean images for several platforms: the catalog
//! points the name to the image that was pulled last, and the index of this image lists the others.

use std::sync::Arc;

use shoal_proto::error::Failure;

use super::inner::Inner;
use super::packed::{Scope, complete_images};
use crate::catalog::{Catalog, ImageEntry};
use crate::digest::Digest;
use crate::oci::Node;
use crate::oci::platform::Platform;
use crate::reference::Reference;

/// Returns the image for a platform, if the user has called `image` by `name`. Without a platform,
/// returns `image` itself.
///
/// # Errors
/// Fails if this node does not have all content of an image for the platform.
pub(crate) fn select(
    inner: &Inner,
    catalog: &Catalog,
    image: &Arc<ImageEntry>,
    name: &str,
    platform: Option<&Platform>,
) -> Result<Arc<ImageEntry>, Failure> {
    let Some(platform) = platform else {
        return Ok(Arc::clone(image));
    };
    if platform.equals(&image.document.platform()) {
        return Ok(Arc::clone(image));
    }
    let target = index_of(catalog, name, image);
    let is_alone =
        Reference::parse(name).is_ok_and(|name| catalog.is_platform_tag(&name.for_lookup()));
    let shared = target.filter(|_| !is_alone);
    let listed = shared.map(|target| complete_images(inner, catalog, Scope::Loadable, &target));
    let others = listed
        .into_iter()
        .flatten()
        .filter_map(|(_, config, _)| catalog.images.get(&config.digest));
    let here = std::iter::once(image).chain(others);
    // A variant that may be too new does not stand in for one that the registry has.
    let is_usable = |best: &&Arc<ImageEntry>| {
        platform.runs(&best.document.platform())
            || !target.is_some_and(|index| lists_better(catalog, &index, platform, best))
    };
    let best = platform.best(here, |image| Some(image.document.platform()));
    best.filter(is_usable)
        .cloned()
        .ok_or_else(|| no_platform(name, platform))
}

/// Returns the index in which `name` may mean other images. The digest of a manifest means one image only.
pub(crate) fn index_of(catalog: &Catalog, name: &str, image: &ImageEntry) -> Option<Digest> {
    let digest = Reference::parse(name)
        .ok()
        .and_then(|name| name.digest().copied());
    let target = catalog.target_of(name, &image.id());
    target.filter(|_| digest.is_none_or(|digest| catalog.is_index(&digest)))
}

/// Returns whether an index lists another image that runs on `wanted` and suits it better than `present`.
pub(crate) fn lists_better(
    catalog: &Catalog,
    index: &Digest,
    wanted: &Platform,
    present: &ImageEntry,
) -> bool {
    let Some(Node::Index(children)) = catalog.manifests.get(index) else {
        return false;
    };
    // An index may give the present image another variant than its configuration does.
    let is_present =
        |manifest| catalog.manifests.config_in(manifest, manifest) == Some(present.id());
    let others = children.iter().filter(|child| !is_present(&child.digest));
    let least = wanted.preference(&present.document.platform());
    let mut offered = others.filter_map(|child| child.platform.as_ref());
    offered.any(|other| wanted.runs(other) && wanted.preference(other) > least)
}

pub(crate) fn no_platform(name: &str, platform: &Platform) -> Failure {
    Failure::not_found(format!(
        "image with reference {name} was found but does not provide the specified platform \
         ({platform})"
    ))
}
