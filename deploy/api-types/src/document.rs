//! Changes an object of the API without losing the members that its type lacks.
//!
//! ## Design notes
//! The types have no field for unknown members. A [`Document`] keeps the JSON that it was read from,
//! and applies to this JSON the difference between the old and the new typed value.

use std::ops::Deref;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use shoal_model::go_json::{Folded, Mismatch};

/// A typed value with the JSON that it was read from.
#[derive(Debug, Clone)]
pub struct Document<T> {
    value: T,
    json: Value,
}

impl<T: Serialize + DeserializeOwned> Document<T> {
    /// Fails if a known member has a value of the wrong type.
    pub fn new(json: Value) -> Result<Self, Mismatch> {
        let value = T::deserialize(Folded::new(json.clone()))?;
        Ok(Self { value, json })
    }

    /// Returns the JSON of `changed` with the unknown members of this document. Entries of lists have
    /// no names, so a changed entry counts as a new one and gets no unknown members.
    pub fn json_of(&self, changed: &T) -> serde_json::Result<Value> {
        let old = serde_json::to_value(&self.value)?;
        Ok(patch(
            self.json.clone(),
            &old,
            serde_json::to_value(changed)?,
        ))
    }

    /// Returns the member `Spec` of [`Self::json_of`], which is the body of an update.
    pub fn spec_json_of(&self, changed: &T) -> serde_json::Result<Value> {
        Ok(self.json_of(changed)?["Spec"].take())
    }
}

impl<T> Deref for Document<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

/// Applies the difference between `old` and `new` to `full`, of which `old` is the known part.
fn patch(full: Value, old: &Value, new: Value) -> Value {
    match (full, old, new) {
        (Value::Object(mut full), Value::Object(old), Value::Object(new)) => {
            full.retain(|name, _| new.contains_key(name) || !old.contains_key(name));
            for (name, member) in new {
                let before = old.get(&name).unwrap_or(&Value::Null);
                if *before != member {
                    let target = full.entry(name).or_insert(Value::Null);
                    *target = patch(target.take(), before, member);
                }
            }
            Value::Object(full)
        }
        (Value::Array(full), Value::Array(old), Value::Array(mut new)) => {
            let mut unused = Vec::from_iter(old.iter().zip(full));
            for entry in &mut new {
                if let Some(index) = unused.iter().position(|(known, _)| **known == *entry) {
                    *entry = unused.remove(index).1;
                }
            }
            Value::Array(new)
        }
        (_, _, new) => new,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::ServiceSpec;

    #[test]
    fn unknown_members_stay_at_every_depth() {
        let spec = |container: Value| {
            json!({
                "New": 1,
                "Labels": null,
                "Mode": {"New": {}},
                "TaskTemplate": {"New": [2], "ContainerSpec": container},
            })
        };
        let mount = |target: &str, new: u8| json!({"Target": target, "BindOptions": {"New": new}});
        let mounts = [mount("/a", 4), mount("/b", 5), mount("/b", 6)];
        let before = spec(json!({"New": 3, "TTY": true, "Mounts": mounts}));
        let document = Document::<ServiceSpec>::new(before.clone()).unwrap();
        let mut changed = ServiceSpec::clone(&document);
        assert_eq!(document.json_of(&changed).unwrap(), before);

        let container = changed.container_mut();
        container.tty = false;
        container.user = "app".to_owned();
        container.mounts[0].target = "/c".to_owned();
        container.mounts.rotate_left(1);

        let mounts = [
            mount("/b", 5),
            mount("/b", 6),
            json!({"Target": "/c", "BindOptions": {}}),
        ];
        let after = spec(json!({"New": 3, "User": "app", "Mounts": mounts}));
        assert_eq!(document.json_of(&changed).unwrap(), after);
    }
}
