//! The client of the Engine API, and the user's files that lead to a daemon. This crate parses no flags and prints
//! nothing.
//!
//! Start with [`Client`]. [`endpoint`] has the ways to a daemon, and [`ssh`] the logins to machines. [`contexts`] and
//! [`credentials`] read the files that `shoal` shares with the docker CLI.
//!
//! `client/failover.rs` lets a context take another manager.

mod client;
pub mod context;
pub mod contexts;
pub mod credentials;
pub mod endpoint;
pub mod image_name;
pub mod look;
pub mod ssh;

pub use client::{
    ApiError, Client, Filters, Request, Scope, Warn, escape, is_not_found, status_of, stream,
    unless_missing,
};
pub use endpoint::Endpoint;
