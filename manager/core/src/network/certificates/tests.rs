mod causes;
mod property;

use std::time::Duration;

use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::id::ServiceId;
use shoal_proto::network::route::{AcmeSpec, KeyPair, Private, parse_routes};
use shoal_proto::object::certificate::{
    Account, Certificate, CertificateRequest, Issued, Order, RouteKeys, Setback,
};
use shoal_proto::object::{Cluster, Recovery, Service};
use shoal_proto::spec::ServiceSpec;
use shoal_proto::time::Timestamp;

use super::limits::registered_domain;
use super::record::Cause;
use super::*;
use crate::report::diagnosis::{Kind, Severity};
use crate::report::health::Condition;
use crate::report::incident::{Incident, incidents};
use crate::store::change::{Change, ObjectKey};
use crate::testing::{World, replicated};

const HOST: &str = "shop.example.com";
const STAGING: &str = "https://staging.example.net/directory";
const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

fn routed(name: &str, routes: &str) -> ServiceSpec {
    ServiceSpec {
        routes: parse_routes(routes).unwrap(),
        ..replicated(name, 0)
    }
}

fn pair(text: impl ToString) -> KeyPair {
    KeyPair {
        chain: Private(text.to_string()),
        ..KeyPair::default()
    }
}

/// A cluster, and a stand-in for the leader's loop.
struct Site(World);

impl Site {
    fn new(routes: &str) -> Self {
        let mut site = Self(World::new(1));
        site.deploy(1, routes);
        site
    }

    /// Returns a cluster that has agreed to the terms, and has its keys.
    fn ready(routes: &str) -> Self {
        let mut site = Self::new(routes);
        site.settings(|acme| acme.agrees_to_terms = true);
        site.store_keys("first");
        site
    }

    fn deploy(&mut self, number: u128, routes: &str) {
        self.0.apply(&[Change::put(Service {
            id: ServiceId::from_bits(number),
            spec: routed(&format!("web{number}"), routes),
            ..Service::default()
        })]);
    }

    fn remove(&mut self, number: u128) {
        let key = ObjectKey::Service(ServiceId::from_bits(number));
        self.0.apply(&[Change::delete(key)]);
    }

    fn cluster(&mut self, change: impl FnOnce(&mut Cluster)) {
        let mut cluster = Cluster::clone(self.0.store.cluster().unwrap());
        change(&mut cluster);
        self.0.apply(&[Change::update(cluster)]);
    }

    fn settings(&mut self, change: impl FnOnce(&mut AcmeSpec)) {
        self.cluster(|cluster| change(&mut cluster.spec.routing.acme));
    }

    fn directory(&self) -> String {
        self.0.store.routing().acme.directory().to_owned()
    }

    fn send(&mut self, request: CertificateRequest) -> Result<(), Failure> {
        let request = ControlRequest::Certificates(request);
        self.0.request(request).map(drop)
    }

    fn retry(&mut self, host: &str) -> Result<(), Failure> {
        self.send(CertificateRequest::Retry(host.to_owned()))
    }

    fn store_keys(&mut self, text: &str) {
        let keys = RouteKeys {
            hop: Some(pair(text)),
            local_ca: Some(pair(text)),
            account: Some(Account {
                directory: self.directory(),
                ..Account::default()
            }),
        };
        self.send(CertificateRequest::StoreKeys(keys.into()))
            .unwrap();
    }

    fn record(&self, host: &str) -> Certificate {
        let stored = self.0.store.certificate(host);
        Certificate {
            host: host.to_owned(),
            ..stored
                .map(|one| Certificate::clone(one))
                .unwrap_or_default()
        }
    }

    fn change(&mut self, host: &str, change: impl FnOnce(&mut Certificate, String, Timestamp)) {
        let mut record = self.record(host);
        change(&mut record, self.directory(), self.0.now);
        self.send(CertificateRequest::Store(record.into())).unwrap();
    }

    fn count(&mut self, host: &str) {
        self.change(host, |record, directory, now| {
            record::count_order(record, &directory, now);
        });
    }

    fn open(&mut self, host: &str) {
        self.change(host, |record, directory, _| {
            record.order = Some(Order {
                directory,
                ..Order::default()
            });
        });
    }

    fn succeed(&mut self, host: &str) {
        self.change(host, |record, directory, now| {
            let issued = Issued {
                pair: pair(format!("{host} {now}")),
                directory,
                not_before: now,
                not_after: now.after(Duration::from_secs(90 * DAY)),
                ..Issued::default()
            };
            record::succeed(record, issued, now);
        });
    }

    /// Gets a certificate from an authority that does not tell when to renew.
    fn issue(&mut self, host: &str) {
        self.count(host);
        self.succeed(host);
        self.never_ask(host);
    }

    fn never_ask(&mut self, host: &str) {
        self.change(host, |record, _, _| {
            record.issued.as_mut().unwrap().ask_at = Timestamp::ZERO;
        });
    }

    /// Returns the wait in minutes.
    fn fail(&mut self, host: &str, mut failure: Setback) -> u64 {
        self.change(host, |record, directory, now| {
            failure.directory = directory;
            failure.message = "no answer".to_owned();
            record.order = None;
            record::fail(record, failure, Cause::Lasting, now);
        });
        let retry_at = self.record(host).failure.unwrap().retry_at;
        retry_at.since(self.0.now).as_secs() / MINUTE
    }

    fn due(&self) -> Vec<Job> {
        due(&self.0.store, self.0.now, &[])
    }

    fn status(&self, host: &str) -> Status {
        self.0.certificates().remove(host).unwrap()
    }

    #[track_caller]
    fn assert_status(&self, host: &str, state: State, text: &str) {
        let status = self.status(host);
        assert!(
            status.state == state && status.message.contains(text),
            "{status:?}"
        );
    }
}

fn order() -> Vec<Job> {
    vec![Job::Order(HOST.into())]
}

#[test]
fn nothing_is_due_without_routes_and_a_plain_route_needs_only_the_hop_key() {
    let mut site = Site(World::new(1));
    site.settings(|acme| acme.agrees_to_terms = true);
    assert_eq!(site.due(), []);
    site.deploy(1, "http://shop.example.com:80");
    assert_eq!(site.due(), [Job::MakeHopKey]);
    assert_eq!(due(&site.0.store, site.0.now, &[Job::MakeHopKey]), []);
    assert_eq!(site.0.certificates().get(HOST), None);
}

#[test]
fn the_authority_hears_nothing_before_the_terms_nor_from_a_rehearsal() {
    let mut site = Site::new("shop.example.com:80 a.test:80");
    let local = [Job::MakeHopKey, Job::MakeLocalCa];
    assert_eq!(site.due(), local);
    site.assert_status(HOST, State::NeedsTerms, "letsencrypt.org/repository");
    assert!(
        site.retry(HOST)
            .unwrap_err()
            .message
            .contains("--acme-agree")
    );

    site.settings(|acme| acme.agrees_to_terms = true);
    let register = Job::Register(HOST.into());
    assert_eq!(site.due()[2..], *std::slice::from_ref(&register));

    site.cluster(|cluster| {
        cluster.recovery = Some(Recovery {
            is_unconfirmed: true,
            ..Recovery::default()
        });
    });
    assert_eq!(site.due(), local);
    assert!(!register.is_wanted(&site.0.store));
    site.assert_status(HOST, State::Pending, "restore --confirm");
    site.store_keys("first");
    assert_eq!(site.due(), [Job::Sign("a.test".into())]);
}

#[test]
fn no_order_is_sent_while_no_node_could_answer() {
    let mut site = Site::ready("shop.example.com:80");
    site.0.lose(1);
    assert_eq!(site.due(), []);
    site.assert_status(HOST, State::Pending, "no node");
}

#[test]
fn only_specs_that_wait_for_the_terms_get_a_warning() {
    let mut site = Site::new("own.example.com:80,certificate=tls");
    let warned = |site: &Site, routes| warnings(&site.0.store, &routed("new", routes)).concat();
    assert!(warned(&site, "a.example.com:80").contains("`shoal swarm update --acme-agree`"));
    assert!(warned(&site, "a.test:80,redirect-from=b.example.com").contains("b.example.com"));
    for routes in [
        "a.test:80",
        "http://a.example.com:80",
        "own.example.com/a:80",
    ] {
        assert_eq!(warned(&site, routes), "");
    }
    assert_eq!(site.status("own.example.com").state, State::Own);
    site.settings(|acme| acme.agrees_to_terms = true);
    assert_eq!(warned(&site, "a.example.com:80"), "");
}

#[test]
fn an_order_is_continued_and_its_certificate_renewed_after_two_thirds() {
    let mut site = Site::ready("shop.example.com:80");
    assert_eq!(site.due(), order());
    site.count(HOST);
    site.open(HOST);
    assert_eq!(site.due(), [Job::Continue(HOST.into())]);
    site.succeed(HOST);
    assert_eq!(site.due(), [Job::Ask(HOST.into())]);
    assert_eq!(site.status(HOST).message, "");
    assert!(site.retry(HOST).is_err());

    site.issue(HOST);
    site.0.pass(60 * DAY - 1);
    assert_eq!(site.due(), []);
    site.0.pass(1);
    assert_eq!(site.due(), order());
    site.fail(HOST, Setback::default());
    site.assert_status(HOST, State::Failing, "ends at");
    site.0.pass(30 * DAY);
    site.assert_status(HOST, State::Expired, "no answer");
}

#[test]
fn a_window_moves_the_renewal_within_bounds() {
    let day = |days: u64| Timestamp::ZERO.after(Duration::from_secs(days * DAY));
    let chosen = |number: u32, start, end| {
        let mut issued = Issued {
            pair: pair(number),
            not_after: day(90),
            ..Issued::default()
        };
        record::follow_window(&mut issued, day(start), day(end));
        issued.renew_at
    };
    let times = Vec::from_iter((0..100).map(|number| chosen(number, 50, 52)));
    assert!(times.iter().all(|time| (day(50)..day(52)).contains(time)));
    assert!((30..70).contains(&times.iter().filter(|time| **time < day(51)).count()));
    assert_eq!(chosen(0, 0, 0), day(1).after(Duration::from_hours(12)));
    assert_eq!(chosen(0, 100, 200), day(81));
}

#[test]
fn waits_grow_to_a_day_and_obey_the_authority() {
    let mut site = Site::ready("shop.example.com:80");
    let waits = Vec::from_iter((0..40).map(|_| site.fail(HOST, Setback::default())));
    assert_eq!(waits[..9], [15, 30, 60, 120, 240, 480, 960, 1440, 1440]);
    assert_eq!(waits[39], 1440);

    let wish = |retry_at| Setback {
        retry_at,
        ..Setback::default()
    };
    assert_eq!(site.fail(HOST, wish(Timestamp::MAX)), 7 * 1440);
    let later = site.0.now.after(Duration::from_hours(30));
    assert_eq!(site.fail(HOST, wish(later)), 1800);
    site.0.pass(30 * HOUR - 1);
    assert_eq!(site.due(), []);
    site.0.pass(1);
    assert_eq!(site.due(), order());
}

#[test]
fn a_user_can_retry_three_times_in_an_hour() {
    let mut site = Site::ready("shop.example.com:80");
    for attempt in 1..=4 {
        assert_eq!(site.due(), order());
        site.count(HOST);
        site.fail(HOST, Setback::default());
        site.assert_status(HOST, State::Failing, "`shoal route retry shop.example.com`");
        assert_eq!(site.retry("Shop.Example.com.").is_ok(), attempt < 4);
    }
    site.0.pass(HOUR);
    site.retry(HOST).unwrap();
    assert_eq!(site.due(), order());
    assert!(site.retry("other.example.com").is_err());
}

#[test]
fn all_hosts_wait_for_one_account() {
    let mut site = Site::ready("a.example.com:80 b.example.com:80");
    site.settings(|acme| acme.directory = Some(STAGING.into()));
    let register = [Job::Register("a.example.com".into())];
    let refusal = Setback {
        is_of_account: true,
        ..Setback::default()
    };
    for minutes in [15, 30] {
        assert_eq!(site.due(), register);
        assert_eq!(site.fail("a.example.com", refusal.clone()), minutes);
        assert_eq!(site.due(), []);
        site.assert_status("b.example.com", State::Failing, "no account: no answer");
        site.retry("b.example.com").unwrap();
    }

    site.store_keys("second");
    assert_eq!(site.due().len(), 2);
    site.settings(|acme| acme.email = Some("admin@example.com".into()));
    assert!(site.due().contains(&Job::UpdateContact));
}

#[test]
fn another_directory_replaces_certificates_and_ends_waits() {
    let mut site = Site::ready("shop.example.com:80");
    site.issue(HOST);
    (0..4).for_each(|_| site.count(HOST));
    site.fail(HOST, Setback::default());
    site.open(HOST);

    site.settings(|acme| acme.directory = Some(STAGING.into()));
    site.store_keys("second");
    assert_eq!(site.due(), order());
    site.assert_status(HOST, State::Pending, "from staging.example.net");
    site.issue(HOST);
    assert_eq!(site.status(HOST).issuer, "staging.example.net");
}

#[test]
fn a_certificate_outlives_its_route_until_it_expires() {
    let mut site = Site::ready("shop.example.com:80");
    site.issue(HOST);
    site.remove(1);
    assert!(!order()[0].is_wanted(&site.0.store));
    site.0.pass(90 * DAY - 1);
    assert_eq!(site.due(), []);
    site.0.pass(1);
    assert_eq!(site.due(), [Job::Remove(HOST.into())]);

    site.deploy(1, "shop.example.com:80");
    site.send(CertificateRequest::Remove(HOST.into())).unwrap();
    assert!(site.0.store.certificate(HOST).is_some());
    site.remove(1);
    site.send(CertificateRequest::Remove(HOST.into())).unwrap();
    assert!(site.0.store.certificate(HOST).is_none());
}

#[test]
fn the_writes_of_a_deposed_leader_change_nothing() {
    let mut site = Site::ready("shop.example.com:80");
    for _ in 0..2 {
        let stale = site.record(HOST);
        site.count(HOST);
        assert!(site.send(CertificateRequest::Store(stale.into())).is_err());
    }

    site.store_keys("second");
    let keys = &site.0.store.cluster().unwrap().route_keys;
    assert_eq!([&keys.hop, &keys.local_ca], [&Some(pair("first")); 2]);
}

#[test]
fn diagnosis_health_and_events_tell_of_a_certificate() {
    let mut site = Site::ready("shop.example.com:80");
    let told = |site: &Site| {
        let id = ServiceId::from_bits(1);
        let findings = site.0.diagnosis(id).findings;
        let finding = findings.iter().find(|one| one.kind == Kind::Certificate);
        let condition = site.0.health(id).health.condition;
        (
            finding.map(|one| one.severity),
            condition == Condition::NeedsCertificate,
        )
    };
    assert_eq!(told(&site), (Some(Severity::Waiting), false));
    site.fail(HOST, Setback::default());
    assert_eq!(told(&site), (Some(Severity::Problem), true));
    site.retry(HOST).unwrap();
    site.fail(HOST, Setback::default());
    site.issue(HOST);
    assert_eq!(told(&site), (None, false));

    let changes = site.0.store.changes_since(0).unwrap().into_iter();
    let names = changes.flat_map(incidents).filter_map(|one| match one {
        Incident::CertificateIssued(..) => Some("issued"),
        Incident::CertificateFailed(..) => Some("failed"),
        _ => None,
    });
    assert_eq!(Vec::from_iter(names), ["failed", "failed", "issued"]);
}

#[test]
fn the_registered_domain_is_guessed_from_the_last_labels() {
    for (host, domain) in [
        ("example.com", "example.com"),
        ("a.b.example.de", "example.de"),
        ("a.example.co.uk", "example.co.uk"),
        ("a.co.com", "co.com"),
    ] {
        assert_eq!(registered_domain(host), domain);
    }
}
