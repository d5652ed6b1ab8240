//! Canaries that their requests promote or roll back.

use shoal_proto::control::ControlRequest;
use shoal_proto::network::route::parse_routes;
use shoal_proto::object::rollout::{Judgement, Outcome, Steering, Verdict};
use shoal_proto::spec::{ServiceMode, UpdateOrder};

use super::{ORDERS, Web, spec};
use crate::report::incident::{Incident, incidents};
use crate::services::decisions::is_comparing;
use crate::services::decisions::testing::seen;
use crate::services::revision;
use crate::testing::load::Load;

/// Returns a service whose canary has the image `web:2`.
fn on_trial(replicas: u64, order: UpdateOrder, monitor_seconds: u64) -> Web {
    let mut spec = spec(replicas, order);
    spec.routes = parse_routes("http://web.test:80").unwrap();
    spec.promotes_itself = true;
    spec.update.as_mut().unwrap().monitor = std::time::Duration::from_secs(monitor_seconds);
    let mut web = Web::crowded(spec, 1);
    web.deploy("web:2");
    web
}

fn waiting() -> Web {
    on_trial(3, UpdateOrder::StartFirst, 0)
}

impl Web {
    fn verdicts(&self) -> Vec<Verdict> {
        let changes = self.world.store.changes_since(0).unwrap().into_iter();
        let verdict = |incident| match incident {
            Incident::CanariesJudged(_, verdict, _) => Some(verdict),
            _ => None,
        };
        changes.flat_map(incidents).filter_map(verdict).collect()
    }

    fn message(&self) -> String {
        let service = self.world.service(self.id);
        service.update_status.as_ref().unwrap().message.clone()
    }

    /// Returns whether the verdict has changed the service.
    fn send(&mut self, spec_version: u64, verdict: Verdict) -> bool {
        let before = self.world.service(self.id);
        let request = ControlRequest::JudgeCanaries(Judgement {
            id: self.id,
            spec_version,
            verdict,
            comparison: seen((50, 200), (0, 400)),
            class: None,
        });
        self.world.request(request).unwrap();
        self.world.service(self.id) != before
    }
}

#[test]
fn a_good_canary_is_promoted_and_a_bad_one_is_rolled_back() {
    for order in ORDERS {
        let mut web = on_trial(3, order, 0);
        assert_eq!(web.state(), "paused 1 1 2");
        assert!(is_comparing(&web.world.service(web.id)));

        let mut load = Load::with_requests(100);
        load.run(&mut web.world, 15);
        assert_eq!(web.state(), "completed 2 2 2");

        load.broken = Some("web:3");
        web.deploy("web:3");
        load.run(&mut web.world, 15);
        assert_eq!(web.state(), "rollback_completed 2 2 2");
        assert!(web.message().contains("100 errors in 100 requests"));
        assert_eq!(web.verdicts(), [Verdict::Promote, Verdict::RollBack]);

        let service = web.world.service(web.id);
        let current = revision::current(&web.world.store, &service, web.world.now);
        let records = service.history.iter().map(|former| &former.revision);
        let records = records.chain([&current]);
        assert_eq!(
            Vec::from_iter(records.map(|one| (one.outcome, one.comparison))),
            [
                (Outcome::Good, None),
                (Outcome::Good, Some(seen((0, 200), (0, 400)))),
                (Outcome::Failed, Some(seen((100, 100), (0, 200)))),
                (Outcome::Good, None),
            ]
        );
    }
}

#[test]
fn a_canary_that_hangs_or_lacks_its_pages_is_rolled_back_with_that_reason() {
    use shoal_proto::network::requests::Outcome::{Abandoned, ClientError};

    for (fault, reason) in [
        (
            Abandoned,
            "100 clients that gave up waiting in 100 requests",
        ),
        (ClientError, "100 answers with 4xx in 100 requests"),
    ] {
        let mut web = waiting();
        let mut load = Load::with_requests(100);
        load.broken = Some("web:2");
        load.fault = Some(fault);
        load.run(&mut web.world, 15);
        assert_eq!(web.state(), "rollback_completed 1 1 1");
        assert!(web.message().contains(reason), "{}", web.message());
    }
}

#[test]
fn a_single_replica_is_judged_without_old_tasks() {
    for (broken, state) in [
        (None, "completed 2"),
        (Some("web:2"), "rollback_completed 1"),
    ] {
        let mut web = on_trial(1, UpdateOrder::StartFirst, 0);
        let mut load = Load::with_requests(100);
        load.broken = broken;
        load.run(&mut web.world, 20);
        assert_eq!(web.state(), state);
    }
}

#[test]
fn the_monitoring_period_delays_a_promotion_but_no_rollback() {
    let mut web = on_trial(2, UpdateOrder::StartFirst, 100);
    let mut load = Load::with_requests(100);
    load.run(&mut web.world, 90);
    assert_eq!(web.state(), "updating 1 2");
    load.run(&mut web.world, 20);
    assert_eq!(web.state(), "updating 2 2");

    let mut web = on_trial(2, UpdateOrder::StartFirst, 100);
    load.broken = Some("web:2");
    load.run(&mut web.world, 15);
    assert_eq!(web.state(), "rollback_completed 1 1");
}

#[test]
fn without_requests_the_update_waits_and_says_so_in_one_write() {
    let mut web = waiting();
    let mut load = Load::default();
    load.run(&mut web.world, 3600);
    assert_eq!(web.state(), "paused 1 1 2");
    assert_eq!(load.decisions, 1);
    assert!(web.message().contains("200 requests (so far 0 errors in 0"));
    assert!(!is_comparing(&web.world.service(web.id)));

    load.requests = 1;
    load.run(&mut web.world, 1100);
    assert_eq!(web.state(), "completed 2 2 2");
    assert!(load.decisions < 20, "{}", load.decisions);
    assert_eq!(web.verdicts(), [Verdict::Wait, Verdict::Promote]);
}

#[test]
fn a_user_wins_over_a_verdict_on_its_way() {
    let commands: [fn(&mut Web); 5] = [
        |web| web.ask(Steering::Promote).unwrap(),
        |web| web.ask(Steering::Pause).unwrap(),
        |web| web.ask(Steering::RollBackTo(1)).unwrap(),
        |web| web.deploy("web:3"),
        |web| {
            web.world
                .update(web.id, |spec| spec.promotes_itself = false)
        },
    ];
    for command in commands {
        let mut web = waiting();
        let version = web.world.service(web.id).spec_version;
        assert!(web.send(version, Verdict::Wait));
        command(&mut web);
        for verdict in [Verdict::Wait, Verdict::Promote, Verdict::RollBack] {
            assert!(!web.send(version, verdict));
        }
        assert_eq!(web.verdicts(), [Verdict::Wait]);
    }
}

#[test]
fn a_paused_update_is_judged_after_it_is_resumed() {
    let mut web = waiting();
    let mut load = Load::with_requests(100);
    web.steer(Steering::Pause);
    load.run(&mut web.world, 60);
    assert_eq!((load.questions, web.state().as_str()), (0, "paused 1 1 2"));

    web.steer(Steering::Resume);
    load.run(&mut web.world, 20);
    assert_eq!(web.state(), "completed 2 2 2");
}

#[test]
fn a_bad_canary_without_a_way_back_pauses_the_update() {
    let mut web = waiting();
    let mut service = (*web.world.service(web.id)).clone();
    service.previous_spec = None;
    web.world
        .apply(&[crate::store::change::Change::update(service)]);

    let mut load = Load::with_requests(100);
    load.broken = Some("web:2");
    load.run(&mut web.world, 60);
    assert!(web.message().starts_with("update paused due to 100 errors"));
    assert_eq!((load.decisions, web.state().as_str()), (1, "paused 1 1 2"));
}

#[test]
fn automatic_promotion_needs_a_route_and_no_job() {
    for (mode, cause) in [
        (ServiceMode::Global, "add one with --route"),
        (ServiceMode::GlobalJob, "jobs do not support"),
    ] {
        let mut spec = crate::testing::global("other");
        spec.mode = mode;
        spec.promotes_itself = true;
        let request = ControlRequest::CreateService(Box::new(spec));
        let refusal = waiting().world.request(request).unwrap_err();
        assert!(refusal.message.contains(cause), "{refusal}");
    }
}
