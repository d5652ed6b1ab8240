//! The changes that a caller may make.
//!
//! The body of a request decides whether a deployer may make a change. So admission shows each typed request to
//! `check_change`, whichever route has built it.

mod caller;
mod change;
pub mod confinement;
mod guards;
pub mod ownership;
mod ports;
mod routes;
mod settings;
#[cfg(test)]
mod testing;

pub use caller::{Browser, Caller};
pub use change::inherits_login;
pub(crate) use change::{check_backup, check_change, check_output, check_volume};
