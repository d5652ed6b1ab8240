use std::sync::Arc;

use shoal_proto::control::ControlRequest;
use shoal_proto::spec::{Availability, Mount, ServiceMode, ServiceSpec};

use super::{Site, constrain, node, prefer};
use crate::slot::drain::awaited_volumes;

fn bind(spec: &mut ServiceSpec, source: &str) {
    Arc::make_mut(&mut spec.task).container.mounts.push(Mount {
        source: source.trim_end_matches(":ro").into(),
        target: "/bound".into(),
        read_only: source.ends_with(":ro"),
        ..Mount::default()
    });
}

#[test]
fn only_a_writable_bind_outside_the_system_ties_its_slot() {
    for (source, place, overlap) in [
        ("/srv/db", "n1", 1),
        ("/mnt/db", "n2", 1),
        ("/srv/db:ro", "n2", 2),
        ("/var/run/docker.sock", "n2", 2),
    ] {
        let mut site = Site::plain(|db| bind(db, source));
        assert_eq!(site.release("web:2"), place, "{source}");
        assert_eq!(site.overlap(), overlap, "{source}");
    }
}

#[test]
fn a_task_waits_for_its_bind_until_the_node_is_removed() {
    let mut site = Site::plain(|db| bind(db, "/srv/db"));
    site.world.cut_off([1]);
    assert_eq!(site.after(3_600), "");
    let error = &site.world.runnable(site.db)[0].status.error;
    assert!(error.contains(":ro") && error.contains("none"), "{error}");

    let removal = ControlRequest::RemoveNode {
        id: node(1),
        force: false,
    };
    site.ask(removal).unwrap();
    assert_eq!(site.after(10), "n2 without data");
    assert!(site.troubles().contains("/srv/db on n1"));
    let left = site.volume().id;
    site.ask(ControlRequest::ForgetVolume(left)).unwrap();
    assert_eq!(site.troubles(), "");
}

#[test]
fn a_bind_holds_a_drain_up_until_a_user_moves_the_volumes_or_the_task() {
    for is_move in [false, true] {
        let mut site = Site::with(|db| bind(db, "/srv/db"));
        site.drain(None, false);
        site.assert_undisturbed(86_400);
        assert!(site.troubles().contains("a task writes to /srv/db"));

        let rows = site.world.store.volume_at("rows", node(1)).unwrap().id;
        match is_move {
            true => site
                .ask(ControlRequest::MoveVolume {
                    id: rows,
                    to: node(2),
                })
                .unwrap(),
            false => site
                .world
                .update(site.db, |db| constrain(db, "node.hostname==n2")),
        }
        assert_eq!(site.after(60), "n2 without data");
        assert_eq!(site.world.store.volume(rows).unwrap().node, node(2));
        assert!(site.troubles().contains("stayed in the bound path /srv/db"));
    }
}

#[test]
fn under_preferred_a_drain_takes_the_volumes_along_and_leaves_the_bind() {
    let mut site = Site::with(|db| {
        prefer(db);
        bind(db, "/srv/db");
    });
    site.drain(None, false);
    assert_eq!(site.after(60), "n2 without data");
    assert!(site.world.store.volume_at("rows", node(1)).is_none());
}

#[test]
fn one_of_several_replicas_stops_and_waits_for_a_drained_node() {
    let mut site = Site::plain(|db| bind(db, "/srv/db"));
    site.world.scale(site.db, 2);
    assert_eq!(site.after(0), "n1 n2");
    site.drain(None, false);
    assert_eq!(site.after(0), "n2");
    assert!(awaited_volumes(&site.world.store, node(1)).is_empty());
    site.world.availability(1, Availability::Active);
    assert_eq!(site.after(0), "n1 n2");
}

#[test]
fn the_only_writer_of_shared_storage_waits_until_its_silent_node_is_drained() {
    let mut site = Site::plain(|db| bind(db, "/mnt/db"));
    site.world.cut_off([1]);
    assert_eq!(site.after(2 * 86_400), "");
    let error = &site.world.runnable(site.db)[0].status.error;
    assert!(error.contains("shoal node drain n1"), "{error}");
    site.drain(None, false);
    assert_eq!(site.after(60), "n2");
}

#[test]
fn shared_storage_holds_no_other_task() {
    let several = |db: &mut ServiceSpec| db.mode = ServiceMode::Replicated { replicas: 2 };
    for (change, places) in [(prefer as fn(&mut _), "n2"), (several, "n2 n2")] {
        let mut site = Site::plain(|db| {
            bind(db, "/mnt/db");
            change(db);
        });
        site.world.cut_off([1]);
        assert_eq!(site.after(60), places);
    }

    let mut site = Site::plain(|db| bind(db, "/mnt/db"));
    site.world.lose(1);
    assert_eq!(site.after(0), "n2", "after an announced shutdown");
}
