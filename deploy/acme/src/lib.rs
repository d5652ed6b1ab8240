//! Makes and reads the certificates of routes: by ACME (RFC 8555), by the cluster's own CA, and those of users.
//!
//! ## Design notes
//! This crate knows neither the store nor the schedule. Each step returns a value that the caller stores before the
//! next step, so another manager can go on from there.
//!
//! No step publishes a challenge: every node answers `/.well-known/acme-challenge/TOKEN` with the token and the
//! thumbprint of the account.

mod error;
mod inspect;
pub mod local;
mod self_check;
mod session;
mod transport;

pub use self::error::{Error, Loss, RetryAfter};
pub use self::inspect::{Facts, Flaw, inspect, missing_issuer};
pub use self::self_check::self_check;
pub use self::session::{Session, register};
pub use self::transport::Server;
