//! The state of a host's certificate, and its explanation for users.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_proto::network::route::{AcmeSpec, Route, is_local};
use shoal_proto::object::certificate::Setback;
use shoal_proto::spec::ServiceSpec;
use shoal_proto::time::Timestamp;
use strum::IntoStaticStr;

use super::limits::{Budget, Exhausted, NEW_HOSTS_OF_DOMAIN, ORDERS_IN_PERIOD, ORDERS_OF_HOST};
use super::wait::{self, Hold};
use crate::network::routes::{Issuer, issuer};
use crate::store::Store;

/// The longest time before its end from which an own certificate is reported.
const LONGEST_NOTICE: Duration = Duration::from_hours(30 * 24);

/// By host.
pub type Statuses = BTreeMap<String, Status>;

/// The dates of an own certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Period {
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    pub state: State,
    /// `own`, `cluster`, or the host of the ACME directory.
    pub issuer: String,
    /// Zero if unknown.
    pub not_after: Timestamp,
    /// Zero if the cluster has no certificate to renew.
    pub renew_at: Timestamp,
    /// The cause and the next step, as text for users that names the host; empty if all is well.
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum State {
    /// The certificate comes from secrets of a service.
    Own,
    Valid,
    /// The first certificate of the chosen authority is on its way.
    Pending,
    NeedsTerms,
    /// The last attempt has failed. An older certificate may still be valid.
    Failing,
    Expired,
}

impl State {
    pub const fn needs_a_person(self) -> bool {
        matches!(self, Self::NeedsTerms | Self::Failing | Self::Expired)
    }
}

/// Returns the states of all hosts with HTTPS. This crate cannot read certificates, so `read_own` tells the dates of a
/// host's own certificate, or why it is useless.
pub fn statuses(
    store: &Store,
    now: Timestamp,
    read_own: impl Fn(&str) -> Result<Period, String>,
) -> Statuses {
    let shared = Shared {
        hold: Hold::of(store),
        budget: Budget::read(store, now),
        account_failure: wait::account_failure(store).map(|(_, failure)| failure),
    };
    let status = |host: &str| {
        let status = match issuer(store, host)? {
            Issuer::Own(..) => of_own(host, read_own(host), now),
            source => of_issued(store, &shared, host, source, now),
        };
        Some((host.to_owned(), status))
    };
    store.routed_hosts().filter_map(status).collect()
}

/// The facts that take a look at all nodes or certificates, and are equal for all hosts.
struct Shared<'a> {
    hold: Option<Hold>,
    budget: Budget<'a>,
    account_failure: Option<&'a Setback>,
}

/// An own certificate that is still valid has a message shortly before its end.
fn of_own(host: &str, period: Result<Period, String>, now: Timestamp) -> Status {
    let (state, fact) = match &period {
        Ok(Period {
            not_before,
            not_after,
        }) => {
            let notice = (not_after.since(*not_before) / 5).min(LONGEST_NOTICE);
            match not_after.since(now) {
                Duration::ZERO => (State::Expired, Some(format!("expired at {not_after}"))),
                left => (
                    State::Own,
                    (left <= notice).then(|| format!("ends at {not_after}")),
                ),
            }
        }
        Err(flaw) => (State::Failing, Some(format!("is useless: {flaw}"))),
    };
    let message =
        fact.map(|fact| format!("the own certificate of {host} {fact}; replace its secret"));
    Status {
        state,
        issuer: "own".to_owned(),
        not_after: period.map_or(Timestamp::ZERO, |period| period.not_after),
        renew_at: Timestamp::ZERO,
        message: message.unwrap_or_default(),
    }
}

fn of_issued(
    store: &Store,
    shared: &Shared<'_>,
    host: &str,
    source: Issuer<'_>,
    now: Timestamp,
) -> Status {
    let issued = store.certificate(host).and_then(|one| one.issued.as_ref());
    let (issuer, (state, cause)) = if source == Issuer::Acme {
        let chosen = store.routing().acme.directory();
        let directory = issued.map_or(chosen, |issued| &issued.directory);
        (host_of(directory), of_acme(store, shared, host, now))
    } else if issued.is_some() {
        ("cluster", (State::Valid, String::new()))
    } else {
        ("cluster", (State::Pending, "the leader signs one".into()))
    };

    let is_expired = issued.is_some_and(|issued| issued.not_after <= now);
    let lead = match issued {
        None => format!("{host} has no certificate"),
        Some(one) if is_expired => {
            format!("the certificate of {host} expired at {}", one.not_after)
        }
        Some(one) => format!("the certificate of {host} ends at {}", one.not_after),
    };
    Status {
        state: if is_expired { State::Expired } else { state },
        issuer: issuer.to_owned(),
        not_after: issued.map_or(Timestamp::ZERO, |issued| issued.not_after),
        renew_at: issued.map_or(Timestamp::ZERO, |issued| issued.renew_at),
        message: match cause.is_empty() {
            true if is_expired => lead,
            true => cause,
            false => format!("{lead}: {cause}"),
        },
    }
}

/// Returns the hosts of a service that have HTTPS, each once, with their states.
pub fn of_spec<'a>(
    statuses: &'a Statuses,
    spec: &'a ServiceSpec,
) -> impl Iterator<Item = (&'a str, &'a Status)> {
    let encrypted = spec.routes.iter().filter(|route| !route.is_plain);
    let hosts = BTreeSet::from_iter(encrypted.flat_map(Route::hosts)).into_iter();
    hosts.filter_map(move |host| Some((host, statuses.get(host)?)))
}

/// Tells how to agree to the authority's terms, if a route of the spec waits for that. The spec need not be stored.
pub fn warnings(store: &Store, spec: &ServiceSpec) -> Vec<String> {
    let has_own = |host: &str| {
        let stored = store.routes_of_host(host);
        let others = stored.filter(|(service, _)| service.spec.name != spec.name);
        let mut routes = spec.routes.iter().chain(others.map(|(_, route)| route));
        routes.any(|route| route.certificate.is_some() && route.hosts().any(|one| one == host))
    };
    let acme = &store.routing().acme;
    let encrypted = spec.routes.iter().filter(|route| !route.is_plain);
    let mut hosts = encrypted.flat_map(Route::hosts);
    let waiting = hosts.find(|host| !acme.agrees_to_terms && !is_local(host) && !has_own(host));
    Vec::from_iter(waiting.map(|host| format!("{host} gets no certificate: {}", terms(acme))))
}

fn host_of(url: &str) -> &str {
    let rest = url.strip_prefix("https://").unwrap_or(url);
    rest.split('/').next().unwrap_or(rest)
}

fn terms(acme: &AcmeSpec) -> String {
    let directory = acme.directory();
    let place = match host_of(directory).ends_with(".letsencrypt.org") {
        true => "of Let's Encrypt (https://letsencrypt.org/repository/)".to_owned(),
        false => format!("of the authority (see termsOfService in {directory})"),
    };
    format!("an admin has to agree to the terms {place} with `shoal swarm update --acme-agree`")
}

/// Returns the state, apart from the expiry, and its cause.
fn of_acme(store: &Store, shared: &Shared<'_>, host: &str, now: Timestamp) -> (State, String) {
    let acme = &store.routing().acme;
    if shared.hold == Some(Hold::Terms) {
        return (State::NeedsTerms, terms(acme));
    }
    if !wait::needs_order(store, host, now) {
        return (State::Valid, String::new());
    }

    let issued = store.certificate(host).and_then(|one| one.issued.as_ref());
    let state = match issued.is_some_and(|issued| issued.directory == acme.directory()) {
        true => State::Valid,
        false => State::Pending,
    };
    let failure = match wait::account(store) {
        Some(_) => wait::failure(store, host),
        None => shared.account_failure,
    };
    let retry_at = failure.map_or(Timestamp::ZERO, |one| one.retry_at);
    let next = retry_at.max(wait::allowed_at(store, host));
    let cause = match (shared.hold, failure) {
        (Some(Hold::Unconfirmed), _) => {
            "a restored cluster orders none until `shoal swarm restore --confirm`".to_owned()
        }
        (Some(_), _) => "no node that serves routes is ready; see `shoal node ls`".to_owned(),
        (None, Some(failure)) => return (State::Failing, explain(failure, host, next, now)),
        (None, None) if now < next => format!(
            "it had {ORDERS_OF_HOST} orders within an hour; the next begins at {}",
            next.whole_seconds()
        ),
        (None, None) => progress(store, &shared.budget, host),
    };
    (state, cause)
}

fn explain(failure: &Setback, host: &str, next: Timestamp, now: Timestamp) -> String {
    let mut parts = vec![match failure.is_of_account {
        true => format!("the cluster has no account: {}", failure.message),
        false => failure.message.clone(),
    }];
    if !failure.hint.is_empty() {
        parts.push(format!("seen from the leader, {}", failure.hint));
    }
    let time = next.whole_seconds();
    let advice =
        format!("remove the cause, and run `shoal route retry {host}` or wait until {time}");
    parts.push(if next <= now {
        "the next attempt is due".to_owned()
    } else if failure.passing_count > 0 {
        format!("the next attempt follows at {time}, or after `shoal route retry {host}`")
    } else if failure.hint.is_empty() {
        advice
    } else {
        format!(
            "{advice}; the leader looks each minute, and orders as soon as it reaches the cluster"
        )
    });
    parts.join("; ")
}

fn progress(store: &Store, budget: &Budget<'_>, host: &str) -> String {
    let exhausted = match wait::has_open_order(store, host) {
        true => None,
        false => budget.exhausted(host),
    };
    match exhausted {
        None => {
            let authority = host_of(store.routing().acme.directory());
            format!("a new one is being ordered from {authority}")
        }
        Some(Exhausted::Orders) => {
            format!("it waits, because the cluster sends {ORDERS_IN_PERIOD} orders in three hours")
        }
        Some(Exhausted::Domain(domain)) => format!(
            "it waits, because Let's Encrypt takes {NEW_HOSTS_OF_DOMAIN} new hosts of {domain} a \
             week; an own certificate for *.{domain} needs no order"
        ),
    }
}
