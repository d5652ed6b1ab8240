//! The `filters` parameter of the API: a map from filter names to allowed values. An object passes
//! if it matches at least one value of every filter.

mod instant;
mod pattern;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use shoal_proto::error::Failure;
use shoal_proto::syntax::boolean;

use pattern::Patterns;

/// Filters of a list request, a prune request or an event subscription.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
#[serde(transparent)]
pub struct Filters(BTreeMap<String, Patterns>);

impl<'de> Deserialize<'de> for Filters {
    /// Reads `{"name":["value"]}` and the older form `{"name":{"value":true}}`, in which values
    /// marked `false` are ignored, except for labels. A filter without values is not set.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let raw =
            Option::<BTreeMap<String, Values>>::deserialize(deserializer)?.unwrap_or_default();
        let set = raw.into_iter().filter(|(_, values)| !values.0.is_empty());
        let filters = set.map(|(name, values)| {
            let values = values.0.into_iter();
            let on = values.filter(|(_, on)| *on || name.starts_with("label"));
            let on = on.map(|(value, _)| value).collect();
            (name, Patterns::new(on))
        });
        Ok(Self(filters.collect()))
    }
}

/// The allowed values of one filter.
struct Values(BTreeMap<String, bool>);

impl<'de> Deserialize<'de> for Values {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ValuesVisitor)
    }
}

struct ValuesVisitor;

impl<'de> Visitor<'de> for ValuesVisitor {
    type Value = Values;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of strings or an object of true and false")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Values, A::Error> {
        let list = Vec::<String>::deserialize(SeqAccessDeserializer::new(list))?;
        Ok(Values(
            list.into_iter().map(|value| (value, true)).collect(),
        ))
    }

    fn visit_map<A: MapAccess<'de>>(self, set: A) -> Result<Values, A::Error> {
        BTreeMap::deserialize(MapAccessDeserializer::new(set)).map(Values)
    }

    fn visit_unit<E>(self) -> Result<Values, E> {
        Ok(Values(BTreeMap::new()))
    }
}

impl Filters {
    /// Parses the `filters` parameter. An empty text results in no filters.
    ///
    /// # Errors
    /// Fails if the text is not JSON in one of the two accepted forms.
    pub fn parse(text: &str) -> Result<Self, Failure> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        serde_json::from_str(text)
            .map_err(|error| Failure::invalid(format!("invalid filter: {error}")))
    }

    /// Adds an allowed value to the filter `name`.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Into<String>) -> Self {
        self.0
            .entry(name.to_owned())
            .or_default()
            .insert(value.into());
        self
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the filter `name` is set.
    pub fn contains(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Returns the allowed values of the filter `name`.
    pub fn get(&self, name: &str) -> impl Iterator<Item = &str> {
        self.values(name).into_iter().flatten().map(String::as_str)
    }

    fn values(&self, name: &str) -> Option<&BTreeSet<String>> {
        self.0.get(name).map(Patterns::values)
    }

    /// Checks that every filter has one of the `allowed` names.
    ///
    /// # Errors
    /// Fails on any other name with dockerd's message: `invalid filter 'x'`.
    pub fn check(&self, allowed: &[&str]) -> Result<(), Failure> {
        match self.0.keys().find(|name| !allowed.contains(&name.as_str())) {
            Some(name) => Err(Failure::invalid(format!("invalid filter '{name}'"))),
            None => Ok(()),
        }
    }

    /// Returns whether `text` equals a value of the filter `name`. Returns true if the filter is
    /// not set.
    pub fn matches_exactly(&self, name: &str, text: &str) -> bool {
        self.values(name)
            .is_none_or(|values| values.is_empty() || values.contains(text))
    }

    /// Returns whether `text` begins with a value of the filter `name`. Returns true if the filter
    /// is not set.
    pub fn matches_prefix(&self, name: &str, text: &str) -> bool {
        self.values(name).is_none_or(|values| {
            values.is_empty() || values.iter().any(|value| text.starts_with(value))
        })
    }

    /// Returns whether `text` equals a value of the filter `name` or matches a value as a regular
    /// expression. Returns true if the filter is not set. As in dockerd, a value that is not a
    /// valid regular expression matches only the identical text.
    pub fn matches(&self, name: &str, text: &str) -> bool {
        self.0
            .get(name)
            .is_none_or(|patterns| patterns.values().is_empty() || patterns.matches(text))
    }

    /// Returns whether `labels` has every label that the filter `name` lists as `label` or
    /// `label=value`. Returns true if the filter is not set.
    pub fn matches_labels(&self, name: &str, labels: &BTreeMap<String, String>) -> bool {
        self.get(name).all(|wanted| match wanted.split_once('=') {
            Some((label, value)) => labels.get(label).is_some_and(|have| have == value),
            None => labels.contains_key(wanted),
        })
    }

    /// Returns whether the filters `label` and `label!` of a prune request select an object.
    pub fn prunes_labels(&self, labels: &BTreeMap<String, String>) -> bool {
        let is_excluded = self.contains("label!") && self.matches_labels("label!", labels);
        !is_excluded && self.matches_labels("label", labels)
    }

    /// Parses a filter whose value is a boolean. Returns `None` if the filter is not set.
    ///
    /// # Errors
    /// Fails if a value is not a boolean, or if both true and false are given.
    pub fn boolean(&self, name: &str) -> Result<Option<bool>, Failure> {
        let Some(values) = self.values(name) else {
            return Ok(None);
        };

        let mut yes = false;
        let mut no = false;
        for value in values {
            match boolean::parse(value) {
                Some(true) => yes = true,
                Some(false) => no = true,
                None => {
                    return Err(Failure::invalid(format!(
                        "invalid filter '{name}=[{value}]'"
                    )));
                }
            }
        }

        match (yes, no) {
            (true, false) => Ok(Some(true)),
            (false, true) => Ok(Some(false)),
            _ => Err(Failure::invalid(format!("invalid filter '{name}'"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_shapes_are_read() {
        let list = Filters::parse(r#"{"status":["running","paused"]}"#).unwrap();
        let map =
            Filters::parse(r#"{"status":{"running":true,"paused":true,"dead":false}}"#).unwrap();
        assert_eq!(list, map);
        let odd = Filters::parse(r#"{"label":{"a":false},"name":null,"image":[]}"#).unwrap();
        assert_eq!(odd, Filters::default().with("label", "a"));
        assert!(Filters::parse("").unwrap().is_empty());
        assert!(Filters::parse("nonsense").is_err());
        let neither = Filters::parse(r#"{"status":3}"#).unwrap_err().message;
        assert!(
            neither.contains("expected a list of strings or an object of true and false"),
            "{neither}"
        );
    }

    #[test]
    fn anchors_are_honoured() {
        let filters = Filters::default().with("name", "^/web$");
        assert!(filters.matches("name", "/web"));
        assert!(!filters.matches("name", "/web2"));
        assert!(
            Filters::default()
                .with("name", "we")
                .matches("name", "/web2")
        );
        for (pattern, text, matches) in [
            ("^/?w.b$", "web", true),
            ("w.b", "wb", false),
            ("(web|db)-[0-9]+", "db-12", true),
            ("web.", "web", false),
            ("(", "(", true),
            ("(", "a(b", false),
            ("\\d", "a1", true),
        ] {
            assert_eq!(
                Filters::default()
                    .with("name", pattern)
                    .matches("name", text),
                matches,
                "{pattern} {text}"
            );
        }
    }

    #[test]
    fn labels_must_all_match() {
        let labels = BTreeMap::from([
            ("a".to_owned(), "1".to_owned()),
            ("b".to_owned(), "2".to_owned()),
        ]);
        assert!(
            Filters::default()
                .with("label", "a")
                .with("label", "b=2")
                .matches_labels("label", &labels)
        );
        assert!(
            !Filters::default()
                .with("label", "a")
                .with("label", "b=3")
                .matches_labels("label", &labels)
        );
    }

    #[test]
    fn unknown_names_are_refused() {
        let failure = Filters::default()
            .with("colour", "red")
            .check(&["status"])
            .unwrap_err();
        assert_eq!(failure.message, "invalid filter 'colour'");
    }
}
