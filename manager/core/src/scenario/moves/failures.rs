use std::sync::Arc;
use std::time::Duration;

use shoal_proto::object::{Cluster, MovePhase, Recovery, Standing, Volume};
use shoal_proto::spec::{ServiceMode, VolumeAffinity};
use shoal_proto::volume::Storage;

use super::{PHASES, Site, constrain, mounting, never_restart, prefer};
use crate::store::change::Change;
use crate::testing::Link;

#[test]
fn the_loss_of_a_node_in_any_phase_returns_the_task_and_the_drain_tries_again() {
    for phase in PHASES {
        for (lost, reason) in [
            (1, "the source n1 went down"),
            (2, "the target n2 went down"),
        ] {
            let mut site = Site::with(prefer);
            site.drain(None, false);
            site.reach(phase);
            site.world.lose(lost);
            site.after(5);
            assert_eq!(site.failure(), reason);
            site.world.back(lost);
            assert_eq!(site.after(0), "n1", "{phase:?}: {reason}");
            assert_eq!(site.after(60), "n2");
            assert_eq!(site.failure(), "");
        }
    }
}

#[test]
fn a_new_leader_continues_each_phase() {
    let mut site = Site::new();
    site.move_to(2).unwrap();
    for phase in PHASES {
        site.reach(phase);
        site.world.fail_over();
    }
    assert_eq!(site.after(0), "n2");
}

#[test]
fn a_failing_last_pass_stops_a_task_ever_more_rarely() {
    let mut site = Site::with(never_restart);
    site.disks().link = Link::FailsInLastPass;
    site.drain(None, false);
    for _ in 0..48 {
        assert_eq!(site.after(600), "n1");
    }
    assert_eq!(site.told(), ["started", "the disk is full"].repeat(4));
}

#[test]
fn the_move_of_a_user_is_not_repeated() {
    let mut site = Site::with(prefer);
    site.disks().link = Link::Fails;
    site.move_to(2).unwrap();
    site.assert_undisturbed(3_600);
    assert_eq!(site.told(), ["started", "the disk is full"]);
    site.cancel().unwrap();
    assert_eq!(site.failure(), "");
}

#[test]
fn preferred_tries_other_targets_before_it_leaves_its_data() {
    let mut site = Site::with(prefer);
    site.world.add_node(3);
    site.disks().link = Link::Fails;
    site.drain(None, false);
    site.assert_undisturbed(10);
    let targets = site.volume().move_failure.clone().unwrap().targets;
    assert_ne!(targets[0], targets[1]);
    assert!(site.after(20).ends_with("without data"));
}

#[test]
fn the_last_pass_waits_for_the_whole_grace_period() {
    let mut site = Site::with(|db| {
        Arc::make_mut(&mut db.task).container.stop_grace_period = Some(Duration::from_secs(900))
    });
    site.world.stubborn = true;
    site.move_to(2).unwrap();
    site.after(950);
    assert_eq!(site.phase(), Some(MovePhase::Stopping));
    site.after(10);
    assert!(site.failure().ends_with("has not stopped"));
}

#[test]
fn a_cluster_that_is_recovered_during_the_last_pass_asks_the_user() {
    let mut site = Site::new();
    site.move_to(2).unwrap();
    site.reach(MovePhase::Finishing);
    let mut cluster = Cluster::clone(site.world.store.cluster().unwrap());
    cluster.recovery = Some(Recovery {
        version: site.world.store.version() + 1,
        ..Recovery::default()
    });
    site.world.apply(&[Change::update(cluster)]);
    site.world.fail_over();
    assert_eq!(site.after(600), "");
    assert_eq!(site.volume().standing, Standing::InDoubt);
}

type Obstacle = (&'static str, fn(&mut Site));

const OBSTACLES: [Obstacle; 4] = [
    ("has options", |site| {
        site.disks().storage = Storage::Mounted
    }),
    ("belongs to a plugin", |site| {
        site.world.disks = None;
        site.world.apply(&[Change::update(Volume {
            is_of_plugin: true,
            ..Volume::clone(&site.volume())
        })]);
    }),
    ("the global service scan", |site| {
        let mut scan = mounting("scan", &["rows"]);
        scan.mode = ServiceMode::Global;
        scan.volume_affinity = None;
        site.add(scan);
    }),
    ("n2 has another volume named rows", |site| {
        let mut other = mounting("other", &["rows"]);
        constrain(&mut other, "node.hostname==n2");
        site.add(other);
    }),
];

#[test]
fn a_volume_that_cannot_move_says_why_and_only_preferred_leaves_it() {
    for (reason, arrange) in OBSTACLES {
        let mut site = Site::new();
        arrange(&mut site);
        site.world.run();
        let refusal = site.move_to(2).unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");

        site.drain(None, false);
        site.assert_undisturbed(3_600);
        assert!(site.failure().contains(reason), "{}", site.failure());
        site.world.update(site.db, prefer);
        assert_eq!(site.after(0), "n2 without data", "{reason}");
    }
}

#[test]
fn neither_required_nor_none_moves_a_volume() {
    for (affinity, reason, place) in [
        (VolumeAffinity::Required, "affinity required", ""),
        (VolumeAffinity::None, "does not follow", "n2"),
    ] {
        let mut site = Site::with(|db| db.volume_affinity = Some(affinity));
        assert!(site.move_to(2).unwrap_err().contains(reason));
        site.drain(None, false);
        assert_eq!(site.after(600), place);
        assert!(site.told().is_empty());
    }
}
