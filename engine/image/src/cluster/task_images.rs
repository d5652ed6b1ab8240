//! Images that the node has fetched for tasks, and may remove by itself when its disk fills.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_kit::blocking;
use shoal_proto::error::Failure;
use shoal_proto::time::Timestamp;

use crate::catalog::Catalog;
use crate::digest::Digest;
use crate::reference::Reference;
use crate::store::ImageStore;
use crate::store::inner::Inner;
use crate::store::remove::prune::{protected, remove_by};
use crate::store::remove::remove_with_names;

/// An image of past tasks that nothing on this node needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskImage {
    pub id: Digest,
    pub last_used: Timestamp,
    /// The names with digests under which the image was fetched; never empty.
    pub sources: Vec<Reference>,
}

impl ImageStore {
    /// Returns the images that only tasks have asked for, except those of containers and the cluster's copies.
    pub fn unused_task_images(&self) -> Vec<TaskImage> {
        let catalog = self.inner().catalog.load_full();
        let kept = kept(self.inner(), &catalog);
        let ids = catalog.images.keys().filter(|id| !kept.contains(id));
        ids.filter_map(|id| unused(self.inner(), &catalog, id))
            .collect()
    }

    /// Removes an image with all its names, and returns the freed bytes. Returns `None` if the image was used or
    /// changed since it was listed.
    ///
    /// # Errors
    /// Fails if the catalog cannot be written.
    pub async fn remove_task_image(&self, image: TaskImage) -> Result<Option<u64>, Failure> {
        let inner = Arc::clone(self.inner());
        blocking::try_run(move || remove_unchanged(&inner, &image)).await
    }

    /// Notes that a user has asked for an image, so that it stays even if it was first fetched for a task.
    ///
    /// # Errors
    /// Fails if the catalog cannot be written.
    pub async fn keep_for_user(&self, name: &Reference) -> Result<(), Failure> {
        let inner = Arc::clone(self.inner());
        let found = inner.catalog.load().get(name).cloned();
        let Some(image) = found.filter(|image| image.is_for_tasks || image.is_built) else {
            return Ok(());
        };

        let unmark = move |catalog: &mut Catalog| {
            if let Some(entry) = catalog.images.get_mut(&image.id()) {
                let entry = Arc::make_mut(entry);
                entry.is_for_tasks = false;
                entry.is_built = false;
                entry.deployed_in = None;
            }
            Ok(())
        };
        blocking::try_run(move || inner.change(unmark)).await
    }
}

/// Returns the cluster's copies, and images with several platforms. Only users add a platform, which would lose its
/// name with the image.
fn kept(inner: &Inner, catalog: &Catalog) -> BTreeSet<Digest> {
    let mut kept = protected(inner, catalog);
    kept.extend(catalog.owners_and_variants().flat_map(<[Digest; 2]>::from));
    kept
}

fn unused(inner: &Inner, catalog: &Catalog, id: &Digest) -> Option<TaskImage> {
    let image = catalog.images.get(id).filter(|image| image.is_for_tasks)?;
    if catalog.has_children(id) || !inner.users(id).is_empty() {
        return None;
    }

    let names = catalog.references_of(id).into_iter();
    let sources = Vec::from_iter(names.filter(|name| name.digest().is_some()).cloned());
    (!sources.is_empty()).then(|| TaskImage {
        id: *id,
        last_used: image.last_use(),
        sources,
    })
}

fn remove_unchanged(inner: &Inner, image: &TaskImage) -> Result<Option<u64>, Failure> {
    let removed = remove_by(inner, |catalog| {
        if kept(inner, catalog).contains(&image.id)
            || unused(inner, catalog, &image.id).as_ref() != Some(image)
        {
            return Ok(Vec::new());
        }

        remove_with_names(catalog, &image.id, &|id| inner.users(id))
    })?;
    Ok((!removed.items.is_empty()).then_some(removed.bytes))
}
