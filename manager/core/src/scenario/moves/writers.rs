use std::sync::Arc;

use shoal_proto::control::ControlRequest;
use shoal_proto::level::{LEVEL, OLDEST_LEVEL};
use shoal_proto::object::stack::NAMESPACE_LABEL;
use shoal_proto::spec::{ServiceMode, ServiceSpec, VolumeAffinity, VolumeShare};

use super::{Site, constrain, mounting, node};
use crate::store::migrate::raise;
use crate::testing::{Disks, World, with_task};

fn writing(name: &str, replicas: u64, source: &str) -> ServiceSpec {
    ServiceSpec {
        mode: ServiceMode::Replicated { replicas },
        volume_affinity: None,
        volume_share: None,
        ..mounting(name, &[source])
    }
}

fn reading(replicas: u64) -> ServiceSpec {
    with_task(writing("web", replicas, "rows"), |task| {
        task.container.mounts[0].read_only = true;
    })
}

impl Site {
    fn create(&mut self, spec: ServiceSpec) -> Result<(), String> {
        self.ask(ControlRequest::CreateService(Box::new(spec)))
    }

    fn change(&mut self, change: impl FnOnce(&mut ServiceSpec)) -> Result<(), String> {
        let service = self.world.service(self.db);
        let mut spec = Box::new(service.spec.clone());
        change(&mut spec);
        self.ask(ControlRequest::UpdateService {
            id: self.db,
            version: service.meta.version,
            spec,
            edit: None,
        })
    }
}

#[test]
fn a_second_writing_replica_needs_a_statement() {
    let mut site = Site::with(|db| db.volume_share = None);
    let two = ServiceMode::Replicated { replicas: 2 };
    let refusal = site.change(|db| db.mode = two).unwrap_err();
    for choice in ["together", "per-node"] {
        assert!(refusal.contains(&format!("--volume-share {choice}")));
        assert!(refusal.contains(&format!("shoal.volume-share: {choice}")));
    }
    assert!(site.create(writing("web", 2, "files")).is_err());

    let statements: [fn(&mut ServiceSpec); 6] = [
        |spec| spec.volume_share = Some(VolumeShare::PerNode),
        |spec| spec.volume_affinity = Some(VolumeAffinity::None),
        |spec| spec.mode = ServiceMode::Global,
        |spec| Arc::make_mut(&mut spec.task).placement.max_replicas = 1,
        |spec| spec.task = writing("", 2, "files{{.Task.Slot}}").task,
        |spec| {
            let mount = &mut Arc::make_mut(&mut spec.task).container.mounts[0];
            mount.volume_options = [("type".into(), "nfs".into())].into();
        },
    ];
    for (index, state) in statements.into_iter().enumerate() {
        let mut spec = writing(&format!("web{index}"), 2, "files");
        state(&mut spec);
        site.create(spec).unwrap();
    }
}

#[test]
fn replicas_that_write_together_run_and_move_with_one_volume() {
    let mut site = Site::new();
    assert_eq!(site.overlap(), 1);
    site.change(|db| {
        db.volume_share = Some(VolumeShare::Together);
        db.mode = ServiceMode::Replicated { replicas: 3 };
    })
    .unwrap();
    assert_eq!(site.after(600), "n1 n1 n1");
    assert!(site.overlap() > 3);
    site.drain(None, false);
    assert_eq!(site.after(60), "n2 n2 n2");
    assert_eq!(site.world.store.volumes().len(), 1);
}

#[test]
fn replicas_that_come_together_from_several_nodes_need_a_choice() {
    let mut site = Site::new();
    site.change(|db| {
        db.volume_share = Some(VolumeShare::PerNode);
        db.mode = ServiceMode::Replicated { replicas: 2 };
    })
    .unwrap();
    assert_eq!(site.after(0), "n1 n2");
    site.change(|db| db.volume_share = Some(VolumeShare::Together))
        .unwrap();
    assert!(site.troubles().contains("are to share the volume rows"));
    site.ask(ControlRequest::UseVolume {
        name: "rows".into(),
        node: node(2),
    })
    .unwrap();
    assert_eq!(site.after(10), "n2 n2");
    assert_eq!(site.troubles(), "");
}

#[test]
fn readers_run_and_move_with_the_volume_that_a_service_writes() {
    let mut site = Site::new();
    let web = site.add(reading(3));
    assert_eq!(site.after(600), "n1");
    assert_eq!(site.places(web), "n1 n1 n1");
    site.move_to(2).unwrap();
    assert_eq!(site.after(60), "n2");
    assert_eq!(site.places(web), "n2 n2 n2");
}

#[test]
fn a_reader_or_a_job_that_constraints_keep_away_gets_no_empty_twin() {
    let job = ServiceSpec {
        mode: ServiceMode::ReplicatedJob {
            completions: 1,
            max_concurrent: 1,
        },
        ..writing("dump", 1, "rows")
    };
    for mut spec in [reading(1), reading(2), job] {
        let mut site = Site::new();
        constrain(&mut spec, "node.hostname==n2");
        let id = site.add(spec);
        site.assert_undisturbed(600);
        let error = &site.world.runnable(id)[0].status.error;
        assert!(error.contains("the volume rows on n1"), "{error}");
        assert_eq!(site.world.store.volumes().len(), 1);
    }
}

#[test]
fn a_stack_writes_the_volume_of_another_only_as_an_external_one() {
    let member = |stack: &str, name: &str, is_external: bool| {
        let mut spec = writing(&format!("{stack}_{name}"), 1, "club-data");
        spec.labels.insert(NAMESPACE_LABEL.into(), stack.into());
        let labels = spec.labels.clone();
        with_task(spec, |task| {
            if !is_external {
                task.container.mounts[0].volume_labels = labels;
            }
        })
    };
    let mut site = Site::new();
    site.create(member("club", "db", false)).unwrap();
    site.create(member("club", "cron", false)).unwrap();
    let refusal = site.create(member("staging", "db", false)).unwrap_err();
    assert!(refusal.contains("the stack club writes the volume club-data"));
    site.create(member("tools", "db", true)).unwrap();
    site.create(writing("loner", 1, "club-data")).unwrap();
}

#[test]
fn an_upgrade_changes_no_spec_refuses_nothing_and_keeps_the_failover_on_shared_storage() {
    let mut world = World::with_level(2, OLDEST_LEVEL);
    world.disks = Some(Disks::default());
    let db = world.create(writing("db", 2, "rows"));
    let shared = world.create(with_task(writing("files", 1, "files"), |task| {
        task.container.mounts[0].volume_options = [("type".into(), "nfs".into())].into();
    }));
    world.run();
    let before = (world.service(db).spec.clone(), world.show(db));
    world.apply(&raise(&world.store, LEVEL));
    world.run();
    assert_eq!((world.service(db).spec.clone(), world.show(db)), before);

    let mut site = Site { world, db };
    let store = &site.world.store;
    assert_eq!(store.split_volume(&site.world.service(db)), Some("rows"));
    assert!(store.keeps_failover(&site.world.service(shared)));
    for replicas in [1, 3, 2] {
        site.change(|db| db.mode = ServiceMode::Replicated { replicas })
            .unwrap();
        site.world.run();
    }

    let spec = site.world.service(db).spec.clone();
    site.world.remove(db);
    site.world.run();
    site.db = site.add(spec);

    let lost = site.world.running(shared)[0].node_id.unwrap().bits();
    site.world.cut_off([lost]);
    let survivor = format!("n{}", 3 - lost);
    assert_eq!(site.after(3_600), survivor, "a replica waits for its data");
    assert_eq!(site.places(shared), survivor);

    site.world.update(shared, |spec| {
        spec.volume_affinity = Some(VolumeAffinity::Follow);
    });
    assert!(!site.world.store.keeps_failover(&site.world.service(shared)));
}
