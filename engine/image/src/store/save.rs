//! Writes images to archives, for `docker save`. An archive is both a Docker archive, which every
//! version of `docker load` reads, and an OCI image layout.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::sync::Arc;

use serde::Serialize;
use shoal_proto::error::Failure;
use shoal_proto::time::Timestamp;

use super::inner::Inner;
use super::packed::{self, PackedImage, Scope};
use super::workspace::{AddedImage, BuiltImage, Packing, assemble};
use super::{variant, verify};
use crate::catalog::{Catalog, ImageEntry};
use crate::digest::Digest;
use crate::failure::{failed, invalid};
use crate::layer::LayerPin;
use crate::oci::platform::Platform;
use crate::oci::{
    ArchiveItem, DOCKER_INDEX, Descriptor, IMAGE_NAME, INDEX, NewIndex, NewManifest, Node,
    REF_NAME, SOURCE_INDEX,
};
use crate::reference::{AnyReference, Reference};
use crate::tar::write::{END, padding, plain_directory, plain_file};

/// Maximum size in bytes of packed layers that are read once more before the archive begins.
const MAX_CHECKED_BYTES: u64 = 128 << 20;

/// An image to save.
struct Chosen {
    image: Arc<ImageEntry>,
    /// Original manifest or index of the image. Names with different ones are saved separately.
    target: Option<Digest>,
    /// Tags and digest references to save.
    names: Vec<Reference>,
    form: Form,
}

impl Chosen {
    /// Returns the name for messages.
    fn name(&self) -> String {
        let name = self.names.first().map(Reference::familiar);
        name.unwrap_or_else(|| self.image.id().short())
    }
}

/// The form in which an archive contains an image.
enum Form {
    /// With the original manifest and packed layers, so that the image keeps its digest.
    Packed {
        content: PackedImage,
        /// Packed layers, starting with the lowest.
        layers: Vec<Digest>,
        /// Index that the image was pulled from, if the store does not have all its images.
        source: Option<(Digest, Vec<u8>)>,
    },
    /// With a new manifest and uncompressed layers. The value is the configuration as JSON.
    Plain(Vec<u8>),
}

/// The images to save. Their content cannot be deleted while this value exists.
pub(crate) struct Selection {
    images: Vec<Chosen>,
    /// Layers of images in the form [`Form::Plain`].
    pins: Vec<LayerPin>,
    /// Whether the images belong to the store, so that saving them is an event.
    are_stored: bool,
}

/// The result of a build in packed form: an image with a variant for each platform.
pub(crate) struct PackedBuild {
    /// The variant for this host, which programs get that know only one image for each name.
    image: ImageEntry,
    /// Packed layers of this variant.
    layers: Vec<Digest>,
    pub(crate) content: PackedImage,
    pub(crate) added: AddedImage,
}

/// Packs the result of a build. `name` is for messages.
pub(crate) fn pack_built(
    inner: &Arc<Inner>,
    images: Vec<BuiltImage>,
    name: Option<&Reference>,
    packing: &Packing,
) -> Result<PackedBuild, Failure> {
    let images = images.into_iter().map(BuiltImage::finish);
    let images = images.collect::<Result<Vec<_>, _>>()?;
    let host = Platform::host();
    let own = host
        .best(&images, |image| Some(image.document.platform()))
        .or(images.first())
        .ok_or_else(|| Failure::invalid("the build has no result"))?;
    let catalog = inner.catalog.load_full();
    let name = name.map_or_else(|| own.id.short(), Reference::familiar);
    let assembled = assemble(inner, &catalog, &name, &images, packing)?;
    let manifests = assembled.documents.iter();
    let mut layers = manifests.filter_map(|(_, bytes)| match Node::parse(bytes, "") {
        Ok(Node::Manifest { config, layers }) if config.digest == own.id => Some(layers),
        _ => None,
    });
    let layers = layers.next().unwrap_or_default();
    Ok(PackedBuild {
        image: ImageEntry::new(own.id, own.document.clone(), None, Timestamp::ZERO),
        layers: layers.iter().map(|layer| layer.digest).collect(),
        added: AddedImage {
            id: own.id,
            manifest: Some(assembled.top.clone()),
        },
        content: PackedImage::new(inner, own.id, assembled)?,
    })
}

impl Selection {
    /// Selects images by name or ID. With a platform, selects only the images for this platform.
    pub(crate) fn new(
        inner: &Inner,
        names: &[String],
        platform: Option<&Platform>,
    ) -> Result<Self, Failure> {
        let catalog = inner.catalog.load();
        let mut selection = Self {
            images: Vec::new(),
            pins: Vec::new(),
            are_stored: true,
        };

        if names.is_empty() {
            return Err(Failure::invalid(
                "cannot save images: name at least one image",
            ));
        }

        for name in names {
            for (image, tag) in find(&catalog, name)? {
                let called = tag
                    .as_ref()
                    .map_or_else(|| name.clone(), Reference::familiar);
                let target = catalog.target_of(&called, &image.id());
                let image = variant::select(inner, &catalog, &image, &called, platform)?;
                selection.choose(image, target, tag);
            }
        }

        let mut layers = BTreeSet::new();
        for chosen in &mut selection.images {
            // Later, the client would only see that the archive ends too early.
            super::stand_in::refuse(&chosen.image, &chosen.name())?;
            verify::ensure_readable(inner, &chosen.image.id(), &chosen.name())?;
            chosen.form = match original(inner, &catalog, chosen, platform.is_some())? {
                Some(packed) => packed,
                None => {
                    layers.extend(chosen.image.record.layers.iter().copied());
                    Form::Plain(inner.content.read(&chosen.image.id())?)
                }
            };
        }

        for layer in layers {
            let missing = || Failure::not_found(format!("layer {layer} does not exist"));
            selection
                .pins
                .push(inner.layers.pin(&layer).ok_or_else(missing)?);
        }

        Ok(selection)
    }

    /// Selects the result of a build, which the store does not have.
    pub(crate) fn built(built: PackedBuild, names: &[Reference]) -> Self {
        let chosen = Chosen {
            image: Arc::new(built.image),
            target: None,
            names: names.to_vec(),
            form: Form::Packed {
                content: built.content,
                layers: built.layers,
                source: None,
            },
        };
        Self {
            images: vec![chosen],
            pins: Vec::new(),
            are_stored: false,
        }
    }

    fn choose(&mut self, image: Arc<ImageEntry>, target: Option<Digest>, name: Option<Reference>) {
        let known = self
            .images
            .iter()
            .position(|chosen| chosen.image.id() == image.id() && chosen.target == target);
        let position = known.unwrap_or_else(|| {
            self.images.push(Chosen {
                image,
                target,
                names: Vec::new(),
                form: Form::Plain(Vec::new()),
            });
            self.images.len() - 1
        });

        let names = &mut self.images[position].names;
        // A new manifest would have another digest.
        let is_valid = |name: &Reference| name.is_tag() || name.digest() == target.as_ref();
        names.extend(name.filter(|name| is_valid(name) && !names.contains(name)));
    }

    pub(crate) fn write(&self, inner: &Inner, output: &mut dyn Write) -> Result<(), Failure> {
        let mut archive = Archive {
            output,
            written: BTreeSet::new(),
        };

        archive.directory("blobs/")?;
        archive.directory("blobs/sha256/")?;
        let mut sizes = BTreeMap::new();
        for pin in &self.pins {
            let record = pin.record();
            sizes.insert(record.digest, record.tar_bytes);
            archive.written.insert(record.digest);
            archive.put(&plain_file(&blob_path(&record.digest), record.tar_bytes, 0))?;
            inner
                .layers
                .write_tar(&record.digest, &mut archive.output)?;
            archive.put(padding(record.tar_bytes))?;
        }

        let mut items = Vec::new();
        let mut manifests = Vec::new();
        let mut repositories: BTreeMap<String, BTreeMap<String, String>> = BTreeMap::new();
        for chosen in &self.images {
            let Chosen {
                image, names, form, ..
            } = chosen;
            let manifest = match form {
                Form::Packed {
                    content, source, ..
                } => archive.packed(inner, image, content, source.as_ref())?,
                Form::Plain(config) => archive.plain(image, config, &sizes)?,
            };
            manifests.extend(named(&manifest, names));
            items.push(self.item(chosen));
            if let Some(top) = image.record.layers.last() {
                for name in names.iter().filter(|name| name.is_tag()) {
                    let tags = repositories.entry(name.familiar_name()).or_default();
                    tags.insert(name.tag().unwrap_or("latest").to_owned(), top.hex());
                }
            }
            if self.are_stored {
                inner.event("save", Some(image), &image.id().to_string());
            }
        }

        archive.json(
            "index.json",
            &NewIndex {
                schema_version: 2,
                media_type: INDEX,
                manifests,
                annotations: BTreeMap::new(),
            },
        )?;

        archive.json("manifest.json", &items)?;
        archive.file("oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#, 0)?;
        if !repositories.is_empty() {
            archive.json("repositories", &repositories)?;
        }

        archive.put(&END)?;
        archive
            .output
            .flush()
            .map_err(|error| failed("cannot write the archive", &error))
    }

    fn item(&self, chosen: &Chosen) -> ArchiveItem {
        let Chosen {
            image, names, form, ..
        } = chosen;
        let tags: Vec<_> = names.iter().filter(|name| name.is_tag()).collect();
        let parent = image
            .parent
            .filter(|parent| self.images.iter().any(|other| other.image.id() == *parent));
        let layers = match form {
            Form::Packed { layers, .. } => layers,
            Form::Plain(_) => &image.record.layers,
        };
        ArchiveItem {
            config: blob_path(&image.id()),
            repo_tags: (!tags.is_empty())
                .then(|| tags.iter().map(|name| name.familiar()).collect()),
            layers: Some(layers.iter().map(blob_path).collect()),
            parent,
        }
    }
}

/// An image and the tag to save with it.
type TaggedImage = (Arc<ImageEntry>, Option<Reference>);

/// Finds images by name or ID, each with the tag to save. As in dockerd, a repository name selects
/// all its tags, and an ID selects the image without its names.
pub(crate) fn find(catalog: &Catalog, name: &str) -> Result<Vec<TaggedImage>, Failure> {
    let missing = || Failure::not_found(format!("No such image: {name}"));
    let reference = match AnyReference::parse(name).map_err(invalid)? {
        AnyReference::Id(_) => return Ok(vec![(Arc::clone(catalog.find(name)?), None)]),
        AnyReference::Named(reference) => reference,
    };
    if !reference.is_name_only() {
        let image = catalog.get(&reference).or(catalog.by_prefix(name)?);
        let image = Arc::clone(image.ok_or_else(missing)?);
        return Ok(vec![(image, Some(reference.for_lookup()))]);
    }

    let all = reference.name();
    let tags = catalog
        .references
        .iter()
        .filter(|(other, _)| other.name() == all);
    let tagged: Vec<_> = tags
        .filter_map(|(tag, id)| Some((Arc::clone(catalog.images.get(id)?), Some(tag.clone()))))
        .collect();
    if tagged.is_empty() {
        let image = catalog.by_prefix(name)?.ok_or_else(missing)?;
        return Ok(vec![(Arc::clone(image), None)]);
    }
    Ok(tagged)
}

/// Returns the image with its original manifest, if the store has it and all its content. The archive also gets the
/// images for other platforms, unless `alone` is true or its tags stand for one platform.
fn original(
    inner: &Inner,
    catalog: &Catalog,
    chosen: &Chosen,
    alone: bool,
) -> Result<Option<Form>, Failure> {
    let id = chosen.image.id();
    let Some(target) = chosen.target else {
        return Ok(None);
    };
    let mut tags = chosen.names.iter().filter(|name| name.is_tag()).peekable();
    let alone = alone || tags.peek().is_some() && tags.all(|tag| catalog.is_platform_tag(tag));
    check_packed(inner, catalog, &target);
    let here = packed::complete_images(inner, catalog, Scope::Stored, &target);
    let own = here.iter().find(|(_, config, _)| config.digest == id);
    let Some((manifest, _, layers)) = own else {
        return Ok(None);
    };

    let is_whole = !alone && packed::is_whole(inner, catalog, Scope::Stored, &target);
    let top = if is_whole { target } else { *manifest };
    let others = here.iter().map(|(digest, ..)| *digest);
    let mut documents: Vec<_> = others.filter(|other| !alone && *other != top).collect();
    documents.push(top);
    let source = if top == target {
        None
    } else {
        Some((target, inner.content.read(&target)?))
    };
    Ok(Some(Form::Packed {
        content: packed::collect(inner, catalog, &id, &documents)?,
        layers: layers.iter().map(|layer| layer.digest).collect(),
        source,
    }))
}

/// Deletes damaged packed layers, so that the archive gets the unpacked ones instead. Reads the layers only if
/// that takes no noticeable time.
fn check_packed(inner: &Inner, catalog: &Catalog, target: &Digest) {
    let images = catalog.manifests.images(target).into_iter();
    let layers = images.flat_map(|(_, _, layers)| layers);
    let layers: BTreeMap<_, _> = layers
        .filter_map(|layer| Some((layer.digest, inner.content.size(&layer.digest)?)))
        .collect();
    let is_small = layers.values().sum::<u64>() <= MAX_CHECKED_BYTES;
    for layer in layers.keys() {
        if is_small {
            inner.content.check(layer);
        } else {
            inner.content.check_size(layer);
        }
    }
}

fn blob_path(digest: &Digest) -> String {
    format!("blobs/sha256/{}", digest.hex())
}

/// Returns one index entry for each name of an image, or a single entry if the image has no names.
fn named(manifest: &Descriptor, names: &[Reference]) -> Vec<Descriptor> {
    if names.is_empty() {
        return vec![manifest.clone()];
    }

    let annotated = |name: &Reference| {
        let mut annotations = manifest.annotations.clone().unwrap_or_default();
        annotations.insert(IMAGE_NAME.to_owned(), name.to_string());
        if let Some(tag) = name.tag() {
            annotations.insert(REF_NAME.to_owned(), tag.to_owned());
        }
        Descriptor {
            annotations: Some(annotations),
            ..manifest.clone()
        }
    };

    names.iter().map(annotated).collect()
}

/// Returns the time of creation in seconds since 1970.
fn created(image: &ImageEntry) -> i64 {
    image.record.created.0.div_euclid(1_000_000_000).max(0)
}

struct Archive<'a> {
    output: &'a mut dyn Write,
    written: BTreeSet<Digest>,
}

impl Archive<'_> {
    fn put(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.output
            .write_all(bytes)
            .map_err(|error| failed("cannot write the archive", &error))
    }

    fn directory(&mut self, path: &str) -> Result<(), Failure> {
        self.put(&plain_directory(path, 0))
    }

    fn file(&mut self, path: &str, content: &[u8], modified: i64) -> Result<(), Failure> {
        self.put(&plain_file(path, content.len() as u64, modified))?;
        self.put(content)?;
        self.put(padding(content.len() as u64))
    }

    fn json(&mut self, path: &str, value: &impl Serialize) -> Result<(), Failure> {
        let bytes = serde_json::to_vec(value)
            .map_err(|error| failed("cannot write the archive", &io::Error::other(error)))?;
        self.file(path, &bytes, 0)
    }

    /// Writes an image with its original manifest. Returns the descriptor of the manifest or index.
    fn packed(
        &mut self,
        inner: &Inner,
        image: &ImageEntry,
        content: &PackedImage,
        source: Option<&(Digest, Vec<u8>)>,
    ) -> Result<Descriptor, Failure> {
        for blob in &content.blobs {
            let digest = blob.descriptor.digest;
            if self.written.insert(digest) {
                let size = packed::size(inner, &digest)?;
                self.put(&plain_file(&blob_path(&digest), size, 0))?;
                packed::write(inner, &digest, &mut self.output)?;
                self.put(padding(size))?;
            }
        }

        let created = created(image);
        let manifests = content.manifests.iter();
        let manifests = manifests.map(|(descriptor, bytes)| (descriptor.digest, bytes));
        for (digest, bytes) in manifests.chain(source.map(|(digest, bytes)| (*digest, bytes))) {
            if self.written.insert(digest) {
                self.file(&blob_path(&digest), bytes, created)?;
            }
        }

        let Some((top, _)) = content.manifests.last() else {
            return Err(Failure::not_found("the image has no manifest"));
        };
        let annotation = |(digest, _): &(Digest, _)| (SOURCE_INDEX.to_owned(), digest.to_string());
        let is_index = [INDEX, DOCKER_INDEX].contains(&top.media_type.as_str());
        let own = top.annotations.clone();
        Ok(Descriptor {
            annotations: source.map(|source| [annotation(source)].into()).or(own),
            platform: (!is_index).then(|| image.document.platform()),
            ..top.clone()
        })
    }

    /// Writes the configuration and a new manifest of an image. Returns the descriptor of the
    /// manifest.
    fn plain(
        &mut self,
        image: &ImageEntry,
        config: &[u8],
        sizes: &BTreeMap<Digest, u64>,
    ) -> Result<Descriptor, Failure> {
        let created = created(image);
        let layers = image.record.layers.iter();
        let layers = layers.map(|layer| (*layer, sizes.get(layer).copied().unwrap_or(0)));
        let manifest = NewManifest::uncompressed(image.id(), config.len() as u64, layers);

        let encoded = manifest.encode();
        let (descriptor, manifest) = encoded.map_err(|error| Failure::internal(&error))?;
        for (digest, bytes) in [(image.id(), config), (descriptor.digest, &manifest)] {
            if self.written.insert(digest) {
                self.file(&blob_path(&digest), bytes, created)?;
            }
        }

        let platform = Platform {
            architecture: image.record.architecture.clone(),
            os: image.record.os.clone(),
            ..Platform::default()
        };

        let platform = (!platform.architecture.is_empty()).then_some(platform);
        Ok(Descriptor {
            platform,
            ..descriptor
        })
    }
}
