//! Images that were built or sent, on this node or another one. The cluster removes them after its services have had
//! them.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_kit::blocking;
use shoal_proto::error::Failure;
use shoal_proto::id::ClusterId;
use shoal_proto::time::Timestamp;

use crate::catalog::{Catalog, ImageEntry};
use crate::digest::Digest;
use crate::reference::Reference;
use crate::store::ImageStore;
use crate::store::inner::Inner;
use crate::store::remove::prune::{protected, remove_by};
use crate::store::remove::remove_with_names;
use crate::store::sent::is_sent;

/// An image that no user has loaded or pulled, and that has not come from a registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterImage {
    pub id: Digest,
    /// The image's references, and the digests of its manifests and platforms.
    pub names: BTreeSet<String>,
    pub origin: ClusterImageOrigin,
    /// Time when the image last got a name.
    pub named_at: Timestamp,
    /// The cluster whose services have had the image; `None` until [`ImageStore::note_deployed`] is called.
    pub deployed_in: Option<ClusterId>,
    /// Whether a user's tag, a container, another image or the duty to keep a copy needs the image.
    pub is_held: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterImageOrigin {
    /// This node has built the image.
    Built,
    /// A client has sent the image for a stack, to this node or another one.
    Sent,
    /// Another node has sent the image for a task or as a copy. It may have got the image from a registry.
    Peer,
}

impl ImageStore {
    /// Lists the images that the cluster may come to remove. Blocks the calling thread.
    pub fn cluster_images(&self) -> Vec<ClusterImage> {
        let catalog = self.inner().catalog.load_full();
        let bound = bound(self.inner(), &catalog);
        let references = catalog.references_by_image();
        let describe = |image: &Arc<ImageEntry>| {
            let references = references.get(&image.id()).map_or(&[][..], Vec::as_slice);
            describe(self.inner(), &catalog, &bound, image, references)
        };
        catalog.images.values().filter_map(describe).collect()
    }

    /// Notes that services of a cluster have had these images, except those that got a name since they were listed.
    ///
    /// # Errors
    /// Fails if the catalog cannot be changed.
    pub async fn note_deployed(
        &self,
        images: Vec<ClusterImage>,
        cluster: ClusterId,
    ) -> Result<(), Failure> {
        let inner = Arc::clone(self.inner());
        let note = move |catalog: &mut Catalog| {
            for image in images {
                let entry = catalog.images.get_mut(&image.id);
                if let Some(entry) = entry.filter(|entry| entry.last_tag == image.named_at) {
                    Arc::make_mut(entry).deployed_in = Some(cluster);
                }
            }
            Ok(())
        };
        blocking::try_run(move || inner.change_soon(note)).await
    }

    /// Removes an image with all its names, and returns its layers. Returns `None` if the image is held, or has
    /// changed since it was listed.
    ///
    /// # Errors
    /// Fails if the catalog cannot be written.
    pub async fn remove_cluster_image(
        &self,
        image: ClusterImage,
    ) -> Result<Option<BTreeSet<Digest>>, Failure> {
        let inner = Arc::clone(self.inner());
        blocking::try_run(move || remove_unchanged(&inner, &image)).await
    }
}

/// Returns the cluster's copies, and the images that are a parent or a further platform of another one.
fn bound(inner: &Inner, catalog: &Catalog) -> BTreeSet<Digest> {
    let mut bound = protected(inner, catalog);
    bound.extend(catalog.variants());
    bound.extend(catalog.images.values().filter_map(|image| image.parent));
    bound
}

fn describe(
    inner: &Inner,
    catalog: &Catalog,
    bound: &BTreeSet<Digest>,
    image: &ImageEntry,
    references: &[&Reference],
) -> Option<ClusterImage> {
    let targets = BTreeSet::from_iter(
        (references.iter()).filter_map(|name| name.digest().or_else(|| catalog.targets.get(*name))),
    );
    let is_pulled = targets.iter().any(|one| catalog.origins.contains(*one));
    let origin = if references.iter().any(|name| is_sent(name)) {
        ClusterImageOrigin::Sent
    } else if image.is_built {
        ClusterImageOrigin::Built
    } else if image.is_for_tasks && !is_pulled {
        ClusterImageOrigin::Peer
    } else {
        return None;
    };

    let mut names = BTreeSet::from_iter(references.iter().map(ToString::to_string));
    let mut platforms = BTreeSet::from([image.id()]);
    for target in targets {
        names.insert(target.to_string());
        for (manifest, config, _) in catalog.manifests.images(target) {
            names.extend([manifest.to_string(), config.digest.to_string()]);
            platforms.insert(config.digest);
        }
    }

    let is_users_tag = |name: &&Reference| name.is_tag() && !is_sent(name) && !image.is_for_tasks;
    let is_held = references.iter().any(is_users_tag)
        || bound.contains(&image.id())
        || platforms.iter().any(|id| !inner.users(id).is_empty());
    Some(ClusterImage {
        id: image.id(),
        names,
        origin,
        named_at: image.last_tag,
        deployed_in: image.deployed_in,
        is_held,
    })
}

fn remove_unchanged(
    inner: &Inner,
    image: &ClusterImage,
) -> Result<Option<BTreeSet<Digest>>, Failure> {
    let mut layers = None;
    remove_by(inner, |catalog| {
        let Some(entry) = catalog.images.get(&image.id) else {
            return Ok(Vec::new());
        };
        let references = catalog.references_of(&image.id);
        let present = describe(inner, catalog, &bound(inner, catalog), entry, &references);
        if image.is_held || present.as_ref() != Some(image) {
            return Ok(Vec::new());
        }

        layers = Some(entry.record.layers.iter().copied().collect());
        remove_with_names(catalog, &image.id, &|id| inner.users(id))
    })?;
    Ok(layers)
}
