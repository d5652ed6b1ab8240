//! Slots that go on without their data, and the ways back.

use shoal_proto::spec::Availability;

use super::*;
use crate::volumes::points::promotion;

fn preferring(copies: u8) -> (Site, ServiceId) {
    let spec = with_affinity(single("db"), VolumeAffinity::Preferred);
    let (mut site, db) = Site::protecting(copied(spec, copies));
    site.world.add_node(3);
    (site, db)
}

impl Site {
    fn losses(&self) -> Vec<Kind> {
        let all = trouble::data::all(&self.world.store).into_iter();
        all.map(|one| one.kind).collect()
    }

    fn mount(&mut self, service: ServiceId, name: &str) {
        self.world.update(service, |spec| {
            Arc::make_mut(&mut spec.task).container.mounts[0].source = name.into();
        });
        self.place(service);
    }

    fn recover(&mut self) {
        let mut cluster = Cluster::clone(self.world.store.cluster().unwrap());
        cluster.recovery.get_or_insert_default().version = u64::MAX;
        self.world.apply(&[Change::update(cluster)]);
    }
}

#[test]
fn a_standby_comes_before_an_empty_start_and_its_loss_is_listed() {
    let hurries: [fn(&mut Site, ServiceId); 3] = [
        |site, _| {
            site.world
                .change_node(1, |node| node.spec.availability = Availability::Drain)
        },
        |site, _| site.remove_node(1),
        |site, db| {
            site.world.update(db, |spec| {
                let placement = &mut Arc::make_mut(&mut spec.task).placement;
                placement.constraints = vec!["node.hostname!=n1".into()];
            });
        },
    ];
    for hurry in hurries {
        let (mut site, db) = preferring(1);
        site.add_point(2, "rows", standby_of(1));
        let id = site.rows(1).id;
        site.world.lose(1);
        hurry(&mut site, db);
        site.wait(121);
        site.open_points(2);

        assert_eq!(site.place(db), "n2");
        let rows = site.rows(2);
        assert_eq!(
            (rows.id, rows.lost_since),
            (id, Some(Timestamp::from_seconds(1)))
        );
        assert_eq!(site.losses(), [Kind::WritesLost]);
        site.accept(db, None);
        assert_eq!(site.losses(), []);
    }
}

#[test]
fn a_task_waits_for_a_standby_that_is_out_of_reach() {
    let (mut site, db) = preferring(1);
    site.add_point(2, "rows", standby_of(1));
    site.world.lose(1);
    site.world.lose(2);
    site.waits(db, "the standby n2 is out of reach");

    site.world.back(2);
    site.run();
    site.open_points(2);
    assert_eq!(site.place(db), "n2");
}

#[test]
fn a_changed_name_leaves_data_that_is_spared_and_listed_until_it_is_settled() {
    let (mut site, db) = Site::protecting(pinned(single("db"), 1));
    let is_needed = |site: &Site| site.world.store.is_volume_needed(&site.rows(1));
    site.mount(db, "raws");
    assert!(is_needed(&site) && site.state(1) == State::LeftBehind);
    assert_eq!(site.losses(), [Kind::DataLeft]);

    site.mount(db, "rows");
    assert_eq!(site.state(1), State::InUse);
    site.mount(db, "raws");
    site.forget(1).unwrap();
    assert!(!is_needed(&site) && site.losses().is_empty());
}

#[test]
fn a_restore_after_an_empty_start_brings_the_lost_data_to_the_present_volume() {
    let (mut site, db) = preferring(0);
    let lost = site.rows(1).id;
    site.world.lose(1);
    let number = site.place(db)[1..].parse().unwrap();
    let present = [site.rows(number)];
    let all = [(1, lost), (2, present[0].id)].map(|(day, id)| snapshot(&site, day, id, 1));
    let default = |site: &Site| {
        let found = restore_choice::newest(&site.world.store, all.iter(), &present, Timestamp::MAX);
        found.unwrap().id.clone()
    };
    assert_eq!(default(&site), "1");
    assert_eq!(
        restore_choice::present(&site.world.store, &site.rows(1), &all[0]).id,
        present[0].id
    );

    site.order(BackupRequest::Switch {
        volumes: [(present[0].id, "rows".into())].into(),
        node: node(number),
        at: site.world.now,
    });
    assert_eq!((default(&site), site.losses()), ("2".into(), vec![]));
}

#[test]
fn a_standby_copy_is_found_by_its_mark_and_kept_while_it_may_be_the_only_one() {
    let (mut site, _) = Site::protecting(single("db"));
    site.add_point(2, "rows", standby_of(1));
    assert_eq!(site.duties(2), []);

    site.world.lose(1);
    site.review();
    assert_eq!(site.duties(2), [Duty::Keep]);
    let found = promotion(&site.world.store, &site.rows(1), None);
    assert_eq!(found.unwrap().node, node(2));
    site.forget(1).unwrap();
    assert_eq!(site.duties(2), []);
}

#[test]
fn only_a_user_promotes_a_copy_that_the_leader_has_not_chosen() {
    let (mut site, db) = preferring(1);
    site.add_point(2, "rows", standby_of(1));
    site.add_point(3, "rows", standby_of(2));
    let best = |site: &Site| {
        promotion(&site.world.store, &site.rows(1), None)
            .unwrap()
            .node
    };
    assert_eq!(best(&site), node(2));

    site.world.lose(1);
    site.world.lose(2);
    site.waits(db, "no longer updated");
    assert_eq!(best(&site), node(3));
}

#[test]
fn a_restored_store_learns_of_a_volume_from_its_standby_copy() {
    let mut site = Site::new(2);
    let id = VolumeId::from_bits(9);
    site.disk(2).push(CopyReport {
        mark: Some(shoal_proto::volume::Mark { id, epoch: 3 }),
        state: standby_of(1),
        ..unmarked("rows")
    });
    site.run();
    assert_eq!(site.duties(2), []);

    site.recover();
    site.run();
    assert_eq!(site.duties(2), [Duty::Keep]);
    let db = site.start(single("db"));
    site.waits(db, "shoal volume promote rows");
    site.order(BackupRequest::Promote {
        id,
        node: node(2),
        at: Timestamp::from_seconds(1),
    });
    site.open_points(2);
    assert_eq!(site.place(db), "n2");
}

#[test]
fn the_hints_for_a_lost_node_name_the_copy_and_all_volumes_also_after_a_drain() {
    let (mut site, db) = Site::protecting(saved(copied(mounting(single("db"), &["logs"]), 1)));
    for name in ["rows", "logs"] {
        site.add_point(2, name, standby_of(1));
    }
    site.world.lose(1);
    site.world
        .change_node(1, |node| node.spec.availability = Availability::Drain);
    site.waits(db, "shoal volume promote");
    site.waits(db, "`shoal backup restore logs rows`");

    let (mut site, db) = Site::protecting(saved(with_affinity(
        single("db"),
        VolumeAffinity::Preferred,
    )));
    site.world.lose(1);
    site.place(db);
    let (_, message) = volumes::state(&site.world.store, &site.rows(1));
    assert!(message.contains("`shoal backup restore rows`"), "{message}");
}
