//! Types of cluster objects in the Docker Engine API. Member names, their order, and `null` or
//! absent members are as in dockerd.
//!
//! Before a request is decoded into these types, its `null` members are removed. So an absent
//! member is the only form of "not given". Members that the API has but Shoal does not support have
//! the type [`serde_json::Value`], so that the conversions can refuse them by name.
//!
//! The daemon and the command line share these types. A client changes an object through a
//! [`Document`], because a newer daemon may have sent members that the types lack.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use shoal_proto::object::Meta;

mod admission;
mod audit;
mod backup;
mod caller;
pub mod capability;
mod cluster;
mod container;
mod difference;
mod distribution;
mod document;
mod exposure;
mod info;
mod network;
mod node;
mod problem;
mod rollout;
mod route;
mod scan;
mod secret;
mod service;
mod signature;
mod stack;
mod summary;
mod task;
mod usage;
mod user;
mod volume;
mod why;

pub use admission::*;
pub use audit::*;
pub use backup::*;
pub use caller::*;
pub use cluster::*;
pub use container::*;
pub use difference::SpecChange;
pub use distribution::*;
pub use document::Document;
pub use exposure::*;
pub use info::*;
pub use network::*;
pub use node::*;
pub use problem::*;
pub use rollout::*;
pub use route::*;
pub use scan::*;
pub use secret::*;
pub use service::*;
pub use shoal_model::go_json::from_slice;
pub use shoal_model::{
    BindOptions, HealthConfig, Mount, Ulimit, Volume, VolumeList, VolumeOptions,
};
pub use signature::*;
pub use stack::*;
pub use summary::*;
pub use task::*;
pub use usage::*;
pub use user::*;
pub use volume::*;
pub use why::*;

pub type Labels = BTreeMap<String, String>;

/// Version of a cluster object, as the JSON object `{"Index": 7}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Version {
    /// Version number, which an update request must repeat.
    pub index: u64,
}

/// The answer to the creation or update of a service, secret or config.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Accepted {
    /// Empty after an update.
    #[serde(rename = "ID")]
    pub id: String,
    pub warnings: Vec<String>,
}

/// A driver and its options, for logs, networks and address management (IPAM).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Driver {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub options: BTreeMap<String, String>,
}

/// Members that every object has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ObjectMeta {
    pub version: Version,
    pub created_at: String,
    pub updated_at: String,
}

/// Go clients refuse a whole answer if a time is empty.
impl Default for ObjectMeta {
    fn default() -> Self {
        Self::from(&Meta::default())
    }
}

impl From<&Meta> for ObjectMeta {
    fn from(meta: &Meta) -> Self {
        Self {
            version: Version {
                index: meta.version,
            },
            created_at: meta.created_at.to_string(),
            updated_at: meta.updated_at.to_string(),
        }
    }
}

/// Returns whether this is the value that Go's `omitempty` leaves out.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
