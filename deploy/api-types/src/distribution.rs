//! The answer of `/distribution/{image}/json`.

use serde::Deserialize;
pub use shoal_model::{ImageDescriptor, ImagePlatform};

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Distribution {
    /// The digest is empty if the image is in no registry.
    pub descriptor: ImageDescriptor,
    pub platforms: Vec<ImagePlatform>,
}
