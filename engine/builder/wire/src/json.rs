//! Steps of a build graph as JSON, in the form that BuildKit's records have. It is the form of Go: the fields
//! have the names of the protocol, and numbers stand for names of enums.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::ser::SerializeStruct;
use serde::{Serialize, Serializer};

use crate::pb;

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

pub(crate) fn base64<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&STANDARD.encode(bytes))
}

/// One of several values, in an object with the name of the value.
struct OneOf<'a, T>(&'a Option<T>);

/// Writes the chosen value as the only field.
macro_rules! one_of {
    ($type:ty, $($variant:ident => $name:literal),+) => {
        impl Serialize for OneOf<'_, $type> {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                type Choice = $type;
                let mut object = serializer.serialize_struct("", 1)?;
                match self.0 {
                    $(Some(Choice::$variant(value)) => object.serialize_field($name, value)?,)+
                    None => {}
                }
                object.end()
            }
        }
    };
}

one_of!(pb::user_opt::User, ByName => "byName", ById => "byId");
one_of!(
    pb::file_action::Action,
    Copy => "copy",
    Mkfile => "mkfile",
    Mkdir => "mkdir",
    Rm => "rm",
    Symlink => "symlink"
);

impl Serialize for OneOf<'_, pb::op::Op> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use pb::op::Op;

        let mut object = serializer.serialize_struct("", 1)?;
        match self.0 {
            Some(Op::Exec(value)) => object.serialize_field("exec", value)?,
            Some(Op::Source(value)) => object.serialize_field("source", value)?,
            Some(Op::File(value)) => object.serialize_field("file", value)?,
            // A nested graph is only known while it is built.
            Some(Op::Build(value)) => object.serialize_field("build", &value.attrs)?,
            Some(Op::Merge(value)) => object.serialize_field("merge", value)?,
            Some(Op::Diff(value)) => object.serialize_field("diff", value)?,
            Some(Op::Passthrough(value)) => object.serialize_field("passthrough", value)?,
            None => {}
        }
        object.end()
    }
}

impl Serialize for pb::UserOpt {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_struct("UserOpt", 1)?;
        object.serialize_field("User", &OneOf(&self.user))?;
        object.end()
    }
}

impl Serialize for pb::FileAction {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_struct("FileAction", 4)?;
        object.serialize_field("input", &self.input)?;
        object.serialize_field("secondaryInput", &self.secondary_input)?;
        object.serialize_field("output", &self.output)?;
        object.serialize_field("Action", &OneOf(&self.action))?;
        object.end()
    }
}

/// Without the inputs, whose digests only the graph knows.
impl Serialize for pb::Op {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_struct("Op", 3)?;
        object.serialize_field("Op", &OneOf(&self.op))?;
        if let Some(platform) = &self.platform {
            object.serialize_field("platform", platform)?;
        }
        if let Some(constraints) = &self.constraints {
            object.serialize_field("constraints", constraints)?;
        }
        object.end()
    }
}
