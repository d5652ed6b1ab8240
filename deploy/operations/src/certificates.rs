//! The state of own certificates, which the manager's core cannot read.

use shoal_acme::inspect;
use shoal_manager_core::network::certificates::{self, Period, Statuses};
use shoal_manager_core::network::routes::presented;
use shoal_manager_core::store::Store;
use shoal_proto::time::Timestamp;

/// Returns the states of all hosts with HTTPS. Checks the key of each own certificate, which takes some time.
pub fn statuses(store: &Store, now: Timestamp) -> Statuses {
    certificates::statuses(store, now, |host| {
        let facts = inspect(&presented(store, host).unwrap_or_default(), [host]);
        let facts = facts.map_err(|flaw| flaw.to_string())?;
        Ok(Period {
            not_before: facts.not_before,
            not_after: facts.not_after,
        })
    })
}
