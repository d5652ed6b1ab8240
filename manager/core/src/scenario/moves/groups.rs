use shoal_proto::object::{MovePhase, TaskState};
use shoal_proto::spec::{ServiceMode, ServiceSpec};

use super::{Site, constrain, mounting, node, reserve};
use crate::data::mover::group_of;
use crate::testing::{Link, replicated};

#[test]
fn all_that_volumes_connect_moves_to_a_node_that_fits_the_sum() {
    let mut site = Site::with(|db| reserve(db, 3));
    let mut app = mounting("app", &["rows", "files"]);
    reserve(&mut app, 3);
    let app = site.add(app);
    let mut web = mounting("web", &["files"]);
    constrain(&mut web, "node.hostname!=n3");
    let web = site.add(web);
    assert_eq!(group_of(&site.world.store, site.volume().id).len(), 2);

    site.world.change_node(2, |node| {
        node.description.as_mut().unwrap().resources.memory_bytes = 5 << 30
    });
    site.world.add_node(3);
    site.world.add_node(4);
    assert!(site.move_to(2).unwrap_err().contains("insufficient memory"));
    assert!(
        site.move_to(3)
            .unwrap_err()
            .contains("web does not fit on n3")
    );
    site.drain(None, false);
    site.world.run();
    assert_eq!([site.db, app, web].map(|id| site.places(id)), ["n4"; 3]);
}

#[test]
fn a_volume_that_joins_during_the_copy_moves_along() {
    let mut site = Site::new();
    site.disks().link = Link::Slow;
    site.move_to(2).unwrap();
    let app = site.add(mounting("app", &["rows", "files"]));
    site.disks().link = Link::Works;
    assert_eq!(site.after(0), "n2");
    assert_eq!(site.places(app), "n2");
    assert_eq!(site.world.store.volumes_on(node(2)).count(), 2);
}

#[test]
fn a_replica_that_is_added_during_the_last_pass_is_no_further_move() {
    let mut site = Site::with(|db| db.mode = ServiceMode::Replicated { replicas: 2 });
    site.move_to(2).unwrap();
    site.reach(MovePhase::Finishing);

    // Some of the new replicas are placed on the source, and stopped there.
    site.world.scale(site.db, 5);
    site.world.settle();
    let added = |site: &Site| {
        let tasks = site.world.store.tasks_of_service(site.db);
        Vec::from_iter(tasks.filter(|task| task.slot > 2).cloned())
    };
    assert!(added(&site).iter().any(|task| !task.is_runnable()));
    assert!(added(&site).iter().all(|task| task.by_move.is_none()));

    site.after(60);
    assert_eq!(site.world.running(site.db).len(), 5);
    assert_eq!(site.volume().node, node(2));
}

#[test]
fn no_other_task_takes_the_room_on_either_node() {
    for (link, places) in [
        (Link::Works, ["n2", "n1"]),
        (Link::FailsInLastPass, ["n1", "n2"]),
    ] {
        let mut site = Site::with(|db| reserve(db, 6));
        site.disks().link = link;
        site.move_to(2).unwrap();
        let mut rival = replicated("rival", 1);
        reserve(&mut rival, 6);
        let rival = site.add(rival);
        assert_eq!([site.db, rival].map(|id| site.places(id)), places);
    }
}

#[test]
fn a_running_job_finishes_first_and_its_next_task_follows_the_data() {
    let mut site = Site::new();
    let backup = site.add(ServiceSpec {
        mode: ServiceMode::ReplicatedJob {
            max_concurrent: 1,
            completions: 2,
        },
        ..mounting("backup", &["rows"])
    });
    site.drain(None, false);
    site.assert_undisturbed(3_600);
    assert_eq!(site.phase(), Some(MovePhase::Copying));

    site.world
        .report(site.world.running(backup)[0].id, TaskState::Complete);
    assert_eq!(site.after(0), "n2");
    assert_eq!(site.places(backup), "n2");
}
