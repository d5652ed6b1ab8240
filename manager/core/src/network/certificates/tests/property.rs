//! An authority that counts for itself checks the limits, while users and leaders do their worst.

use std::collections::{BTreeMap, VecDeque};

use proptest::prelude::*;

use super::super::due::AT_ONCE;
use super::*;

/// The times of the requests that count against each limit, by the name of the limit and its subject.
#[derive(Default)]
struct Authority(BTreeMap<(&'static str, String), VecDeque<Timestamp>>);

impl Authority {
    fn count(&mut self, limit: &'static str, subject: &str, now: Timestamp) {
        let (most, seconds) = match limit {
            "orders" => (300, 3 * HOUR),
            // The fifth failure locks the host out.
            "failures" => (4, HOUR),
            "certificates" => (5, 7 * DAY),
            _ => (50, 7 * DAY),
        };
        let times = self.0.entry((limit, subject.to_owned())).or_default();
        times.retain(|time| now.since(*time).as_secs() < seconds);
        times.push_back(now);
        assert!(times.len() <= most, "too many {limit} for {subject:?}");
    }
}

struct Leader {
    site: Site,
    authority: Authority,
    running: Vec<Job>,
    /// The jobs that have stored the count of their order.
    counted: Vec<Job>,
}

impl Leader {
    fn new(site: Site) -> Self {
        Self {
            site,
            authority: Authority::default(),
            running: Vec::new(),
            counted: Vec::new(),
        }
    }

    fn plan(&mut self) {
        let World { store, now, .. } = &self.site.0;
        self.running.retain(|job| job.is_wanted(store));
        self.counted.retain(|job| self.running.contains(job));
        self.running.extend(due(store, *now, &self.running));
        let remote = self.running.iter().filter(|job| job.talks_to_authority());
        assert!(remote.count() <= AT_ONCE);
    }

    fn step(&mut self) {
        self.plan();
        self.advance();
    }

    /// Takes each job to its next write.
    fn advance(&mut self) {
        for job in std::mem::take(&mut self.running) {
            let host = job.host().unwrap();
            match job {
                Job::Order(_) if !self.counted.contains(&job) => {
                    self.site.count(host);
                    self.authority.count("orders", "", self.site.0.now);
                    self.counted.push(job.clone());
                    self.running.push(job);
                }
                Job::Order(_) => {
                    self.site.open(host);
                    self.counted.retain(|other| *other != job);
                    self.running.push(Job::Continue(host.to_owned()));
                }
                Job::Continue(_) => self.complete(host),
                Job::Remove(host) => self.site.send(CertificateRequest::Remove(host)).unwrap(),
                _ => self.site.change(host, |record, _, now| {
                    // The authority always wants this host to be renewed at once.
                    let issued = record.issued.as_mut().unwrap();
                    record::follow_window(issued, Timestamp::ZERO, Timestamp::ZERO);
                    record::ask_again(issued, Duration::ZERO, now);
                }),
            }
        }
    }

    fn complete(&mut self, host: &str) {
        let now = self.site.0.now;
        if host.starts_with("broken") {
            self.authority.count("failures", host, now);
            self.site.fail(host, Setback::default());
            return;
        }

        self.authority.count("certificates", host, now);
        if self.site.record(host).issued.is_none() {
            let domain = host.split_once('.').unwrap().1;
            self.authority.count("new hosts", domain, now);
        }
        self.site.succeed(host);
        if !host.starts_with("urged") {
            self.site.never_ask(host);
        }
    }

    fn settle(&mut self) {
        self.plan();
        while !self.running.is_empty() {
            self.advance();
            if self.running.is_empty() {
                self.plan();
            }
        }
    }

    fn issued(&self) -> usize {
        let records = self.site.0.store.certificates();
        records.filter(|record| record.issued.is_some()).count()
    }
}

/// Routes hosts in services of 50 each. `domain` gives the domain of each number.
fn crowd(site: &mut Site, services: u128, domain: impl Fn(u128) -> u128) {
    for service in 0..services {
        let numbers = service * 50..(service + 1) * 50;
        let routes = numbers.map(|number| format!("h{number}.d{}.com:80 ", domain(number)));
        site.deploy(10 + service, &String::from_iter(routes));
    }
}

const ROUTES: &str = "broken.example.com:80 urged.example.com:80 shop.example.com:80";

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn users_and_leaders_cannot_exceed_the_limits(actions in prop::collection::vec(0..20, 600)) {
        let mut leader = Leader::new(Site::ready(ROUTES));
        for action in actions {
            match action {
                0 => leader.site.remove(1),
                1 | 2 => leader.site.deploy(1, ROUTES),
                3 | 4 => leader.running.clear(),
                5..=10 => drop(leader.site.retry("broken.example.com")),
                11..=17 => leader.site.0.pass(2 * MINUTE),
                18 => leader.site.0.pass(50 * MINUTE),
                _ => leader.site.0.pass(9 * HOUR),
            }
            leader.step();
        }

        leader.site.deploy(1, ROUTES);
        leader.site.0.pass(HOUR);
        leader.settle();
        prop_assert_eq!(leader.site.status(HOST).state, State::Valid);
        prop_assert_eq!(leader.authority.0[&("certificates", HOST.to_owned())].len(), 1);
    }
}

#[test]
fn a_thousand_hosts_get_their_certificates_in_half_a_day_while_leaders_change() {
    let mut leader = Leader::new(Site::ready("broken.example.com:80"));
    crowd(&mut leader.site, 20, |number| number);
    for _ in 0..5 {
        for _ in 0..3 {
            leader.step();
            leader.running.clear();
        }
        leader.settle();
        leader.site.0.pass(3 * HOUR);
    }
    assert_eq!(leader.issued(), 1000);
}

#[test]
fn one_domain_gets_fifty_new_hosts_a_week_from_lets_encrypt_only() {
    let mut leader = Leader::new(Site::ready("http://example.com:80"));
    crowd(&mut leader.site, 3, |_| 0);
    for expected in [50, 100] {
        leader.settle();
        assert_eq!(leader.issued(), expected);
        leader
            .site
            .assert_status("h99.d0.com", State::Pending, "50 new hosts of d0.com");
        leader.site.0.pass(7 * DAY - 1);
        assert_eq!(leader.site.due(), []);
        if expected == 50 {
            leader.site.0.pass(1);
        }
    }

    leader
        .site
        .settings(|acme| acme.directory = Some(STAGING.into()));
    leader.site.store_keys("second");
    leader.authority = Authority::default();
    leader.settle();
    assert_eq!(leader.issued(), 150);
}

#[test]
fn orders_that_are_not_stored_yet_count_too() {
    let mut site = Site::ready("last.d0.com:80");
    crowd(&mut site, 1, |_| 0);
    (0..48).for_each(|number| site.issue(&format!("h{number}.d0.com")));
    let running = site.due();
    assert_eq!(running.len(), 2);
    assert_eq!(due(&site.0.store, site.0.now, &running), []);
}

#[test]
fn one_plan_has_all_local_certificates_and_none_twice() {
    let mut site = Site::ready("first.test:80");
    for service in 0..4 {
        let routes = (0..50).map(|number| format!("h{number}.s{service}.test:80 "));
        site.deploy(10 + service, &String::from_iter(routes));
    }
    let all = site.due();
    assert_eq!(all.len(), 201);
    assert_eq!(due(&site.0.store, site.0.now, &all[..150]), all[150..]);
}
