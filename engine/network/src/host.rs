//! The network namespace of the host.

pub(crate) mod settings;
