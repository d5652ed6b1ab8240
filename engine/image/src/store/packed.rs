//! Images in the packed form in which registries store them: manifests, configurations and
//! compressed layers. The registry client pulls and pushes images through this module.

pub(crate) mod compress;
pub(crate) mod dropped;
pub(crate) mod offer;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use shoal_proto::error::{ErrorKind, Failure};

use self::compress::OnLayer;
use super::inner::{Inner, NewImage, Source};
use super::stand_in;
use super::variant::{lists_better, no_platform};
use super::verify::{self, Depth};
use super::workspace::Assembled;
use crate::catalog::{Catalog, ImageEntry, no_such_image};
use crate::content::{ContentError, ContentPin};
use crate::digest::{Digest, Hasher};
use crate::failure::{failed, invalid};
use crate::layer::LayerPin;
use crate::oci::document::Document;
use crate::oci::platform::Platform;
use crate::oci::{Descriptor, Node, media_type_of};
use crate::reference::Reference;
use crate::tar::bridge;
use crate::types::{ByteStream, ImageEvent};

/// An image whose content has been received from a registry.
#[derive(Debug)]
pub struct PulledImage {
    /// References that point to the image from now on.
    pub names: Vec<Reference>,
    /// Manifest or index that the registry has for these references.
    pub target: Digest,
    /// Configuration as JSON.
    pub config: Vec<u8>,
    /// Unpacked layers, starting with the lowest.
    pub layers: Vec<LayerPin>,
    /// Manifests and packed layers.
    pub content: Vec<ContentPin>,
    /// Whether the image comes from its registry, and not from another node.
    pub is_from_registry: bool,
    /// Whether the cluster has asked for the image, and not a user.
    pub is_for_tasks: bool,
}

/// Tells whether packed layers count that this node has dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Only content on this node counts.
    Stored,
    /// Layers that this node can load again from a registry count, too.
    Loadable,
}

/// Adds a pulled image to the catalog.
pub(crate) fn add_pulled(inner: &Arc<Inner>, image: PulledImage) -> Result<(), Failure> {
    let document = Document::parse(&image.config).map_err(invalid)?;
    let layers = image.layers.iter().map(|layer| layer.record().digest);
    if !layers.eq(document.layers().iter().copied()) {
        return Err(Failure::invalid(
            "the layers do not match the image's configuration",
        ));
    }
    let new = NewImage {
        config: image.config,
        document,
        parent: None,
        pins: image.layers,
        names: image.names,
        target: Some(image.target),
        source: if image.is_from_registry {
            Source::Registry
        } else {
            Source::Peer
        },
        packed: image.content,
        is_for_tasks: image.is_for_tasks,
        is_built: false,
    };
    inner.add(vec![new], inner.options.clock.now())?;
    Ok(())
}

/// Sends the event of a pull or push. As in dockerd, it names the reference instead of the image
/// ID.
pub(crate) fn tell_transfer(inner: &Inner, action: &'static str, reference: &Reference) {
    let catalog = inner.catalog.load();
    let labels = catalog
        .get(reference)
        .and_then(|image| image.record.config.labels.clone());
    let mut attributes = labels.unwrap_or_default();
    attributes.insert("name".to_owned(), reference.familiar_name());
    inner.tell(ImageEvent {
        action,
        id: reference.familiar(),
        attributes,
    });
}

/// Returns whether a manifest of a stored image says that `packed` contains the layer `unpacked`.
pub(crate) fn has_packed(inner: &Inner, packed: &Digest, unpacked: &Digest) -> bool {
    let catalog = inner.catalog.load();
    catalog.manifests.names_layer(packed, unpacked, |id| {
        let image = catalog.images.get(id)?;
        Some(image.record.layers.as_slice())
    })
}

/// Returns whether the store has a blob, packed or as an unpacked layer that arrived uncompressed.
pub(crate) fn has(inner: &Inner, digest: &Digest) -> bool {
    inner.content.size(digest).is_some() || inner.layers.is_intact(digest)
}

/// Returns the sizes in bytes of all packed layers in the store.
pub(crate) fn layer_sizes(inner: &Inner, catalog: &Catalog) -> BTreeMap<Digest, u64> {
    let layers = catalog.manifests.all().flat_map(|(_, _, layers)| layers);
    let sizes = layers.filter_map(|layer| Some((layer.digest, inner.content.size(&layer.digest)?)));
    sizes.collect()
}

/// Returns whether the store has a manifest and all its content.
pub(crate) fn is_complete(
    inner: &Inner,
    catalog: &Catalog,
    scope: Scope,
    (manifest, config, layers): &(Digest, &Descriptor, &[Descriptor]),
) -> bool {
    let counts = |layer: &Digest| {
        has(inner, layer) || scope == Scope::Loadable && catalog.dropped.contains(layer)
    };
    let mut contents = layers.iter().map(|layer| &layer.digest);
    has(inner, manifest) && has(inner, &config.digest) && contents.all(counts)
}

pub(crate) fn is_current(
    inner: &Inner,
    reference: &Reference,
    target: &Digest,
    platform: &Platform,
) -> bool {
    let catalog = inner.catalog.load();
    let Some(id) = catalog.references.get(reference) else {
        return false;
    };
    let known = reference
        .digest()
        .or_else(|| catalog.targets.get(reference));
    let image = catalog.images.get(id);
    let is_intact = image.is_some_and(|image| {
        let mut layers = image.record.layers.iter();
        !image.is_stand_in() && layers.all(|layer| inner.layers.is_intact(layer))
    });
    let scope = if inner.keep_packed.load(Ordering::Relaxed) {
        Scope::Stored
    } else {
        Scope::Loadable
    };
    let is_here = |manifest: &(Digest, &Descriptor, &[Descriptor])| {
        manifest.1.digest == *id && is_complete(inner, &catalog, scope, manifest)
    };
    // A registry that has only one image has it for every platform.
    let fits = match (catalog.manifests.get(target), image) {
        (Some(Node::Index(_)), Some(image)) => {
            platform.fits(&image.document.platform())
                && !lists_better(&catalog, target, platform, image)
        }
        _ => true,
    };
    known == Some(target)
        && fits
        && is_intact
        && has(inner, target)
        && catalog.manifests.images(target).iter().any(is_here)
}

pub(crate) fn repositories_with(inner: &Inner, domain: &str, content: &Digest) -> Vec<String> {
    let catalog = inner.catalog.load();
    let mut found = BTreeSet::new();
    for reference in catalog.references.keys() {
        if let Some(target) = reference.digest().filter(|_| reference.domain() == domain) {
            let mut below = BTreeSet::new();
            catalog.manifests.collect(target, |_| true, &mut below);
            if below.contains(content) {
                found.insert(reference.path().to_owned());
            }
        }
    }
    found.into_iter().collect()
}

pub(crate) fn add_reference(
    inner: &Arc<Inner>,
    reference: &Reference,
    image: &Digest,
) -> Result<(), Failure> {
    let known = inner.catalog.load();
    if known.references.get(reference) == Some(image) && !known.pinned.contains(reference) {
        return Ok(());
    }
    inner.change_soon(|catalog| {
        // The image may have been removed in the meantime.
        if catalog.images.contains_key(image) {
            catalog.name(reference.clone(), *image, None);
        }
        Ok(())
    })
}

pub(crate) fn add_tag_of(inner: &Arc<Inner>, exact: &Reference) -> Result<(), Failure> {
    let tag = exact.tag().unwrap_or("latest");
    let tag = exact.clone().repository().with_tag(tag);
    let tag = tag.map_err(|error| Failure::invalid(error.to_string()))?;
    inner.change_soon(|catalog| {
        let image = catalog.find(&exact.to_string())?.id();
        catalog.name(tag, image, exact.digest().copied());
        Ok(())
    })
}

/// A layer or a configuration that a registry must have before it accepts a manifest.
#[derive(Debug, Clone)]
pub struct PackedBlob {
    pub descriptor: Descriptor,
    /// Short ID for progress messages; empty for a configuration.
    pub short: String,
}

impl PackedBlob {
    /// Describes the packed form of the layer `unpacked`.
    pub(crate) fn layer(descriptor: Descriptor, unpacked: &Digest) -> Self {
        Self {
            descriptor,
            short: unpacked.short(),
        }
    }
}

/// The reason for which an image is packed without the other platforms of its index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Excerpt {
    /// This node lacks parts of the index.
    Incomplete,
    /// The tag stands for one platform.
    PlatformTag,
}

/// An image in the form in which registries store it. Its content cannot be deleted while this
/// value exists.
#[derive(Debug)]
pub struct PackedImage {
    /// ID of the image. An index can contain further images.
    pub id: Digest,
    /// Manifests with their media types and bytes. An index comes after the manifests that it lists,
    /// so the last entry describes the whole image.
    pub manifests: Vec<(Descriptor, Vec<u8>)>,
    /// Configurations and layers, each once.
    pub blobs: Vec<PackedBlob>,
    /// Why this is only one platform of the image's index, although nobody has asked for that.
    pub excerpt: Option<Excerpt>,
    content_pins: Vec<ContentPin>,
    layer_pins: Vec<LayerPin>,
}

pub(crate) fn packed(
    inner: &Arc<Inner>,
    reference: &Reference,
    platform: Option<&Platform>,
    scope: Scope,
    on_layer: OnLayer<'_>,
) -> Result<PackedImage, Failure> {
    let catalog = inner.catalog.load_full();
    let missing = || no_such_image(&reference.familiar());
    let image = catalog.get(reference).ok_or_else(missing)?;
    stand_in::refuse(image, &reference.familiar())?;
    let target = catalog.target_of(&reference.to_string(), &image.id());
    let is_alone = catalog.is_platform_tag(reference);
    let is_taken_whole = |target: &Digest| {
        platform.is_none() && !is_alone && is_whole(inner, &catalog, scope, target)
    };
    let part = |target| choose(inner, &catalog, scope, &target, image, platform);
    if let Some(target) = target
        && let Some(top) = is_taken_whole(&target)
            .then_some(target)
            .or_else(|| part(target))
    {
        let collected = collect(inner, &catalog, &image.id(), &[top]);
        // A build that takes the name deletes the manifests that it had.
        let has_moved = || {
            let now = inner.catalog.load();
            now.target_of(&reference.to_string(), &image.id()) != Some(target)
        };
        if collected.is_err() && has_moved() {
            return packed(inner, reference, platform, scope, on_layer);
        }
        let reason = if is_alone {
            Excerpt::PlatformTag
        } else {
            Excerpt::Incomplete
        };
        let excerpt = (top != target && platform.is_none()).then_some(reason);
        return collected.map(|packed| PackedImage { excerpt, ..packed });
    }

    if let Some(platform) = platform.filter(|wanted| !wanted.fits(&image.document.platform())) {
        return Err(no_platform(&reference.familiar(), platform));
    }
    // The image may be removed while it is being packed.
    let layers = image.record.layers.iter();
    let layers: Vec<_> = layers.filter_map(|layer| inner.layers.pin(layer)).collect();
    let config = inner.content.pin(&image.id());
    if config.is_none() && !inner.catalog.load().images.contains_key(&image.id()) {
        return Err(missing());
    }
    let pack = || compress::pack(inner, &catalog, image, on_layer);
    let (manifest, pins) = pack().or_else(|failure| {
        // Another copy may have restored the damaged layer.
        let damage = verify::check(inner, &image.id(), Depth::Quick, &mut BTreeSet::new());
        let is_restored = !damage.is_empty() && damage.iter().all(|one| one.restored);
        if is_restored { pack() } else { Err(failure) }
    })?;
    // After a power failure, the image is packed again.
    inner.change_soon(|catalog| {
        catalog.manifests.read(&inner.content, &manifest);
        catalog.unsynced.extend(pins.iter().map(ContentPin::digest));
        if catalog.references.get(reference) == Some(&image.id()) {
            catalog.name(reference.clone(), image.id(), Some(manifest));
        }
        Ok(())
    })?;
    let mut catalog = Catalog::clone(&catalog);
    catalog.manifests.read(&inner.content, &manifest);
    let packed = collect(inner, &catalog, &image.id(), &[manifest])?;
    drop((pins, config, layers));
    Ok(packed)
}

/// Returns the manifests at and below a document whose content the store has.
pub(crate) fn complete_images<'a>(
    inner: &Inner,
    catalog: &'a Catalog,
    scope: Scope,
    target: &Digest,
) -> Vec<(Digest, &'a Descriptor, &'a [Descriptor])> {
    let mut images = catalog.manifests.images(target);
    images.retain(|manifest| is_complete(inner, catalog, scope, manifest));
    images
}

/// Selects the manifest for the wanted platform, or else that of `image`. Returns `None` if a new manifest must be
/// created.
fn choose(
    inner: &Inner,
    catalog: &Catalog,
    scope: Scope,
    target: &Digest,
    image: &ImageEntry,
    platform: Option<&Platform>,
) -> Option<Digest> {
    let mut here = complete_images(inner, catalog, scope, target).into_iter();
    let chosen = match platform {
        Some(platform) => platform.best(here, |(_, config, _)| {
            Some(catalog.images.get(&config.digest)?.document.platform())
        }),
        None => here.find(|(_, config, _)| config.digest == image.id()),
    };
    chosen.map(|(digest, ..)| digest)
}

/// Returns whether the store has all documents at and below a manifest or an index, and their
/// content.
pub(crate) fn is_whole(inner: &Inner, catalog: &Catalog, scope: Scope, digest: &Digest) -> bool {
    let images = catalog.manifests.images(digest);
    let mut contents = images.iter();
    !images.is_empty()
        && catalog.manifests.is_whole(digest)
        && has(inner, digest)
        && contents.all(|manifest| is_complete(inner, catalog, scope, manifest))
}

/// Lists and pins all content below some documents, except for dropped layers. The last document
/// describes the whole image, whose ID is `id`.
pub(crate) fn collect(
    inner: &Inner,
    catalog: &Catalog,
    id: &Digest,
    documents: &[Digest],
) -> Result<PackedImage, Failure> {
    let mut image = PackedImage {
        id: *id,
        manifests: Vec::new(),
        blobs: Vec::new(),
        excerpt: None,
        content_pins: Vec::new(),
        layer_pins: Vec::new(),
    };
    let mut seen = BTreeSet::new();
    for document in documents {
        image.add(inner, catalog, document, &mut seen)?;
    }
    Ok(image)
}

impl PackedImage {
    /// Describes an image that is not in the catalog.
    pub(crate) fn new(inner: &Inner, id: Digest, image: Assembled) -> Result<Self, Failure> {
        let mut documents = image.documents;
        if let Some((top, _)) = documents.last_mut() {
            *top = image.top;
        }
        let mut packed = Self {
            id,
            manifests: documents,
            blobs: Vec::new(),
            excerpt: None,
            content_pins: image.pins,
            layer_pins: Vec::new(),
        };
        for blob in image.blobs {
            packed.pin(inner, &blob.descriptor.digest)?;
            packed.blobs.push(blob);
        }
        Ok(packed)
    }

    fn add(
        &mut self,
        inner: &Inner,
        catalog: &Catalog,
        digest: &Digest,
        seen: &mut BTreeSet<Digest>,
    ) -> Result<(), Failure> {
        if !seen.insert(*digest) {
            return Ok(());
        }
        match catalog.manifests.get(digest) {
            Some(Node::Index(children)) => {
                for child in children {
                    self.add(inner, catalog, &child.digest, seen)?;
                }
            }
            Some(Node::Manifest { config, layers }) => {
                let unpacked = catalog.images.get(&config.digest);
                let unpacked = unpacked.map_or(&[][..], |image| &image.record.layers);
                for (position, blob) in layers.iter().chain([config]).enumerate() {
                    if seen.insert(blob.digest) {
                        if let Err(missing) = self.pin(inner, &blob.digest)
                            && !catalog.dropped.contains(&blob.digest)
                        {
                            return Err(missing);
                        }
                        let short = unpacked.get(position).unwrap_or(&blob.digest).short();
                        self.blobs.push(PackedBlob {
                            descriptor: blob.clone(),
                            short: if position == layers.len() {
                                String::new()
                            } else {
                                short
                            },
                        });
                    }
                }
            }
            None => return Err(ContentError::Missing(*digest).into()),
        }
        self.push(inner, digest)
    }

    /// Adds a manifest or an index without the content below it.
    pub(crate) fn push(&mut self, inner: &Inner, digest: &Digest) -> Result<(), Failure> {
        self.pin(inner, digest)?;
        let bytes = inner.content.read(digest)?;
        let media_type = media_type_of(&bytes).map_err(invalid)?;
        let descriptor = Descriptor::new(&media_type, *digest, bytes.len() as u64);
        self.manifests.push((descriptor, bytes));
        Ok(())
    }

    fn pin(&mut self, inner: &Inner, digest: &Digest) -> Result<(), Failure> {
        if let Some(pin) = inner.content.pin(digest) {
            self.content_pins.push(pin);
        } else {
            let pin = inner.layers.pin_intact(digest);
            self.layer_pins
                .push(pin.ok_or(ContentError::Missing(*digest))?);
        }
        Ok(())
    }
}

/// Returns the size of a packed layer or another content in bytes.
pub(crate) fn size(inner: &Inner, digest: &Digest) -> Result<u64, Failure> {
    let layer = || Some(inner.layers.record(digest)?.tar_bytes);
    let size = inner.content.size(digest).or_else(layer);
    Ok(size.ok_or(ContentError::Missing(*digest))?)
}

/// Writes the bytes of a packed layer or another content. Fails at the end if they are damaged.
pub(crate) fn write(inner: &Inner, digest: &Digest, output: &mut dyn Write) -> Result<(), Failure> {
    if inner.content.size(digest).is_none() {
        return Ok(inner.layers.write_tar(digest, output)?);
    }
    let mut file = inner.content.open_content(digest)?;
    let mut buffer = vec![0; 64 * 1024];
    let mut hasher = Hasher::new();
    loop {
        let length = file.read(&mut buffer).map_err(ContentError::Io)?;
        if length == 0 {
            let actual = hasher.finish();
            if actual == *digest {
                return Ok(());
            }
            // The next push packs the layer again, or the next pull fetches it.
            inner.content.check(digest);
            return Err(Failure::new(
                ErrorKind::Internal,
                format!("layer {digest} is damaged: its content has the digest {actual}"),
            ));
        }
        hasher.update(&buffer[..length]);
        output
            .write_all(&buffer[..length])
            .map_err(|error| failed("cannot send an image's content", &error))?;
    }
}

pub(crate) fn bytes(inner: &Arc<Inner>, digest: &Digest) -> Result<(u64, ByteStream), Failure> {
    let size = size(inner, digest)?;
    let (sender, receiver) = tokio::sync::mpsc::channel(bridge::QUEUE);
    let mut output = bridge::Sink::new(sender);
    let inner = Arc::clone(inner);
    let digest = *digest;
    tokio::task::spawn_blocking(move || {
        let written = write(&inner, &digest, &mut output).map_err(io::Error::other);
        if let Err(error) = written.and_then(|()| output.flush()) {
            output.fail(error);
        }
    });
    let stream = tokio_stream::wrappers::ReceiverStream::new(receiver);
    Ok((size, Box::pin(stream)))
}
