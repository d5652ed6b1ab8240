//! The target of a rollback that names none, and the replicas and logins that outlast it.

use std::sync::Arc;

use shoal_proto::control::ControlRequest;
use shoal_proto::object::rollout::Steering;
use shoal_proto::spec::{FailureAction, RegistryAuth, ServiceSpec, UpdateOrder};

use super::{Web, spec};
use crate::store::migrate::raise;
use crate::testing::{Fate, World, image};

fn started() -> Web {
    Web::crowded(spec(2, UpdateOrder::StopFirst), 1)
}

fn deploy_broken(web: &mut Web, name: &str) {
    web.world.fates.insert(name.into(), Fate::Rejected);
    web.deploy(name);
}

fn roll_back(web: &mut Web) {
    let id = web.id;
    let version = web.world.service(id).meta.version;
    let request = ControlRequest::RollbackService { id, version };
    web.world.request(request).unwrap();
    web.after(1);
}

fn previous(web: &Web) -> ServiceSpec {
    let service = web.world.service(web.id);
    ServiceSpec::clone(service.previous_spec.as_ref().unwrap())
}

fn log_in(web: &mut Web, name: &str, login: &str) {
    web.world.update(web.id, |spec| {
        image(spec, name);
        Arc::make_mut(&mut spec.task).container.registry_auth = RegistryAuth::new(login);
    });
    web.after(1);
}

fn login(web: &Web) -> String {
    let service = web.world.service(web.id);
    service.spec.task.container.registry_auth.header().into()
}

#[test]
fn a_rollback_leads_past_bad_releases() {
    let mut web = started();
    deploy_broken(&mut web, "web:2");
    deploy_broken(&mut web, "web:3");
    assert_eq!(previous(&web).task.container.image, "web:1");

    roll_back(&mut web);
    assert_eq!(web.state(), "rollback_completed 1 1");
}

#[test]
fn a_release_that_has_failed_since_is_no_target() {
    let mut web = started();
    web.deploy("web:2");
    web.deploy("web:3");
    deploy_broken(&mut web, "web:2");
    web.deploy("web:3");
    assert_eq!(previous(&web).task.container.image, "web:1");
}

#[test]
fn a_second_rollback_returns_only_to_a_release_that_had_completed() {
    let mut web = started();
    web.deploy("web:2");
    web.deploy("web:3");
    roll_back(&mut web);
    roll_back(&mut web);
    assert_eq!(web.state(), "rollback_completed 3 3");

    deploy_broken(&mut web, "web:4");
    roll_back(&mut web);
    assert_eq!(previous(&web).task.container.image, "web:2");
}

#[test]
fn scaling_is_a_step_back_only_without_another_change() {
    let mut web = started();
    web.scale(3);
    roll_back(&mut web);
    assert_eq!(web.world.running(web.id).len(), 2);

    web.deploy("web:2");
    web.scale(3);
    assert_eq!(previous(&web).mode, web.world.service(web.id).spec.mode);
    roll_back(&mut web);
    assert_eq!(web.state(), "rollback_completed 1 1 1");
}

#[test]
fn an_upgrade_changes_the_target_but_not_the_previous_spec() {
    let mut world = World::with_level(1, 5);
    let id = world.create(spec(2, UpdateOrder::StopFirst));
    let mut web = Web { world, id };
    web.after(100);
    deploy_broken(&mut web, "web:2");
    deploy_broken(&mut web, "web:3");

    web.world.apply(&raise(&web.world.store, 6));
    assert_eq!(previous(&web).task.container.image, "web:2");
    roll_back(&mut web);
    assert_eq!(web.state(), "rollback_completed 1 1");
}

#[test]
fn a_login_makes_no_revision_and_the_newest_counts_for_its_repository() {
    let mut web = started();
    log_in(&mut web, "web:1", "first");
    assert!(web.world.service(web.id).history.is_empty());

    log_in(&mut web, "web:2", "second");
    log_in(&mut web, "web:2", "third");
    roll_back(&mut web);
    assert_eq!(web.state(), "rollback_completed 1 1");
    assert_eq!(login(&web), "third");

    log_in(&mut web, "a.test/web:3", "foreign");
    web.steer(Steering::RollBackTo(2));
    assert_eq!(login(&web), "third");
}

#[test]
fn a_wrong_login_undoes_no_release() {
    let mut spec = spec(2, UpdateOrder::StopFirst);
    spec.update.as_mut().unwrap().failure_action = FailureAction::Rollback;
    let mut web = Web::crowded(spec, 1);
    web.deploy("web:2");
    web.after(100);

    web.world.fates.insert("web:2".into(), Fate::Rejected);
    web.world.scale(web.id, 3);
    web.world.settle();
    log_in(&mut web, "web:2", "wrong");
    let service = web.world.service(web.id);
    assert_eq!(service.spec.task.container.image, "web:2");
}
