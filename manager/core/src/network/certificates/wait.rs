//! The reasons why a host that needs a certificate gets no order now.

use shoal_proto::error::Failure;
use shoal_proto::object::certificate::{Account, Certificate, Setback};
use shoal_proto::time::Timestamp;

use super::limits::{ORDERS_OF_HOST, next_order_at};
use crate::network::routes::{self, Issuer};
use crate::store::Store;

/// A reason to send nothing at all to the authority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Hold {
    Terms,
    /// The original of a restored cluster may still run, and get the challenges.
    Unconfirmed,
    /// Every validation would fail.
    NoServingNode,
}

impl Hold {
    pub(super) fn of(store: &Store) -> Option<Self> {
        let mut responsive = store.nodes().filter(|node| node.status.is_responsive());
        if !store.routing().acme.agrees_to_terms {
            Some(Self::Terms)
        } else if store.is_unconfirmed() {
            Some(Self::Unconfirmed)
        } else if !responsive.any(|node| routes::serves(store, node)) {
            Some(Self::NoServingNode)
        } else {
            None
        }
    }
}

/// Returns the cluster's account, if it is one with the chosen authority.
pub fn account(store: &Store) -> Option<&Account> {
    let account = store.cluster()?.route_keys.account.as_ref();
    account.filter(|account| account.directory == store.routing().acme.directory())
}

/// Returns whether a host has no certificate of the chosen authority, or one that is due for renewal.
pub(super) fn needs_order(store: &Store, host: &str, now: Timestamp) -> bool {
    let issued = store.certificate(host).and_then(|one| one.issued.as_ref());
    let directory = store.routing().acme.directory();
    issued.is_none_or(|issued| issued.directory != directory || issued.renew_at <= now)
}

pub(super) fn has_open_order(store: &Store, host: &str) -> bool {
    let order = store.certificate(host).and_then(|one| one.order.as_ref());
    order.is_some_and(|order| order.directory == store.routing().acme.directory())
}

fn failure_of<'a>(store: &Store, record: &'a Certificate, of_account: bool) -> Option<&'a Setback> {
    let directory = store.routing().acme.directory();
    let failure = record.failure.as_ref();
    failure.filter(|one| one.directory == directory && one.is_of_account == of_account)
}

/// Returns the last failure to get an account. It is in the record of the host for which it was tried.
pub(super) fn account_failure(store: &Store) -> Option<(&Certificate, &Setback)> {
    let all = store.certificates();
    let failures = all.filter_map(|record| Some((&**record, failure_of(store, record, true)?)));
    failures.max_by_key(|(_, failure)| failure.retry_at)
}

/// Returns the failure that a host waits out.
pub(super) fn failure<'a>(store: &'a Store, host: &str) -> Option<&'a Setback> {
    match account(store) {
        Some(_) => failure_of(store, store.certificate(host)?, false),
        None => account_failure(store).map(|(_, failure)| failure),
    }
}

/// Returns whether a host waits after a failed validation, and the cluster's own check has failed too. A check that
/// has always passed, or never does, tells nothing about the next validation.
pub fn awaits_check(store: &Store, host: &str, now: Timestamp) -> bool {
    failure(store, host).is_some_and(|one| !one.hint.is_empty() && now < one.retry_at)
}

/// Returns the time before which the host's own history forbids an attempt.
pub(super) fn next_attempt_at(store: &Store, host: &str) -> Timestamp {
    let after_failure = failure(store, host).map_or(Timestamp::ZERO, |one| one.retry_at);
    after_failure.max(allowed_at(store, host))
}

pub(super) fn allowed_at(store: &Store, host: &str) -> Timestamp {
    let directory = store.routing().acme.directory();
    match store.certificate(host) {
        Some(record) if !has_open_order(store, host) => next_order_at(record, directory),
        _ => Timestamp::ZERO,
    }
}

/// Returns the records in which a user's retry ends a wait.
pub(crate) fn retry(
    store: &Store,
    host: &str,
    now: Timestamp,
) -> Result<Vec<Certificate>, Failure> {
    let refuse = |reason: &str| Err(Failure::conflict(format!("cannot retry {host}: {reason}")));
    match routes::issuer(store, host) {
        None => return Err(Failure::not_found(format!("{host} has no HTTPS route"))),
        Some(Issuer::Own(..) | Issuer::Local) => return refuse("no ACME server issues for it"),
        Some(Issuer::Acme) => {}
    }
    if Hold::of(store) == Some(Hold::Terms) {
        return refuse("agree to the authority's terms with `shoal swarm update --acme-agree`");
    }
    if !needs_order(store, host, now) {
        return refuse("its certificate is not due for renewal");
    }

    let allowed_at = allowed_at(store, host);
    if now < allowed_at {
        return refuse(&format!(
            "it had {ORDERS_OF_HOST} orders within an hour, and the authority may lock out a host \
             after five; retry after {}",
            allowed_at.whole_seconds()
        ));
    }

    let lacks_account = account(store).is_none();
    let records = store.certificates().filter(|record| {
        let failure = failure_of(store, record, lacks_account);
        (lacks_account || record.host == host) && failure.is_some_and(|one| now < one.retry_at)
    });
    let mut records = Vec::from_iter(records.map(|record| Certificate::clone(record)));
    for failure in records.iter_mut().filter_map(|one| one.failure.as_mut()) {
        failure.retry_at = now;
    }
    Ok(records)
}
