//! Completes a container's configuration from its image and the daemon's defaults.

pub(crate) mod defaults;
pub(crate) mod environment;
pub mod merge;
