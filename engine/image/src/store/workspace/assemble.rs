//! Packs a built image for registries and archives: its manifests, their attestations, and the index that
//! lists them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use shoal_proto::error::Failure;

use super::built::Complete;
use crate::catalog::Catalog;
use crate::content::ContentPin;
use crate::digest::Digest;
use crate::oci::platform::Platform;
use crate::oci::{
    ATTESTATION, CONFIG, DOCKER_CONFIG, DOCKER_INDEX, DOCKER_MANIFEST, Descriptor, INDEX, LAYER,
    LAYER_GZIP, MANIFEST, NewIndex, NewManifest, REFERENCE_DIGEST, REFERENCE_TYPE,
};
use crate::reference::Reference;
use crate::store::inner::Inner;
use crate::store::packed::PackedBlob;
use crate::store::packed::compress::{LayerForm, pack_layers};

const STATEMENT: &str = "application/vnd.in-toto+json";
const PREDICATE_TYPE: &str = "in-toto.io/predicate-type";

/// Names and values that describe a document.
pub type Annotations = BTreeMap<String, String>;

/// Chooses how an image is packed.
#[derive(Debug, Clone, Default)]
pub struct Packing {
    pub layers: LayerForm,
    /// Whether the documents have Docker's older media types. These know neither zstd nor annotations, and
    /// attestations need the types of OCI.
    pub has_docker_types: bool,
    /// Annotations of the index.
    pub index: Annotations,
    /// Annotations of the entry for the whole image in the index of an archive.
    pub top: Annotations,
    /// Repositories in which the store also names the image by its digest.
    pub repositories: Vec<Reference>,
}

/// A signed-off statement about an image, such as its list of software.
#[derive(Debug, Clone)]
pub struct Attestation {
    /// Such as `https://spdx.dev/Document`.
    pub predicate_type: String,
    pub predicate: Box<RawValue>,
    /// Which layers the predicate also names.
    pub layers: Option<StepLayers>,
}

/// Layers of build steps that a predicate names in their packed form, which is known only when the image is packed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepLayers {
    /// JSON pointer to the object of the predicate that gets the field `layers`.
    pub place: &'static str,
    /// Number of the image's lowest layers that each step has, by the name of the step.
    pub counts: BTreeMap<String, usize>,
}

impl Attestation {
    /// Returns the statement with the packed layers of the image.
    fn complete(&self, layers: &[Descriptor]) -> Result<Self, serde_json::Error> {
        let mut complete = self.clone();
        let Some(wanted) = complete
            .layers
            .take()
            .filter(|wanted| !wanted.counts.is_empty())
        else {
            return Ok(complete);
        };
        let mut predicate: Value = serde_json::from_str(self.predicate.get())?;
        let counts = wanted.counts.into_iter();
        let named = counts.filter_map(|(step, count)| Some((step, [layers.get(..count)?])));
        let named: BTreeMap<_, _> = named.collect();
        if let Some(Value::Object(place)) = predicate.pointer_mut(wanted.place) {
            place.insert("layers".to_owned(), serde_json::to_value(named)?);
        }
        complete.predicate = RawValue::from_string(predicate.to_string())?;
        Ok(complete)
    }
}

/// A statement in the form of in-toto, about things with names and digests.
#[derive(Debug, Clone, Serialize)]
pub struct Statement<'a> {
    #[serde(rename = "_type")]
    kind: &'static str,
    #[serde(rename = "predicateType")]
    predicate_type: &'a str,
    subject: Vec<Value>,
    predicate: &'a RawValue,
}

impl<'a> Statement<'a> {
    pub fn new(
        attestation: &'a Attestation,
        subjects: impl IntoIterator<Item = (String, Digest)>,
    ) -> Self {
        let subjects = subjects.into_iter();
        Self {
            kind: "https://in-toto.io/Statement/v0.1",
            predicate_type: &attestation.predicate_type,
            subject: subjects
                .map(|(name, digest)| json!({ "name": name, "digest": { "sha256": digest.hex() } }))
                .collect(),
            predicate: &attestation.predicate,
        }
    }
}

/// A packed image that may not be in the catalog.
pub(crate) struct Assembled {
    /// Describes the last document.
    pub(crate) top: Descriptor,
    /// Manifests, and the index that lists them, if there is one, at the end.
    pub(crate) documents: Vec<(Descriptor, Vec<u8>)>,
    /// Configurations and layers, each once.
    pub(crate) blobs: Vec<PackedBlob>,
    /// Protect the content of all that.
    pub(crate) pins: Vec<ContentPin>,
}

/// Packs an image with a variant for each platform. `name` is for messages.
pub(crate) fn assemble(
    inner: &Arc<Inner>,
    catalog: &Catalog,
    name: &str,
    images: &[Complete],
    packing: &Packing,
) -> Result<Assembled, Failure> {
    let mut assembly = Assembly {
        inner,
        packing,
        documents: Vec::new(),
        blobs: Vec::new(),
        known: BTreeSet::new(),
        pins: Vec::new(),
    };
    let mut listed = Vec::new();
    let mut attestations = Vec::new();
    for image in images {
        let (manifest, layers) = assembly.image(catalog, name, image)?;
        if !image.attestations.is_empty() {
            attestations.push(assembly.attestations(image, &manifest, &layers)?);
        }
        listed.push(manifest);
    }
    listed.extend(attestations);

    let mut top = match &listed[..] {
        [manifest] => Descriptor {
            platform: None,
            ..manifest.clone()
        },
        _ => assembly.index(listed)?,
    };
    if !packing.top.is_empty() {
        let own = top.annotations.get_or_insert_default();
        own.extend(packing.top.clone());
    }
    Ok(Assembled {
        top,
        documents: assembly.documents,
        blobs: assembly.blobs,
        pins: assembly.pins,
    })
}

struct Assembly<'a> {
    inner: &'a Arc<Inner>,
    packing: &'a Packing,
    documents: Vec<(Descriptor, Vec<u8>)>,
    blobs: Vec<PackedBlob>,
    known: BTreeSet<Digest>,
    pins: Vec<ContentPin>,
}

impl Assembly<'_> {
    fn types(&self) -> Types {
        if self.packing.has_docker_types {
            DOCKER_TYPES
        } else {
            OCI_TYPES
        }
    }

    fn blob(&mut self, descriptor: &Descriptor, short: String) {
        if self.known.insert(descriptor.digest) {
            self.blobs.push(PackedBlob {
                descriptor: descriptor.clone(),
                short,
            });
        }
    }

    fn put(&mut self, media_type: &str, bytes: &[u8]) -> Result<Descriptor, Failure> {
        let pin = self.inner.content.put(bytes)?;
        let descriptor = Descriptor::new(media_type, pin.digest(), bytes.len() as u64);
        self.pins.push(pin);
        Ok(descriptor)
    }

    fn document(
        &mut self,
        media_type: &str,
        value: &impl Serialize,
    ) -> Result<Descriptor, Failure> {
        let bytes = serde_json::to_vec(value).map_err(|error| Failure::internal(&error))?;
        let descriptor = self.put(media_type, &bytes)?;
        // Two platforms can have the same image.
        if self.known.insert(descriptor.digest) {
            self.documents.push((descriptor.clone(), bytes));
        }
        Ok(descriptor)
    }

    /// Packs the image for one platform. Returns the entry for the index, and the packed layers.
    fn image(
        &mut self,
        catalog: &Catalog,
        name: &str,
        image: &Complete,
    ) -> Result<(Descriptor, Vec<Descriptor>), Failure> {
        let types = self.types();
        let unpacked = image.document.layers();
        let form = self.packing.layers;
        let (mut layers, pins) =
            pack_layers(self.inner, catalog, name, unpacked, form, &|_, _| {})?;
        self.pins.extend(pins);
        for (layer, unpacked) in layers.iter_mut().zip(unpacked) {
            (types.layer)(layer);
            self.blob(layer, unpacked.short());
        }
        let config = self.put(types.config, &image.config)?;
        self.blob(&config, String::new());
        let manifest = NewManifest {
            schema_version: 2,
            media_type: types.manifest,
            config,
            layers,
            annotations: image.annotations.clone(),
        };
        let descriptor = self.document(types.manifest, &manifest)?;
        let annotations = &image.descriptor_annotations;
        let descriptor = Descriptor {
            annotations: (!annotations.is_empty()).then(|| annotations.clone()),
            platform: Some(image.document.platform()),
            ..descriptor
        };
        Ok((descriptor, manifest.layers))
    }

    /// Packs the attestations of an image as BuildKit does: as layers of an image for no platform.
    fn attestations(
        &mut self,
        image: &Complete,
        manifest: &Descriptor,
        packed: &[Descriptor],
    ) -> Result<Descriptor, Failure> {
        let mut layers = Vec::new();
        for attestation in &image.attestations {
            let attestation = attestation.complete(packed);
            let attestation = attestation.map_err(|error| Failure::internal(&error))?;
            let names = image.subjects.iter();
            let subjects = names.map(|name| (name.clone(), manifest.digest));
            let statement = Statement::new(&attestation, subjects);
            let bytes =
                serde_json::to_vec(&statement).map_err(|error| Failure::internal(&error))?;
            let predicate_type = attestation.predicate_type;
            let layer = Descriptor {
                annotations: Some([(PREDICATE_TYPE.to_owned(), predicate_type)].into()),
                ..self.put(STATEMENT, &bytes)?
            };
            self.blob(&layer, layer.digest.short());
            layers.push(layer);
        }
        let digests: Vec<_> = layers.iter().map(|layer| layer.digest).collect();
        let config = json!({
            "architecture": "unknown",
            "os": "unknown",
            "config": {},
            "rootfs": { "type": "layers", "diff_ids": digests },
        });
        let config = self.put(CONFIG, config.to_string().as_bytes())?;
        self.blob(&config, String::new());
        let attested = NewManifest {
            schema_version: 2,
            media_type: MANIFEST,
            config,
            layers,
            annotations: Annotations::new(),
        };
        let descriptor = self.document(MANIFEST, &attested)?;
        let annotations = [
            (REFERENCE_TYPE.to_owned(), ATTESTATION.to_owned()),
            (REFERENCE_DIGEST.to_owned(), manifest.digest.to_string()),
        ];
        Ok(Descriptor {
            annotations: Some(annotations.into()),
            platform: Some(Platform {
                architecture: "unknown".to_owned(),
                os: "unknown".to_owned(),
                ..Platform::default()
            }),
            ..descriptor
        })
    }

    fn index(&mut self, manifests: Vec<Descriptor>) -> Result<Descriptor, Failure> {
        let media_type = self.types().index;
        let index = NewIndex {
            schema_version: 2,
            media_type,
            manifests,
            annotations: self.packing.index.clone(),
        };
        self.document(media_type, &index)
    }
}

/// Media types of the parts of an image.
#[derive(Clone, Copy)]
struct Types {
    index: &'static str,
    manifest: &'static str,
    config: &'static str,
    /// Changes the media type of a layer, which is OCI's.
    layer: fn(&mut Descriptor),
}

const OCI_TYPES: Types = Types {
    index: INDEX,
    manifest: MANIFEST,
    config: CONFIG,
    layer: |_| {},
};

const DOCKER_TYPES: Types = Types {
    index: DOCKER_INDEX,
    manifest: DOCKER_MANIFEST,
    config: DOCKER_CONFIG,
    layer: |layer| {
        let docker = match layer.media_type.as_str() {
            LAYER => "application/vnd.docker.image.rootfs.diff.tar",
            LAYER_GZIP => "application/vnd.docker.image.rootfs.diff.tar.gzip",
            _ => return,
        };
        docker.clone_into(&mut layer.media_type);
    },
};
