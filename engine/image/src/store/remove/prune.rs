//! Removes images (`docker rmi`) and prunes unused images (`docker image prune`).

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_proto::error::{ErrorKind, Failure, chain};

use super::Step;
use crate::catalog::Catalog;
use crate::digest::Digest;
use crate::oci::platform::Platform;
use crate::store::inner::Inner;
use crate::store::show::matches_reference;
use crate::store::{packed, remove};
use crate::types::{ImageEvent, ImageRemoveOptions};
use shoal_model::{Filters, ImageDeleteItem, ImagesPruneReport};

const FILTERS: [&str; 6] = [
    "dangling",
    "label",
    "label!",
    "until",
    "reference",
    "unused-for",
];

/// Result of removing images.
pub(crate) struct Removed {
    pub(crate) items: Vec<ImageDeleteItem>,
    /// Disk space in bytes that the deleted layers used, unpacked and packed.
    pub(crate) bytes: u64,
}

/// Implements `docker rmi`. With platforms, removes only the images for these.
pub(crate) fn remove(
    inner: &Inner,
    name: &str,
    options: ImageRemoveOptions,
    platforms: &[Platform],
) -> Result<Removed, Failure> {
    let users = |image: &Digest| inner.users(image);
    remove_by(inner, |catalog| match platforms {
        [] => remove::remove(catalog, name, options, &users),
        platforms => remove::remove_platforms(catalog, name, platforms, options, &users),
    })
}

/// Removes an image that was chosen in the catalog `seen`, unless `name` means another image by now, or the image
/// has got a name.
fn prune_one(inner: &Inner, seen: &Catalog, name: &str, id: &Digest) -> Result<Removed, Failure> {
    let users = |image: &Digest| inner.users(image);
    remove_by(inner, |catalog| {
        let old_names = seen.references_of(id);
        let is_wanted = catalog
            .references_of(id)
            .iter()
            .any(|name| !old_names.contains(name));
        let is_variant = || old_names.is_empty() && catalog.variants().contains(id);
        if is_wanted || is_variant() || catalog.find(name)?.id() != *id {
            return Ok(Vec::new());
        }
        remove::remove(catalog, name, ImageRemoveOptions::default(), &users)
    })
}

/// Changes the catalog, and deletes the layers of the removed images.
pub(crate) fn remove_by(
    inner: &Inner,
    plan: impl FnOnce(&mut Catalog) -> Result<Vec<Step>, Failure>,
) -> Result<Removed, Failure> {
    let before = inner.catalog.load_full();
    let mut packed = packed::layer_sizes(inner, &before);
    let steps = inner.change(plan)?;
    // The store has deleted the packed layers that the catalog no longer needs.
    packed.retain(|layer, _| inner.content.size(layer).is_none());
    let mut removed = Removed {
        items: Vec::new(),
        bytes: packed.values().sum(),
    };

    for step in steps {
        match step {
            Step::Untag(id, name) => {
                inner.event(
                    "untag",
                    before.images.get(&id).map(AsRef::as_ref),
                    &id.to_string(),
                );
                removed.items.push(ImageDeleteItem {
                    untagged: Some(name),
                    deleted: None,
                });
            }
            Step::Delete(image) => {
                let id = image.id();
                inner.event("delete", Some(&image), &id.to_string());
                removed.items.push(ImageDeleteItem {
                    untagged: None,
                    deleted: Some(id.to_string()),
                });
                release_layers(inner, &image.record.layers, &mut removed);
                inner.spared.release(&id, &inner.layers);
            }
        }
    }

    Ok(removed)
}

/// Releases the layers of a deleted image, starting with the topmost layer. As in dockerd, the
/// report names a deleted layer by its chain ID.
fn release_layers(inner: &Inner, layers: &[Digest], removed: &mut Removed) {
    for end in (1..=layers.len()).rev() {
        let layer = &layers[end - 1];
        let chain_id = Digest::chain(&layers[..end]);
        match inner.layers.release(layer) {
            Ok(Some(record)) => {
                removed.bytes += record.bytes;
                let deleted = chain_id.map(|chain| chain.to_string());
                removed.items.push(ImageDeleteItem {
                    untagged: None,
                    deleted,
                });
            }
            Ok(None) => {}
            Err(error) => {
                tracing::warn!(%layer, "cannot remove an unused layer: {}", chain(&error))
            }
        }
    }
}

/// Returns the IDs of the images that no prune removes.
pub(crate) fn protected(inner: &Inner, catalog: &Catalog) -> BTreeSet<Digest> {
    let names = inner.protected.load();
    let found = names.iter().filter_map(|name| catalog.find(name).ok());
    found.map(|image| image.id()).collect()
}

/// Implements `docker image prune`.
pub(crate) fn prune(inner: &Inner, filters: &Filters) -> Result<ImagesPruneReport, Failure> {
    filters.check(&FILTERS)?;
    // Images without a name have no reference to compare.
    let by_name = filters.contains("reference");
    let dangling_only = filters.boolean("dangling")?.unwrap_or(!by_name);
    let now = inner.options.clock.now();
    let until = filters.instant("until", now)?;
    let unused_since = filters.instant("unused-for", now)?;
    let catalog = inner.catalog.load_full();

    let protected = protected(inner, &catalog);
    let is_spared = |id: &Digest| {
        catalog.images.get(id).is_some_and(|image| {
            let labels = image.record.config.labels.clone().unwrap_or_default();
            until.is_some_and(|until| !image.is_made_by(until))
                || protected.contains(id)
                || unused_since.is_some_and(|since| image.last_use() > since)
                || !filters.prunes_labels(&labels)
                // Nobody knows its labels.
                || image.is_stand_in() && filters.contains("label!")
        })
    };
    let variants = catalog.variants();
    // The images for other platforms would go with the name.
    let pairs = catalog.owners_and_variants();
    let kept = BTreeSet::from_iter(
        pairs
            .filter(|(_, variant)| is_spared(variant))
            .map(|(owner, _)| owner),
    );

    let mut names = Vec::new();
    let ids = catalog.images.keys();
    for id in ids.filter(|id| !is_spared(id) && !kept.contains(id)) {
        let references = catalog.references_of(id);
        let is_chosen = !dangling_only || references.iter().all(|name| name.tag().is_none());
        // An image that stays for its containers keeps its digests. They say where it came from.
        let is_used = is_chosen
            && references.iter().any(|name| name.is_digest())
            && !inner.users(id).is_empty();
        let mut chosen = Vec::new();
        for reference in &references {
            if matches_reference(filters, reference)? && !(is_used && reference.is_digest()) {
                chosen.push(reference.to_string());
            }
        }
        if references.is_empty() {
            if !by_name && !catalog.has_children(id) && !variants.contains(id) {
                names.push((id.hex(), *id));
            }
        } else if is_chosen {
            names.extend(chosen.into_iter().map(|name| (name, *id)));
        }
    }

    let mut report = ImagesPruneReport::default();
    for (name, id) in names {
        match prune_one(inner, &catalog, &name, &id) {
            Ok(removed) => {
                report.space_reclaimed += removed.bytes;
                report
                    .images_deleted
                    .get_or_insert_default()
                    .extend(removed.items);
            }
            // The image may be in use, or may already have been removed with another image.
            Err(failure) if failure.kind != ErrorKind::Internal => {}
            Err(failure) => return Err(failure),
        }
    }

    // Without a choice of images, also delete what interrupted pulls have received.
    if !["label", "label!", "until", "reference", "unused-for"]
        .iter()
        .any(|name| filters.contains(name))
    {
        drop_interrupted(inner, &mut report);
    }

    let attributes = [("reclaimed".to_owned(), report.space_reclaimed.to_string())].into();
    inner.tell(ImageEvent {
        action: "prune",
        id: String::new(),
        attributes,
    });

    Ok(report)
}

/// Deletes what interrupted pulls have received, and adds it to the report.
fn drop_interrupted(inner: &Inner, report: &mut ImagesPruneReport) {
    match inner.content.drop_partial(Duration::ZERO) {
        Ok(freed) => {
            for (content, bytes) in freed {
                report.space_reclaimed += bytes;
                // Clients print the reclaimed space only if the report has deleted something.
                let deleted = report.images_deleted.get_or_insert_default();
                deleted.push(ImageDeleteItem {
                    untagged: None,
                    deleted: Some(content.to_string()),
                });
            }
        }
        Err(error) => tracing::warn!(%error, "cannot remove interrupted transfers"),
    }
}
