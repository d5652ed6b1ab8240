//! The entry of a manifest in the database.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use shoal_image::Digest;

use crate::digest::AnyDigest;

/// What the registry knows of a manifest without reading it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    pub(crate) media_type: String,
    pub(crate) size: u64,
    /// `None` unless a client has pushed the manifest under its SHA-512.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) alias: Option<AnyDigest>,
    /// Seconds since the epoch from which no tag needs the manifest, as far as a collection has noticed;
    /// zero while a tag needs it.
    pub(crate) untagged: u64,
    /// Type of the artifact that the manifest describes; empty if it says none.
    pub(crate) artifact_type: String,
    pub(crate) annotations: BTreeMap<String, String>,
    /// Manifest that this one describes, for example as a signature. See [`AnyDigest::key`].
    pub(crate) subject: Option<Digest>,
    /// Content that the manifest names.
    pub(crate) blobs: Vec<Digest>,
    /// Those of the blobs that clients get from other servers, so that the registry may lack them.
    pub(crate) elsewhere: Vec<Digest>,
    /// Manifests that an index lists.
    pub(crate) manifests: Vec<Digest>,
}
