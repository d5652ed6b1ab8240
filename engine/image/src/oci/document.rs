//! The configuration of an image: a JSON document whose digest is the ID of the image.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use shoal_proto::time::Timestamp;

use super::platform::Platform;
use crate::digest::Digest;
use shoal_model::go_json::{self, JsonError};
use shoal_model::{ContainerConfig, ImageConfig};

/// Maximum size of a configuration in bytes.
pub const LONGEST_DOCUMENT: u64 = 8 << 20;

/// The fields of an image's configuration that this crate reads. The store keeps the original bytes
/// and never writes this type back, because the digest of the bytes is the ID of the image.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Document {
    #[serde(deserialize_with = "shoal_model::null_as_default")]
    pub(crate) architecture: String,
    #[serde(deserialize_with = "shoal_model::null_as_default")]
    pub(crate) variant: String,
    #[serde(deserialize_with = "shoal_model::null_as_default")]
    pub(crate) os: String,
    #[serde(
        rename = "os.version",
        deserialize_with = "shoal_model::null_as_default"
    )]
    pub(crate) os_version: String,
    pub(crate) created: Option<String>,
    #[serde(deserialize_with = "shoal_model::null_as_default")]
    pub(crate) author: String,
    #[serde(deserialize_with = "shoal_model::null_as_default")]
    pub(crate) comment: String,
    #[serde(deserialize_with = "shoal_model::null_as_default")]
    pub(crate) docker_version: String,
    #[serde(deserialize_with = "shoal_model::null_as_default")]
    pub(crate) config: ImageConfig,
    /// ID of the container that the image was committed from.
    #[serde(deserialize_with = "shoal_model::null_as_default")]
    pub(crate) container: String,
    #[serde(deserialize_with = "shoal_model::null_as_default")]
    pub(crate) container_config: ContainerConfig,
    pub(crate) rootfs: Option<RootFs>,
    #[serde(deserialize_with = "shoal_model::null_as_default")]
    pub(crate) history: Vec<HistoryEntry>,
    /// Set if the real configuration is damaged, and this is its stand-in.
    #[serde(skip)]
    pub(crate) stand_in: Option<Outline>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RootFs {
    #[serde(rename = "type")]
    pub(crate) kind: String,
    #[serde(deserialize_with = "shoal_model::null_as_default")]
    pub(crate) diff_ids: Vec<Digest>,
}

/// One build step in the history of an image.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryEntry {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created: Option<String>,
    #[serde(
        skip_serializing_if = "String::is_empty",
        deserialize_with = "shoal_model::null_as_default"
    )]
    pub author: String,
    #[serde(
        skip_serializing_if = "String::is_empty",
        deserialize_with = "shoal_model::null_as_default"
    )]
    pub created_by: String,
    #[serde(
        skip_serializing_if = "String::is_empty",
        deserialize_with = "shoal_model::null_as_default"
    )]
    pub comment: String,
    #[serde(
        skip_serializing_if = "std::ops::Not::not",
        deserialize_with = "shoal_model::null_as_default"
    )]
    pub empty_layer: bool,
}

/// Reason why a document is not a valid image configuration.
#[derive(Debug, thiserror::Error)]
pub enum DocumentError {
    /// The document is not JSON or has fields of the wrong type.
    #[error("invalid image JSON")]
    Json(#[from] JsonError),
    /// The document has no list of layers.
    #[error("invalid image JSON, no RootFS key")]
    NoLayers,
    /// The type of the layer list is unknown.
    #[error("invalid image JSON, the RootFS type {0:?} is not supported")]
    Kind(String),
    /// The document also has fields of a manifest or an index. Accepting such a document would
    /// allow one digest to have two meanings (CVE-2021-41190).
    #[error("invalid image JSON, it has the fields of a manifest or an index")]
    Confused,
    /// The image is for an operating system other than Linux.
    #[error("image operating system {0:?} cannot be used on this platform")]
    System(String),
}

impl Document {
    /// Parses a configuration.
    ///
    /// # Errors
    /// Fails if `bytes` are not a valid configuration of a Linux image.
    pub fn parse(bytes: &[u8]) -> Result<Self, DocumentError> {
        /// Fields that only manifests and indexes have.
        #[derive(Deserialize)]
        struct Foreign {
            manifests: Option<Value>,
            layers: Option<Value>,
        }

        let foreign: Foreign = go_json::from_slice(bytes)?;
        if foreign.manifests.is_some() || foreign.layers.is_some() {
            return Err(DocumentError::Confused);
        }

        let document: Self = go_json::from_slice(bytes)?;
        let Some(rootfs) = &document.rootfs else {
            return Err(DocumentError::NoLayers);
        };
        if rootfs.kind != "layers" {
            return Err(DocumentError::Kind(rootfs.kind.clone()));
        }
        if !document.os.is_empty() && document.os != "linux" {
            return Err(DocumentError::System(document.os));
        }

        Ok(document)
    }

    /// Returns the platform that the image was built for.
    pub fn platform(&self) -> Platform {
        Platform {
            architecture: self.architecture.clone(),
            os: if self.os.is_empty() {
                "linux".to_owned()
            } else {
                self.os.clone()
            },
            os_version: self.os_version.clone(),
            variant: self.variant.clone(),
        }
    }

    /// Returns the digests of the uncompressed layers, starting with the lowest layer.
    pub fn layers(&self) -> &[Digest] {
        self.rootfs.as_ref().map_or(&[], |rootfs| &rootfs.diff_ids)
    }

    /// Returns the creation time of the image; zero if the configuration has none.
    pub fn created(&self) -> Timestamp {
        instant(self.created.as_deref())
    }
}

/// Parses a time of the document. Returns zero, as Go does, if the time is missing or invalid.
pub(crate) fn instant(text: Option<&str>) -> Timestamp {
    text.and_then(|text| Timestamp::parse(text).ok())
        .unwrap_or_default()
}

/// Content of a new image's configuration.
#[derive(Debug)]
pub struct NewDocument<'a> {
    /// Defaults for containers of the image.
    pub config: &'a ImageConfig,
    /// Processor architecture as Go names it, such as `amd64`.
    pub architecture: &'a str,
    /// Variant of the architecture, such as `v8`; empty if there is none.
    pub variant: &'a str,
    /// Operating system; always `linux`.
    pub os: &'a str,
    pub created: Timestamp,
    pub comment: &'a str,
    pub author: &'a str,
    /// Command that created the topmost layer, for the history.
    pub created_by: &'a str,
    /// Digests of the uncompressed layers, starting with the lowest layer.
    pub layers: &'a [Digest],
    /// Configuration of the image that the new image is based on.
    pub base: Option<&'a Document>,
    /// ID and configuration of the container that the image is committed from.
    pub container: Option<(&'a str, &'a ContainerConfig)>,
}

impl NewDocument<'_> {
    /// Writes the configuration as JSON. As in OCI images, empty fields are omitted.
    ///
    /// # Errors
    /// Never fails in practice, because all keys are strings.
    pub fn to_json(&self) -> Result<Vec<u8>, serde_json::Error> {
        let mut config = serde_json::to_value(self.config)?;
        if let Value::Object(fields) = &mut config {
            fields.retain(|_, value| !is_empty(value));
        }

        let created = self.created.to_string();
        let history = self.history(&created);
        let rootfs = RootFs {
            kind: "layers".to_owned(),
            diff_ids: self.layers.to_vec(),
        };

        let mut document = Map::new();
        let mut put = |key: &str, value: Value| {
            if !is_empty(&value) {
                document.insert(key.to_owned(), value);
            }
        };

        put("architecture", self.architecture.into());
        put("author", self.author.into());
        put("comment", self.comment.into());
        put("created", created.into());
        put("os", self.os.into());
        put("variant", self.variant.into());
        if let Some((id, config)) = self.container {
            put("container", id.into());
            put("container_config", serde_json::to_value(config)?);
        }

        put("history", serde_json::to_value(history)?);
        put("rootfs", serde_json::to_value(rootfs)?);
        document.insert("config".to_owned(), config);
        serde_json::to_vec(&Value::Object(document))
    }

    /// Returns the history of the base image, followed by the step that created the new image.
    fn history(&self, created: &str) -> Vec<HistoryEntry> {
        let mut history = self
            .base
            .map(|base| base.history.clone())
            .unwrap_or_default();
        let told =
            |history: &[HistoryEntry]| history.iter().filter(|step| !step.empty_layer).count();
        let below = self.base.map_or(0, |base| base.layers().len());
        // The history of the base image may describe fewer layers than the image has. Add steps
        // without a description for the remaining layers.
        history.resize(
            history.len() + below.saturating_sub(told(&history)),
            HistoryEntry::default(),
        );

        history.push(HistoryEntry {
            created: Some(created.to_owned()),
            author: self.author.to_owned(),
            created_by: self.created_by.to_owned(),
            comment: self.comment.to_owned(),
            empty_layer: self.layers.len() == below,
        });

        history
    }
}

fn is_empty(value: &Value) -> bool {
    matches!(value, Value::Null) || value.as_str() == Some("")
}

/// What the catalog repeats of an image's configuration, in case that gets damaged.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Outline {
    /// Short digests of the layers. Whole ones would make the catalog three times as long.
    pub(crate) layers: Option<Vec<String>>,
    pub(crate) platform: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read() {
        let config = ImageConfig {
            cmd: Some(vec!["sh".to_owned()]),
            ..ImageConfig::default()
        };
        let layers = [Digest::of(b"1"), Digest::of(b"2")];
        let made_in = ContainerConfig {
            tty: true,
            ..ContainerConfig::default()
        };
        let json = NewDocument {
            config: &config,
            architecture: "amd64",
            variant: "",
            os: "linux",
            created: Timestamp(1_500_000_000_120_000_000),
            comment: "Imported from -",
            author: "",
            created_by: "",
            layers: &layers,
            base: None,
            container: Some(("c1", &made_in)),
        }
        .to_json()
        .unwrap();
        let text = String::from_utf8(json.clone()).unwrap();
        assert!(text.contains(r#""config":{"Cmd":["sh"]}"#), "{text}");
        let document = Document::parse(&json).unwrap();
        assert_eq!(document.config, config);
        assert_eq!(document.layers(), layers);
        assert_eq!(
            (document.container.as_str(), &document.container_config),
            ("c1", &made_in)
        );
        assert_eq!(document.created(), Timestamp(1_500_000_000_120_000_000));
    }

    #[test]
    fn null_is_nothing() {
        let text = r#"{"os":"linux","config":null,"history":null,"created":null,"rootfs":{"type":"layers","diff_ids":null}}"#;
        let document = Document::parse(text.as_bytes()).unwrap();
        assert!(document.layers().is_empty());
        assert_eq!(document.created(), Timestamp::ZERO);
        let text = r#"{"config":{"Env":null,"Volumes":null,"Labels":null,"Healthcheck":null,"User":null},
            "created":"0001-01-01T00:00:00Z","rootfs":{"type":"layers"}}"#;
        assert_eq!(
            Document::parse(text.as_bytes()).unwrap().config,
            ImageConfig::default()
        );
    }

    #[test]
    fn other_documents_are_refused() {
        for (text, message) in [
            ("[]", "invalid image JSON"),
            ("{}", "no RootFS key"),
            (r#"{"rootfs":{"type":"zip"}}"#, "\"zip\" is not supported"),
            (r#"{"rootfs":{"type":"layers"},"layers":[]}"#, "manifest"),
            (r#"{"rootfs":{"type":"layers"},"manifests":[]}"#, "manifest"),
            (r#"{"rootfs":{"type":"layers"},"os":"windows"}"#, "windows"),
            (
                r#"{"rootfs":{"type":"layers","diff_ids":["../../x"]}}"#,
                "invalid image JSON",
            ),
        ] {
            let error = Document::parse(text.as_bytes()).unwrap_err();
            assert!(error.to_string().contains(message), "{text}: {error}");
        }
    }
}
