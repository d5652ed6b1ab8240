//! The operations of a container's life, from its creation to its removal.
//! Each change of its state goes through `transition.rs`.

pub(crate) mod change;
pub(crate) mod commit;
pub(crate) mod create;
mod dependencies;
pub(crate) mod end;
pub(crate) mod freeze;
pub(crate) mod processor;
pub(crate) mod remove;
pub(crate) mod restart;
pub(crate) mod restore;
mod sidecars;
pub(crate) mod start;
pub(crate) mod stop;
pub(crate) mod transition;
pub(crate) mod wait;
