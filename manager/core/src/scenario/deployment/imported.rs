//! Services that arrive with the tasks that had ended in Docker.

use shoal_proto::control::{ControlResponse, EndedTask};
use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::object::stack::NAMESPACE_LABEL;
use shoal_proto::spec::{RegistryAuth, RestartCondition, RestartPolicy, ServiceMode, TaskSpec};

use super::*;
use crate::testing::{global, port, with_task};

fn limited(spec: ServiceSpec, condition: RestartCondition, max_attempts: u64) -> ServiceSpec {
    let policy = RestartPolicy {
        condition,
        max_attempts,
        window: std::time::Duration::from_secs(60),
        ..RestartPolicy::default()
    };
    with_task(spec, |task| task.restart = Some(policy))
}

fn once(spec: ServiceSpec) -> ServiceSpec {
    limited(spec, RestartCondition::None, 0)
}

/// The node 0 stands for none.
fn ended(slot: u64, node: u128, error: &str) -> EndedTask {
    EndedTask {
        slot,
        node: (node > 0).then(|| NodeId::from_bits(node)),
        error: error.into(),
    }
}

fn import(world: &mut World, spec: ServiceSpec, ended: &[EndedTask]) -> Result<ServiceId, Failure> {
    let request = ControlRequest::ImportService {
        spec: Box::new(spec),
        ended: ended.to_vec(),
        final_replicas: None,
    };
    match world.request(request)? {
        ControlResponse::Service(service, _) => Ok(service.id),
        other => panic!("no service: {other:?}"),
    }
}

fn change(world: &mut World, id: ServiceId, change: impl FnOnce(&mut TaskSpec)) {
    world.update(id, |spec| change(Arc::make_mut(&mut spec.task)));
    world.run();
}

#[test]
fn an_ended_task_starts_only_by_force() {
    use RestartCondition::{Any, None, OnFailure};

    for (condition, attempts, node, error) in [
        (None, 0, 1, ""),
        (None, 0, 0, "exit 1"),
        (OnFailure, 0, 0, ""),
        (OnFailure, 3, 1, "exit 1"),
        (Any, 2, 1, ""),
    ] {
        let mut world = World::new(2);
        world.limit_history(0);
        let spec = limited(replicated("seed", 1), condition, attempts);
        let id = import(&mut world, spec, &[ended(1, node, error)]).unwrap();
        let imported = world.show(id);
        world.run();
        world.pass(3600);
        assert_eq!(world.problems().len(), usize::from(!error.is_empty()));

        world.lose(1);
        world.run();
        world.back(1);
        world.fail_over();
        world.run();
        change(&mut world, id, |task| {
            task.container.registry_auth = RegistryAuth::new("login");
        });
        change(&mut world, id, |task| task.placement.max_replicas = 1);
        world.update(id, |spec| spec.endpoint.ports = vec![port(80, 80)]);
        world.run();
        world.lose(1);
        let removal = ControlRequest::RemoveNode {
            id: NodeId::from_bits(1),
            force: true,
        };
        world.request(removal).unwrap();
        world.run();
        assert_eq!(world.show(id), imported, "{condition:?} {error}");

        change(&mut world, id, |task| task.force_update += 1);
        assert_eq!(world.running(id).len(), 1, "{condition:?} {error}");
    }
}

#[test]
fn a_changed_template_starts_an_ended_task() {
    let changes: [fn(&mut TaskSpec); 2] = [
        |task| task.container.image = "seed:2".into(),
        |task| task.placement.constraints = vec![format!("node.id!={}", NodeId::from_bits(1))],
    ];
    for one in changes {
        let mut world = World::new(2);
        let id = import(&mut world, once(replicated("seed", 1)), &[ended(1, 1, "")]).unwrap();
        world.run();
        change(&mut world, id, one);
        assert_eq!(world.running(id).len(), 1);
    }
}

#[test]
fn new_credentials_repeat_no_task_that_has_completed_here() {
    let mut world = World::new(1);
    world.fates.insert("seed:1".into(), Fate::Completes);
    let mut spec = once(replicated("seed", 1));
    image(&mut spec, "seed:1");
    let id = world.create(spec);
    world.run();
    change(&mut world, id, |task| {
        task.container.registry_auth = RegistryAuth::new("login");
    });
    assert_eq!(world.show(id), "1 n1 shutdown/complete v1");
}

#[test]
fn the_other_slots_of_an_imported_service_start() {
    let mut world = World::new(2);
    let parts = import(&mut world, once(replicated("parts", 3)), &[ended(2, 1, "")]).unwrap();
    let agent = import(&mut world, once(global("agent")), &[ended(0, 1, "")]).unwrap();
    world.run();

    let slots = Vec::from_iter(world.running(parts).iter().map(|task| task.slot));
    assert_eq!(slots, [1, 3]);
    assert_eq!(world.on_nodes(agent), [(2, 1)].into());
    world.pass(3600);
    assert_eq!(world.problems(), [""; 0]);
}

#[test]
fn an_imported_job_waits_for_a_request() {
    let mut world = World::new(1);
    let mut spec = once(global("migrate"));
    spec.mode = ServiceMode::GlobalJob;
    let id = import(&mut world, spec, &[]).unwrap();
    world.update(id, |spec| {
        spec.labels = [("team".into(), "a".into())].into()
    });
    world.run();
    assert_eq!(world.show(id), "");

    let run = ControlRequest::RunJob { id, replace: false };
    world.request(run).unwrap();
    world.run();
    assert_eq!(world.running(id).len(), 1);
}

#[test]
fn a_deployment_of_the_same_file_neither_repeats_nor_awaits_an_ended_task() {
    for error in ["", "exit 1"] {
        let mut shop = Shop::new();
        shop.file.services.clear();
        shop.add("seed");
        shop.add("app");
        shop.depend("app", "seed").condition = Condition::Started;
        let mut spec = once(shop.spec("seed").clone());
        *shop.spec("seed") = spec.clone();

        spec.labels.insert(NAMESPACE_LABEL.into(), STACK.into());
        Arc::make_mut(&mut spec.task).container.labels = spec.labels.clone();
        let id = import(&mut shop.world, spec, &[ended(1, 1, error)]).unwrap();
        let imported = shop.world.show(id);
        shop.deploy();
        assert_eq!(shop.stack().revision.state, StackState::Deployed);
        assert_eq!(shop.world.show(id), imported);

        shop.set_image("seed", "seed:2");
        shop.deploy();
        assert_eq!(shop.world.running(id).len(), 1);
    }
}

#[test]
fn a_deployment_that_awaits_an_imported_service_does_not_repeat_it() {
    let job = ServiceMode::ReplicatedJob {
        completions: 1,
        max_concurrent: 1,
    };
    let one = ServiceMode::Replicated { replicas: 1 };
    for (mode, tasks) in [(one, vec![ended(1, 1, "")]), (job, Vec::new())] {
        let mut shop = Shop::new();
        shop.file.services.clear();
        shop.add("seed");
        shop.add("app");
        shop.depend("app", "seed").condition = Condition::Completed;
        let mut spec = once(shop.spec("seed").clone());
        spec.mode = mode;
        spec.update = None;
        *shop.spec("seed") = spec.clone();

        spec.labels.insert(NAMESPACE_LABEL.into(), STACK.into());
        Arc::make_mut(&mut spec.task).container.labels = spec.labels.clone();
        import(&mut shop.world, spec.clone(), &tasks).unwrap();
        let runs = |shop: &Shop| {
            let seed = shop.world.store.service_by_name(&spec.name).unwrap();
            seed.job.runs.len()
        };
        for _ in 0..2 {
            shop.deploy();
            assert_eq!(shop.stack().revision.state, StackState::Deployed);
            assert_eq!(runs(&shop), 0);
        }

        shop.set_image("seed", "seed:2");
        shop.world.fates.insert("seed:2".into(), Fate::Completes);
        shop.deploy();
        assert_eq!(runs(&shop), 1);
    }
}

#[test]
fn an_import_that_could_not_keep_a_task_ended_is_refused() {
    let seed = || once(replicated("seed", 2));
    let done = |slot| ended(slot, 1, "");
    for (spec, tasks, words) in [
        (seed(), vec![done(0)], "no such slot"),
        (seed(), vec![done(1), done(1)], "no such slot"),
        (seed(), vec![done(1), done(2), done(3)], "no such slot"),
        (once(global("seed")), vec![done(1)], "no such slot"),
        (seed(), vec![ended(1, 9, "")], "not have its node"),
        (replicated("seed", 1), vec![done(1)], "restart policy"),
    ] {
        let refusal = import(&mut World::new(1), spec, &tasks).unwrap_err();
        assert!(refusal.message.contains(words), "{refusal:?}");
    }
}
