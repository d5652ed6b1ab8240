//! Parameters and results of the image store's methods.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::Stream;
use shoal_kit::clock::Clock;
use shoal_proto::time::Timestamp;

use super::digest::Digest;
use crate::oci::platform::Platform;
use shoal_model::{ImageConfig, ProgressMessage};

/// Content of an archive as an async stream of bytes.
pub type ByteStream = Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send>>;

/// Progress messages of `docker load`. If loading fails, the last message contains the error.
pub type ProgressStream = Pin<Box<dyn Stream<Item = ProgressMessage> + Send>>;

/// Options of the image store.
#[derive(Debug, Clone)]
pub struct ImageStoreOptions {
    /// Root directory of the store, `<data-root>/image`.
    pub root: PathBuf,
    /// Provides the time for imports and tags.
    pub clock: Arc<dyn Clock>,
}

/// A container that uses an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageUser {
    pub container_id: String,
    pub running: bool,
}

/// Tells the image store which containers use an image. The engine implements this trait.
pub trait ImageUsers: Send + Sync {
    /// Returns the containers that were created from `image`.
    fn users(&self, image: &Digest) -> Vec<ImageUser>;
}

/// An event about an image. The actions are `import`, `load`, `pull`, `save`, `tag`, `untag`,
/// `delete` and `prune`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageEvent {
    pub action: &'static str,
    /// Image ID with `sha256:`. A `pull` event has the name of the image instead, and a `prune`
    /// event has an empty string.
    pub id: String,
    /// Labels of the image, and the attribute `name`.
    pub attributes: BTreeMap<String, String>,
}

/// Receives image events in the order in which they happen.
pub trait ImageObserver: Send + Sync {
    /// Handles an event. Must not block.
    fn image_event(&self, event: ImageEvent);
}

/// The properties of an image that are needed to create a container.
#[derive(Debug, Clone)]
pub struct ImageRecord {
    /// Digest of the image's configuration.
    pub id: Digest,
    /// Defaults for containers of the image.
    pub config: ImageConfig,
    /// Digests of the uncompressed layers, starting with the lowest layer.
    pub layers: Vec<Digest>,
    /// Processor architecture as Go names it, such as `amd64`.
    pub architecture: String,
    /// Variant of the architecture, such as `v7`; empty if the image names none.
    pub variant: String,
    pub os: String,
    pub created: Timestamp,
}

impl ImageRecord {
    pub fn platform(&self) -> Platform {
        Platform {
            architecture: self.architecture.clone(),
            os: self.os.clone(),
            variant: self.variant.clone(),
            ..Platform::default()
        }
    }
}

/// Options of `docker import`.
#[derive(Debug, Clone, Default)]
pub struct ImportRequest {
    /// Repository of the new image; empty for an image without a name.
    pub repository: String,
    /// Tag of the new image. An empty value selects `latest`.
    pub tag: String,
    /// Dockerfile instructions that change the configuration of the new image.
    pub changes: Vec<String>,
    /// Comment of the new image. An empty value selects `Imported from -`.
    pub message: String,
    /// Platform as `os[/architecture[/variant]]`. An empty value selects the platform of this host.
    pub platform: String,
}

/// Options of `docker rmi`.
#[derive(Debug, Clone, Copy, Default)]
pub struct ImageRemoveOptions {
    /// Whether to remove an image that stopped containers use or that has several names.
    pub force: bool,
    /// Whether to keep untagged parent images.
    pub no_prune: bool,
}

/// Number and size of the layers in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LayersUsage {
    pub count: usize,
    /// Total size in bytes of the files in unpacked layers, and of the packed layers. Layers that
    /// several images share count once.
    pub bytes: u64,
}
