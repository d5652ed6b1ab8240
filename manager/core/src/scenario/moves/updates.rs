use shoal_proto::control::ControlRequest;
use shoal_proto::object::MovePhase;
use shoal_proto::object::rollout::Steering;
use shoal_proto::spec::{UpdateConfig, UpdateOrder};

use super::{PHASES, Site, constrain, node, prefer};
use crate::cluster::images::may_load;
use crate::testing::{Link, image};

fn pin_to_n2(site: &mut Site) {
    site.world
        .update(site.db, |db| constrain(db, "node.hostname==n2"));
}

#[test]
fn an_update_of_the_constraints_waits_for_a_long_copy_and_stops_first() {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let mut site = Site::with(|db| {
            db.update = Some(UpdateConfig {
                order,
                ..UpdateConfig::default()
            })
        });
        site.disks().link = Link::Slow;
        pin_to_n2(&mut site);
        site.assert_undisturbed(86_400);
        site.disks().link = Link::Works;
        site.reach(MovePhase::Finishing);
        assert_eq!(site.places(site.db), "");
        assert_eq!(site.after(60), "n2");
        assert_eq!(site.world.update_state(site.db), "completed");
        assert_eq!(site.world.store.tasks_of_service(site.db).count(), 2);
    }
}

#[test]
fn a_changed_label_evicts_no_task_before_its_data_has_moved() {
    let mut site = Site::with(|db| constrain(db, "node.labels.old!=yes"));
    site.disks().link = Link::Slow;
    site.world.label(1, "old", "yes");
    site.assert_undisturbed(3_600);
    site.disks().link = Link::FailsInLastPass;
    assert_eq!(site.after(0), "n1");
    site.disks().link = Link::Works;
    assert_eq!(site.after(60), "n2");
}

#[test]
fn a_rollback_of_the_constraints_ends_the_move() {
    for phase in PHASES {
        let mut site = Site::new();
        pin_to_n2(&mut site);
        site.reach(phase);
        site.ask(ControlRequest::SteerService {
            id: site.db,
            steering: Steering::RollBackTo(1),
        })
        .unwrap();
        assert_eq!(site.after(60), "n1");
        assert_eq!(site.world.update_state(site.db), "rollback_completed");
    }
}

#[test]
fn an_update_completes_in_each_phase() {
    for phase in PHASES {
        let mut site = Site::new();
        site.drain(None, false);
        site.reach(phase);
        site.world.update(site.db, |db| image(db, "web:2"));
        assert_eq!(site.after(60), "n2");
        assert_eq!(site.world.running(site.db)[0].spec.container.image, "web:2");
        assert_eq!(site.told(), ["started", "moved"]);
    }
}

#[test]
fn the_stop_waits_for_the_trial_of_an_update_and_for_its_image() {
    let mut site = Site::new();
    site.move_to(2).unwrap();
    site.world.update(site.db, |db| image(db, "web:2"));
    assert_eq!(site.after(0), "n1");
    site.disks().link = Link::Slow;
    assert_eq!(site.after(60), "n1");
    assert!(may_load(&site.world.store, node(2), "web:2"));
}

#[test]
fn preferred_takes_its_data_along_when_a_new_constraint_allows_that() {
    let mut site = Site::with(|db| {
        prefer(db);
        constrain(db, "node.hostname==n1");
    });
    site.drain(None, false);
    site.assert_undisturbed(60);
    pin_to_n2(&mut site);
    assert_eq!(site.after(0), "n2");
}

#[test]
fn a_failed_move_lets_no_later_update_ignore_its_constraints() {
    let mut site = Site::new();
    site.disks().link = Link::FailsInLastPass;
    pin_to_n2(&mut site);
    assert_eq!(site.after(0), "n1");
    let task = site.world.running(site.db)[0].id;
    site.world
        .update(site.db, |db| constrain(db, "node.hostname==none"));
    assert_eq!(site.after(60), "n1");
    assert_eq!(site.world.running(site.db)[0].id, task);
}
