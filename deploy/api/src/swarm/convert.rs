//! Conversions between the API's JSON and the cluster's types.
//!
//! ## Design notes
//! An option that the API has but the cluster does not support is refused with an error that names
//! the option. No option that changes how a service runs is ignored. Options that the client left
//! out are stored as absent where the types allow it, so that `inspect` shows what the client sent
//! to `create`.

mod ca;
mod cluster;
mod container;
mod mount;
mod network;
mod node;
mod node_local;
mod payload;
mod service;
mod task;

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use shoal_proto::id::{ConfigId, NetworkId, SecretId};

pub(crate) use self::ca::ca_config;
pub(crate) use self::cluster::{
    cluster_info, cluster_spec, cluster_spec_json, init_request, join_request,
};
pub(crate) use self::network::{ipam_pools, network_inspect, network_spec, vni_option};
pub(crate) use self::node::{node, node_spec, role};
pub(crate) use self::payload::{config, payload_spec, secret, secret_spec};
pub(crate) use self::service::{
    insert_defaults, job_status, service, service_spec, service_spec_json,
};
pub(crate) use self::task::{error_with_restarts, generic_json, task};
use crate::error::ApiError;

/// Looks up the objects that a spec refers to.
pub(crate) trait Resolve {
    /// Finds a cluster network by id, name, or unambiguous prefix of the id.
    fn network(&self, target: &str) -> Result<NetworkId, ApiError>;
    /// Finds a secret by its id. Fails if the secret's name is not `name`.
    fn secret(&self, id: &str, name: &str) -> Result<SecretId, ApiError>;
    /// Finds a config by its id. Fails if the config's name is not `name`.
    fn config(&self, id: &str, name: &str) -> Result<ConfigId, ApiError>;
}

/// Returns the error for an option that the API has but Shoal does not support.
pub(crate) fn unsupported(member: &str) -> ApiError {
    replaced(member, "leave it out")
}

/// Returns the error for an unsupported option, with advice on what to do `instead`.
pub(crate) fn replaced(member: &str, instead: &str) -> ApiError {
    ApiError::not_implemented(format!("Shoal does not support {member}: {instead}"))
}

/// Decodes base64 as Go does, which skips line ends. The program `base64` writes one after 76 letters.
fn decode_base64(text: &str) -> Result<Vec<u8>, base64::DecodeError> {
    STANDARD.decode(text.replace(['\r', '\n'], ""))
}

pub(crate) fn duration(member: &str, nanoseconds: i64) -> Result<Duration, ApiError> {
    u64::try_from(nanoseconds)
        .map(Duration::from_nanos)
        .map_err(|_| ApiError::invalid(format!("{member} cannot be negative")))
}

pub(crate) fn nanoseconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

/// Returns dockerd's error for a word that a member cannot have.
fn invalid_word(member: &str, word: &str) -> ApiError {
    ApiError::invalid(format!("invalid {member}: {word:?}"))
}

/// Returns the variant that `text` names, or `default` for an empty text.
fn word<T: std::str::FromStr>(member: &str, text: &str, default: T) -> Result<T, ApiError> {
    match text {
        "" => Ok(default),
        _ => text.parse().map_err(|_| invalid_word(member, text)),
    }
}

/// Returns `default` for a zero or empty value, which is how Go's clients omit a member.
fn given_or<T: Default + PartialEq>(given: T, default: T) -> T {
    if given == T::default() {
        default
    } else {
        given
    }
}
