//! The audit log: who has changed or entered what, and the refusals.
//!
//! ## Design notes
//! - The server begins a [`Record`] where it checks the rights, so no route can forget it.
//! - An entry holds names, and no other part of a request. The messages of errors may quote a body, so only those of
//!   refusals are kept.

mod query;
mod record;
pub(crate) mod routes;
mod target;

pub(crate) use record::{Auditor, Record};
pub(crate) use target::Target;
