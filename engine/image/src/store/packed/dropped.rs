//! Packed layers that this node does not keep, because a registry has them (`keep-packed-layers`).
//!
//! ## Design notes
//! - `Catalog::origins` names the manifests and indexes that were pulled from a registry. Only layers that
//!   all belong to such images are dropped, never those of a loaded image, or of one from another node.
//! - `Catalog::dropped` explains why a layer is missing, so that it does not count as damaged. It may also
//!   name layers that are here again.

use std::collections::{BTreeMap, BTreeSet};

use super::has;
use crate::catalog::Catalog;
use crate::digest::Digest;
use crate::oci::Descriptor;
use crate::oci::platform::Platform;
use crate::reference::Reference;
use crate::store::inner::Inner;
use crate::store::save;

impl Catalog {
    /// Removes the packed layers that a registry has from `needed`, and remembers them.
    pub(crate) fn drop_packed(&mut self, needed: &mut BTreeSet<Digest>) {
        let mut below_origins = BTreeSet::new();
        let mut layers = BTreeSet::new();
        for origin in &self.origins {
            for (manifest, _, packed) in self.manifests.images(origin) {
                below_origins.insert(manifest);
                layers.extend(packed.iter().map(|layer| layer.digest));
            }
        }
        for (manifest, _, packed) in self.manifests.all() {
            if !below_origins.contains(&manifest) {
                for layer in packed {
                    layers.remove(&layer.digest);
                }
            }
        }
        needed.retain(|content| !layers.contains(content));
        self.dropped.extend(layers);
    }
}

/// Returns the references under which registries have a layer.
pub(crate) fn sources(catalog: &Catalog, layer: &Digest) -> Vec<Reference> {
    let has_layer = |reference: &&Reference| {
        let origin = reference.digest();
        let origin = origin.filter(|origin| catalog.origins.contains(*origin));
        let images = origin.map(|origin| catalog.manifests.images(origin));
        let mut layers = images.into_iter().flatten().flat_map(|image| image.2);
        layers.any(|other| other.digest == *layer)
    };
    let references = catalog.references.keys();
    references.filter(has_layer).cloned().collect()
}

/// Returns the dropped layers of images that `docker save` would write.
pub(crate) fn missing(
    inner: &Inner,
    names: &[String],
    platform: Option<&Platform>,
) -> Vec<Descriptor> {
    let catalog = inner.catalog.load();
    let mut missing = BTreeMap::new();
    if catalog.dropped.is_empty() {
        return Vec::new();
    }
    for name in names {
        // The command itself reports invalid names.
        for (image, tag) in save::find(&catalog, name).unwrap_or_default() {
            let called = tag.map_or_else(|| name.clone(), |tag| tag.familiar());
            let target = catalog.target_of(&called, &image.id());
            let listed = target.map(|target| catalog.manifests.images(&target));
            for (_, config, layers) in listed.into_iter().flatten() {
                let is_wanted = catalog.images.get(&config.digest).is_some_and(|image| {
                    platform.is_none_or(|platform| platform.fits(&image.document.platform()))
                });
                let is_missing = |layer: &&Descriptor| {
                    is_wanted
                        && catalog.dropped.contains(&layer.digest)
                        && !has(inner, &layer.digest)
                };
                let layers = layers.iter().filter(is_missing);
                missing.extend(layers.map(|layer| (layer.digest, layer.clone())));
            }
        }
    }
    missing.into_values().collect()
}
