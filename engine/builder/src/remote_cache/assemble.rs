//! Loads the lists of results that a client has named.

use std::collections::HashMap;
use std::sync::Arc;

use base64::Engine;
use futures::future::join_all;
use serde::Deserialize;
use shoal_image::Digest;
use shoal_image::oci::{Descriptor, Node};
use shoal_image::reference::Reference;
use shoal_proto::error::{Failure, chain};

use super::format::{CONFIG, Config, MAX_LAYERS, Record, UNPACKED, followed, steps};
use super::import::List;
use super::options::{self, CacheSource};
use crate::content_provider::ContentProvider;
use crate::export::Steps;
use crate::operation::source::image::credentials;
use crate::session::ClientStore;
use crate::{BuildError, Job, Services};

/// Maximum number of images in an index whose caches are read.
const MAX_IMAGES: usize = 32;

/// Loads the lists of a cache. A cache that cannot be read is no reason to fail: the client sees the error, and
/// the steps run.
pub(super) async fn load(services: &Services, job: &Job, source: &CacheSource) -> Vec<Arc<List>> {
    let name = match source {
        CacheSource::Registry(remote) => remote.name.to_string(),
        CacheSource::Client { folder: name, .. } | CacheSource::Invalid { name, .. } => {
            name.clone()
        }
    };
    let title = format!("importing cache manifest from {name}");
    let shown = Steps::begin(&job.progress, 0, &title);
    let lists = match source {
        CacheSource::Registry(remote) => from_image(services, job, remote).await,
        CacheSource::Client { folder, manifest } => {
            from_client(services, job, folder, manifest).await
        }
        CacheSource::Invalid { reason, .. } => Err(BuildError::invalid(reason.clone())),
    };
    if matches!(&lists, Ok(lists) if lists.is_empty()) {
        shown
            .part("the cache contains no results of this builder")
            .end();
    }
    shown.end(&lists);
    let lists = lists.unwrap_or_else(|error| {
        tracing::info!(cache = name, %error, "cannot use a build cache");
        Vec::new()
    });
    lists.into_iter().map(Arc::new).collect()
}

async fn from_client(
    services: &Services,
    job: &Job,
    folder: &str,
    manifest: &Digest,
) -> Result<Vec<List>, BuildError> {
    let store = client_store(services, job, folder).await?;
    let provider = ContentProvider::Client(store);
    let bytes = provider
        .manifest(&Descriptor::new("", *manifest, 0))
        .await?;
    from_manifest(&provider, "", &bytes).await
}

/// Returns the folder of a client that has or gets a cache.
pub(super) async fn client_store(
    services: &Services,
    job: &Job,
    folder: &str,
) -> Result<ClientStore, BuildError> {
    let session = job.sessions.first();
    let session = session.ok_or_else(|| BuildError::invalid("the build client has no session"))?;
    let session = services.sessions.get(session).await?;
    Ok(ClientStore::new(&session, format!("local:{folder}")))
}

async fn from_image(
    services: &Services,
    job: &Job,
    remote: &options::RegistryRef,
) -> Result<Vec<List>, BuildError> {
    let reference = &remote.name;
    if let Some(list) = from_here(services, reference) {
        return Ok(vec![list]);
    }
    let credentials = credentials(services, job, reference.domain()).await;
    let registry = &services.registry;
    let artifact = registry.artifact(reference, credentials, remote.is_insecure);
    let artifact = Arc::new(artifact.await?);
    let (media_type, bytes) = artifact.manifest();
    from_manifest(
        &ContentProvider::Registry(Arc::clone(&artifact)),
        media_type,
        bytes,
    )
    .await
}

/// Reads the cache in an image of this node.
fn from_here(services: &Services, reference: &Reference) -> Option<List> {
    let image = services.images.resolve(&reference.to_string()).ok()?;
    let config = services.images.content().read(&image.id).ok()?;
    let list = inline(
        &config,
        &image.layers,
        HashMap::new(),
        &ContentProvider::Here,
    )
    .ok()?;
    // The layers of the image suffice for all of its records.
    list.filter(|_| {
        let mut layers = image.layers.iter();
        layers.all(|layer| services.images.layers().is_intact(layer))
    })
}

async fn from_manifest(
    provider: &ContentProvider,
    media_type: &str,
    bytes: &[u8],
) -> Result<Vec<List>, BuildError> {
    let parse = |bytes: &[u8], media_type: &str| {
        Node::parse(bytes, media_type).map_err(|error| BuildError::invalid(chain(&error)))
    };
    match parse(bytes, media_type)? {
        Node::Manifest { config, layers } => {
            let list = of_manifest(provider, &config, &layers).await?;
            Ok(list.into_iter().collect())
        }
        Node::Index(mut children) => {
            if let Some(position) = children.iter().position(|child| child.media_type == CONFIG) {
                let config = children.remove(position);
                let list = of_manifest(provider, &config, &children).await?;
                return Ok(list.into_iter().collect());
            }
            // An index of images for several platforms.
            children.retain(|child| !child.is_attestation());
            children.truncate(MAX_IMAGES);
            let lists = children.iter().map(|child| async move {
                let bytes = provider.manifest(child).await?;
                match parse(&bytes, &child.media_type)? {
                    Node::Manifest { config, layers } => {
                        of_manifest(provider, &config, &layers).await
                    }
                    Node::Index(_) => Ok(None),
                }
            });
            let lists: Result<Vec<_>, BuildError> = join_all(lists).await.into_iter().collect();
            Ok(lists?.into_iter().flatten().collect())
        }
    }
}

/// Reads the list that a manifest names, or that in the configuration of an image.
async fn of_manifest(
    provider: &ContentProvider,
    config: &Descriptor,
    layers: &[Descriptor],
) -> Result<Option<List>, BuildError> {
    let bytes = provider.blob(config).await?;
    if config.media_type != CONFIG {
        let unpacked = unpacked_layers(&bytes)?;
        let packed = unpacked.iter().copied().zip(layers.iter().cloned());
        return inline(&bytes, &unpacked, packed.collect(), provider);
    }
    let config: Config = serde_json::from_slice(&bytes).map_err(|error| invalid(&error))?;
    let mut unpacked = HashMap::new();
    let mut packed = HashMap::new();
    for layer in layers {
        let digest = layer.annotation(UNPACKED);
        if let Some(digest) = digest.and_then(|digest| digest.parse().ok()) {
            unpacked.insert(layer.digest, digest);
            packed.insert(digest, layer.clone());
        }
    }
    let chain = |top| {
        let blobs = config.chain(top)?.into_iter();
        blobs.map(|blob| unpacked.get(&blob).copied()).collect()
    };
    let steps = steps(&config.records, chain);
    let followed = followed(&config.records);
    Ok((!steps.is_empty()).then(|| List::new(provider.clone(), steps, followed, packed)))
}

fn invalid(error: &serde_json::Error) -> BuildError {
    BuildError::invalid(format!("the cache is damaged: {error}"))
}

fn unpacked_layers(config: &[u8]) -> Result<Vec<Digest>, BuildError> {
    let document = shoal_image::oci::document::Document::parse(config);
    let document = document.map_err(|error| Failure::invalid(chain(&error)))?;
    Ok(document.layers().to_vec())
}

/// Reads the records in the configuration of an image. `layers` are the unpacked layers of the image.
fn inline(
    config: &[u8],
    layers: &[Digest],
    packed: HashMap<Digest, Descriptor>,
    provider: &ContentProvider,
) -> Result<Option<List>, BuildError> {
    #[derive(Deserialize)]
    struct Image {
        #[serde(default, rename = "moby.buildkit.cache.v0")]
        cache: Option<String>,
    }

    let image: Image = serde_json::from_slice(config).map_err(|error| invalid(&error))?;
    let Some(cache) = image.cache else {
        return Ok(None);
    };
    let records = base64::engine::general_purpose::STANDARD.decode(cache);
    let records = records.map_err(|error| {
        BuildError::invalid(format!("the cache in the image is damaged: {error}"))
    })?;
    let records: Vec<Record> = serde_json::from_slice(&records).map_err(|error| invalid(&error))?;
    let followed = followed(&records);
    let steps = steps(&records, |top| {
        let below = layers.get(..=top)?;
        (below.len() <= MAX_LAYERS).then(|| below.to_vec())
    });
    Ok((!steps.is_empty()).then(|| List::new(provider.clone(), steps, followed, packed)))
}
