//! Images that nodes cannot always get from a registry: the cluster's tags, and the copies that nodes keep.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::object::Meta;
use crate::time::Timestamp;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ImagePlatform {
    pub os: String,
    pub architecture: String,
    pub variant: String,
}

/// Describes the manifest or index of an image.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageDescriptor {
    pub digest: String,
    pub media_type: String,
    pub size: u64,
    pub platforms: Vec<ImagePlatform>,
}

/// The image that a tag meant when the cluster last resolved it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct Tag {
    pub meta: Meta,
    /// Full name, with registry and tag.
    pub name: String,
    pub image: ImageDescriptor,
    /// Manager on which the image got the tag.
    pub node: NodeId,
    pub given_at: Timestamp,
    /// Whether the image was built or loaded, and no registry was known to have it.
    pub is_own: bool,
    /// The stamp of the tag on each manager that answered; 0 if the manager had not given the tag. Another stamp
    /// proves that the manager has given the tag since.
    pub stamps: BTreeMap<NodeId, i64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyState {
    Loading,
    Present,
    /// The node could not get the image, and tries again.
    Failed,
}

/// An image of a service that a node has, and that no registry is known to give to everybody.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OwnImage {
    /// Reference of the image, as in the service.
    pub name: String,
    /// Digest of the image's configuration.
    pub id: String,
    /// Time when the image was built.
    pub created: Timestamp,
    /// Whether the image is private: it has come from a registry that demands a login, which may expire. Otherwise
    /// the image was built or loaded on a node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_login: bool,
}

/// An image of which several nodes keep a copy.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct KeptImage {
    pub meta: Meta,
    pub image: OwnImage,
    /// Node that has reported the image.
    pub source: NodeId,
    /// Digest of the manifest; `None` if the name has none, and the source has not packed the image yet.
    pub digest: Option<String>,
    pub copies: BTreeMap<NodeId, CopyState>,
}

impl KeptImage {
    /// Returns the name with the digest, under which nodes load their copies.
    pub fn exact_name(&self) -> Option<String> {
        let name = self.image.name.split('@').next()?;
        Some(format!("{name}@{}", self.digest.as_ref()?))
    }
}

/// The work that a manager gives a node for images.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageAssignments {
    pub keep: Vec<KeptImage>,
    /// Images of services that the node reports if they are its own. Only managers learn these names.
    pub check: BTreeSet<String>,
    /// Whether the cluster has a single node, which need not pack its images.
    pub is_alone: bool,
}

/// A report of a node about one of its images.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageReport {
    /// The node has built or loaded the image, or has got it with a login.
    Own(OwnImage),
    /// The source has packed the image, whose manifest has this digest.
    Packed(OwnImage, String),
    /// The source has pushed or pulled the tag, so a registry has it.
    InRegistry(OwnImage),
    Copy(OwnImage, CopyState),
}

impl ImageReport {
    pub const fn image(&self) -> &OwnImage {
        match self {
            Self::Own(image)
            | Self::Packed(image, _)
            | Self::InRegistry(image)
            | Self::Copy(image, _) => image,
        }
    }
}

/// The ways in which a service can name an image that a node has.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageNames {
    /// Digest of the image's configuration.
    pub id: String,
    /// Tags, and the digests of manifests and indexes.
    pub names: BTreeSet<String>,
}

/// The use that the cluster has for an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageNeed {
    pub rank: ImageRank,
    /// Whether the cluster has got the image from one of its nodes, and not from a registry.
    pub is_own: bool,
}

/// An image with a lower rank is removed earlier from a disk that fills.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ImageRank {
    /// Only older revisions have the image. The newest of them was made at this time.
    Former(Timestamp),
    /// A present, previous, proven or last good revision has the image, so no node removes it.
    Essential,
}
