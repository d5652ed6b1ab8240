//! Implements `docker images`, `docker image inspect` and `docker history`.

mod describe;

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::error::Failure;
use shoal_proto::time::Timestamp;

use super::inner::Inner;
use super::variant;
use crate::catalog::{Catalog, ImageEntry};
use crate::digest::Digest;
use crate::failure;
use crate::layer::LayerStore;
use crate::oci::document::instant;
use crate::oci::platform::Platform;
use crate::reference::Reference;
use shoal_model::{
    Filters, GraphDriver, ImageHistoryItem, ImageInspect, ImageListOptions, ImageMetadata,
    ImageSummary, RootFs,
};

/// Filters that `docker images` supports.
const LIST_FILTERS: [&str; 6] = ["dangling", "label", "before", "since", "reference", "until"];

/// Returns the total size in bytes of the files in an image's unpacked layers.
pub(crate) fn bytes(layers: &LayerStore, image: &ImageEntry) -> u64 {
    let records = image.record.layers.iter();
    let records = records.filter_map(|layer| layers.record(layer));
    records.map(|layer| layer.bytes).sum()
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// Implements `docker images`.
pub(crate) fn list(
    inner: &Inner,
    options: &ImageListOptions,
) -> Result<Vec<ImageSummary>, Failure> {
    let catalog = &*inner.catalog.load();
    let filters = &options.filters;
    filters.check(&LIST_FILTERS)?;
    let dangling = filters.boolean("dangling")?;
    let until = filters.instant("until", inner.options.clock.now())?;
    let created = |name: &str| -> Result<Vec<Timestamp>, Failure> {
        let named = filters.get(name);
        named
            .map(|image| Ok(catalog.find(image)?.record.created))
            .collect()
    };

    let before = created("before")?.into_iter().min();
    let since = created("since")?.into_iter().max();

    let names = catalog.references_by_image();
    let variants = catalog.variants();
    let parents: BTreeSet<Digest> = catalog
        .images
        .values()
        .filter_map(|image| image.parent)
        .chain(variants.iter().copied())
        .collect();
    let targets = catalog.targets_by_image();
    let sizes = Sizes::new(inner, catalog, options);
    let mut summaries = Vec::new();
    for (id, image) in &catalog.images {
        let made = image.record.created;
        let in_time = before.is_none_or(|before| made < before)
            && since.is_none_or(|since| made > since)
            && until.is_none_or(|until| made <= until);
        let labels = image.record.config.labels.clone().unwrap_or_default();
        if !in_time || !filters.matches_labels("label", &labels) {
            continue;
        }

        let all: &[&Reference] = names.get(id).map_or(&[], Vec::as_slice);
        let mut shown = Vec::new();
        for reference in all {
            if matches_reference(filters, reference)? {
                shown.push(*reference);
            }
        }

        let is_parent = parents.contains(id);
        let keep = if shown.is_empty() {
            let is_listed = options.all && !(options.folds_platforms && variants.contains(id));
            (is_listed || !is_parent) && dangling != Some(false) && !filters.contains("reference")
        } else {
            dangling != Some(true)
                || (!is_parent && shown.iter().all(|reference| reference.tag().is_none()))
        };
        if !keep || (dangling == Some(true) && is_parent) {
            continue;
        }

        let descriptor = describe::descriptor(inner, catalog, image, targets.get(id));
        let manifests = descriptor
            .as_ref()
            .filter(|_| options.manifests)
            .map(|descriptor| describe::manifests(inner, catalog, image, descriptor));
        summaries.push(ImageSummary {
            id: id.to_string(),
            parent_id: shown_parent(catalog, image),
            repo_tags: tags(&shown),
            repo_digests: digests(&shown),
            created: made.0.div_euclid(1_000_000_000),
            size: sizes.total(image),
            shared_size: sizes.shared(image),
            labels: image.record.config.labels.clone(),
            containers: -1,
            descriptor: descriptor.as_ref().map(Into::into),
            manifests,
        });
    }

    summaries.sort_by(|one, two| {
        two.created
            .cmp(&one.created)
            .then_with(|| one.id.cmp(&two.id))
    });

    Ok(summaries)
}

fn shown_parent(catalog: &Catalog, image: &ImageEntry) -> String {
    catalog
        .made_from(image)
        .map(|parent| parent.to_string())
        .unwrap_or_default()
}

fn tags(references: &[&Reference]) -> Vec<String> {
    let tags = references.iter().filter(|name| name.is_tag());
    tags.map(|name| name.familiar()).collect()
}

fn digests(references: &[&Reference]) -> Vec<String> {
    let digests = references.iter().filter(|name| name.is_digest());
    digests.map(|name| name.familiar()).collect()
}

pub(crate) fn matches_reference(filters: &Filters, reference: &Reference) -> Result<bool, Failure> {
    if !filters.contains("reference") {
        return Ok(true);
    }
    for pattern in filters.get("reference") {
        if reference.matches(pattern).map_err(failure::invalid)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The sizes of layers for a list of images.
struct Sizes<'a> {
    layers: &'a LayerStore,
    /// Size in bytes of the packed form of each layer; empty if the sizes do not include it.
    packed: BTreeMap<Digest, u64>,
    /// Number of images that use each layer; `None` if the list has no shared sizes.
    users: Option<BTreeMap<Digest, usize>>,
}

impl<'a> Sizes<'a> {
    fn new(inner: &'a Inner, catalog: &Catalog, options: &ImageListOptions) -> Self {
        Self {
            layers: &inner.layers,
            packed: if options.packed_size {
                packed_sizes(inner, catalog)
            } else {
                BTreeMap::new()
            },
            users: options.shared_size.then(|| layer_users(catalog)),
        }
    }

    fn of<'b>(&self, layers: impl Iterator<Item = &'b Digest>) -> i64 {
        let sizes = layers.map(|layer| {
            let unpacked = self.layers.record(layer).map_or(0, |record| record.bytes);
            unpacked + self.packed.get(layer).copied().unwrap_or_default()
        });
        signed(sizes.sum())
    }

    fn total(&self, image: &ImageEntry) -> i64 {
        self.of(image.record.layers.iter())
    }

    /// Returns the size of the layers that other images also use, or -1 without shared sizes.
    fn shared(&self, image: &ImageEntry) -> i64 {
        let Some(users) = &self.users else {
            return -1;
        };
        let is_shared = |layer: &&Digest| users.get(layer).is_some_and(|count| *count > 1);
        self.of(image.record.layers.iter().filter(is_shared))
    }
}

/// Returns, for each layer, the number of images that use it.
fn layer_users(catalog: &Catalog) -> BTreeMap<Digest, usize> {
    let mut counts = BTreeMap::new();
    for image in catalog.images.values() {
        let unique: BTreeSet<_> = image.record.layers.iter().collect();
        for layer in unique {
            *counts.entry(*layer).or_default() += 1;
        }
    }
    counts
}

/// Returns the size in bytes of the packed form of each unpacked layer.
fn packed_sizes(inner: &Inner, catalog: &Catalog) -> BTreeMap<Digest, u64> {
    let packed = catalog.manifests.packed_layers(
        |id| {
            let image = catalog.images.get(id)?;
            Some(image.record.layers.as_slice())
        },
        |_, _| true,
    );
    let sizes = packed.into_iter().filter_map(|(layer, packed)| {
        let size = inner.content.size(&packed.digest)?;
        Some((layer, size))
    });
    sizes.collect()
}

/// Implements `docker image inspect`.
///
/// # Errors
/// Fails if there is no image with this name for the platform.
pub(crate) fn inspect(
    inner: &Inner,
    name: &str,
    platform: Option<&Platform>,
    with_manifests: bool,
) -> Result<ImageInspect, Failure> {
    let catalog = &*inner.catalog.load();
    let layers = &inner.layers;
    let named = catalog.find(name)?;
    // An image for another platform has the names of the image that was pulled last.
    let mut references = catalog.references_of(&named.id());
    let image = &*variant::select(inner, catalog, named, name, platform)?;
    let target = catalog.target_of(name, &named.id());
    // Scripts read the first digest. Each build with a provenance gives an equal image another one.
    references.sort_by_key(|other| other.is_digest() && other.digest() != target.as_ref());
    let descriptor = describe::descriptor(inner, catalog, named, target.as_ref());
    let descriptor = descriptor.map(|whole| match platform {
        Some(_) => describe::part(catalog, whole, &image.id()),
        None => whole,
    });
    let manifests = descriptor
        .as_ref()
        .filter(|_| with_manifests)
        .map(|descriptor| describe::manifests(inner, catalog, image, descriptor));

    let document = &image.document;
    Ok(ImageInspect {
        id: image.id().to_string(),
        repo_tags: tags(&references),
        repo_digests: digests(&references),
        parent: shown_parent(catalog, image),
        comment: if document.comment.is_empty() {
            document
                .history
                .last()
                .map(|last| last.comment.clone())
                .unwrap_or_default()
        } else {
            document.comment.clone()
        },
        created: document
            .created
            .as_ref()
            .map(|_| document.created().to_string())
            .unwrap_or_default(),
        docker_version: document.docker_version.clone(),
        author: document.author.clone(),
        config: document.config.clone(),
        container: document.container.clone(),
        container_config: document.container_config.clone(),
        architecture: document.architecture.clone(),
        variant: document.variant.clone(),
        os: image.record.os.clone(),
        os_version: document.os_version.clone(),
        size: signed(bytes(layers, image)),
        graph_driver: graph_driver(
            layers,
            &image.record.layers,
            inner.snapshots.driver().into_str(),
        ),
        root_fs: RootFs {
            kind: "layers".to_owned(),
            layers: image
                .record
                .layers
                .iter()
                .map(ToString::to_string)
                .collect(),
        },
        metadata: ImageMetadata {
            last_tag_time: image.last_tag.to_string(),
        },
        descriptor: descriptor.as_ref().map(Into::into),
        manifests,
    })
}

fn graph_driver(layers: &LayerStore, chain: &[Digest], driver: &str) -> GraphDriver {
    let path = |layer: &Digest| layers.files_path(layer).display().to_string();
    let data = chain.split_last().map(|(top, lower)| {
        let mut data = BTreeMap::from([("UpperDir".to_owned(), path(top))]);
        if !lower.is_empty() {
            let lower: Vec<_> = lower.iter().rev().map(path).collect();
            data.insert("LowerDir".to_owned(), lower.join(":"));
        }
        data
    });
    GraphDriver {
        data,
        name: driver.to_owned(),
    }
}

/// Implements `docker history`.
///
/// # Errors
/// Fails if there is no image with this name for the platform, or if the history mentions more
/// layers than the image has.
pub(crate) fn history(
    inner: &Inner,
    name: &str,
    platform: Option<&Platform>,
) -> Result<Vec<ImageHistoryItem>, Failure> {
    let catalog = &*inner.catalog.load();
    let named = catalog.find(name)?;
    let image = variant::select(inner, catalog, named, name, platform)?;
    let mut chain = image.record.layers.iter();
    let mut items = Vec::new();
    for step in &image.document.history {
        let mut size = 0;
        if !step.empty_layer {
            let layer = chain
                .next()
                .ok_or_else(|| Failure::invalid("too many non-empty layers in History section"))?;
            let record = inner.layers.record(layer);
            size = signed(record.map_or(0, |layer| layer.bytes));
        }
        items.push(ImageHistoryItem {
            id: "<missing>".to_owned(),
            created: instant(step.created.as_deref()).0.div_euclid(1_000_000_000),
            created_by: step.created_by.clone(),
            tags: None,
            size,
            comment: step.comment.clone(),
        });
    }

    items.reverse();

    // Add image IDs and tags to the steps. The newest step created the image itself, the step
    // before it created the parent image, and so on. An image for another platform has the tags of
    // the image that was pulled last.
    let mut current = Some(image.id());
    for item in &mut items {
        let Some(id) = current else { break };
        let Some(known) = catalog.images.get(&id) else {
            break;
        };
        item.id = id.to_string();
        let tagged = if id == image.id() { named.id() } else { id };
        let tags = tags(&catalog.references_of(&tagged));
        item.tags = (!tags.is_empty()).then_some(tags);
        // A variant for another platform is no earlier step.
        current = catalog.made_from(known);
    }

    Ok(items)
}
