//! The plan: which jobs the leader begins now.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_proto::object::certificate::Certificate;
use shoal_proto::time::Timestamp;

use super::limits::{Budget, WEEK};
use super::wait::{self, Hold, account};
use crate::network::routes::{Issuer, issuer};
use crate::store::Store;

/// Largest number of jobs that talk to the authority.
pub(super) const AT_ONCE: usize = 8;

/// A piece of work for the leader. Each text is a host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Job {
    MakeHopKey,
    MakeLocalCa,
    /// Signs a certificate with the local CA.
    Sign(String),
    Remove(String),
    /// Creates the account. A failure goes into the record of the host.
    Register(String),
    UpdateContact,
    Order(String),
    /// Takes the stored order to its end.
    Continue(String),
    /// Asks the authority when to renew.
    Ask(String),
    /// Waits for a minute, and repeats the cluster's own request for a challenge.
    Check(String),
}

impl Job {
    pub fn host(&self) -> Option<&str> {
        match self {
            Self::MakeHopKey | Self::MakeLocalCa | Self::UpdateContact => None,
            Self::Sign(host)
            | Self::Remove(host)
            | Self::Register(host)
            | Self::Order(host)
            | Self::Continue(host)
            | Self::Ask(host)
            | Self::Check(host) => Some(host),
        }
    }

    pub const fn talks_to_authority(&self) -> bool {
        !matches!(
            self,
            Self::MakeHopKey | Self::MakeLocalCa | Self::Sign(_) | Self::Remove(_) | Self::Check(_)
        )
    }

    /// Returns whether a running job may go on. Without its route, for example, a host would fail its validation.
    pub fn is_wanted(&self, store: &Store) -> bool {
        match self {
            Self::Check(host) => issuer(store, host) == Some(Issuer::Acme),
            _ if !self.talks_to_authority() => true,
            _ if Hold::of(store).is_some() => false,
            Self::Order(host) | Self::Continue(host) => issuer(store, host) == Some(Issuer::Acme),
            _ => true,
        }
    }

    /// Returns the things that no other job may work on meanwhile.
    fn claims(&self) -> impl Iterator<Item = Claim<'_>> {
        let shared = match self {
            Self::MakeHopKey => Some(Claim::HopKey),
            Self::MakeLocalCa => Some(Claim::LocalCa),
            Self::Register(_) => Some(Claim::Account),
            // A failed change of the contact pauses for hours, which must not hold a new account up.
            Self::UpdateContact => Some(Claim::Contact),
            _ => None,
        };
        let of_host = match self {
            // An order must not wait for the end of the minute.
            Self::Check(host) => Some(Claim::Check(host)),
            _ => self.host().map(Claim::Host),
        };
        shared.into_iter().chain(of_host)
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Claim<'a> {
    HopKey,
    LocalCa,
    Account,
    Contact,
    Host(&'a str),
    Check(&'a str),
}

/// Returns the jobs to begin beside the running ones, the most urgent first. Each call reads all hosts, so it returns
/// all local jobs: a call for every few of them would take quadratic time.
pub fn due(store: &Store, now: Timestamp, running: &[Job]) -> Vec<Job> {
    let wanted = [local_jobs(store, now), remote_jobs(store, now)].concat();
    let mut budget = Budget::read(store, now);
    for job in running {
        // The job may not have stored its order yet.
        if let Job::Order(host) = job {
            budget.spend(host);
        }
    }

    let mut claimed = BTreeSet::from_iter(running.iter().flat_map(Job::claims));
    let mut talking = running
        .iter()
        .filter(|job| job.talks_to_authority())
        .count();
    let mut jobs = Vec::new();
    for job in &wanted {
        if job.talks_to_authority() && talking >= AT_ONCE
            || job.claims().any(|claim| claimed.contains(&claim))
        {
            continue;
        }
        if let Job::Order(host) = job {
            if budget.exhausted(host).is_some() {
                continue;
            }
            budget.spend(host);
        }
        claimed.extend(job.claims());
        talking += usize::from(job.talks_to_authority());
        jobs.push(job.clone());
    }
    jobs
}

fn hosts_of<'a>(store: &'a Store, wanted: Issuer<'a>) -> impl Iterator<Item = &'a str> {
    let hosts = store.routed_hosts();
    hosts.filter(move |host| issuer(store, host) == Some(wanted))
}

fn local_jobs(store: &Store, now: Timestamp) -> Vec<Job> {
    let mut jobs = Vec::new();
    let Some(keys) = store.cluster().map(|cluster| &cluster.route_keys) else {
        return jobs;
    };
    if store.has_routes() && keys.hop.is_none() {
        jobs.push(Job::MakeHopKey);
    }

    for host in hosts_of(store, Issuer::Local) {
        if keys.local_ca.is_none() {
            jobs.push(Job::MakeLocalCa);
            break;
        }
        let issued = store.certificate(host).and_then(|one| one.issued.as_ref());
        if issued.is_none_or(|issued| issued.renew_at <= now) {
            jobs.push(Job::Sign(host.to_owned()));
        }
    }

    let records = store.certificates();
    let obsolete = records.filter(|record| is_obsolete(store, record, now));
    jobs.extend(obsolete.map(|record| Job::Remove(record.host.clone())));
    jobs
}

/// Returns whether a record has no route, no valid certificate, and nothing that a limit still counts.
pub(crate) fn is_obsolete(store: &Store, record: &Certificate, now: Timestamp) -> bool {
    let memory = match record.tally.orders.is_empty() && record.failure.is_none() {
        true => Duration::ZERO,
        false => WEEK,
    };
    record
        .issued
        .as_ref()
        .is_none_or(|one| one.not_after <= now)
        && record.meta.updated_at.after(memory) <= now
        && matches!(issuer(store, &record.host), None | Some(Issuer::Own(..)))
}

fn remote_jobs(store: &Store, now: Timestamp) -> Vec<Job> {
    if !store.has_routes() || Hold::of(store).is_some() {
        return Vec::new();
    }

    let hosts = hosts_of(store, Issuer::Acme);
    let (mut needy, content): (Vec<_>, Vec<_>) =
        hosts.partition(|host| wait::needs_order(store, host, now));
    let Some(account) = account(store) else {
        let host = needy.first().or(content.first());
        return Vec::from_iter(host.and_then(|host| registration(store, host, now)));
    };

    let mut checked = needy.clone();
    checked.retain(|host| wait::awaits_check(store, host, now));
    needy.retain(|host| wait::next_attempt_at(store, host) <= now);
    needy.sort_by_cached_key(|host| urgency(store, host));
    let mut jobs = Vec::new();
    if account.email != store.routing().acme.email.as_deref().unwrap_or_default() {
        jobs.push(Job::UpdateContact);
    }

    for host in needy {
        jobs.push(match wait::has_open_order(store, host) {
            true => Job::Continue(host.to_owned()),
            false => Job::Order(host.to_owned()),
        });
    }
    for host in content {
        let issued = store.certificate(host).and_then(|one| one.issued.as_ref());
        if issued.is_some_and(|issued| !issued.ask_at.is_zero() && issued.ask_at <= now) {
            jobs.push(Job::Ask(host.to_owned()));
        }
    }
    jobs.extend(checked.into_iter().map(|host| Job::Check(host.to_owned())));
    jobs
}

/// The same record takes all failures, so that the waits grow.
fn registration(store: &Store, host: &str, now: Timestamp) -> Option<Job> {
    match wait::account_failure(store) {
        Some((_, failure)) if now < failure.retry_at => None,
        Some((record, _)) => Some(Job::Register(record.host.clone())),
        None => Some(Job::Register(host.to_owned())),
    }
}

/// Open orders come first, then renewals by their expiry, and hosts that keep failing last.
fn urgency(store: &Store, host: &str) -> (bool, Timestamp, u32) {
    let issued = store.certificate(host).and_then(|one| one.issued.as_ref());
    (
        !wait::has_open_order(store, host),
        issued.map_or(Timestamp::MAX, |issued| issued.not_after),
        wait::failure(store, host).map_or(0, |failure| failure.count),
    )
}
