//! Determines which images an archive contains. This happens after all entries of the archive have
//! been read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_model::go_json;
use shoal_proto::error::Failure;

use super::{Archive, Item, MAX_TOTAL_DOCUMENT_BYTES, clean};
use crate::content::{ContentPin, ContentStore};
use crate::digest::Digest;
use crate::failure::invalid;
use crate::layer::LayerStore;
use crate::oci::document::Document;
use crate::oci::platform::Platform;
use crate::oci::{ArchiveItem, Descriptor, IMAGE_NAME, Node, REF_NAME, SOURCE_INDEX, is_image};
use crate::reference::Reference;
use crate::store::inner::NewImage;

/// Maximum nesting depth of indexes.
const DEEPEST: usize = 4;

impl Archive {
    /// Returns the images of the archive. As in dockerd, `manifest.json` takes precedence over the
    /// index of an OCI layout, unless the client wants one platform: only the index lists the images
    /// for all platforms.
    pub(super) fn plan(
        &self,
        layers: &Arc<LayerStore>,
        content: &Arc<ContentStore>,
    ) -> Result<Vec<NewImage>, Failure> {
        let mut planned = match (self.item(b"manifest.json"), self.item(b"index.json")) {
            (_, Some(Item::Document(index))) if self.platform.is_some() => {
                self.layout(index, layers)
            }
            (Some(Item::Document(manifest)), _) => self.docker(manifest, layers),
            (_, Some(Item::Document(index))) => self.layout(index, layers),
            _ => Err(Failure::invalid(
                "invalid archive: does not contain a manifest.json",
            )),
        }?;
        if let Some(platform) = &self.platform {
            planned.retain(|image| platform.fits(&image.document.platform()));
            if planned.is_empty() {
                return Err(no_image(platform));
            }
        }
        if planned.is_empty() {
            return Err(Failure::invalid("invalid archive: it contains no images"));
        }
        if let Some(Item::Document(index)) = self.item(b"index.json")
            && let Ok(Node::Index(descriptors)) = Node::parse(index, "")
        {
            // An image with several names has one descriptor for each name.
            let named = descriptors
                .iter()
                .filter_map(|one| Some((name(one)?, one.digest)));
            let named = Named::from_iter(named);
            planned = split_by_manifest(planned, &named, layers);
            let mut seen = BTreeSet::new();
            let is_new = |descriptor: &&Descriptor| seen.insert(descriptor.digest);
            for descriptor in descriptors.iter().filter(is_new) {
                self.keep_manifest(descriptor, &named, &mut planned, layers, content)?;
            }
            Self::add_digests(&descriptors, &mut planned);
        }
        check_count(planned.len(), layers)?;
        Ok(planned)
    }

    /// Adds the names with a digest, which only the index of an OCI layout can contain.
    fn add_digests(descriptors: &[Descriptor], images: &mut [NewImage]) {
        for descriptor in descriptors {
            let name = descriptor.annotation(IMAGE_NAME);
            let name = name.and_then(|name| Reference::parse(name).ok());
            let Some(name) = name.filter(Reference::is_digest) else {
                continue;
            };
            let mut images = images.iter_mut();
            if let Some(image) = images.find(|image| image.target.as_ref() == name.digest()) {
                image.names.push(name);
            }
        }
    }

    /// Returns whether the client wants the manifest that an index lists.
    fn wants(&self, descriptor: &Descriptor) -> bool {
        match (&self.platform, &descriptor.platform) {
            (Some(wanted), Some(platform)) => wanted.fits(platform),
            _ => true,
        }
    }

    /// Stores the original manifest of an image, so that the image keeps its digest. Manifests with
    /// uncompressed layers are kept only in an index of several platforms, because a push then sends the
    /// layers uncompressed.
    ///
    /// Adds the other images of the same index to `images`, without names, as pulls for several
    /// platforms do.
    fn keep_manifest(
        &self,
        descriptor: &Descriptor,
        named: &Named,
        images: &mut Vec<NewImage>,
        layers: &Arc<LayerStore>,
        content: &Arc<ContentStore>,
    ) -> Result<(), Failure> {
        let source = self.source(descriptor);
        let top = source.as_ref().unwrap_or(descriptor);
        let mut retained = ManifestContent::default();
        if top.is_attestation() || !self.wants(top) || !self.keep(top, content, 0, &mut retained)? {
            return Ok(());
        }
        let pins = || {
            let pins = retained.pins.iter();
            pins.filter_map(|pin| content.pin(&pin.digest())).collect()
        };
        let mut others = retained.images.clone();
        for image in images.iter_mut() {
            let id = Digest::of(&image.config);
            others.remove(&id);
            // Several indexes can list the same image, so its name decides.
            let meant = image.names.iter().find_map(|name| named.get(name));
            let is_meant = meant.is_none_or(|meant| *meant == descriptor.digest);
            if is_meant && retained.images.contains_key(&id) && image.target.is_none() {
                image.target = Some(top.digest);
                image.packed = pins();
            }
        }
        others.retain(|_, _| self.platform.is_none());
        for (config, packed) in others {
            let config = self.document(blob_of(&config).as_bytes())?;
            let paths: Vec<_> = packed.iter().map(blob_path).collect();
            let paths: Vec<_> = paths.iter().map(String::as_bytes).collect();
            images.push(NewImage {
                target: Some(top.digest),
                packed: pins(),
                ..self.image(config, &paths, layers)?
            });
        }
        Ok(())
    }

    /// Returns the index that a manifest was pulled from. `docker save` of Shoal writes this index
    /// into the archive without listing it.
    fn source(&self, manifest: &Descriptor) -> Option<Descriptor> {
        let source = manifest.annotation(SOURCE_INDEX)?.parse().ok()?;
        let bytes = self.document(blob_of(&source).as_bytes()).ok()?;
        let Ok(Node::Index(children)) = Node::parse(bytes, "") else {
            return None;
        };
        let mut listed = children.iter().map(|child| child.digest);
        listed
            .any(|digest| digest == manifest.digest)
            .then(|| Descriptor::new("", source, bytes.len() as u64))
    }

    /// Stores a manifest, or an index and its manifests for the wanted platform. Returns whether the
    /// archive has all content of at least one manifest.
    fn keep(
        &self,
        descriptor: &Descriptor,
        content: &Arc<ContentStore>,
        depth: usize,
        retained: &mut ManifestContent,
    ) -> Result<bool, Failure> {
        // An index can list the same manifest many times.
        if let Some(known) = retained.seen.get(&descriptor.digest) {
            return Ok(*known);
        }
        retained.seen.insert(descriptor.digest, false);
        let Ok(bytes) = self.blob(descriptor) else {
            return Ok(false);
        };
        // Many indexes can list the same large one.
        let parsed = self.parsed.get() + bytes.len() as u64;
        self.parsed.set(parsed);
        if parsed > 4 * MAX_TOTAL_DOCUMENT_BYTES {
            return Err(Failure::invalid(
                "the indexes of the archive list each other too often",
            ));
        }
        match Node::parse(bytes, &descriptor.media_type) {
            Ok(Node::Manifest { config, layers }) => {
                let Some(pins) =
                    self.packed_layers(&config, &layers, content, retained.has_platforms)
                else {
                    return Ok(false);
                };
                retained.pins.extend(pins);
                retained.images.insert(config.digest, layers);
            }
            Ok(Node::Index(children)) if depth < DEEPEST => {
                let images = children.iter().filter(|child| !child.is_attestation());
                retained.has_platforms |= self.platform.is_none() && images.count() > 1;
                let mut any = false;
                for child in children.iter().filter(|child| self.wants(child)) {
                    any |= self.keep(child, content, depth + 1, retained)?;
                }
                if !any {
                    return Ok(false);
                }
            }
            _ => return Ok(false),
        }
        retained.pins.push(content.put(bytes)?);
        retained.seen.insert(descriptor.digest, true);
        Ok(true)
    }

    /// Returns the packed layers of a manifest. Returns `None` if one of them is missing or does not
    /// contain what the configuration says. Uncompressed layers count as missing without `takes_plain`.
    fn packed_layers(
        &self,
        config: &Descriptor,
        layers: &[Descriptor],
        content: &Arc<ContentStore>,
        takes_plain: bool,
    ) -> Option<Vec<ContentPin>> {
        let document = Document::parse(self.blob(config).ok()?).ok()?;
        if document.layers().len() != layers.len() {
            return None;
        }
        let mut pins = Vec::new();
        for (layer, unpacked) in layers.iter().zip(document.layers()) {
            match self.item(blob_path(layer).as_bytes()) {
                Some(Item::Layer(pin, _)) if pin.record().digest != *unpacked => return None,
                Some(Item::Layer(_, Some(_))) => pins.push(content.pin(&layer.digest)?),
                // The image keeps such a layer.
                Some(Item::Layer(_, None)) if takes_plain && layer.digest == *unpacked => {}
                _ => return None,
            }
        }
        Some(pins)
    }

    fn docker(&self, manifest: &[u8], layers: &Arc<LayerStore>) -> Result<Vec<NewImage>, Failure> {
        let items: Vec<ArchiveItem> = go_json::from_slice(manifest).map_err(invalid)?;
        check_count(items.len(), layers)?;
        let mut planned = Vec::new();
        for item in items {
            let config = self.document(item.config.as_bytes())?;
            let paths = item.layers.unwrap_or_default();
            let paths: Vec<_> = paths.iter().map(String::as_bytes).collect();
            let mut names = Vec::new();
            for tag in item.repo_tags.unwrap_or_default() {
                let name = Reference::parse(&tag).map_err(invalid)?;
                if name.tag().is_none() {
                    return Err(Failure::invalid(format!("invalid tag {tag:?}")));
                }
                names.push(name);
            }
            planned.push(NewImage {
                parent: item.parent,
                names,
                ..self.image(config, &paths, layers)?
            });
        }

        Ok(planned)
    }

    /// Creates an image from its configuration and the paths of its layers. Fails if the layers do
    /// not match the configuration.
    fn image(
        &self,
        config: &[u8],
        paths: &[&[u8]],
        layers: &Arc<LayerStore>,
    ) -> Result<NewImage, Failure> {
        let document = Document::parse(config).map_err(invalid)?;
        let expected = document.layers();
        if expected.len() != paths.len() {
            return Err(Failure::invalid(format!(
                "invalid manifest, layers length mismatch: expected {}, got {}",
                expected.len(),
                paths.len()
            )));
        }

        if expected.len() > layers.limits().layers {
            return Err(Failure::invalid("max depth exceeded"));
        }

        let mut pins = Vec::new();
        for (position, (expected, path)) in expected.iter().zip(paths).enumerate() {
            let pin = match self.item(&clean(path).map_err(invalid)?.join(&b'/')) {
                Some(Item::Layer(pin, _)) => {
                    let actual = pin.record().digest;
                    if actual != *expected {
                        return Err(Failure::invalid(format!(
                            "invalid diffID for layer {position}: \
                             expected \"{expected}\", got \"{actual}\""
                        )));
                    }
                    layers.pin(expected)
                }
                Some(Item::Unusable(why)) => {
                    return Err(Failure::invalid(format!(
                        "layer {}: {why}",
                        String::from_utf8_lossy(path)
                    )));
                }
                Some(Item::Document(_)) => None,
                // An archive may omit layers that the store already has.
                _ => layers.pin_intact(expected),
            };
            pins.push(pin.ok_or_else(|| missing(path))?);
        }

        Ok(NewImage::new(config.to_vec(), document, pins))
    }

    fn document(&self, path: &[u8]) -> Result<&[u8], Failure> {
        match self.item(&clean(path).map_err(invalid)?.join(&b'/')) {
            Some(Item::Document(bytes)) => Ok(bytes),
            _ => Err(missing(path)),
        }
    }

    fn layout(&self, index: &[u8], layers: &Arc<LayerStore>) -> Result<Vec<NewImage>, Failure> {
        let Node::Index(descriptors) = Node::parse(index, "").map_err(invalid)? else {
            return Err(Failure::invalid(
                "invalid archive: its index.json is not an index",
            ));
        };

        check_count(descriptors.len(), layers)?;
        // An image with several names has one descriptor for each name, so group the descriptors by
        // their manifest.
        let mut by_manifest: BTreeMap<Digest, (Descriptor, Vec<Reference>)> = BTreeMap::new();
        let mut order = Vec::new();
        for descriptor in descriptors
            .into_iter()
            .filter(|descriptor| !descriptor.is_attestation())
        {
            let name = name(&descriptor);
            let key = descriptor.digest;
            let entry = by_manifest.entry(key).or_insert_with(|| {
                order.push(key);
                (descriptor, Vec::new())
            });
            entry.1.extend(name.filter(|name| !entry.1.contains(name)));
        }

        let mut planned: Vec<NewImage> = Vec::new();
        for digest in order {
            let Some((descriptor, names)) = by_manifest.remove(&digest) else {
                continue;
            };
            // The index may list the image for the wanted platform.
            let source = self.source(&descriptor).filter(|_| self.platform.is_some());
            let descriptor = source.unwrap_or(descriptor);
            let Some((config, layer_descriptors)) = self.manifest(&descriptor, 0)? else {
                continue;
            };
            let config = self.blob(&config)?;
            let paths: Vec<_> = layer_descriptors.iter().map(blob_path).collect();
            let paths: Vec<_> = paths.iter().map(String::as_bytes).collect();
            planned.push(NewImage {
                names,
                ..self.image(config, &paths, layers)?
            });
        }

        Ok(planned)
    }

    /// Returns the configuration and the layers of the image for the wanted platform, or else for
    /// this host's. Returns `None` if the descriptor does not refer to such an image.
    fn manifest(
        &self,
        descriptor: &Descriptor,
        depth: usize,
    ) -> Result<Option<(Descriptor, Vec<Descriptor>)>, Failure> {
        if depth > DEEPEST {
            return Err(Failure::invalid(format!(
                "invalid archive: indexes are nested more than {DEEPEST} levels deep"
            )));
        }

        match Node::parse(self.blob(descriptor)?, &descriptor.media_type).map_err(invalid)? {
            Node::Manifest { config, layers } => {
                Ok(is_image(&config, &layers).then_some((config, layers)))
            }
            Node::Index(descriptors) => {
                let here = |descriptor: &&Descriptor| {
                    !descriptor.is_attestation()
                        && self.wants(descriptor)
                        && self.blob(descriptor).is_ok()
                };
                let host = Platform::host();
                let wanted = self.platform.as_ref().unwrap_or(&host);
                let candidates: Vec<_> = descriptors.iter().filter(here).collect();
                let ours = wanted.best(&candidates, |descriptor| descriptor.platform.clone());
                match (ours, candidates.as_slice()) {
                    (Some(one), _) | (None, [one]) => self.manifest(one, depth + 1),
                    _ if self.platform.is_some() => Ok(None),
                    _ => Err(no_image(wanted)),
                }
            }
        }
    }

    fn blob(&self, descriptor: &Descriptor) -> Result<&[u8], Failure> {
        let bytes = self.document(blob_path(descriptor).as_bytes())?;
        if descriptor.size != bytes.len() as u64 {
            return Err(Failure::invalid(format!(
                "blob {} has {} bytes, but its descriptor announces {}",
                descriptor.digest,
                bytes.len(),
                descriptor.size
            )));
        }
        Ok(bytes)
    }
}

/// The manifest or index that the archive gives each name.
type Named = BTreeMap<Reference, Digest>;

/// Repeats each image whose names mean different manifests, with the names of one manifest each.
fn split_by_manifest(
    images: Vec<NewImage>,
    named: &Named,
    layers: &Arc<LayerStore>,
) -> Vec<NewImage> {
    let mut split = Vec::new();
    for mut image in images {
        let first = image.names.first().and_then(|name| named.get(name));
        let mut others: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for name in image.names.extract_if(.., |name| named.get(name) != first) {
            others.entry(named.get(&name)).or_default().push(name);
        }
        let copies = Vec::from_iter(others.into_values().map(|names| {
            NewImage {
                config: image.config.clone(),
                document: image.document.clone(),
                pins: image
                    .pins
                    .iter()
                    .filter_map(|pin| layers.pin(&pin.record().digest))
                    .collect(),
                names,
                packed: Vec::new(),
                ..image
            }
        }));
        split.push(image);
        split.extend(copies);
    }
    split
}

/// Content that an original manifest needs.
#[derive(Default)]
struct ManifestContent {
    /// Whether an index lists several platforms, which would be lost without their manifests.
    has_platforms: bool,
    /// Documents that have been looked at, and whether they were stored.
    seen: BTreeMap<Digest, bool>,
    /// Packed layers of each image by the digest of its configuration.
    images: BTreeMap<Digest, Vec<Descriptor>>,
    pins: Vec<ContentPin>,
}

fn no_image(platform: &Platform) -> Failure {
    Failure::invalid(format!("the archive contains no image for {platform}"))
}

fn missing(path: &[u8]) -> Failure {
    Failure::invalid(format!(
        "invalid archive: {} is missing",
        String::from_utf8_lossy(path)
    ))
}

fn check_count(count: usize, layers: &LayerStore) -> Result<(), Failure> {
    if count > layers.limits().images {
        return Err(Failure::invalid(format!(
            "the archive contains more than {} images",
            layers.limits().images
        )));
    }
    Ok(())
}

fn blob_path(descriptor: &Descriptor) -> String {
    blob_of(&descriptor.digest)
}

fn blob_of(digest: &Digest) -> String {
    format!("blobs/sha256/{}", digest.hex())
}

/// Returns the full name of an image. An annotation with only a tag is ignored, because it does not
/// name a repository.
fn name(descriptor: &Descriptor) -> Option<Reference> {
    let annotations = descriptor.annotations.as_ref()?;
    let whole = annotations.get(IMAGE_NAME);
    let text = whole.or_else(|| {
        annotations
            .get(REF_NAME)
            .filter(|text| text.contains(['/', ':']))
    })?;
    let name = Reference::parse(text).ok()?.or_latest();
    name.digest().is_none().then_some(name)
}
