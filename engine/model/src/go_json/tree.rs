//! [`Tree`], a JSON value as it was written.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

/// A JSON value whose objects keep their order and their repeated names. Both decide what Go makes of a document.
#[derive(Debug, Clone)]
pub enum Tree {
    /// Neither a list nor an object.
    Scalar(Value),
    List(Vec<Tree>),
    Object(Vec<(String, Tree)>),
}

impl Tree {
    pub(super) const NULL: Self = Self::Scalar(Value::Null);

    pub fn is_null(&self) -> bool {
        matches!(self, Self::Scalar(Value::Null))
    }

    /// Removes the members that are `null` from all objects. Lists keep their `null` elements.
    pub fn strip_nulls(&mut self) {
        match self {
            Self::Scalar(_) => {}
            Self::List(elements) => elements.iter_mut().for_each(Self::strip_nulls),
            Self::Object(members) => {
                members.retain(|(_, member)| !member.is_null());
                members
                    .iter_mut()
                    .for_each(|(_, member)| member.strip_nulls());
            }
        }
    }

    /// Removes a member of a struct in all its spellings, and returns its value; `null` if it is missing.
    pub fn take(&mut self, name: &str) -> Self {
        let mut taken = Self::NULL;
        if let Self::Object(members) = self {
            for (_, value) in members.extract_if(.., |(key, _)| key.eq_ignore_ascii_case(name)) {
                taken.assign(value);
            }
        }
        taken
    }

    /// Applies a later value of the same member of a struct: objects add up, and other values replace the earlier one.
    pub(super) fn assign(&mut self, later: Self) {
        match (self, later) {
            (Self::Object(members), Self::Object(more)) => members.extend(more),
            (Self::Scalar(_), Self::Scalar(Value::Null)) => {}
            (earlier, later) => *earlier = later,
        }
    }
}

impl From<Value> for Tree {
    fn from(value: Value) -> Self {
        match value {
            Value::Array(elements) => Self::List(elements.into_iter().map(Self::from).collect()),
            Value::Object(members) => {
                let members = members
                    .into_iter()
                    .map(|(name, value)| (name, value.into()));
                Self::Object(members.collect())
            }
            scalar => Self::Scalar(scalar),
        }
    }
}

impl<'de> Deserialize<'de> for Tree {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(TreeVisitor)
    }
}

struct TreeVisitor;

macro_rules! scalars {
    ($($method:ident: $kind:ty,)*) => {
        $(
            fn $method<E>(self, value: $kind) -> Result<Tree, E> {
                Ok(Tree::Scalar(value.into()))
            }
        )*
    };
}

impl<'de> Visitor<'de> for TreeVisitor {
    type Value = Tree;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    scalars! {
        visit_bool: bool,
        visit_i64: i64,
        visit_u64: u64,
        visit_f64: f64,
        visit_str: &str,
        visit_string: String,
    }

    fn visit_unit<E>(self) -> Result<Tree, E> {
        Ok(Tree::NULL)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Tree, A::Error> {
        let elements = std::iter::from_fn(|| list.next_element().transpose());
        elements.collect::<Result<_, _>>().map(Tree::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Tree, A::Error> {
        let members = std::iter::from_fn(|| object.next_entry().transpose());
        members.collect::<Result<_, _>>().map(Tree::Object)
    }
}
