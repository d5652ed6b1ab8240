//! Images in OCI layouts on the machine of the client, such as `--build-context base=oci-layout://FOLDER`.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, try_join_all};
use shoal_buildkit::pb;
use shoal_image::oci::document::Document;
use shoal_image::oci::platform::Platform;
use shoal_image::oci::{Descriptor, Node};
use shoal_image::reference::Reference;
use shoal_image::{Digest, ImageStore};
use shoal_proto::error::{Failure, chain};
use shoal_registry::image_for;
use shoal_registry::remote::LayerProgress;

use super::image::{FoundImage, platform_of, resolved};
use crate::content_provider::ContentProvider;
use crate::operation::{Resolved, Source, StepContext};
use crate::session::ClientStore;
use crate::{BuildError, Job, Services, Tree};

pub(crate) const SCHEME: &str = "oci-layout://";

/// Maximum nesting depth of indexes.
const DEEPEST: usize = 4;

/// An image in a layout of the client.
#[derive(Debug, Clone)]
pub(crate) struct LayoutRequest {
    /// Name with the digest of the manifest or index. Only the digest counts.
    pub(crate) name: String,
    /// The client's name for the layout.
    pub(crate) store: String,
    /// Session of the client; empty to look in all sessions of the build.
    pub(crate) session: String,
    pub(crate) platform: Platform,
}

/// An image whose layers need not be on this node.
#[derive(Debug)]
pub(super) struct LayoutImage {
    provider: ContentProvider,
    /// Packed layers with the digests of their uncompressed archives, starting with the lowest.
    layers: Vec<(Descriptor, Digest)>,
}

impl LayoutImage {
    pub(super) fn layers(&self) -> Vec<Digest> {
        self.layers.iter().map(|(_, layer)| *layer).collect()
    }

    pub(super) async fn fetch(
        &self,
        images: &ImageStore,
        report: &(dyn Fn(LayerProgress) + Send + Sync),
    ) -> Result<Tree, BuildError> {
        let layers = self.layers.iter();
        let layers = layers.map(|(packed, unpacked)| {
            let provider = &self.provider;
            provider.layer(images, packed, unpacked, report)
        });
        Ok(try_join_all(layers)
            .await?
            .into_iter()
            .map(Arc::new)
            .collect())
    }
}

/// Finds an image and reads its configuration, without its layers.
///
/// # Errors
/// Fails if no session of the client has the image, or if it has none for the platform.
pub(crate) async fn find(
    services: &Services,
    job: &Job,
    request: &LayoutRequest,
) -> Result<FoundImage, BuildError> {
    let name = &request.name;
    let reference = Reference::parse(name)
        .map_err(|error| BuildError::invalid(format!("invalid image {name:?}: {error}")))?;
    let digest = reference.digest().copied().ok_or_else(|| {
        BuildError::invalid(format!("the image {name:?} of a layout needs a digest"))
    })?;
    let sessions = match request.session.as_str() {
        "" => job.sessions.clone(),
        session => vec![session.to_owned()],
    };
    // Clients add the tag, which has no meaning beside the digest.
    let store = request.store.split(':').next().unwrap_or_default();
    let mut last = BuildError::invalid("the build client has no session");
    for session in sessions {
        let session = services.sessions.get(&session).await?;
        let provider = ContentProvider::Client(ClientStore::new(&session, format!("oci:{store}")));
        let top = Descriptor::new("", digest, 0);
        match provider.manifest(&top).await {
            Ok(bytes) => {
                let found = read(&provider, bytes, &request.platform.clone().or_host()).await;
                let (config, layers) = found.map_err(|error| error.context(name))?;
                let image = LayoutImage { provider, layers };
                return Ok(FoundImage::of_client(reference, config, image));
            }
            Err(error) => last = error,
        }
    }
    Err(last.context(name))
}

/// Returns the configuration and the layers for a platform.
async fn read(
    provider: &ContentProvider,
    top: Vec<u8>,
    platform: &Platform,
) -> Result<(Bytes, Vec<(Descriptor, Digest)>), BuildError> {
    let mut bytes = top;
    for _ in 0..DEEPEST {
        let node = Node::parse(&bytes, "").map_err(|error| Failure::invalid(chain(&error)))?;
        let children = match node {
            Node::Index(children) => children,
            Node::Manifest { config, layers } => {
                let config = provider.blob(&config).await?;
                let document = Document::parse(&config);
                let document = document.map_err(|error| Failure::invalid(chain(&error)))?;
                let unpacked = document.layers().iter().copied();
                if unpacked.len() != layers.len() {
                    let text = "the manifest and the configuration have different layers";
                    return Err(BuildError::invalid(text));
                }
                return Ok((config.into(), layers.into_iter().zip(unpacked).collect()));
            }
        };
        let child = image_for(&children, platform)
            .ok_or_else(|| Failure::not_found(format!("the layout has no image for {platform}")))?;
        bytes = provider.manifest(child).await?;
    }
    Err(BuildError::invalid(
        "the index contains too many other indexes",
    ))
}

/// `oci-layout://NAME@DIGEST`.
#[derive(Debug)]
pub(crate) struct LayoutSource {
    pub(crate) request: LayoutRequest,
    /// Number of layers to use; `None` for all.
    limit: Option<usize>,
}

impl LayoutSource {
    pub(crate) fn new(
        source: &pb::SourceOp,
        platform: Option<&pb::Platform>,
    ) -> Result<Self, BuildError> {
        let attribute = |name: &str| source.attrs.get(name).cloned().unwrap_or_default();
        let name = source.identifier.trim_start_matches(SCHEME).to_owned();
        let store = attribute("oci.store");
        if store.is_empty() {
            let text = format!(
                "the source {} names no store of the client",
                source.identifier
            );
            return Err(BuildError::invalid(text));
        }
        let limit = match attribute("oci.layerlimit").as_str() {
            "" => None,
            text => Some(text.parse().map_err(|_| {
                BuildError::invalid(format!("invalid number of layers {text:?} for {name}"))
            })?),
        };
        Ok(Self {
            request: LayoutRequest {
                name,
                store,
                session: attribute("oci.session"),
                platform: platform.map(platform_of).unwrap_or_default(),
            },
            limit,
        })
    }
}

impl Source for LayoutSource {
    fn resolve<'a>(
        &'a self,
        context: &'a StepContext,
    ) -> BoxFuture<'a, Result<Resolved, BuildError>> {
        Box::pin(async move {
            let image = find(&context.services, &context.job, &self.request).await?;
            Ok(resolved(image, self.limit))
        })
    }
}
