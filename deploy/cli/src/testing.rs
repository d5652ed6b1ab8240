//! Functions that the tests of several commands share.

use serde_json::Value;

/// Decodes the JSON of a test like a response of the daemon.
pub(crate) fn typed<T: serde::de::DeserializeOwned>(json: Value) -> T {
    shoal_api_types::from_slice(json.to_string().as_bytes()).expect("JSON of the type")
}
