//! Flags that commands share, and parsers for the values of flags. A parser returns the value or an error message that states the
//! expected format.

pub(crate) mod flags;
pub(crate) mod host;
pub(crate) mod limit;
pub(crate) mod message;
pub(crate) mod mount;
pub(crate) mod optional;
pub(crate) mod pair;
pub(crate) mod port;
pub(crate) mod scope;
pub(crate) mod settings;
pub(crate) mod size;
pub(crate) mod time;
pub(crate) mod volume;
pub(crate) mod words;

pub(crate) use shoal_proto::syntax::{csv, duration};
