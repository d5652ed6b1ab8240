//! [`Image`], the configuration of an image, as BuildKit writes it.

use serde::ser::Error as _;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;
use shoal_image::oci::document::HistoryEntry;
use shoal_model::{ImageConfig, go_json, null_as_default};

use crate::Error;

/// Comment with which BuildKit marks its entries in the history.
const COMMENT: &str = "buildkit.dockerfile.v0";

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Image {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) created: Option<String>,
    #[serde(
        skip_serializing_if = "String::is_empty",
        deserialize_with = "null_as_default"
    )]
    pub(crate) author: String,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) architecture: String,
    #[serde(
        skip_serializing_if = "String::is_empty",
        deserialize_with = "null_as_default"
    )]
    pub(crate) variant: String,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) os: String,
    #[serde(
        rename = "os.version",
        skip_serializing_if = "String::is_empty",
        deserialize_with = "null_as_default"
    )]
    pub(crate) os_version: String,
    #[serde(
        rename = "os.features",
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "null_as_default"
    )]
    pub(crate) os_features: Vec<String>,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) rootfs: Layers,
    #[serde(
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "null_as_default"
    )]
    pub(crate) history: Vec<HistoryEntry>,
    #[serde(serialize_with = "without_unset", deserialize_with = "null_as_default")]
    pub(crate) config: ImageConfig,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Layers {
    #[serde(rename = "type", deserialize_with = "null_as_default")]
    kind: String,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) diff_ids: Vec<String>,
}

impl Default for Layers {
    fn default() -> Self {
        Self {
            kind: "layers".to_owned(),
            diff_ids: Vec::new(),
        }
    }
}

/// Writes the settings without those that are not set, as BuildKit does.
fn without_unset<S: Serializer>(config: &ImageConfig, serializer: S) -> Result<S::Ok, S::Error> {
    let mut config = serde_json::to_value(config).map_err(S::Error::custom)?;
    if let Value::Object(fields) = &mut config {
        fields.retain(|_, value| match value {
            Value::Null | Value::Bool(false) => false,
            Value::String(text) => !text.is_empty(),
            Value::Array(list) => !list.is_empty(),
            Value::Object(map) => !map.is_empty(),
            _ => true,
        });
    }
    config.serialize(serializer)
}

impl Image {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, Error> {
        go_json::from_slice(bytes)
            .map_err(|error| Error::new(format!("failed to parse image config: {error}")))
    }

    pub(crate) fn to_json(&self) -> Result<Vec<u8>, Error> {
        serde_json::to_vec(self)
            .map_err(|error| Error::new(format!("failed to write image config: {error}")))
    }

    /// Returns whether the image has no files. Old images have a history, but no list of layers.
    pub(crate) fn is_empty(&self) -> bool {
        self.rootfs.diff_ids.is_empty() && self.history.iter().all(|entry| entry.empty_layer)
    }

    /// Adds an instruction to the history. `created` is `SOURCE_DATE_EPOCH`; without it, the exporter enters
    /// the time.
    pub(crate) fn record(&mut self, instruction: String, has_layer: bool, created: Option<&str>) {
        self.history.push(HistoryEntry {
            created: created.map(str::to_owned),
            created_by: instruction,
            author: String::new(),
            comment: COMMENT.to_owned(),
            empty_layer: !has_layer,
        });
    }

    /// Sets a variable in place, or adds it at the end.
    pub(crate) fn set_env(&mut self, name: &str, value: &str) {
        let entry = format!("{name}={value}");
        let variables = self.config.env.get_or_insert_default();
        let known = variables.iter_mut().find(|entry| {
            entry
                .split_once('=')
                .map_or(entry.as_str(), |(name, _)| name)
                == name
        });
        match known {
            Some(known) => *known = entry,
            None => variables.push(entry),
        }
    }
}
