//! The description of keys, from which their validation, merging, output and fields follow.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use crate::node::{Node, Value};

/// Expands a short form, given as its text and its node. A list stands for several items.
pub(crate) type ShortForm = fn(&str, &Node) -> Result<Node, String>;

/// The values that a key accepts.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Shape {
    Text,
    /// A text, or null for the value in the caller's environment.
    Variable,
    Choice(&'static [&'static str]),
    /// A text that the function checks and returns in its usual spelling.
    Checked(fn(&str) -> Result<String, String>),
    /// An IP address to listen on. It must not be empty: an unset variable would open a port on all addresses.
    Address,
    /// A path of the host.
    Path,
    /// A path of the host or a URL.
    Context,
    Flag,
    /// A whole number between two limits.
    Integer(i64, i64),
    /// A number that is not negative and may have a fraction.
    Number,
    /// A number of devices, or `all`.
    Count,
    /// The permissions of a file. A text is octal.
    Mode,
    Bytes,
    /// The tree has nanoseconds.
    Duration,
    /// A duration, or a number of microseconds.
    Microseconds,
    /// A list of words, a line to split into words, or null for the image's value.
    Command,
    /// The command of a health check: a list of words, or a line for the shell.
    Test,
    /// Names of hosts with their addresses, as a list or a mapping.
    Hosts,
    /// One number, or `soft` and `hard`.
    Ulimit,
    /// A list, or its only item.
    List(&'static Shape, Identity),
    /// A mapping with any keys. If its values are texts, it may be a list of `KEY=VALUE`.
    Map(&'static Shape),
    /// A mapping from names to their settings, or a list of the names.
    Names(&'static Shape),
    /// A mapping with known keys.
    Keys(&'static [(&'static str, Shape)], Option<ShortForm>),
    Required(&'static Shape),
    /// Zero, `false` or the empty text differ from the absence of the key, so the output has them.
    Shown(&'static Shape),
}

/// The part of an item by which a later item of a list replaces an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Identity {
    /// Items may repeat.
    None,
    Text,
    /// The text before the first colon.
    MountPoint,
    Key(&'static str),
    /// The target of a secret or config, by default its source in this folder.
    File(&'static str),
    /// The address, both ports and the protocol.
    Port,
    /// The subnet of a pool. Pools that a later list does not repeat are dropped.
    Subnet,
}

impl Shape {
    pub(crate) const REQUIRED_TEXT: Self = Self::Required(&Self::Text);

    /// Returns the shape without `Required` and `Shown`.
    pub(crate) fn bare(&self) -> &Self {
        match self {
            Self::Required(inner) | Self::Shown(inner) => inner.bare(),
            _ => self,
        }
    }

    /// Returns the shape of the items of a list, or of the values of a mapping with any keys.
    pub(crate) fn element(&self) -> Option<&'static Self> {
        match self.bare() {
            Self::List(element, _) | Self::Map(element) | Self::Names(element) => Some(element),
            _ => None,
        }
    }

    /// Returns the known keys in the order of their declaration.
    pub(crate) fn keys(&self) -> impl Iterator<Item = (&'static str, &'static Self)> {
        let keys = match self.bare() {
            Self::Keys(keys, _) => *keys,
            _ => &[],
        };
        keys.iter().map(|(field, shape)| (key_of(field), shape))
    }

    pub(crate) fn key(&self, name: &str) -> Option<&'static Self> {
        self.keys()
            .find(|(key, _)| *key == name)
            .map(|(_, shape)| shape)
    }

    /// Returns the shape of an entry or item, or `None` for an extension.
    pub(crate) fn child(&self, name: &str) -> Option<&'static Self> {
        self.element().or_else(|| self.key(name))
    }

    /// Returns the shape of a known key of this value or of its elements.
    pub(crate) fn descend(&self, name: &str) -> Option<&'static Self> {
        self.element().unwrap_or(self).key(name)
    }
}

/// Returns the key of a field, which differs only for `r#type`.
fn key_of(field: &str) -> &str {
    field.strip_prefix("r#").unwrap_or(field)
}

/// A type of the model.
pub(crate) trait Typed: Default {
    const SHAPE: Shape;
    /// The shape of `Option<Self>`.
    const OPTIONAL: Shape = Self::SHAPE;
    /// The identity of the items of `Vec<Self>`.
    const IDENTITY: Identity = Identity::None;

    /// Converts a node in its long form. This cannot fail, because `canonical.rs` has checked the
    /// node against the shape.
    fn read(node: &Node) -> Self;
}

/// Reads one field of a struct.
pub(crate) fn field<T: Typed>(node: &Node, shape: &Shape, field: &str) -> T {
    let key = key_of(field);
    let is_set =
        |node: &&Node| node.text() != Some("") || matches!(shape.key(key), Some(Shape::Shown(_)));
    node.get(key)
        .filter(is_set)
        .map(T::read)
        .unwrap_or_default()
}

/// Declares structs whose public fields are the keys of a mapping. `=> SHAPE` replaces the shape of
/// a field's type, and `or FUNCTION;` names the [`ShortForm`] of the mapping.
macro_rules! keys {
    (@first $first:expr $(, $other:expr)?) => { $first };
    ($(
        $(#[$meta:meta])*
        pub struct $name:ident {
            $($(#[$field_meta:meta])* $field:ident: $type:ty $(=> $shape:expr)?,)*
        } $(or $short:path;)?
    )*) => {$(
        $(#[$meta])*
        #[derive(Debug, Clone, Default, PartialEq)]
        pub struct $name {
            $($(#[$field_meta])* pub $field: $type,)*
        }

        impl $crate::shape::Typed for $name {
            const SHAPE: Shape = Shape::Keys(
                &[$((
                    stringify!($field),
                    keys!(@first $($shape,)? <$type as $crate::shape::Typed>::SHAPE),
                ),)*],
                keys!(@first $(Some($short),)? None),
            );

            fn read(node: &$crate::node::Node) -> Self {
                Self {
                    $($field: $crate::shape::field(node, &Self::SHAPE, stringify!($field)),)*
                }
            }
        }
    )*};
}

/// Declares an enum whose variants are the words that a key accepts. The first is the default.
macro_rules! choices {
    ($(#[$meta:meta])* pub enum $name:ident { $($variant:ident = $word:literal,)* }) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name {
            #[default]
            $($variant,)*
        }

        impl $name {
            /// Returns the word that a file uses.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)*
                }
            }
        }

        impl Typed for $name {
            const SHAPE: Shape = Shape::Choice(&[$($word,)*]);

            fn read(node: &$crate::node::Node) -> Self {
                match node.text() {
                    $(Some($word) => Self::$variant,)*
                    _ => Self::default(),
                }
            }
        }
    };
}

pub(crate) use {choices, keys};

impl Typed for String {
    const SHAPE: Shape = Shape::Text;
    const IDENTITY: Identity = Identity::Text;

    fn read(node: &Node) -> Self {
        node.text().unwrap_or_default().to_owned()
    }
}

impl Typed for PathBuf {
    const SHAPE: Shape = Shape::Path;

    fn read(node: &Node) -> Self {
        String::read(node).into()
    }
}

impl Typed for bool {
    const SHAPE: Shape = Shape::Flag;
    const OPTIONAL: Shape = Shape::Shown(&Self::SHAPE);

    fn read(node: &Node) -> Self {
        node.value == Value::Flag(true)
    }
}

impl Typed for i64 {
    const SHAPE: Shape = Shape::Integer(Self::MIN, Self::MAX);

    fn read(node: &Node) -> Self {
        match node.value {
            Value::Integer(number) => number,
            _ => 0,
        }
    }
}

impl Typed for u64 {
    const SHAPE: Shape = Shape::Integer(0, i64::MAX);
    const OPTIONAL: Shape = Shape::Shown(&Self::SHAPE);

    fn read(node: &Node) -> Self {
        i64::read(node).unsigned_abs()
    }
}

impl Typed for u32 {
    const SHAPE: Shape = Shape::Integer(0, Self::MAX as i64);

    fn read(node: &Node) -> Self {
        i64::read(node).try_into().unwrap_or(Self::MAX)
    }
}

impl Typed for u16 {
    const SHAPE: Shape = Shape::Integer(0, Self::MAX as i64);

    fn read(node: &Node) -> Self {
        i64::read(node).try_into().unwrap_or(Self::MAX)
    }
}

impl Typed for f64 {
    const SHAPE: Shape = Shape::Number;

    fn read(node: &Node) -> Self {
        match node.value {
            Value::Float(number) => number,
            _ => 0.0,
        }
    }
}

impl Typed for Duration {
    const SHAPE: Shape = Shape::Duration;
    const OPTIONAL: Shape = Shape::Shown(&Self::SHAPE);

    fn read(node: &Node) -> Self {
        Self::from_nanos(u64::read(node))
    }
}

impl<T: Typed> Typed for Option<T> {
    const SHAPE: Shape = T::OPTIONAL;

    fn read(node: &Node) -> Self {
        (!node.is_null()).then(|| T::read(node))
    }
}

impl<T: Typed> Typed for Vec<T> {
    const SHAPE: Shape = Shape::List(&T::SHAPE, T::IDENTITY);

    fn read(node: &Node) -> Self {
        node.items().iter().map(T::read).collect()
    }
}

impl<T: Typed> Typed for BTreeMap<String, T> {
    const SHAPE: Shape = Shape::Map(&T::SHAPE);

    fn read(node: &Node) -> Self {
        // `collect` would compile a sorting algorithm for each type.
        let mut map = Self::new();
        for (key, node) in node.entries() {
            map.insert(key.clone(), T::read(node));
        }
        map
    }
}
