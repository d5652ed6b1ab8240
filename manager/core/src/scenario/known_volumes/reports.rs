//! The effects of reports, and their limits.

use shoal_proto::object::ManagerMember;

use super::*;
use crate::cluster::recovery::{self, Survivor};
use crate::store::migrate::raise;
use crate::testing::global;
use crate::volumes::report::MAX_VOLUMES;

impl Site {
    /// Gives the node `to` a copy of the first volume on n1, whose epoch is higher by `lead`.
    fn copy_to(&mut self, to: u128, lead: u64) {
        let mut copy = self.disk(1)[0].clone();
        copy.mark.as_mut().unwrap().epoch += lead;
        self.disk(to).push(copy);
    }

    fn recover_on(&mut self, number: u128) {
        let survivor = Survivor {
            node: node(number),
            member: ManagerMember {
                raft_id: 1,
                addr: ([127, 0, 0, 1], 2377).into(),
            },
            replaces: None,
            displaced: BTreeMap::new(),
            is_new_site: false,
        };
        let store = &self.world.store;
        let changes = recovery::plan(store, &survivor, store.version() + 1, self.world.now);
        self.world.apply(&changes.unwrap());
    }
}

#[test]
fn a_missing_volume_is_awaited_and_a_removed_one_is_not() {
    let (mut site, db) = Site::with(single("db"));
    let copy = site.disk(1).remove(0);
    site.run();
    site.crash(db);
    site.waits(db, "the volume is missing");
    site.disk(1).push(copy);
    assert_eq!(site.place(db), "n1");

    site.disk(1)[0].state = CopyState::Removed;
    site.run();
    site.crash(db);
    assert_eq!(site.place(db), "n2");
}

#[test]
fn only_a_user_accepts_other_data_in_place_of_a_missing_volume() {
    let (mut site, db) = Site::with(single("db"));
    *site.disk(1) = vec![unmarked("rows")];
    site.run();
    site.crash(db);
    site.waits(db, "the volume is missing");
    site.choose(1).unwrap();
    assert_eq!(site.place(db), "n1");
    assert!(site.rows(1).is_confirmed());
}

#[test]
fn a_volume_that_is_removed_and_made_again_keeps_its_users() {
    let (mut site, _) = Site::with(single("db"));
    let before = site.rows(1);
    site.disk(1)[0].state = CopyState::Removed;
    site.disk(1).push(unmarked("rows"));
    site.run();
    assert_ne!(site.rows(1).id, before.id);
    assert_eq!(site.rows(1).users, before.users);
}

#[test]
fn a_stale_report_changes_nothing() {
    let (mut site, _) = Site::with(single("db"));
    let before = site.rows(1);
    site.report(1, before.ordered_in - 1, Vec::new());
    assert_eq!(site.rows(1), before);
}

#[test]
fn entries_that_no_slot_awaits_go_with_their_data() {
    let mut site = Site::new(2);
    site.disk(1).push(unmarked("plain"));
    site.start(pinned(mounting(global("agent"), &["rows"]), 2));
    assert_eq!(site.world.store.volumes().len(), 2);
    site.disk(1).clear();
    site.remove_node(2);
    site.run();
    assert_eq!(site.world.store.volumes().len(), 0);
}

#[test]
fn a_node_that_joins_again_brings_its_volume_once_the_old_entry_is_gone() {
    for is_removed_first in [false, true] {
        let (mut site, db) = Site::with(single("db"));
        let id = site.rows(1).id;
        site.start(mounting(global("agent"), &["rows"]));
        site.world.lose(1);
        site.world.add_node(3);
        site.copy_to(3, 0);
        if !is_removed_first {
            site.waits(db, "`shoal volume use rows n3`");
        }
        site.remove_node(1);
        assert_eq!(site.place(db), "n3");
        assert_eq!((site.rows(3).id, site.rows(3).users.len()), (id, 2));
    }
}

#[test]
fn the_copy_that_a_user_has_passed_over_is_closed_but_never_retired() {
    let (mut site, db) = Site::with(single("db"));
    site.copy_to(2, 0);
    site.run();
    assert!(site.is_spared(2));
    site.choose(2).unwrap();
    assert_eq!(site.place(db), "n2");
    assert_eq!(site.duties(1), [Duty::Close]);
}

#[test]
fn a_report_neither_takes_nor_blocks_the_volume_of_another_node() {
    for (lead, state) in [
        (0, CopyState::Open),
        (9, CopyState::Open),
        (0, CopyState::Removed),
    ] {
        let (mut site, db) = Site::with(single("db"));
        site.copy_to(2, lead);
        site.disk(2)[0].state = state;
        site.run();
        site.crash(db);
        assert_eq!(site.place(db), "n1");
        assert!(site.rows(1).is_confirmed());
    }
}

#[test]
fn a_restored_manager_finds_its_volume_under_a_new_id() {
    let (mut site, db) = Site::with(single("db"));
    site.world.make_manager(1);
    site.recover_on(2);
    site.copy_to(2, 0);
    assert_eq!(site.place(db), "n2");
}

#[test]
fn a_restored_cluster_that_has_missed_a_move_waits_for_a_user() {
    let (mut site, db) = Site::with(single("db"));
    site.recover_on(1);
    site.copy_to(2, 1);
    site.run();
    site.crash(db);
    site.waits(db, "newer copy; take the copy on n2");
    assert_eq!(site.duties(1), [Duty::Close]);
    site.choose(2).unwrap();
    assert_eq!(site.place(db), "n2");
    assert!(site.rows(2).is_confirmed());
}

#[test]
fn a_report_with_bad_names_or_one_mark_twice_adds_only_valid_volumes() {
    let (mut other, _) = Site::with(single("db"));
    let marked = other.disk(1).remove(0);
    let twin = CopyReport {
        name: "twin".into(),
        ..marked.clone()
    };
    let mut site = Site::new(1);
    site.report(
        1,
        0,
        vec![
            marked,
            twin,
            unmarked(""),
            unmarked("a\nb"),
            unmarked(&"a".repeat(256)),
        ],
    );
    assert_eq!(site.world.store.volumes().len(), 1);
    assert_eq!(site.rows(1).id, other.rows(1).id);
}

#[test]
fn in_long_runs_a_node_adds_a_limited_number_of_volumes() {
    let mut site = Site::new(1);
    let copies =
        Vec::from_iter((0..MAX_VOLUMES + 500).map(|number| unmarked(&format!("v{number}"))));
    for _ in 0..12 {
        site.report(1, 0, copies.clone());
    }
    assert_eq!(site.world.store.volumes().len(), MAX_VOLUMES);
}

#[test]
fn the_heir_of_a_removed_node_gets_a_new_record_so_that_its_reports_count() {
    let (mut site, _) = Site::with(single("db"));
    site.world.lose(1);
    site.copy_to(2, 0);
    site.run();
    let before = site.told[&node(2)].clone();
    site.remove_node(1);
    site.run();
    assert_ne!(site.told[&node(2)], before);
}

#[test]
fn a_retired_copy_is_kept_and_offered_only_while_the_current_one_is_lost() {
    let (mut site, db) = Site::with(single("db"));
    site.copy_to(2, 0);
    site.run();
    site.choose(2).unwrap();
    site.disk(1)[0].state = CopyState::Retired;
    assert_eq!(site.place(db), "n2");
    assert_eq!(site.duties(1), []);
    assert!(site.choose(1).is_err());

    site.world.lose(2);
    site.waits(db, "the older data on n1");
    assert_eq!(site.duties(1), [Duty::Keep]);
    site.choose(1).unwrap();
    site.disk(1)[0].state = CopyState::Open;
    assert_eq!(site.place(db), "n1");
    assert!(site.rows(1).is_confirmed());
    assert_eq!(site.duties(2), [Duty::Close]);
}

/// Returns a restored cluster of level 3 that has just risen. Its database ran on n1, and only n2 has a volume.
fn restored_from_level_3(survivor: u128) -> (Site, ServiceId) {
    let mut site = Site::with_level(1, 3);
    let db = site.start(with_affinity(single("db"), VolumeAffinity::Required));
    site.world.make_manager(1);
    site.world.add_node(2);
    site.disk(2).push(unmarked("rows"));
    site.recover_on(survivor);
    site.world.apply(&raise(&site.world.store, LEVEL));
    (site, db)
}

#[test]
fn a_restored_home_whose_data_has_moved_away_does_not_start_empty() {
    let (mut site, db) = restored_from_level_3(1);
    site.run();
    site.crash(db);
    site.waits(db, "the volume is missing");
    site.choose(2).unwrap();
    assert_eq!(site.place(db), "n2");
}

#[test]
fn a_restored_manager_finds_its_unmarked_volume_only_on_the_same_machine() {
    let (mut site, db) = restored_from_level_3(2);
    site.waits(db, "the node is down");

    let (mut site, db) = restored_from_level_3(2);
    site.world.change_node(2, |node| {
        node.description.as_mut().unwrap().hostname = "n1".into()
    });
    assert_eq!(site.place(db), "n2");
}
