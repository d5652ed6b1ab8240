//! Lenient access to the API's JSON. Absent, null and empty values give the same result, because
//! commands do not distinguish them.
//!
//! A misspelt path also gives an empty value. So new commands use `shoal_api_types`, and a test
//! lists the files that may use this module.

use serde_json::{Map, Value};

static NULL: Value = Value::Null;

/// Reads JSON values by a path of keys that are joined with dots, such as `Spec.TaskTemplate`.
pub trait Look {
    /// Returns the value at `path`, or null if the path does not exist.
    fn at(&self, path: &str) -> &Value;
    /// Returns the text at `path`, or an empty text.
    fn text(&self, path: &str) -> &str;
    /// Returns the integer at `path`, or zero.
    fn number(&self, path: &str) -> i64;
    /// Returns the boolean at `path`, or false.
    fn truth(&self, path: &str) -> bool;
    /// Returns the list at `path`, or an empty list.
    fn items(&self, path: &str) -> &[Value];
    /// Returns the entries of the object at `path`, sorted by key.
    fn entries(&self, path: &str) -> Vec<(&String, &Value)>;
    /// Returns the texts in the list at `path`. Other items are skipped.
    fn texts(&self, path: &str) -> Vec<String>;
}

impl Look for Value {
    fn at(&self, path: &str) -> &Value {
        path.split('.')
            .filter(|key| !key.is_empty())
            .fold(self, |value, key| value.get(key).unwrap_or(&NULL))
    }

    fn text(&self, path: &str) -> &str {
        self.at(path).as_str().unwrap_or_default()
    }

    fn number(&self, path: &str) -> i64 {
        let value = self.at(path);
        #[expect(
            clippy::cast_possible_truncation,
            reason = "the fields read here hold whole numbers, even where the API sends a float"
        )]
        let rounded = || value.as_f64().map(|float| float as i64);
        value.as_i64().or_else(rounded).unwrap_or_default()
    }

    fn truth(&self, path: &str) -> bool {
        self.at(path).as_bool().unwrap_or_default()
    }

    fn items(&self, path: &str) -> &[Value] {
        self.at(path)
            .as_array()
            .map(Vec::as_slice)
            .unwrap_or_default()
    }

    fn entries(&self, path: &str) -> Vec<(&String, &Value)> {
        self.at(path)
            .as_object()
            .map(|map| map.iter().collect())
            .unwrap_or_default()
    }

    fn texts(&self, path: &str) -> Vec<String> {
        self.items(path)
            .iter()
            .filter_map(Value::as_str)
            .map(str::to_owned)
            .collect()
    }
}

/// Returns the object at a path below `root`. Missing objects on the path are created.
pub fn object_at<'a>(root: &'a mut Value, path: &str) -> &'a mut Map<String, Value> {
    if !root.is_object() {
        *root = Value::Object(Map::new());
    }
    let Value::Object(map) = root else {
        unreachable!("made an object just above")
    };
    if path.is_empty() {
        return map;
    }
    let (key, rest) = path.split_once('.').unwrap_or((path, ""));
    object_at(map.entry(key).or_insert(Value::Null), rest)
}

/// Sets the value at a path below `root`. Missing objects on the path are created.
pub fn set(root: &mut Value, path: &str, value: impl Into<Value>) {
    let (parent, key) = path.rsplit_once('.').unwrap_or(("", path));
    object_at(root, parent).insert(key.to_owned(), value.into());
}

/// Sets the value at a path if `value` is present.
pub fn set_some<T: Into<Value>>(root: &mut Value, path: &str, value: Option<T>) {
    if let Some(value) = value {
        set(root, path, value);
    }
}

/// Sets the list at a path unless `values` is empty.
pub fn set_list<T: Into<Value>>(root: &mut Value, path: &str, values: Vec<T>) {
    if !values.is_empty() {
        set(root, path, values);
    }
}

/// Returns the warnings of a response.
pub fn warnings(answer: &Value) -> Vec<String> {
    let mut warnings = answer.texts("Warnings");
    warnings.push(answer.text("Warning").to_owned());
    warnings
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::Path;

    use serde_json::json;

    use super::*;

    /// The commands that may use this module. The list only shrinks.
    const USERS: &str = "
        builder/cache checkpoint compose/access compose/config compose/control compose/converge
        compose/create compose/down compose/hooks compose/images compose/list compose/logs
        compose/monitor compose/resources compose/run compose/watch/sync container/body
        container/copy container/exec container/files container/lifecycle container/list
        container/run container/stats container/view contexts/archive contexts/change
        contexts/show contexts/tests
        image image/list image/platform image/progress image/search image/tree image/verify
        image_build/result login manifest manifest/lists proxies system system/df system/info
        system/prune system/verbose";

    #[test]
    fn only_the_listed_files_read_json_by_path() {
        let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("../src/commands");
        let mut found = BTreeSet::new();
        let mut paths = vec![src.clone()];
        while let Some(path) = paths.pop() {
            if path.is_dir() {
                paths.extend(fs::read_dir(path).unwrap().map(|one| one.unwrap().path()));
            } else if path.extension() == Some("rs".as_ref())
                && fs::read_to_string(&path).unwrap().contains("look::")
            {
                found.insert(path.strip_prefix(&src).unwrap().with_extension(""));
            }
        }

        let listed = USERS.split_whitespace().map(Into::into).collect();
        let new = Vec::from_iter(found.difference(&listed));
        assert!(new.is_empty(), "use shoal_api_types instead in {new:?}");
        let stale = Vec::from_iter(listed.difference(&found));
        assert!(stale.is_empty(), "remove {stale:?} from the list");
    }

    #[test]
    fn absent_null_and_wrong_kind_read_as_empty() {
        let value = json!({"A": {"B": null, "C": 3, "L": ["x", 1]}});
        assert_eq!(value.text("A.B"), "");
        assert_eq!(value.number("A.C"), 3);
        assert_eq!(value.number("A.Z.Z"), 0);
        assert_eq!(value.texts("A.L"), ["x"]);
        assert!(value.items("A.C").is_empty());
    }

    #[test]
    fn setting_makes_the_way() {
        let mut value = json!({"A": null});
        set(&mut value, "A.B.C", 1);
        set(&mut value, "D", "x");
        set_list(&mut value, "A.E", Vec::<String>::new());
        assert_eq!(value, json!({"A": {"B": {"C": 1}}, "D": "x"}));
    }
}
