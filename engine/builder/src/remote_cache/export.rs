//! Writes the results of a build to caches outside of this node.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use base64::Engine;
use futures::{FutureExt, StreamExt, TryStreamExt};
use serde::Serialize;
use shoal_image::content::ContentPin;
use shoal_image::layer::LayerPin;
use shoal_image::oci::{DOCKER_INDEX, Descriptor, INDEX, MANIFEST};
use shoal_image::{Digest, ImageStore, LayerForm};
use shoal_proto::error::Failure;
use shoal_registry::ArtifactUpload;

use super::assemble::client_store;
use super::format::{
    CONFIG, CREATED, CachedLayer, CachedStep, Chains, Config, EMPTY_LAYER, INLINE, UNPACKED,
    records,
};
use super::import::Hit;
use super::options::{CacheExport, CacheTarget, RegistryRef};
use crate::cache::StepResult;
use crate::export::BuildResult;
use crate::export::Steps;
use crate::operation::source::image::credentials;
use crate::session::ClientStore;
use crate::tree::blocking;
use crate::{BuildError, Job, Services, Tree};

/// Contents that are sent at the same time.
const SEND_AT_ONCE: usize = 4;

/// Maximum number of keys of a changed step that passes from one cache to the next.
const MAX_KEYS: usize = 8;

/// Name under which clients get the descriptor of a cache in a folder. They add it to the folder's index.
const RESPONSE: &str = "cache.manifest";

/// A result to write.
#[derive(Debug)]
struct ExportedStep {
    step: CachedStep,
    /// Keeps the layers on this node.
    _tree: Option<Tree>,
    /// The cache that has the layers if this node does not.
    origin: Option<Hit>,
}

/// Returns what a build knows of its steps.
fn collect(services: &Arc<Services>, job: &Arc<Job>) -> Vec<ExportedStep> {
    let known = services.solver.known(services, job).into_iter();
    let exported = known.map(|step| {
        let mut exported = ExportedStep {
            step: CachedStep {
                definition: step.definition,
                keys: Vec::new(),
                inputs: step.inputs,
                layers: Vec::new(),
            },
            _tree: None,
            origin: None,
        };
        match (step.found, step.hit) {
            (Some(found), _) => exported.set_result(services, &found),
            (None, Some(hit)) => exported.set_hit(hit),
            (None, None) => {}
        }
        exported
    });
    exported.collect()
}

impl ExportedStep {
    /// Adds a result on this node. Leaves out steps with several outputs, which are rare and have no place in this
    /// format.
    fn set_result(&mut self, services: &Services, found: &StepResult) {
        let ([tree @ Tree::Layers(pins)], Some(id)) = (&found.outputs[..], &found.id) else {
            return;
        };
        let layers = pins.iter().map(|pin| {
            let record = pin.record();
            CachedLayer {
                digest: record.digest,
                created: record.created,
            }
        });
        self.step.layers = layers.collect();
        self.set_keys(services.cache.exported_keys(id));
        self._tree = Some(tree.clone());
    }

    /// Adds a result whose files no step has needed, so that they are still elsewhere.
    fn set_hit(&mut self, hit: Hit) {
        if hit.list.is_lost() {
            return;
        }
        self.step.layers.clone_from(&hit.step.layers);
        let keys = hit.keys_of(&self.step.definition).unwrap_or_else(|| {
            let older = hit.step.keys.iter().take(MAX_KEYS - 1);
            older.chain([&hit.step.definition]).copied().collect()
        });
        self.set_keys(keys);
        self.origin = Some(hit);
    }

    fn set_keys(&mut self, mut keys: Vec<Digest>) {
        keys.retain(|key| *key != self.step.definition);
        // An unchanged build must write the same list.
        keys.sort();
        keys.dedup();
        self.step.keys = keys;
    }
}

/// Returns the layers with files of each result of the build.
fn result_layers(trees: &[Tree]) -> Vec<Vec<Digest>> {
    let trees = trees.iter().filter_map(Tree::layers);
    let filled = trees.map(|mut layers| {
        layers.retain(|layer| *layer != *EMPTY_LAYER);
        layers
    });
    filled.collect()
}

/// Returns whether a result of the build has all layers of a step, in the same order.
fn contains(layers: &[Digest], step: &CachedStep) -> bool {
    let mut own = layers.iter();
    step.filled().all(|layer| own.next() == Some(&layer.digest))
}

/// Adds a list of the results in each image to its configuration, if the client wants it.
pub(crate) fn inline(
    services: &Arc<Services>,
    job: &Arc<Job>,
    caches: &[CacheExport],
    mut result: BuildResult,
) -> BuildResult {
    let is_inline = |cache: &CacheExport| cache.target == CacheTarget::Inline;
    if !caches.iter().any(is_inline) {
        return result;
    }
    let exported = collect(services, job);
    let steps: Vec<_> = exported.into_iter().map(|exported| exported.step).collect();
    for target in &mut result.targets {
        // A folder of the client, or nothing, comes from no step.
        let layers = result_layers(std::slice::from_ref(&target.tree));
        let layers = layers.into_iter().next().unwrap_or_default();
        let records = records(&steps, |step| {
            contains(&layers, step).then(|| step.filled().count().checked_sub(1))?
        });
        if let Ok(records) = serde_json::to_vec(&records) {
            let records = base64::engine::general_purpose::STANDARD.encode(records);
            let fields = &mut target.config_fields;
            fields.insert(INLINE.to_owned(), records.into());
        }
    }
    result
}

/// Writes the results of a build to a cache. `trees` are the files for each platform. Returns what the client gets
/// as `ExporterResponse`.
///
/// # Errors
/// Fails if the cache cannot be written, unless the client ignores this.
pub(crate) async fn export(
    services: &Arc<Services>,
    job: &Arc<Job>,
    request: &CacheExport,
    trees: &[Tree],
) -> Result<BTreeMap<String, String>, BuildError> {
    let title = match &request.target {
        // The exporter of the image has written it.
        CacheTarget::Inline => return Ok(BTreeMap::new()),
        CacheTarget::Registry(registry_ref) => {
            format!("exporting cache to registry {}", registry_ref.name)
        }
        CacheTarget::Client(folder) => format!("exporting cache to client directory {folder}"),
    };
    let steps = Steps::begin(&job.progress, 0, &title);
    let written = write(services, job, request, trees, &steps).await;
    steps.end(&written);
    match written {
        Err(error) if request.ignores_errors && !error.is_cancelled => {
            tracing::info!(%error, "{title}: the build goes on without it");
            Ok(BTreeMap::new())
        }
        written => written,
    }
}

async fn write(
    services: &Arc<Services>,
    job: &Arc<Job>,
    request: &CacheExport,
    trees: &[Tree],
    steps: &Steps,
) -> Result<BTreeMap<String, String>, BuildError> {
    let part = steps.part("preparing build cache for export");
    let exported = collect(services, job);
    let layers = result_layers(trees);
    let is_wanted = |exported: &&ExportedStep| {
        let mut layers = layers.iter();
        request.has_all_steps || layers.any(|layers| contains(layers, &exported.step))
    };
    let sink = Sink::open(services, job, &request.target).await?;
    let packer = Packer {
        images: &services.images,
        sink: &sink,
        form: request.layers,
    };
    let (packed, _pins) = packer
        .pack(exported.iter().filter(is_wanted).collect())
        .await?;
    part.end();

    let layers = packed.values();
    let sending = layers.map(|layer| send(&sink, &services.images, layer, steps).boxed());
    let sending: Vec<_> = sending.collect();
    let sending = futures::stream::iter(sending).buffer_unordered(SEND_AT_ONCE);
    sending.try_collect::<()>().await?;

    let mut chains = Chains::default();
    let all: Vec<_> = exported
        .iter()
        .map(|exported| exported.step.clone())
        .collect();
    let records = records(&all, |step| {
        let blobs = step
            .filled()
            .map(|layer| Some(packed.get(&layer.digest)?.digest));
        chains.add(blobs.collect::<Option<Vec<_>>>()?.into_iter())
    });
    let layers = chains.layers;
    let config = json(&Config { layers, records })?;
    let content = services.images.content();
    let _config = content.put(&config).map_err(Failure::from)?;
    let config = Descriptor::new(CONFIG, Digest::of(&config), config.len() as u64);
    let part = steps.part(format!("writing config {}", config.digest));
    sink.write(&services.images, &config).await?;
    part.end();

    let (media_type, manifest) = manifest(request, config, packed.into_values().collect())?;
    let digest = Digest::of(&manifest);
    let part = steps.part(format!("writing cache image manifest {digest}"));
    let response = sink.finish(&services.images, media_type, &manifest).await?;
    part.end();
    Ok(response)
}

/// Writes a packed layer, unless the cache has it.
async fn send(
    sink: &Sink,
    images: &ImageStore,
    layer: &Descriptor,
    steps: &Steps,
) -> Result<(), BuildError> {
    if !sink.has(&layer.digest).await? {
        let part = steps.part(format!("writing layer {}", layer.digest));
        sink.write(images, layer).await?;
        part.end();
    }
    Ok(())
}

fn json(value: &impl Serialize) -> Result<Vec<u8>, BuildError> {
    Ok(serde_json::to_vec(value).map_err(|error| Failure::internal(&error))?)
}

/// Returns the media type and the bytes of the document that names a list and its layers.
fn manifest(
    request: &CacheExport,
    config: Descriptor,
    mut layers: Vec<Descriptor>,
) -> Result<(&'static str, Vec<u8>), BuildError> {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Manifest {
        schema_version: u32,
        media_type: &'static str,
        #[serde(skip_serializing_if = "Option::is_none")]
        config: Option<Descriptor>,
        #[serde(skip_serializing_if = "Option::is_none")]
        layers: Option<Vec<Descriptor>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        manifests: Option<Vec<Descriptor>>,
    }

    let manifest = if request.is_image {
        Manifest {
            schema_version: 2,
            media_type: MANIFEST,
            config: Some(config),
            layers: Some(layers),
            manifests: None,
        }
    } else {
        layers.push(config);
        Manifest {
            schema_version: 2,
            media_type: if request.is_oci { INDEX } else { DOCKER_INDEX },
            config: None,
            layers: None,
            manifests: Some(layers),
        }
    };
    Ok((manifest.media_type, json(&manifest)?))
}

/// Where a cache is written.
#[derive(Debug)]
enum Sink {
    Registry(Box<ArtifactUpload>),
    Client(ClientStore),
}

impl Sink {
    async fn open(
        services: &Services,
        job: &Job,
        target: &CacheTarget,
    ) -> Result<Self, BuildError> {
        Ok(match target {
            CacheTarget::Registry(RegistryRef { name, is_insecure }) => {
                let credentials = credentials(services, job, name.domain()).await;
                let registry = &services.registry;
                let upload = registry.upload_artifact(name.clone(), credentials, *is_insecure);
                Self::Registry(Box::new(upload.await?))
            }
            CacheTarget::Client(folder) => Self::Client(client_store(services, job, folder).await?),
            CacheTarget::Inline => return Err(BuildError::invalid("an image is no cache")),
        })
    }

    async fn has(&self, digest: &Digest) -> Result<bool, BuildError> {
        match self {
            Self::Registry(upload) => Ok(upload.has(digest).await?),
            Self::Client(store) => store.has(digest).await,
        }
    }

    /// Writes a content of this node.
    async fn write(&self, images: &ImageStore, content: &Descriptor) -> Result<(), BuildError> {
        match self {
            Self::Registry(upload) => Ok(upload.blob(content).await?),
            Self::Client(store) => {
                let (_, bytes) = images.packed_bytes(&content.digest)?;
                store.write(content, bytes).await
            }
        }
    }

    async fn finish(
        &self,
        images: &ImageStore,
        media_type: &str,
        manifest: &[u8],
    ) -> Result<BTreeMap<String, String>, BuildError> {
        let store = match self {
            Self::Registry(upload) => {
                upload.finish(media_type, manifest).await?;
                return Ok(BTreeMap::new());
            }
            Self::Client(store) => store,
        };
        let _manifest = images.content().put(manifest).map_err(Failure::from)?;
        let digest = Digest::of(manifest);
        let descriptor = Descriptor::new(media_type, digest, manifest.len() as u64);
        let (_, bytes) = images.packed_bytes(&digest)?;
        store.write(&descriptor, bytes).await?;
        let descriptor = String::from_utf8_lossy(&json(&descriptor)?).into_owned();
        Ok(BTreeMap::from([(RESPONSE.to_owned(), descriptor)]))
    }
}

/// Packs the layers of results.
struct Packer<'a> {
    images: &'a ImageStore,
    sink: &'a Sink,
    form: LayerForm,
}

type PackedLayers = BTreeMap<Digest, Descriptor>;
type Pins = (Vec<LayerPin>, Vec<ContentPin>);

impl Packer<'_> {
    /// Returns the packed layers by the digests of their uncompressed archives, with pins that protect them.
    async fn pack(&self, exported: Vec<&ExportedStep>) -> Result<(PackedLayers, Pins), BuildError> {
        let mut layers: HashMap<Digest, (&CachedLayer, Option<&Hit>)> = HashMap::new();
        for exported in exported {
            for layer in exported.step.filled() {
                layers
                    .entry(layer.digest)
                    .or_insert((layer, exported.origin.as_ref()));
            }
        }
        let mut packed = PackedLayers::new();
        let mut pins = Vec::new();
        let mut here = Vec::new();
        for (digest, (layer, origin)) in &layers {
            if let Some(descriptor) = self.reuse(digest, *origin).await? {
                packed.insert(*digest, descriptor);
                continue;
            }
            if let Some(hit) = origin {
                match hit.list.layer(self.images, layer, &|_| {}).await {
                    Ok(layer) => pins.push(layer),
                    // The new cache lacks the steps with this layer.
                    Err(error) => {
                        tracing::info!(%error, "a build cache has lost a layer");
                        continue;
                    }
                }
            }
            here.push(*digest);
        }
        let images = self.images.clone();
        let form = self.form;
        let wanted = here.clone();
        let pack = move || Ok(images.pack_layers(&wanted, form)?);
        let (descriptors, contents) = blocking(pack).await?;
        packed.extend(here.into_iter().zip(descriptors));
        for (digest, descriptor) in &mut packed {
            let created = layers.get(digest).and_then(|(layer, _)| layer.created);
            let created = created.map(|created| (CREATED.to_owned(), created.to_string()));
            let unpacked = (UNPACKED.to_owned(), digest.to_string());
            descriptor.annotations = Some([unpacked].into_iter().chain(created).collect());
        }
        Ok((packed, (pins, contents)))
    }

    /// Returns the packed layer of another cache if this node lacks the layer, and the new cache has it already.
    async fn reuse(
        &self,
        layer: &Digest,
        origin: Option<&Hit>,
    ) -> Result<Option<Descriptor>, BuildError> {
        let packed = origin.and_then(|hit| hit.list.packed.get(layer));
        let Some(packed) = packed.filter(|_| !self.images.layers().is_intact(layer)) else {
            return Ok(None);
        };
        let has = self.sink.has(&packed.digest).await?;
        Ok(has.then(|| packed.clone()))
    }
}
