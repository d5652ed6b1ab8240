//! The identity of a request's caller, and the caller's rights.
//!
//! ## Design notes
//! - Each route names an [`Action`], and the server calls [`check`] before the handler.
//! - Admission checks the body of a change (`shoal_operations::rights`).
//! - Answers with specs pass [`hide`]. Routes about the containers, images and volumes of one node are for admins,
//!   and need no filter.
//! - A certificate holds no rights. The store has them, and a leader confirms the store for each request, and
//!   while a connection is open.

mod action;
pub(crate) mod hide;
mod peer;
#[path = "../../operations/src/rights/testing.rs"]
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

pub(crate) use action::{Action, check};
pub(crate) use peer::{Directory, Identity, Peer};
pub(crate) use shoal_operations::rights::Caller;
use shoal_operations::rights::{confinement, ownership};
