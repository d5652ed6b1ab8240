//! The state of own certificates, which the manager's core cannot read.

use std::time::Duration;

use shoal_acme::inspect;
use shoal_manager_core::network::certificates::{self, State, Status};
use shoal_manager_core::network::routes::presented;
use shoal_manager_core::store::Store;
use shoal_proto::time::Timestamp;

/// The longest time before its end from which an own certificate is reported.
const LONGEST_NOTICE: Duration = Duration::from_hours(30 * 24);

pub(crate) fn of_all_hosts(store: &Store, now: Timestamp) -> Vec<(String, Status)> {
    let of_host = |host: &str| Some((host.to_owned(), status(store, host, now)?));
    store.routed_hosts().filter_map(of_host).collect()
}

/// Returns the result of [`certificates::status`], with the expiry of an own certificate filled in. Such a one has a
/// message shortly before its end.
pub fn status(store: &Store, host: &str, now: Timestamp) -> Option<Status> {
    let mut status = certificates::status(store, host, now)?;
    if status.state != State::Own {
        return Some(status);
    }

    let facts = inspect(&presented(store, host).unwrap_or_default(), [host]);
    let trouble = match facts {
        Ok(facts) => {
            status.not_after = facts.not_after;
            let notice = (facts.not_after.since(facts.not_before) / 5).min(LONGEST_NOTICE);
            if facts.not_after <= now {
                status.state = State::Expired;
                format!("expired at {}", facts.not_after)
            } else if facts.not_after <= now.after(notice) {
                format!("ends at {}", facts.not_after)
            } else {
                return Some(status);
            }
        }
        Err(flaw) => {
            status.state = State::Failing;
            format!("is useless: {flaw}")
        }
    };
    status.message = format!("the own certificate of {host} {trouble}; replace its secret");
    Some(status)
}
