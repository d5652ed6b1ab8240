//! The documents that describe images outside this store: the index and the manifest of the OCI
//! image specification, their older forms of Docker, and the `manifest.json` of Docker's archives.

pub mod document;
pub mod platform;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use shoal_model::ImageDescriptor;
use shoal_model::go_json::{self, JsonError};

use self::platform::Platform;
use super::digest::Digest;

/// Media types of the documents and layers that `docker save` writes.
pub const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
pub const INDEX: &str = "application/vnd.oci.image.index.v1+json";
pub const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
pub const LAYER: &str = "application/vnd.oci.image.layer.v1.tar";
pub const LAYER_GZIP: &str = "application/vnd.oci.image.layer.v1.tar+gzip";
pub const LAYER_ZSTD: &str = "application/vnd.oci.image.layer.v1.tar+zstd";

/// Docker's older media types of the same documents.
pub const DOCKER_MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
pub const DOCKER_INDEX: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
pub const DOCKER_CONFIG: &str = "application/vnd.docker.container.image.v1+json";

/// Annotation that holds the full name of an image.
pub(super) const IMAGE_NAME: &str = "io.containerd.image.name";

/// Annotation that holds the tag or the name of an image.
pub(super) const REF_NAME: &str = "org.opencontainers.image.ref.name";

/// Annotations with which an index says that a manifest describes another one, and the value of the first.
pub(super) const REFERENCE_TYPE: &str = "vnd.docker.reference.type";
pub(super) const REFERENCE_DIGEST: &str = "vnd.docker.reference.digest";
pub(super) const ATTESTATION: &str = "attestation-manifest";

/// Reference to a document or a layer by its digest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Descriptor {
    /// Empty if the referring document does not say it.
    #[serde(default)]
    pub media_type: String,
    pub digest: Digest,
    /// Size in bytes.
    #[serde(default)]
    pub size: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub annotations: Option<BTreeMap<String, String>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub platform: Option<Platform>,
}

impl Descriptor {
    /// Creates a descriptor without annotations and platform.
    pub fn new(media_type: &str, digest: Digest, size: u64) -> Self {
        Self {
            media_type: media_type.to_owned(),
            digest,
            size,
            annotations: None,
            platform: None,
        }
    }

    /// Returns the annotation with the given name.
    pub fn annotation(&self, name: &str) -> Option<&str> {
        let annotations = self.annotations.as_ref()?;
        annotations.get(name).map(String::as_str)
    }

    /// Returns the digest of the manifest that an attestation describes.
    pub(super) fn subject(&self) -> Option<Digest> {
        let subject = self.annotation(REFERENCE_DIGEST)?;
        subject.parse().ok().filter(|_| self.is_attestation())
    }

    /// Returns whether the descriptor refers to an attestation, which describes another image.
    pub fn is_attestation(&self) -> bool {
        self.annotation(REFERENCE_TYPE) == Some(ATTESTATION)
            || self
                .platform
                .as_ref()
                .is_some_and(|platform| platform.os == "unknown")
    }
}

impl From<&Descriptor> for ImageDescriptor {
    fn from(descriptor: &Descriptor) -> Self {
        Self {
            media_type: descriptor.media_type.clone(),
            digest: descriptor.digest.to_string(),
            size: descriptor.size,
            annotations: descriptor.annotations.clone(),
            platform: descriptor.platform.as_ref().map(Into::into),
        }
    }
}

/// A document that refers to other blobs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Node {
    /// A list of images, usually for different platforms.
    Index(Vec<Descriptor>),
    /// The configuration and the layers of one image.
    Manifest {
        config: Descriptor,
        layers: Vec<Descriptor>,
    },
}

/// Reason why a document is neither a valid index nor a valid manifest.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error("invalid manifest")]
    Json(#[from] JsonError),
    #[error("invalid manifest: schema version {0} is not supported")]
    Version(u32),
    #[error("invalid manifest: it has the fields of both an index and a manifest")]
    Confused,
    #[error("invalid manifest: media type {actual:?}, but its descriptor announces {expected:?}")]
    MediaType { expected: String, actual: String },
    #[error("invalid manifest: {0:?} is neither an index nor a manifest")]
    Kind(String),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Raw {
    schema_version: u32,
    #[serde(default)]
    media_type: Option<String>,
    manifests: Option<Vec<Descriptor>>,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
    fs_layers: Option<serde_json::Value>,
}

impl Node {
    /// Parses an index or a manifest. `announced` is the media type in the descriptor that refers
    /// to the document, or empty.
    ///
    /// # Errors
    /// Fails if the document is neither. A document that could be read as both an index and a
    /// manifest is refused (CVE-2021-41190).
    pub fn parse(bytes: &[u8], announced: &str) -> Result<Self, NodeError> {
        let raw: Raw = go_json::from_slice(bytes)?;
        if raw.schema_version != 2 {
            return Err(NodeError::Version(raw.schema_version));
        }

        let own = raw.media_type.unwrap_or_default();
        if !own.is_empty() && !announced.is_empty() && own != announced {
            return Err(NodeError::MediaType {
                expected: announced.to_owned(),
                actual: own,
            });
        }

        let kind = if own.is_empty() {
            announced.to_owned()
        } else {
            own
        };

        let may_be = |types: [&str; 2]| kind.is_empty() || types.contains(&kind.as_str());
        match (raw.manifests, raw.config, raw.layers) {
            (Some(_), Some(_), _) | (Some(_), _, Some(_)) => Err(NodeError::Confused),
            _ if raw.fs_layers.is_some() => Err(NodeError::Confused),
            (Some(manifests), None, None) if may_be([INDEX, DOCKER_INDEX]) => {
                Ok(Self::Index(manifests))
            }
            (None, Some(config), layers) if may_be([MANIFEST, DOCKER_MANIFEST]) => {
                Ok(Self::Manifest {
                    config,
                    layers: layers.unwrap_or_default(),
                })
            }
            _ => Err(NodeError::Kind(kind)),
        }
    }
}

/// Returns whether a manifest describes a container image. Registries also store other artifacts,
/// such as Helm charts, as manifests.
pub fn is_image(config: &Descriptor, layers: &[Descriptor]) -> bool {
    // Old versions of registries have replaced the type of configurations by the last three.
    let known_config = [
        "",
        CONFIG,
        DOCKER_CONFIG,
        "application/octet-stream",
        "application/json",
        "text/html",
    ]
    .contains(&config.media_type.as_str());
    known_config
        && layers.iter().all(|layer| {
            layer.media_type.is_empty()
                || layer
                    .media_type
                    .starts_with("application/vnd.oci.image.layer.")
                || layer
                    .media_type
                    .starts_with("application/vnd.docker.image.rootfs.")
        })
}

/// Returns the media type of an index or a manifest, which a registry wants to know. Only documents
/// of the OCI specification may leave it out.
pub fn media_type_of(bytes: &[u8]) -> Result<String, NodeError> {
    let raw: Raw = go_json::from_slice(bytes)?;
    let default = if raw.manifests.is_some() {
        INDEX
    } else {
        MANIFEST
    };
    Ok(raw
        .media_type
        .filter(|own| !own.is_empty())
        .unwrap_or_else(|| default.to_owned()))
}

/// Annotation of a manifest in an archive: digest of the index that the image was pulled from. The
/// archive contains the index, but does not list it, because other programs would look for the
/// images of all platforms.
pub(super) const SOURCE_INDEX: &str = "io.shoal.source-index";

/// An image in the `manifest.json` of a Docker archive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct ArchiveItem {
    pub(super) config: String,
    pub(super) repo_tags: Option<Vec<String>>,
    pub(super) layers: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) parent: Option<Digest>,
}

/// An OCI manifest to be written.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct NewManifest {
    pub(super) schema_version: u32,
    pub(super) media_type: &'static str,
    pub(super) config: Descriptor,
    pub(super) layers: Vec<Descriptor>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) annotations: BTreeMap<String, String>,
}

impl NewManifest {
    /// Creates the manifest of an image with uncompressed layers. `config` is the size of the
    /// configuration, and `layers` contains the digest and the size of each layer.
    pub(super) fn uncompressed(
        image: Digest,
        config: u64,
        layers: impl Iterator<Item = (Digest, u64)>,
    ) -> Self {
        Self {
            schema_version: 2,
            media_type: MANIFEST,
            config: Descriptor::new(CONFIG, image, config),
            layers: layers
                .map(|(digest, size)| Descriptor::new(LAYER, digest, size))
                .collect(),
            annotations: BTreeMap::new(),
        }
    }

    /// Returns the manifest as JSON, and its descriptor.
    pub(super) fn encode(&self) -> Result<(Descriptor, Vec<u8>), serde_json::Error> {
        let bytes = serde_json::to_vec(self)?;
        let digest = Digest::of(&bytes);
        Ok((
            Descriptor::new(self.media_type, digest, bytes.len() as u64),
            bytes,
        ))
    }
}

/// An OCI index to be written.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct NewIndex {
    pub(super) schema_version: u32,
    pub(super) media_type: &'static str,
    pub(super) manifests: Vec<Descriptor>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) annotations: BTreeMap<String, String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_are_one_thing_only() {
        let index = br#"{"schemaVersion":2,"manifests":[]}"#;
        assert_eq!(Node::parse(index, "").unwrap(), Node::Index(Vec::new()));
        assert_eq!(Node::parse(index, INDEX).unwrap(), Node::Index(Vec::new()));
        for (text, announced) in [
            (r#"{"schemaVersion":2,"manifests":[],"layers":[]}"#, ""),
            (r#"{"schemaVersion":2,"manifests":[],"config":{}}"#, ""),
            (r#"{"schemaVersion":2,"manifests":[]}"#, MANIFEST),
            (
                r#"{"schemaVersion":2,"mediaType":"application/vnd.oci.image.index.v1+json","config":{}}"#,
                "",
            ),
            (
                r#"{"schemaVersion":2,"mediaType":"application/vnd.oci.image.index.v1+json","manifests":[]}"#,
                MANIFEST,
            ),
            (
                r#"{"schemaVersion":2,"config":{},"layers":[],"fsLayers":[]}"#,
                "",
            ),
            (r#"{"schemaVersion":1}"#, ""),
            (r#"{"schemaVersion":2}"#, ""),
            ("[]", ""),
        ] {
            assert!(Node::parse(text.as_bytes(), announced).is_err(), "{text}");
        }
    }
}
