//! The history of a service, and rollbacks into it.

use shoal_proto::object::image::ImageRank;
use shoal_proto::object::rollout::Steering;
use shoal_proto::spec::{FailureAction, UpdateOrder};

use super::{Web, spec};
use crate::cluster::images::in_use;
use crate::cluster::images::needs::tests::rank;
use crate::services::revision::current;
use crate::testing::Fate;

fn started() -> Web {
    Web::crowded(spec(2, UpdateOrder::StopFirst), 1)
}

fn history(web: &Web) -> Vec<String> {
    let service = web.world.service(web.id);
    let last = current(&web.world.store, &service, web.world.now);
    let former = service.history.iter().map(|former| &former.revision);
    former
        .chain([&last])
        .map(|one| format!("{} {}", one.number, one.outcome.into_str()))
        .collect()
}

fn deploy_broken(web: &mut Web, number: u64) {
    let name = format!("web:{number}");
    web.world.fates.insert(name.clone(), Fate::Rejected);
    web.deploy(&name);
}

#[test]
fn the_last_good_spec_and_its_image_outlast_many_bad_ones() {
    let mut web = started();
    (2..=13).for_each(|number| deploy_broken(&mut web, number));
    web.world.fail_over();
    let listed = history(&web);
    assert_eq!(listed.len(), 10);
    assert_eq!(listed[..2], ["1 good", "5 failed"]);
    assert!(in_use(&web.world.store).contains_key("web:1"));

    web.steer(Steering::RollBackToLastGood);
    assert_eq!(web.state(), "rollback_completed 1 1");
    assert_eq!(history(&web)[9], "14 good");
}

#[test]
fn images_lose_their_rank_with_their_revisions() {
    let mut web = started();
    (2..=11).for_each(|number| web.deploy(&format!("web:{number}")));
    (12..=13).for_each(|number| deploy_broken(&mut web, number));

    let rank = |number: u64| rank(&web.world.store, &format!("web:{number}"));
    assert_eq!(rank(3), None);
    assert!(rank(4).is_some() && rank(4) <= rank(10));
    assert!(matches!(rank(10), Some(ImageRank::Former(_))));
    assert!(matches!(rank(12), Some(ImageRank::Former(_))));
    assert_eq!([11, 13].map(rank), [Some(ImageRank::Essential); 2]);
}

#[test]
fn the_last_other_image_stays_essential_after_changes_of_settings() {
    let mut web = started();
    web.deploy("web:2");
    for number in 0..3 {
        web.world.update(web.id, |spec| {
            spec.labels.insert("number".into(), number.to_string());
        });
    }
    assert_eq!(rank(&web.world.store, "web:1"), Some(ImageRank::Essential));
}

#[test]
fn scaling_is_no_revision_and_survives_a_rollback_to_one() {
    let mut web = started();
    web.deploy("web:2");
    web.world.scale(web.id, 3);
    web.deploy("web:2");
    web.deploy("web:3");
    web.steer(Steering::RollBackTo(1));
    assert_eq!(web.state(), "rollback_completed 1 1 1");
    assert_eq!(
        history(&web),
        ["1 good", "2 good", "3 rolled back", "4 good"]
    );
}

#[test]
fn an_automatic_rollback_records_the_failure() {
    let mut web = started();
    web.world.update(web.id, |spec| {
        spec.update.as_mut().unwrap().failure_action = FailureAction::Rollback
    });
    deploy_broken(&mut web, 2);
    assert_eq!(history(&web), ["1 good", "2 good", "3 failed", "4 good"]);
    let service = web.world.service(web.id);
    assert!(
        service.history[2]
            .revision
            .message
            .contains("web.1 on node n1")
    );
}

#[test]
fn a_spec_that_never_ran_is_not_good() {
    let mut web = Web::crowded(spec(0, UpdateOrder::StopFirst), 1);
    web.world.fates.insert("web:1".into(), Fate::Fails);
    web.world.scale(web.id, 1);
    web.after(5);
    web.deploy("web:2");
    assert_eq!(history(&web), ["1 unproven", "2 good"]);
    assert!(web.ask(Steering::RollBackToLastGood).is_err());
}

#[test]
fn large_specs_shorten_the_history() {
    let mut web = started();
    for letter in ["a", "b", "c", "d"] {
        web.world.update(web.id, |spec| {
            drop(spec.labels.insert("text".into(), letter.repeat(200 << 10)))
        });
    }
    assert_eq!(history(&web), ["3 good", "4 good", "5 good"]);
}

/// Returns a service whose second version has passed its update, has got a label, and now keeps crashing.
fn looping() -> Web {
    let mut web = started();
    web.deploy("web:2");
    web.relabel();
    (0..2).for_each(|_| web.kill("web:2"));
    web
}

#[test]
fn a_version_in_a_crash_loop_is_not_the_last_good_one() {
    for has_successor in [false, true] {
        let mut web = looping();
        if has_successor {
            deploy_broken(&mut web, 3);
        }
        web.steer(Steering::RollBackToLastGood);
        assert_eq!(web.state(), "rollback_completed 1 1");
    }
}

#[test]
fn a_version_is_good_again_after_its_crash_loop() {
    let mut web = looping();
    web.scale(3);
    assert_eq!(history(&web)[2], "3 failed");
    web.after(60);
    assert_eq!(history(&web)[2], "3 good");
}
