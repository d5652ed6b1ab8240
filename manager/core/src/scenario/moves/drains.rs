use std::time::Duration;

use shoal_proto::object::{Cluster, MovePhase, TaskState};
use shoal_proto::spec::{Availability, ServiceMode, UpdateConfig, VolumeAffinity};

use super::{PHASES, Site, mounting, never_restart, node, prefer};
use crate::data::mover::drain_outlook;
use crate::report::trouble::data;
use crate::slot::drain::{awaited_volumes, progress};
use crate::store::change::Change;
use crate::testing::{Link, global, with_task};

#[test]
fn a_node_is_drained_when_the_target_has_confirmed_its_volumes() {
    for replicas in [0, 1] {
        let mut site = Site::with(prefer);
        site.world.scale(site.db, replicas);
        site.world.run();
        assert_eq!(
            drain_outlook(&site.world.store, node(1), site.world.now)[0].target,
            Ok(node(2))
        );

        site.world.availability(1, Availability::Drain);
        for _ in 0..8 {
            let has_arrived = site.volume().node == node(2) && site.volume().is_confirmed();
            assert_eq!(
                awaited_volumes(&site.world.store, node(1)).is_empty(),
                has_arrived
            );
            site.world.turn();
        }
        assert_eq!(site.told(), ["started", "moved"]);
    }
}

#[test]
fn the_default_deadline_stops_neither_the_task_nor_its_global_helpers() {
    let mut site = Site::new();
    let shipper = site.add(global("shipper"));
    site.disks().link = Link::Slow;
    site.drain(None, false);
    site.assert_undisturbed(86_400);
    assert_eq!(site.places(shipper), "n1 n2");
    assert_eq!(
        progress(&site.world.store, node(1))[0].1.to_string(),
        "the volume rows is moving to n2"
    );
    assert!(site.cancel().unwrap_err().contains("make the node active"));

    site.world
        .report(site.world.running(site.db)[0].id, TaskState::Failed);
    assert_eq!(site.after(10), "n1");
    site.disks().link = Link::Works;
    assert_eq!(site.after(0), "n2");
    assert_eq!(site.places(shipper), "n2");
}

#[test]
fn the_deadline_of_a_user_stops_the_task_and_abandons_no_data() {
    for (change, own) in [(never_restart as fn(&mut _), Some(30)), (prefer, None)] {
        let mut site = Site::with(change);
        let mut cluster = Cluster::clone(site.world.store.cluster().unwrap());
        cluster.spec.drain_deadline = own.is_none().then_some(Duration::from_secs(30));
        site.world.apply(&[Change::update(cluster)]);
        site.disks().link = Link::Slow;
        site.drain(own, false);
        site.assert_undisturbed(29);
        assert_eq!(site.after(1), "");
        assert_eq!(site.after(86_400), "");
        site.disks().link = Link::Works;
        assert_eq!(site.after(0), "n2");
    }
}

#[test]
fn a_node_that_is_active_again_keeps_its_volumes() {
    for phase in PHASES {
        let mut site = Site::new();
        site.drain(None, false);
        site.reach(phase);
        site.world.availability(1, Availability::Active);
        assert_eq!(site.after(0), "n1");
    }
}

#[test]
fn kept_volumes_and_their_tasks_outlast_a_long_reboot() {
    for change in [never_restart, prefer] {
        let mut site = Site::with(change);
        site.drain(None, true);
        assert_eq!(site.after(0), "");
        assert!(awaited_volumes(&site.world.store, node(1)).is_empty());
        site.world.lose(1);
        assert_eq!(site.after(3_600), "");
        site.world.back(1);
        assert_eq!(site.after(60), "");
        site.world.availability(1, Availability::Active);
        assert_eq!(site.after(0), "n1");
        assert!(site.told().is_empty());
    }
}

#[test]
fn slots_stop_within_the_parallelism_of_their_service() {
    for parallelism in [1, 2] {
        let mut site = Site::with(|db| {
            *db = mounting("db", &["rows{{.Task.Slot}}"]);
            db.mode = ServiceMode::Replicated { replicas: 6 };
            db.update = Some(UpdateConfig {
                parallelism,
                ..UpdateConfig::default()
            });
        });
        site.world.add_node(3);
        site.drain(None, false);
        site.world.settle();
        assert_eq!(site.world.store.volumes_moving().count(), 4);

        let mut fewest = 6;
        for _ in 0..30 {
            site.world.turn();
            fewest = fewest.min(site.world.running(site.db).len() as u64);
        }
        assert_eq!(fewest, 6 - parallelism);
        assert_eq!(site.after(0), "n2 n2 n2 n3 n3 n3");
    }
}

#[test]
fn slots_that_share_a_volume_stop_together_whatever_the_parallelism_is() {
    let mut site = Site::with(|db| {
        prefer(db);
        db.mode = ServiceMode::Replicated { replicas: 2 };
    });
    site.drain(None, false);
    let mut counts = vec![site.world.running(site.db).len()];
    for _ in 0..30 {
        site.world.turn();
        counts.push(site.world.running(site.db).len());
    }

    counts.dedup();
    assert_eq!(counts, [2, 0, 2]);
    assert_eq!(site.after(0), "n2 n2");
}

#[test]
fn a_task_runs_on_until_a_target_appears() {
    let mut site = Site::new();
    site.world.availability(2, Availability::Drain);
    site.drain(None, false);
    site.assert_undisturbed(86_400);
    assert_eq!(site.told(), ["no other node is ready and active"]);
    site.world.add_node(3);
    site.reach(MovePhase::Copying);
    assert_eq!(site.failure(), "");
    assert_eq!(site.after(0), "n3");
}

#[test]
fn only_the_first_of_the_removed_slots_holds_a_drain_that_it_cannot_follow() {
    for (replicas, drained, awaited) in [(1, 2, 0), (0, 2, 0), (0, 1, 1)] {
        let mut site = Site::new();
        for count in [2, replicas] {
            site.world.scale(site.db, count);
            site.world.run();
        }
        site.world.availability(drained, Availability::Drain);
        site.after(0);
        let store = &site.world.store;
        assert_eq!(store.volumes_on(node(drained)).count(), 1);
        assert_eq!(awaited_volumes(store, node(drained)).len(), awaited);
        assert_eq!(data::all(store).len(), awaited);
    }
}

#[test]
fn replicated_sharers_whose_replacements_wait_for_the_volume_stop_with_it() {
    for affinity in [None, Some(VolumeAffinity::None)] {
        let mut site = Site::new();
        let mut proxy = with_task(mounting("proxy", &["rows"]), |task| {
            task.container.mounts[0].read_only = affinity.is_none();
        });
        proxy.mode = ServiceMode::Replicated { replicas: 2 };
        proxy.volume_affinity = affinity;
        site.world.lose(2);
        let proxy = site.add(proxy);
        site.world.back(2);

        site.drain(None, false);
        assert_eq!(site.after(10), "n2");
        assert_eq!(site.places(proxy), "n2 n2");
        assert_eq!(site.told(), ["started", "moved"]);
    }
}
