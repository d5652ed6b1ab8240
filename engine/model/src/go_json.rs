//! Decodes JSON as Go does: names of members in any case, and `null` as the zero value.
//!
//! ## Design notes
//! Go's decoder ignores the case of member names. So dockerd accepts `HealthCheck` for
//! `Healthcheck`, and Docker's own API reference writes `HealthCheck`. Only the names of struct
//! members may be written in any case, because the keys of maps (labels, options) belong to the
//! user. The names of struct members are known only while a struct is decoded. So [`Folded`] is a
//! [`Deserializer`] around a JSON value that renames the members of an object when a struct asks
//! for them. `Folded` does not work for structs with `#[serde(flatten)]`, because these structs ask
//! for a map.
//!
//! A `null` is an error only where a whole document is expected.
//!
//! The deserializer also knows which member has a wrong value. Its errors ([`Mismatch`]) contain
//! the name of this member, and the names of types in JSON instead of those in Rust.

mod syntax;
mod tree;

use std::collections::BTreeMap;
use std::fmt;

use serde::de::DeserializeOwned;
use serde::de::value::SeqDeserializer;
use serde::de::{
    DeserializeSeed, Deserializer, Expected, IntoDeserializer, MapAccess, Unexpected, Visitor,
};
use serde::{Deserialize, forward_to_deserialize_any};
use serde_json::Value;

pub use self::tree::Tree;

/// A value of the wrong type or outside its range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mismatch {
    /// Names of the members that contain the value, the innermost first.
    path: Vec<String>,
    message: String,
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path: Vec<&str> = self.path.iter().rev().map(String::as_str).collect();
        match path.is_empty() {
            true => f.write_str(&self.message),
            false => write!(f, "{}: {}", path.join("."), self.message),
        }
    }
}

impl std::error::Error for Mismatch {}

impl serde::de::Error for Mismatch {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self {
            path: Vec::new(),
            message: message.to_string(),
        }
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::custom(format!(
            "expected {}, found {}",
            in_json(&expected.to_string()),
            kind(found)
        ))
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::custom(format!(
            "expected {} within its range, found {}",
            in_json(&expected.to_string()),
            kind(found)
        ))
    }
}

impl From<serde_json::Error> for Mismatch {
    fn from(error: serde_json::Error) -> Self {
        serde::de::Error::custom(error)
    }
}

/// Returns the JSON name of a type that serde expected: `a map` becomes `an object`.
fn in_json(expected: &str) -> &str {
    match expected {
        "i8" | "i16" | "i32" | "i64" | "u8" | "u16" | "u32" | "u64" | "usize" | "isize" => {
            "a whole number"
        }
        "f32" | "f64" => "a number",
        "a sequence" => "a list",
        "a map" => "an object",
        other if other.starts_with("struct ") => "an object",
        other => other,
    }
}

fn kind(found: Unexpected<'_>) -> String {
    match found {
        Unexpected::Unit => "null".to_owned(),
        Unexpected::Map => "an object".to_owned(),
        Unexpected::Seq => "a list".to_owned(),
        other => other.to_string(),
    }
}

/// A JSON value that can be decoded into a struct even if its member names differ in case from the
/// struct's.
#[derive(Debug)]
pub struct Folded {
    value: Tree,
    /// Whether the value belongs to an object or a list, so that `null` means the zero value.
    is_member: bool,
}

/// Reason why a document cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JsonError {
    /// The text is not JSON. The message is Go's for the usual errors.
    #[error("{0}")]
    Syntax(String),
    #[error(transparent)]
    Mismatch(#[from] Mismatch),
}

/// Decodes a document.
///
/// # Errors
/// Fails if the text is not JSON, or if a member has a value of the wrong type.
pub fn from_slice<T: DeserializeOwned>(text: &[u8]) -> Result<T, JsonError> {
    let value: Tree = serde_json::from_slice(text).or_else(|_| {
        let repaired = without_broken_characters(text);
        serde_json::from_str(&repaired)
            .map_err(|error| JsonError::Syntax(syntax::describe(&repaired, &error)))
    })?;
    Ok(T::deserialize(Folded::new(value))?)
}

/// Replaces bytes that are not UTF-8, and escapes of half a surrogate pair, as Go does. Python writes such
/// escapes for the bytes of a variable that is not UTF-8.
fn without_broken_characters(text: &[u8]) -> String {
    let unit = |text: &str| u16::from_str_radix(text.strip_prefix("\\u")?.get(..4)?, 16).ok();
    let text = String::from_utf8_lossy(text);
    let mut rest = &*text;
    let mut repaired = String::with_capacity(rest.len());
    while let Some(start) = rest.find('\\') {
        let (plain, escape) = rest.split_at(start);
        repaired.push_str(plain);
        let length = match (unit(escape), escape.get(6..).and_then(unit)) {
            (Some(0xd800..=0xdbff), Some(0xdc00..=0xdfff)) => 12,
            (Some(0xd800..=0xdfff), _) => {
                repaired.push(char::REPLACEMENT_CHARACTER);
                rest = escape.split_at(6).1;
                continue;
            }
            _ if escape.starts_with("\\\\") => 2,
            _ => 1,
        };
        let (kept, after) = escape.split_at(length);
        repaired.push_str(kept);
        rest = after;
    }
    repaired + rest
}

impl Folded {
    pub fn new(value: impl Into<Tree>) -> Self {
        Self {
            value: value.into(),
            is_member: false,
        }
    }

    fn member(value: Tree) -> Self {
        Self {
            value,
            is_member: true,
        }
    }

    /// Replaces the `null` of a member.
    fn or(self, zero: impl Into<Tree>) -> Self {
        if self.is_member && self.value.is_null() {
            Self::new(zero)
        } else {
            self
        }
    }
}

/// Defines methods that use a zero value instead of `null`.
macro_rules! with_zero {
    ($($method:ident: $zero:expr,)*) => {
        $(
            fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
                self.or($zero).deserialize_any(visitor)
            }
        )*
    };
}

impl<'de> IntoDeserializer<'de, Mismatch> for Folded {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Members of dockerd's `HostConfig` that are lists, but may be written as one string.
const STRING_OR_LIST: [&str; 2] = ["CapAdd", "CapDrop"];

/// Returns each member of a struct once, with the spelling in `names`.
fn fields(members: Vec<(String, Tree)>, names: &[&str]) -> Vec<(String, Tree)> {
    let mut fields = BTreeMap::new();
    for (mut name, mut value) in members {
        if !names.contains(&name.as_str())
            && let Some(known) = names.iter().find(|known| known.eq_ignore_ascii_case(&name))
        {
            name = (*known).to_owned();
        }
        if STRING_OR_LIST.contains(&name.as_str())
            && matches!(value, Tree::Scalar(Value::String(_)))
        {
            value = Tree::List(vec![value]);
        }
        fields.entry(name).or_insert(Tree::NULL).assign(value);
    }
    fields.into_iter().collect()
}

struct Members {
    rest: std::vec::IntoIter<(String, Tree)>,
    current: Option<(String, Tree)>,
}

impl<'de> MapAccess<'de> for Members {
    type Error = Mismatch;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Mismatch> {
        self.current = self.rest.next();
        let Some((name, _)) = &self.current else {
            return Ok(None);
        };
        seed.deserialize(name.clone().into_deserializer()).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Mismatch> {
        let Some((name, value)) = self.current.take() else {
            return Err(serde::de::Error::custom(
                "the value of a member was read before its name",
            ));
        };
        seed.deserialize(Folded::member(value))
            .map_err(|mut mismatch| {
                mismatch.path.push(name);
                mismatch
            })
    }
}

fn visit_map<'de, V: Visitor<'de>>(
    members: Vec<(String, Tree)>,
    visitor: V,
) -> Result<V::Value, Mismatch> {
    visitor.visit_map(Members {
        rest: members.into_iter(),
        current: None,
    })
}

impl<'de> Deserializer<'de> for Folded {
    type Error = Mismatch;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.value {
            Tree::Object(members) => visit_map(members, visitor),
            Tree::List(elements) => {
                let mut sequence = SeqDeserializer::new(elements.into_iter().map(Folded::member));
                let value = visitor.visit_seq(&mut sequence)?;
                sequence.end()?;
                Ok(value)
            }
            Tree::Scalar(Value::Bool(given)) => visitor.visit_bool(given),
            Tree::Scalar(Value::String(given)) => visitor.visit_string(given),
            Tree::Scalar(Value::Number(given)) => {
                match (given.as_u64(), given.as_i64(), given.as_f64()) {
                    (Some(given), ..) => visitor.visit_u64(given),
                    (_, Some(given), _) => visitor.visit_i64(given),
                    (.., given) => visitor.visit_f64(given.unwrap_or(f64::NAN)),
                }
            }
            Tree::Scalar(_) => visitor.visit_unit(),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        if self.value.is_null() {
            visitor.visit_none()
        } else {
            visitor.visit_some(self)
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        Ok(Value::deserialize(self)?.deserialize_enum(name, variants, visitor)?)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        match self.or(Tree::Object(Vec::new())).value {
            Tree::Object(members) => visit_map(fields(members, names), visitor),
            // Refuse lists, because serde would otherwise decode a list as the values of the
            // struct's members in their order.
            Tree::List(_) => Err(serde::de::Error::invalid_type(
                Unexpected::Seq,
                &"an object",
            )),
            other => Self::new(other).deserialize_any(visitor),
        }
    }

    /// Decodes an array of fixed length as Go does: missing elements are zero, further ones are
    /// ignored.
    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        match self.or(Tree::List(Vec::new())).value {
            Tree::List(mut elements) => {
                elements.resize(length, Tree::NULL);
                Self::new(Tree::List(elements)).deserialize_any(visitor)
            }
            other => Self::new(other).deserialize_any(visitor),
        }
    }

    with_zero! {
        deserialize_bool: Value::Bool(false),
        deserialize_i8: Value::from(0),
        deserialize_i16: Value::from(0),
        deserialize_i32: Value::from(0),
        deserialize_i64: Value::from(0),
        deserialize_u8: Value::from(0),
        deserialize_u16: Value::from(0),
        deserialize_u32: Value::from(0),
        deserialize_u64: Value::from(0),
        deserialize_f32: Value::from(0),
        deserialize_f64: Value::from(0),
        deserialize_str: Value::String(String::new()),
        deserialize_string: Value::String(String::new()),
        deserialize_seq: Tree::List(Vec::new()),
        deserialize_map: Tree::Object(Vec::new()),
    }

    forward_to_deserialize_any! {
        i128 u128 char bytes byte_buf unit unit_struct tuple_struct identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(rename_all = "PascalCase", default)]
    struct Outer {
        healthcheck: Option<Inner>,
        labels: BTreeMap<String, String>,
        list: Vec<Inner>,
        rest: Option<Value>,
    }

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(rename_all = "PascalCase", default)]
    struct Inner {
        retries: i64,
        ratio: f32,
    }

    #[test]
    fn one_capability_needs_no_list() {
        let host: crate::HostConfig = from_slice(br#"{"capadd": "NET_ADMIN"}"#).unwrap();
        assert_eq!(host.cap_add.unwrap(), ["NET_ADMIN"]);
    }

    #[test]
    fn broken_characters_are_replaced() {
        let text = b"[\"\\udce9\", \"K\xfcche\", \"\\ud83d\\ude00\\ud83d\", \"\\\\udce9\\n\"]";
        assert_eq!(
            from_slice::<Vec<String>>(text).unwrap(),
            ["\u{fffd}", "K\u{fffd}che", "\u{1f600}\u{fffd}", "\\udce9\n"]
        );
    }

    #[test]
    fn members_are_found_in_any_case_and_keys_of_maps_stay() {
        let given = json!({
            "HealthCheck": { "retries": 3, "RATIO": 0.5 },
            "labels": { "Healthcheck": "a", "healthCheck": "b" },
            "List": [{ "retries": 2 }],
            "rest": { "Any": [1] },
            "unknown": true,
        });
        let outer = Outer::deserialize(Folded::new(given)).expect("decoded");
        assert_eq!(
            outer.healthcheck,
            Some(Inner {
                retries: 3,
                ratio: 0.5
            })
        );
        assert_eq!(
            outer.labels.keys().collect::<Vec<_>>(),
            ["Healthcheck", "healthCheck"]
        );
        assert_eq!(outer.list[0].retries, 2);
        assert_eq!(outer.rest, Some(json!({ "Any": [1] })));
    }

    #[test]
    fn null_is_the_zero_value_of_a_member() {
        let given = json!({
            "Labels": { "a": null },
            "List": [null, { "Retries": null, "Ratio": null }],
            "Healthcheck": null,
        });
        let outer = Outer::deserialize(Folded::new(given)).expect("decoded");
        assert_eq!(outer.labels["a"], "");
        assert_eq!(outer.list, [Inner::default(), Inner::default()]);
        assert_eq!(outer.healthcheck, None);
    }

    #[test]
    fn arrays_have_the_length_of_their_type() {
        for (given, expected) in [
            (json!([24, 80]), [24, 80]),
            (json!([24]), [24, 0]),
            (json!([]), [0, 0]),
            (json!([1, 2, 3]), [1, 2]),
        ] {
            assert_eq!(<[u32; 2]>::deserialize(Folded::new(given)), Ok(expected));
        }
        assert!(<[u32; 2]>::deserialize(Folded::new(json!("24x80"))).is_err());
    }

    #[test]
    fn a_repeated_member_replaces_a_value_and_adds_to_an_object() {
        let text = br#"{"List": [], "list": [{"retries": 1, "Retries": 2, "RETRIES": null}],
            "Healthcheck": {"Retries": 1, "Ratio": 0.5}, "Healthcheck": {"retries": 3},
            "Labels": {"a": "1", "A": "2"}, "labels": {"a": "3"}}"#;
        let outer: Outer = from_slice(text).unwrap();
        assert_eq!(outer.list[0].retries, 2);
        assert_eq!(
            outer.healthcheck,
            Some(Inner {
                retries: 3,
                ratio: 0.5
            })
        );
        assert_eq!(json!(outer.labels), json!({"a": "3", "A": "2"}));
    }

    #[test]
    fn wrong_types_are_errors() {
        let refused = Outer::deserialize(Folded::new(json!({ "Healthcheck": { "Retries": "x" } })))
            .expect_err("accepted");
        assert_eq!(
            refused.to_string(),
            "Healthcheck.Retries: expected a whole number, found string \"x\""
        );
        for (given, expected) in [
            (json!(null), "expected an object, found null"),
            (json!([1]), "expected an object, found a list"),
            (
                json!({ "Labels": { "a": 1 } }),
                "Labels.a: expected a string, found integer `1`",
            ),
            (
                json!({ "Labels": [] }),
                "Labels: expected an object, found a list",
            ),
            (
                json!({ "List": {} }),
                "List: expected a list, found an object",
            ),
            (
                json!({ "List": [{ "Ratio": true }] }),
                "List.Ratio: expected a number, found boolean `true`",
            ),
        ] {
            assert_eq!(
                Outer::deserialize(Folded::new(given))
                    .expect_err("accepted")
                    .to_string(),
                expected
            );
        }
        assert!(
            Outer::deserialize(Folded::new(json!([1, 2]))).is_err()
                && Inner::deserialize(Folded::new(json!("x"))).is_err()
        );
    }
}
