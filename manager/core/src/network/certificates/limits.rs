//! The limits of Let's Encrypt (letsencrypt.org/docs/rate-limits), each with a margin.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_proto::network::route::AcmeSpec;
use shoal_proto::object::certificate::Certificate;
use shoal_proto::time::Timestamp;

use crate::store::Store;

const HOUR: Duration = Duration::from_hours(1);
pub(super) const WEEK: Duration = Duration::from_hours(7 * 24);

/// The limit is five failed validations of a name in an hour.
pub(super) const ORDERS_OF_HOST: usize = 4;
/// The limit is 300 orders of an account in this period.
pub(super) const ORDERS_IN_PERIOD: usize = 250;
pub(super) const PERIOD: Duration = Duration::from_hours(3);
/// The limit for a registered domain in a week. Renewals are exempt.
pub(super) const NEW_HOSTS_OF_DOMAIN: usize = 50;
/// The limit is five certificates for the same name in a week.
pub(super) const YOUNGEST_RENEWAL: Duration = Duration::from_hours(36);

/// Returns the time from which a host may have another order.
pub(super) fn next_order_at(record: &Certificate, directory: &str) -> Timestamp {
    let oldest = orders(record, directory)
        .iter()
        .nth_back(ORDERS_OF_HOST - 1);
    oldest.map_or(Timestamp::ZERO, |time| time.after(HOUR))
}

fn orders<'a>(record: &'a Certificate, directory: &str) -> &'a [Timestamp] {
    if record.tally.directory == directory {
        &record.tally.orders
    } else {
        &[]
    }
}

/// A limit that all hosts share, and that is used up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Exhausted<'a> {
    Orders,
    Domain(&'a str),
}

/// The use of the limits that all hosts share.
pub(super) struct Budget<'a> {
    store: &'a Store,
    orders: usize,
    /// By domain, the hosts that got their first certificate this week, or are about to get it.
    new_hosts: BTreeMap<&'a str, BTreeSet<&'a str>>,
}

impl<'a> Budget<'a> {
    pub(super) fn read(store: &'a Store, now: Timestamp) -> Self {
        let directory = store.routing().acme.directory();
        let mut budget = Self {
            store,
            orders: 0,
            new_hosts: BTreeMap::new(),
        };

        let all = store.certificates();
        for record in all.filter(|record| record.tally.directory == directory) {
            let times = record.tally.orders.iter();
            budget.orders += times.filter(|time| now < time.after(PERIOD)).count();

            let first = record.tally.first_issued_at;
            let is_new = match first.is_zero() {
                true => record.order.is_some(),
                false => now < first.after(WEEK),
            };
            if is_new {
                budget.add_new(&record.host);
            }
        }
        budget
    }

    /// Returns the limit that forbids a new order for a host.
    pub(super) fn exhausted<'h>(&self, host: &'h str) -> Option<Exhausted<'h>> {
        if self.orders >= ORDERS_IN_PERIOD {
            return Some(Exhausted::Orders);
        }

        // Other authorities would make hosts wait for weeks without a reason.
        let has_limit = self.store.routing().acme.directory() == AcmeSpec::LETS_ENCRYPT;
        let domain = registered_domain(host);
        let used = self.new_hosts.get(domain).map_or(0, BTreeSet::len);
        let is_full = has_limit && used >= NEW_HOSTS_OF_DOMAIN && self.is_new(host);
        is_full.then_some(Exhausted::Domain(domain))
    }

    pub(super) fn spend(&mut self, host: &'a str) {
        self.orders += 1;
        if self.is_new(host) {
            self.add_new(host);
        }
    }

    fn is_new(&self, host: &str) -> bool {
        let tally = self.store.certificate(host).map(|record| &record.tally);
        let tally = tally.filter(|one| one.directory == self.store.routing().acme.directory());
        tally.is_none_or(|tally| tally.first_issued_at.is_zero())
    }

    fn add_new(&mut self, host: &'a str) {
        let hosts = self.new_hosts.entry(registered_domain(host)).or_default();
        hosts.insert(host);
    }
}

/// Guesses the domain that was bought, such as `example.com` or `example.co.uk`. The exact answer needs the Public
/// Suffix List, which changes every week. A wrong guess makes the cluster wait where it need not.
pub(super) fn registered_domain(host: &str) -> &str {
    const SECTORS: [&str; 9] = ["ac", "co", "com", "edu", "go", "gov", "ne", "net", "org"];
    let mut labels = host.rsplit('.');
    let is_of_country = labels.next().is_some_and(|top| top.len() == 2);
    let has_sector = is_of_country && labels.next().is_some_and(|one| SECTORS.contains(&one));

    let dot = host.rmatch_indices('.').nth(1 + usize::from(has_sector));
    dot.map_or(host, |(index, _)| &host[index + 1..])
}
