//! Placement follows the volume.

use shoal_proto::control::{ControlResponse, StackRequest};
use shoal_proto::object::stack::{Dependency, StackService};

use super::*;
use crate::store::migrate::raise;
use crate::testing::{global, per_node};

fn warnings(site: &mut Site, spec: ServiceSpec) -> (ServiceId, String) {
    match site
        .world
        .request(ControlRequest::CreateService(Box::new(spec)))
    {
        Ok(ControlResponse::Service(service, warnings)) => (service.id, warnings.concat()),
        other => panic!("{other:?}"),
    }
}

fn deploy(site: &mut Site, services: Vec<StackService>) {
    let request = StackRequest {
        name: "shop".into(),
        services,
        prune: true,
        ..StackRequest::default()
    };
    site.world
        .request(ControlRequest::DeployStack(Box::new(request)))
        .unwrap();
    for _ in 0..3 {
        site.world.pass(60);
        site.run();
    }
}

fn member(spec: ServiceSpec) -> StackService {
    StackService {
        spec,
        ..StackService::default()
    }
}

#[test]
fn a_removed_or_renamed_service_finds_its_volume_among_namesakes() {
    let (mut site, mut db) = Site::with(single("db"));
    site.disk(2).push(unmarked("rows"));
    for name in ["db", "postgres"] {
        site.remove(db);
        site.world.fail_over();
        db = site.start(single(name));
        assert_eq!(site.place(db), "n1");
    }
}

#[test]
fn replicas_of_a_renamed_service_find_their_volumes() {
    for source in ["rows", "rows-{{.Task.Slot}}"] {
        let mut site = Site::new(2);
        let old = site.start(per_node(mounting(replicated("old", 2), &[source])));
        site.remove(old);
        site.world.add_node(3);
        let new = site.start(per_node(mounting(replicated("new", 2), &[source])));
        assert_eq!(site.place(new), "n2 n1", "{source}");
    }
}

#[test]
fn single_replicas_and_jobs_come_to_the_volume_of_a_user() {
    let mut site = Site::new(2);
    site.disk(1).push(unmarked("rows"));
    site.run();
    for spec in [backup(1), single("db")] {
        let id = site.start(spec);
        assert_eq!(site.place(id), "n1");
    }
    assert_eq!(volumes::services(&site.world.store, &site.rows(1)).len(), 2);
}

#[test]
fn all_tasks_of_a_job_share_one_new_volume() {
    let mut site = Site::new(2);
    let job = site.start(backup(70));
    assert_eq!(site.place(job), ["n2"; 70].join(" "));
    assert!(site.rows(2).users.len() < 70);
}

#[test]
fn the_tasks_of_a_job_leave_a_removed_node_for_the_same_node() {
    let mut site = Site::new(2);
    let job = site.start(with_affinity(backup(2), VolumeAffinity::Preferred));
    assert_eq!(site.place(job), "n2 n2");
    site.world.add_node(3);
    site.world.add_node(4);
    site.remove_node(2);
    let again = ControlRequest::RunJob {
        id: job,
        replace: true,
    };
    site.world.request(again).unwrap();
    let places = site.place(job);
    assert!(["n3 n3", "n4 n4"].contains(&places.as_str()), "{places}");
}

#[test]
fn services_meet_where_a_later_member_of_their_stack_needs_both_volumes() {
    let mut site = Site::new(3);
    let mut both = member(pinned(mounting(single("both"), &["files"]), 1));
    both.depends_on.insert("db".into(), Dependency::default());
    deploy(
        &mut site,
        vec![
            member(single("db")),
            member(mounting(replicated("web", 1), &["files"])),
            both,
        ],
    );
    for name in ["db", "web", "both"] {
        let id = site.world.store.service_by_name(name).unwrap().id;
        assert_eq!(site.place(id), "n1", "{name}");
    }
}

#[test]
fn a_task_waits_if_its_volumes_lie_on_two_nodes() {
    let (mut site, _) = Site::with(single("db"));
    site.start(mounting(replicated("web", 1), &["files"]));
    let job = site.start(mounting(backup(1), &["files"]));
    site.waits(job, "`shoal volume move files n1`");
}

#[test]
fn constraints_part_sharers_with_a_warning() {
    let mut site = Site::new(3);
    assert!(
        !warnings(&mut site, pinned(single("a"), 1))
            .1
            .contains("separate")
    );
    let (b, said) = warnings(&mut site, pinned(single("b"), 2));
    assert!(said.contains("the volume rows of a"), "{said}");
    assert_eq!(site.place(b), "n2");
    let (c, said) = warnings(&mut site, pinned(single("c"), 3));
    assert!(said.contains("the volume rows on n1"), "{said}");
    assert_eq!(site.place(c), "n3");
}

#[test]
fn several_replicas_global_services_and_the_affinity_none_spread() {
    for (spec, expected) in [
        (per_node(mounting(replicated("web", 2), &["rows"])), "n2 n1"),
        (mounting(global("agent"), &["rows"]), "n1 n2"),
        (with_affinity(single("cache"), VolumeAffinity::None), "n2"),
    ] {
        let (mut site, _) = Site::with(single("db"));
        let id = site.start(spec);
        assert_eq!(site.place(id), expected);
        assert!(site.is_spared(2));
        let job = site.start(backup(1));
        assert_eq!(site.place(job), "n1");
    }
}

#[test]
fn any_volume_of_a_spreading_service_serves_a_sharer() {
    let mut site = Site::new(2);
    site.start(per_node(mounting(replicated("web", 2), &["rows"])));
    site.world.add_node(3);
    let worker = site.start(single("worker"));
    assert_eq!(site.place(worker), "n1");
}

#[test]
fn shared_storage_ties_no_task() {
    let (mut site, db) = Site::with(single("db"));
    site.disk(1)[0].storage = Storage::Shared;
    site.run();
    site.crash(db);
    assert_eq!(site.place(db), "n2");
    assert!(!site.rows(1).is_left());
}

#[test]
fn volumes_of_plugins_tie_without_records() {
    let mut site = Site::new(1);
    let install_plugin = |site: &mut Site, number| {
        site.world.change_node(number, |node| {
            node.description.as_mut().unwrap().plugins = vec![("Volume".into(), "lvm".into())];
        });
    };
    install_plugin(&mut site, 1);
    let db = site.start(with_task(single("db"), |task| {
        task.container.mounts[0].volume_driver = "lvm".into()
    }));
    site.world.add_node(2);
    install_plugin(&mut site, 2);
    site.crash(db);
    assert_eq!(site.place(db), "n1");
    assert_eq!(site.duties(1), []);
    assert!(!site.rows(1).is_confirmed());
}

#[test]
fn only_a_task_that_may_have_written_ties_its_slot() {
    for (end, expected) in [(TaskState::Rejected, "n1"), (TaskState::Failed, "n2")] {
        let mut site = Site::new(2);
        let db = site.world.create(single("db"));
        site.world.settle();
        site.world.report(site.world.runnable(db)[0].id, end);
        assert_eq!(site.place(db), expected);
        assert!(!site.rows(2).is_left());
    }
}

#[test]
fn a_node_that_is_lost_before_its_first_report_is_awaited() {
    let mut site = Site::new(2);
    let db = site.world.create(single("db"));
    site.world.settle();
    site.world.lose(2);
    site.waits(db, "on n2: the node is down");
}

#[test]
fn the_upgrade_keeps_tasks_specs_and_homes() {
    let mut site = Site::with_level(1, 3);
    let first = site.start(single("first"));
    let pruned = mounting(replicated("pruned", 1), &["old-{{.Task.Slot}}"]);
    deploy(&mut site, vec![member(pruned.clone())]);
    deploy(&mut site, vec![member(replicated("other", 1))]);
    site.world.add_node(2);
    let second = site.start(single("second"));
    site.world.scale(first, 0);
    site.run();
    let before = site.world.store.clone();
    assert_eq!(before.volumes().len(), 0);

    site.world.apply(&raise(&before, LEVEL));
    site.run();
    let store = &site.world.store;
    assert!(store.tasks().eq(before.tasks()) && store.services().eq(before.services()));

    site.world.scale(first, 1);
    site.crash(second);
    let pruned = site.start(pruned);
    assert_eq!(
        [first, second, pruned].map(|id| site.place(id)),
        ["n1", "n2", "n1"]
    );

    site.world.lose(1);
    site.waits(first, "the node is down");
}

#[test]
fn the_slots_of_a_job_that_has_spread_before_the_upgrade_keep_their_volumes() {
    let mut site = Site::with_level(3, 3);
    let mode = backup(2).mode;
    let job = site.start(ServiceSpec {
        mode,
        ..single("import")
    });
    let nodes = |site: &Site| {
        let tasks = site.world.runnable(job);
        BTreeMap::from_iter(tasks.iter().map(|task| (task.slot, task.node_id)))
    };
    let before = nodes(&site);
    assert_ne!(before[&1], before[&2]);

    site.world.apply(&raise(&site.world.store.clone(), LEVEL));
    for _ in 0..2 {
        let again = ControlRequest::RunJob {
            id: job,
            replace: true,
        };
        site.world.request(again).unwrap();
        site.run();
        assert_eq!(nodes(&site), before);
    }
}

#[test]
fn scaling_up_and_down_keeps_the_data_of_the_single_replica() {
    let (mut site, db) = Site::with(per_node(single("db")));
    site.world.scale(db, 3);
    site.run();
    site.world.lose(1);
    site.world.scale(db, 1);
    site.run();
    site.world.back(1);
    assert_eq!(site.place(db), "n1");
}

#[test]
fn the_volumes_that_a_spreading_reader_has_made_are_not_ambiguous() {
    let mut site = Site::new(2);
    site.start(mounting(global("proxy"), &["rows:ro"]));
    site.disk(1).push(unmarked("rows"));
    site.disk(2).push(unmarked("rows"));
    site.run();
    let writer = site.start(single("writer"));
    assert_eq!(site.place(writer), "n1");
}

#[test]
fn a_task_tells_which_of_its_volumes_are_shared() {
    let mut site = Site::new(1);
    let db = site.world.create(mounting(single("db"), &["media:ro"]));
    site.world.run();
    let task = site.world.running(db).remove(0);
    let mut status = task.status.clone();
    status.shared_mounts.insert(1);
    let report = shoal_proto::control::Report::Task {
        node: node(1),
        id: task.id,
        status,
    };
    site.world
        .request(ControlRequest::Report(vec![report]))
        .unwrap();
    assert_eq!(site.world.store.ties(&task).volumes, [&site.rows(1)]);
}
