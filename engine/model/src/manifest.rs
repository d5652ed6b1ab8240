//! The manifests of an image in the API. An image for several platforms has one for each of them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::model;

/// Reference to a manifest or an index, as the OCI image specification defines it.
#[serde_with::apply(Option => #[serde(skip_serializing_if = "Option::is_none")])]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ImageDescriptor {
    pub media_type: String,
    pub digest: String,
    /// Size in bytes.
    pub size: u64,
    pub annotations: Option<BTreeMap<String, String>>,
    pub platform: Option<ImagePlatform>,
}

/// Platform that an image was built for.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ImagePlatform {
    /// Architecture as Go names it, such as `amd64`.
    pub architecture: String,
    pub os: String,
    /// Version of Windows that the image needs; empty for other systems.
    #[serde(rename = "os.version", skip_serializing_if = "String::is_empty")]
    pub os_version: String,
    /// Variant of the architecture, such as `v8`; empty if there is none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub variant: String,
}

/// Meaning of a manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ManifestKind {
    /// The image for one platform.
    Image,
    /// Information about the build of another manifest.
    Attestation,
    #[default]
    Unknown,
}

model! {
    /// One manifest of an image.
    #[serde_with::apply(Option => #[serde(skip_serializing_if = "Option::is_none")])]
    pub struct ManifestSummary {
        /// Digest of the manifest.
        #[serde(rename = "ID")]
        pub id: String,
        pub descriptor: ImageDescriptor,
        /// Whether this host has the configuration and all layers.
        pub available: bool,
        pub size: ManifestSize,
        pub kind: ManifestKind,
        /// Set if the kind is [`ManifestKind::Image`].
        pub image_data: Option<ImageData>,
        /// Set if the kind is [`ManifestKind::Attestation`].
        pub attestation_data: Option<AttestationData>,
    }
}

model! {
    /// Disk usage of a manifest in bytes.
    pub struct ManifestSize {
        /// Size of the manifest, the configuration and the packed layers that this host has.
        pub content: u64,
        /// Size of the content and of the unpacked layers.
        pub total: u64,
    }
}

model! {
    /// Details of the image for one platform.
    pub struct ImageData {
        pub platform: ImagePlatform,
        pub size: ImageDataSize,
        /// IDs of the containers that use the image; null if there are none.
        pub containers: Option<Vec<String>>,
    }
}

model! {
    pub struct ImageDataSize {
        /// Total size in bytes of the files in the unpacked layers.
        pub unpacked: u64,
    }
}

model! {
    pub struct AttestationData {
        /// Digest of the manifest that the attestation describes.
        #[serde(rename = "For")]
        pub subject: String,
    }
}
