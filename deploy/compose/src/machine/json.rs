//! Builds, reads and hashes the API's JSON.

use serde_json::Value;
use sha2::{Digest as _, Sha256};

/// Removes the fields of an object that are null, false or empty. A release that learns another key
/// then computes the same hashes for files without that key, and replaces no container.
pub(super) fn compact(mut object: Value) -> Value {
    if let Value::Object(fields) = &mut object {
        fields.retain(|_, value| match value {
            Value::Null | Value::Bool(false) => false,
            Value::Array(items) => !items.is_empty(),
            Value::Object(fields) => !fields.is_empty(),
            _ => true,
        });
    }
    object
}

/// Adds the fields of `more` that [`compact`] keeps.
pub(super) fn extend(object: &mut Value, more: Value) {
    if let (Value::Object(fields), Value::Object(more)) = (object, compact(more)) {
        fields.extend(more);
    }
}

/// Appends an item to a list, which may be absent.
pub(super) fn push(list: &mut Value, item: Value) {
    match list {
        Value::Array(items) => items.push(item),
        _ => *list = Value::Array(vec![item]),
    }
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

pub(super) fn hash(value: &Value) -> String {
    let digest = Sha256::digest(value.to_string());
    Vec::from_iter(digest.iter().map(|byte| format!("{byte:02x}"))).concat()
}
