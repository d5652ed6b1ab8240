//! Waits that only a user ends, and data that was left behind.

use shoal_proto::spec::Availability;

use super::*;

#[test]
fn follow_waits_until_a_user_forgets_the_volume() {
    for is_removed in [false, true] {
        let (mut site, db) = Site::with(single("db"));
        assert!(
            site.forget(1)
                .unwrap_err()
                .message
                .contains("in use by db.1")
        );
        site.world.lose(1);
        site.world.pass(9 * 86_400);
        if is_removed {
            site.remove_node(1);
        }
        site.waits(db, "`shoal volume forget rows n1`");
        assert_eq!(site.state(1), State::Unavailable);

        site.forget(1).unwrap();
        assert_eq!(site.place(db), "n2");
        assert!(!site.is_spared(1));
        assert_eq!(
            site.world.store.volumes().len(),
            if is_removed { 1 } else { 2 }
        );
    }
}

#[test]
fn a_task_that_comes_to_a_forgotten_volume_waits_for_another_decision() {
    let (mut site, db) = Site::with(single("db"));
    site.world.scale(db, 0);
    site.run();
    site.forget(1).unwrap();
    site.world.availability(2, Availability::Pause);
    site.world.scale(db, 1);
    site.world.settle();
    site.world.availability(2, Availability::Active);
    site.world.lose(1);
    site.waits(db, "`shoal volume forget rows n1`");
    assert_eq!(site.state(1), State::Unavailable);

    site.forget(1).unwrap();
    assert_eq!(site.place(db), "n2");
}

#[test]
fn a_user_decides_between_namesakes() {
    let mut site = Site::new(3);
    site.disk(1).push(unmarked("rows"));
    site.disk(2).push(unmarked("rows"));
    site.run();
    let db = site.start(single("db"));
    site.waits(db, "(n1, n2); choose one with `shoal volume use rows NODE`");
    assert_eq!(site.state(2), State::Ambiguous);
    assert!(site.is_spared(1) && site.is_spared(2));

    assert!(site.choose(3).is_err());
    for number in [1, 2] {
        site.choose(number).unwrap();
        assert_eq!(site.place(db), format!("n{number}"));
    }
    assert_eq!(
        [1, 2].map(|number| site.state(number)),
        [State::Unused, State::InUse]
    );
}

#[test]
fn left_data_is_spared_and_a_problem_until_a_user_settles_it() {
    type Settle = fn(&mut Site);
    let ways: [(Settle, &str); 4] = [
        (|site| site.choose(1).unwrap(), "n1"),
        (|site| site.choose(2).unwrap(), "n2"),
        (|site| site.forget(1).unwrap(), "n2"),
        (|site| site.disk(1)[0].state = CopyState::Removed, "n2"),
    ];
    for (settle, expected) in ways {
        let (mut site, db) = Site::with(with_affinity(single("db"), VolumeAffinity::Preferred));
        let job = site.start(backup(1));
        let left = |site: &Site| volumes::left_by(&site.world.store, &site.world.service(db)).len();
        let run_job = |site: &mut Site| {
            site.world
                .request(ControlRequest::RunJob {
                    id: job,
                    replace: false,
                })
                .unwrap();
            site.place(job)
        };
        site.world.lose(1);
        assert_eq!(site.place(db), "n2");
        site.world.back(1);
        site.crash(db);
        assert_eq!(run_job(&mut site), "n2");
        assert_eq!((left(&site), site.state(1)), (1, State::LeftBehind));
        assert!(site.is_spared(1));

        settle(&mut site);
        assert_eq!(site.place(db), expected);
        assert_eq!(run_job(&mut site), expected);
        assert_eq!(left(&site), 0);
    }
}

#[test]
fn a_job_does_not_leave_the_volume_for_which_its_database_waits() {
    let (mut site, _) = Site::with(single("db"));
    site.world.lose(1);
    let job = site.start(with_affinity(backup(1), VolumeAffinity::Preferred));
    site.waits(job, "the node is down");
}

#[test]
fn a_volume_is_spared_while_its_service_exists_and_mounts_it() {
    for source in ["rows", "rows-{{.Node.Hostname}}"] {
        let spec = mounting(replicated("db", 1), &[source]);
        let (mut site, db) = Site::with(spec.clone());
        site.world.update(db, |now| *now = replicated("db", 1));
        assert_eq!(site.place(db), "n2");
        assert!(!site.is_spared(1));
        site.world.update(db, |now| *now = spec);
        assert_eq!(site.place(db), "n1");

        site.world.scale(db, 0);
        site.run();
        assert!(site.is_spared(1));
        site.remove(db);
        assert!(!site.is_spared(1));
    }
}
