//! The tree of values that all steps of loading work on.

use std::collections::BTreeMap;

use crate::diagnostic::{Diagnostic, Position};

#[derive(Debug, Clone, Default)]
pub(crate) struct Node {
    pub(crate) value: Value,
    /// In a mapping, the position of the key. `None` for a default that the reader has added.
    pub(crate) position: Option<Position>,
    pub(crate) tag: Option<Tag>,
    /// The text in the file, where the value does not tell it: a number such as `1.10`, the key `<<`
    /// without quotes, or an empty name that has got its default.
    pub(crate) spelling: Option<Box<str>>,
    /// Whether the value has displaced an earlier one in the same list of labels.
    pub(crate) is_repeated: bool,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) enum Value {
    #[default]
    Null,
    Flag(bool),
    Integer(i64),
    Float(f64),
    Text(String),
    List(Vec<Node>),
    Map(BTreeMap<String, Node>),
}

/// An instruction for merging a value with that of an earlier file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tag {
    Reset,
    Override,
}

impl Value {
    pub(crate) const EMPTY_MAP: Self = Self::Map(BTreeMap::new());
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<Value> for Node {
    fn from(value: Value) -> Self {
        Self {
            value,
            ..Self::default()
        }
    }
}

/// Nodes are equal if they have the same value, wherever they are written.
impl PartialEq for Node {
    fn eq(&self, other: &Self) -> bool {
        self.value == other.value
    }
}

impl Node {
    /// Returns another value with the position of this node.
    pub(crate) fn with(&self, value: Value) -> Self {
        Self {
            position: self.position.clone(),
            ..value.into()
        }
    }

    pub(crate) fn error(&self, message: impl Into<String>) -> Diagnostic {
        Diagnostic::at(self.position.as_ref(), message)
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(self.value, Value::Null)
    }

    pub(crate) fn is_map(&self) -> bool {
        matches!(self.value, Value::Map(_))
    }

    pub(crate) fn is_empty(&self) -> bool {
        match &self.value {
            Value::Null => true,
            Value::Text(text) => text.is_empty(),
            Value::List(items) => items.is_empty(),
            Value::Map(entries) => entries.is_empty(),
            Value::Flag(_) | Value::Integer(_) | Value::Float(_) => false,
        }
    }

    pub(crate) fn text(&self) -> Option<&str> {
        match &self.value {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Returns a text, a number or a flag as the file spells it.
    pub(crate) fn scalar(&self) -> Option<String> {
        match (&self.value, &self.spelling) {
            (Value::Null | Value::List(_) | Value::Map(_), _) => None,
            (Value::Text(text), _) => Some(text.clone()),
            (Value::Flag(flag), _) => Some(flag.to_string()),
            (_, Some(spelling)) => Some(spelling.to_string()),
            (Value::Integer(number), None) => Some(number.to_string()),
            (Value::Float(number), None) => Some(number.to_string()),
        }
    }

    /// Returns the items of a list. Other values have none.
    pub(crate) fn items(&self) -> &[Self] {
        match &self.value {
            Value::List(items) => items,
            _ => &[],
        }
    }

    pub(crate) fn items_mut(&mut self) -> &mut [Self] {
        match &mut self.value {
            Value::List(items) => items,
            _ => &mut [],
        }
    }

    /// Returns the entries of a mapping. Other values have none.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (&String, &Self)> {
        match &self.value {
            Value::Map(entries) => entries.iter(),
            _ => Default::default(),
        }
    }

    pub(crate) fn entries_mut(&mut self) -> impl Iterator<Item = (&String, &mut Self)> {
        match &mut self.value {
            Value::Map(entries) => entries.iter_mut(),
            _ => Default::default(),
        }
    }

    pub(crate) fn into_entries(self) -> BTreeMap<String, Self> {
        match self.value {
            Value::Map(entries) => entries,
            _ => BTreeMap::new(),
        }
    }

    /// Returns the value of a key in a mapping, or of an index in a list.
    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        match &self.value {
            Value::Map(entries) => entries.get(key),
            _ => self.items().get(key.parse::<usize>().ok()?),
        }
    }

    pub(crate) fn get_mut(&mut self, key: &str) -> Option<&mut Self> {
        match &mut self.value {
            Value::Map(entries) => entries.get_mut(key),
            _ => None,
        }
    }

    /// Returns the text of a key, unless the text is empty.
    pub(crate) fn text_of(&self, key: &str) -> Option<&str> {
        self.get(key)?.text().filter(|text| !text.is_empty())
    }

    /// Returns whether a mapping has the key with a value that is neither empty nor `false`.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.get(key)
            .is_some_and(|node| !node.is_empty() && node.value != Value::Flag(false))
    }

    pub(crate) fn find(&self, path: &[&str]) -> Option<&Self> {
        path.iter().try_fold(self, |node, key| node.get(key))
    }

    /// Returns the nodes at a path such as `services.*.ports.*`, where `*` is any key or index.
    pub(crate) fn select(&mut self, path: &str) -> Vec<&mut Self> {
        let mut nodes = vec![self];
        for key in path.split('.') {
            for node in std::mem::take(&mut nodes) {
                match (&mut node.value, key) {
                    (Value::List(items), "*") => nodes.extend(items),
                    (Value::Map(entries), "*") => nodes.extend(entries.values_mut()),
                    (Value::Map(entries), _) => nodes.extend(entries.get_mut(key)),
                    _ => {}
                }
            }
        }
        nodes
    }

    /// Sets the value at a path of keys, and adds the mappings on the way. Has no effect on a short
    /// form that is left because its variables are not replaced.
    pub(crate) fn set(&mut self, path: &[&str], node: Self) {
        let Some((key, rest)) = path.split_first() else {
            *self = node;
            return;
        };
        if self.is_null() {
            self.value = Value::EMPTY_MAP;
        }
        if let Value::Map(entries) = &mut self.value {
            let entry = entries.entry((*key).to_owned());
            entry
                .or_insert_with(|| node.with(Value::Null))
                .set(rest, node);
        }
    }

    /// Sets a key that is absent or empty.
    pub(crate) fn set_default(&mut self, key: &str, value: Value) {
        if self.get(key).is_none_or(Self::is_empty) {
            self.set(&[key], value.into());
        }
    }

    pub(crate) fn remove(&mut self, key: &str) -> Option<Self> {
        match &mut self.value {
            Value::Map(entries) => entries.remove(key),
            _ => None,
        }
    }

    /// Keeps the entries or items for which `keeps` is true. An item has the empty key.
    pub(crate) fn retain(&mut self, keeps: &mut dyn FnMut(&str, &mut Self) -> bool) {
        match &mut self.value {
            Value::Map(entries) => entries.retain(|key, node| keeps(key, node)),
            Value::List(items) => items.retain_mut(|node| keeps("", node)),
            _ => {}
        }
    }
}
