//! Decides when the hosts of routes get certificates. `manager/src/duty/certificates.rs` does what [`due`] returns.
//!
//! ## Design notes
//! Everything that counts against an authority's limits is in the store before the authority hears of it. So neither a
//! new leader nor a service that is removed and created again orders more than the limits allow.
//!
//! A record changes only by the functions in [`record`], and each write names the version that it has read. Of two
//! leaders that work on one host, only one can store an order, and only a stored order is finalized.

mod due;
mod limits;
pub mod record;
mod status;
#[cfg(test)]
mod tests;
mod wait;

pub(crate) use self::due::is_obsolete;
pub use self::due::{Job, due};
pub use self::status::{Period, State, Status, Statuses, of_spec, statuses, warnings};
pub(crate) use self::wait::retry;
pub use self::wait::{account, awaits_check};
