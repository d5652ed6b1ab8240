//! The networks of this node alone: bridges, macvlan networks and config-only networks.

pub(crate) mod bridge;
mod config_only;
pub(crate) mod create;
pub(crate) mod definition;
pub(crate) mod inspect;
pub(crate) mod macvlan;
