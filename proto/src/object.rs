//! The objects of the replicated store. Most consist of a spec from the user and the state that the
//! cluster added.

pub mod backup;
pub mod certificate;
mod cluster;
pub mod image;
pub mod job;
mod network;
mod node;
pub mod problem;
pub mod rollout;
mod root;
mod service;
pub mod stack;
mod task;
mod user;
mod volume;

use serde::{Deserialize, Serialize};

pub use self::cluster::*;
pub use self::network::*;
pub use self::node::*;
pub use self::root::*;
pub use self::service::*;
pub use self::task::*;
pub use self::user::*;
pub use self::volume::*;
use crate::id::{ConfigId, SecretId};
use crate::spec::{ConfigSpec, SecretSpec};
use crate::time::Timestamp;

/// Metadata of every object. Only the store sets it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Meta {
    /// Store version of the last change. An update must name this version.
    pub version: u64,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct Secret {
    pub id: SecretId,
    pub meta: Meta,
    pub spec: SecretSpec,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct Config {
    pub id: ConfigId,
    pub meta: Meta,
    pub spec: ConfigSpec,
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde requires this type"
)]
const fn is_zero(level: &u32) -> bool {
    *level == 0
}
