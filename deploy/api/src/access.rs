//! The identity of a request's caller, and the caller's rights.
//!
//! ## Design notes
//! - Each route names an [`Action`], and the server calls [`check`] before the handler.
//! - The body of a request decides whether a deployer may make a change. So [`check_change`] sees each typed request
//!   on its way to the leader, whichever route has built it.
//! - Answers with specs pass [`hide`]. Routes about the containers, images and volumes of one node are for admins,
//!   and need no filter.
//! - A certificate holds no rights. The store has them, and a leader confirms the store for each request.

mod action;
mod caller;
mod change;
mod confinement;
pub(crate) mod hide;
mod ownership;
mod peer;
mod ports;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

pub(crate) use action::{Action, check};
pub(crate) use caller::Caller;
pub(crate) use change::{check_change, check_stack, inherits_login};
pub(crate) use peer::{Directory, Identity, Peer};
