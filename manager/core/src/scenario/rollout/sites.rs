//! Sites whose requests fail, and the updates that are blamed for it.

use shoal_proto::network::requests::Outcome;
use shoal_proto::network::route::parse_routes;
use shoal_proto::object::problem::{Kind, Problem};
use shoal_proto::object::rollout::Steering;
use shoal_proto::spec::{ServiceSpec, UpdateOrder};

use super::{Web, spec};
use crate::report::health::{Condition, ServiceHealth};
use crate::report::problems::{self, Outside};
use crate::testing::World;
use crate::testing::load::Load;

fn routed() -> ServiceSpec {
    ServiceSpec {
        routes: parse_routes("http://web.test:80").unwrap(),
        ..spec(2, UpdateOrder::StartFirst)
    }
}

/// Returns a sound site, and a load that the leader already watches.
fn site() -> (Web, Load) {
    let mut web = Web::crowded(routed(), 1);
    let mut load = Load::with_requests(10);
    load.run(&mut web.world, 60);
    (web, load)
}

impl Web {
    fn site_problem(&self) -> Option<Problem> {
        let all = problems::find(&self.world.store, &Outside::default(), self.world.now);
        all.into_iter().find(|one| one.kind == Kind::Requests)
    }

    fn site_condition(&self) -> Condition {
        let World { store, now, .. } = &self.world;
        let service = self.world.service(self.id);
        let rated = ServiceHealth::of(store, &service, &Default::default(), *now);
        rated.health.condition
    }

    fn last_good_number(&self) -> u64 {
        let service = self.world.service(self.id);
        service.last_good().unwrap().revision.number
    }
}

#[test]
fn failures_after_an_update_name_its_revision_and_the_way_back_but_stop_nothing() {
    let (mut web, mut load) = site();
    load.broken = Some("web:2");
    web.deploy("web:2");
    load.run(&mut web.world, 55);
    assert_eq!(web.site_problem(), None);

    load.run(&mut web.world, 5);
    let problem = web.site_problem().unwrap();
    assert_eq!(problem.summary, "web fails its requests since revision 2");
    assert_eq!(problem.next, "shoal service rollback --to 1 web");
    assert_eq!(web.site_condition(), Condition::Failing);

    load.run(&mut web.world, 600);
    assert_eq!((load.decisions, web.state().as_str()), (1, "completed 2 2"));

    web.steer(Steering::RollBackTo(1));
    assert_eq!(web.site_problem().unwrap().next, "shoal service why web");
    load.run(&mut web.world, 65);
    assert_eq!(web.site_condition(), Condition::Healthy);
}

#[test]
fn neither_a_blamed_revision_nor_its_copies_and_vain_cures_are_last_good() {
    let (mut web, mut load) = site();
    load.broken = Some("web:2");
    web.deploy("web:2");
    web.relabel();
    load.run(&mut web.world, 60);
    web.relabel();

    load.broken = Some("web:3");
    web.deploy("web:3");
    load.run(&mut web.world, 60);
    web.deploy("web:4");
    assert_eq!(web.last_good_number(), 1);
}

#[test]
fn a_revision_stays_blamed_when_its_visitors_have_gone() {
    let (mut web, mut load) = site();
    load.broken = Some("web:2");
    web.deploy("web:2");
    load.run(&mut web.world, 60);
    load.requests = 0;
    load.run(&mut web.world, 65);
    assert_eq!(web.site_problem(), None);

    web.deploy("web:3");
    assert_eq!(web.last_good_number(), 1);
}

#[test]
fn a_blamed_revision_is_good_again_when_it_has_served_well() {
    let (mut web, mut load) = site();
    load.broken = Some("web:2");
    web.deploy("web:2");
    load.run(&mut web.world, 60);
    web.relabel();
    assert_eq!(web.last_good_number(), 1);

    load.broken = None;
    load.run(&mut web.world, 65);
    assert_eq!(web.last_good_number(), 2);
    web.deploy("web:3");
    assert_eq!(web.last_good_number(), 3);
}

#[test]
fn failures_long_after_an_update_leave_its_revision_good() {
    let (mut web, mut load) = site();
    web.deploy("web:2");
    load.run(&mut web.world, 660);
    load.broken = Some("web:2");
    load.run(&mut web.world, 60);
    assert_eq!(
        web.site_problem().unwrap().summary,
        "web fails its requests"
    );

    web.deploy("web:3");
    assert_eq!(web.last_good_number(), 2);
}

#[test]
fn a_route_to_a_wrong_port_is_blamed_after_half_a_minute() {
    let (mut web, mut load) = site();
    let wrong = parse_routes("http://web.test:81").unwrap();
    web.world.update(web.id, |spec| spec.routes = wrong);
    load.broken = Some("web:1");
    load.fault = Some(Outcome::Refused);
    load.run(&mut web.world, 35);
    let problem = web.site_problem().unwrap();
    assert_eq!(
        problem.summary,
        "web refuses every connection since revision 2"
    );

    web.steer(Steering::RollBackToLastGood);
    load.broken = None;
    load.run(&mut web.world, 5);
    assert_eq!(web.site_problem(), None);
    web.deploy("web:2");
    assert_eq!(web.last_good_number(), 3);
}

#[test]
fn the_setting_changes_the_share() {
    let (mut web, mut load) = site();
    web.world.update(web.id, |spec| {
        spec.canaries = Some(1);
        spec.failure_percent = Some(60);
    });
    load.broken = Some("web:2");
    web.deploy("web:2");
    load.run(&mut web.world, 120);
    assert_eq!(web.site_condition(), Condition::Canary);

    web.world.update(web.id, |spec| spec.failure_percent = None);
    load.run(&mut web.world, 5);
    assert_eq!(web.site_condition(), Condition::Failing);
}

#[test]
fn a_failure_outlasts_an_election_and_ends_with_the_stop_of_its_service() {
    let (mut web, mut load) = site();
    load.broken = Some("web:1");
    load.run(&mut web.world, 60);

    let mut successor = Load::with_requests(10);
    successor.broken = load.broken;
    successor.run(&mut web.world, 120);
    assert_eq!(successor.decisions, 0);
    assert_eq!(web.site_condition(), Condition::Failing);

    web.scale(0);
    successor.run(&mut web.world, 5);
    assert_eq!(web.world.service(web.id).site_failure, None);
}
