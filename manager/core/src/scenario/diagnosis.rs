//! The diagnosis of services in the states that the planners leave.

use shoal_proto::control::{ControlRequest, Report};
use shoal_proto::id::ServiceId;
use shoal_proto::object::TaskState;
use shoal_proto::object::cause::{Cause, UNHEALTHY};
use shoal_proto::spec::{
    Availability, FailureAction, RestartPolicy, ServiceMode, ServiceSpec, UpdateConfig, UpdateOrder,
};

use crate::report::diagnosis::Diagnosis;
use crate::testing::{Fate, World, global, image, replicated, status, with_task};

fn diagnose(world: &World, id: ServiceId) -> Diagnosis {
    world.diagnosis(id)
}

/// Returns the severity, the kind and the number of tasks of each finding.
fn kinds(world: &World, id: ServiceId) -> Vec<String> {
    let findings = diagnose(world, id).findings.into_iter();
    findings
        .map(|one| {
            format!(
                "{} {} {}",
                one.severity.into_str(),
                one.kind.into_str(),
                one.tasks.len()
            )
        })
        .collect()
}

/// Returns each excluded node of the first finding.
fn excluded(world: &World, id: ServiceId) -> Vec<String> {
    let mut lines = Vec::new();
    for exclusion in &diagnose(world, id).findings[0].exclusions {
        for (node, detail) in &exclusion.nodes {
            lines.push(format!("n{} {}({detail})", node.bits(), exclusion.filter));
        }
    }
    lines
}

fn started(nodes: u128, spec: ServiceSpec, fate: Fate) -> (World, ServiceId) {
    let mut world = World::new(nodes);
    world.fates.insert("web:1".into(), fate);
    let id = world.create(spec);
    world.run();
    (world, id)
}

fn wait(world: &mut World, seconds: u64) {
    for _ in 0..seconds {
        world.pass(1);
        world.run();
    }
}

fn job() -> ServiceSpec {
    ServiceSpec {
        mode: ServiceMode::ReplicatedJob {
            completions: 2,
            max_concurrent: 2,
        },
        ..replicated("web", 0)
    }
}

#[test]
fn a_service_that_is_as_wanted_has_only_a_summary() {
    let pinned = with_task(global("web"), |task| {
        task.placement.constraints = vec!["node.hostname==n1".into()]
    });
    for (spec, fate, summary) in [
        (replicated("web", 3), Fate::Runs, "3 of 3 tasks running"),
        (replicated("web", 0), Fate::Runs, "0 of 0 tasks running"),
        (pinned, Fate::Runs, "1 of 1 tasks running"),
        (job(), Fate::Runs, "0 of 2 tasks completed so far"),
        (job(), Fate::Completes, "2 of 2 tasks completed"),
    ] {
        let (world, id) = started(2, spec, fate);
        let diagnosis = diagnose(&world, id);
        assert_eq!(diagnosis.summary, summary);
        assert!(diagnosis.findings.is_empty(), "{diagnosis:?}");
    }
}

#[test]
fn a_service_is_not_as_wanted_before_its_tasks_run() {
    let mut world = World::new(1);
    let id = world.create(replicated("web", 1));
    assert!(!diagnose(&world, id).is_as_wanted());

    world.settle();
    assert_eq!(kinds(&world, id), ["waiting starting 1"]);

    let task = world.runnable(id)[0].id;
    world.report(task, TaskState::Starting);
    assert_eq!(kinds(&world, id), ["waiting not-healthy-yet 1"]);

    world.report_error(task, TaskState::Running, UNHEALTHY);
    assert_eq!(kinds(&world, id), ["problem unhealthy 1"]);
}

#[test]
fn each_node_is_named_with_the_filter_that_excludes_it() {
    let mut world = World::new(5);
    world.lose(1);
    world.availability(2, Availability::Drain);
    world.disk_pressure(3, true);
    let id = world.create(with_task(replicated("web", 3), |task| {
        task.placement.constraints = vec!["node.hostname!=n4".into()];
        task.resources.reservations.memory_bytes = 5 << 30;
    }));
    world.run();

    assert_eq!(kinds(&world, id), ["problem no-node 2"]);
    assert_eq!(
        excluded(&world, id),
        [
            "n1 availability(down)",
            "n2 availability(drained)",
            "n5 memory(3 GiB free)",
            "n4 constraint()",
            "n3 disk()"
        ]
    );
}

#[test]
fn a_thousand_nodes_share_one_finding() {
    let spec = with_task(global("web"), |task| {
        task.resources.reservations.memory_bytes = 9 << 30
    });
    let (world, id) = started(1000, spec, Fate::Runs);

    assert_eq!(kinds(&world, id), ["problem no-node 1000"]);
    assert_eq!(
        diagnose(&world, id).findings[0].exclusions[0].message,
        "1000 nodes have insufficient memory (needs 9 GiB, at most 8 GiB free)"
    );
}

#[test]
fn global_services_and_jobs_name_the_nodes_that_they_skip() {
    for mode in [ServiceMode::Global, ServiceMode::GlobalJob] {
        let spec = with_task(global("web"), |task| {
            task.placement.constraints = vec!["node.labels.a==b".into()]
        });
        let (world, id) = started(1, ServiceSpec { mode, ..spec }, Fate::Runs);
        assert_eq!(kinds(&world, id), ["problem no-node 0"]);
        assert_eq!(excluded(&world, id), ["n1 constraint()"]);
    }

    let (mut world, id) = started(2, global("web"), Fate::Runs);
    world.lose(2);
    world.run();
    assert_eq!(kinds(&world, id), ["note no-node 0"]);
    assert_eq!(excluded(&world, id), ["n2 availability(down)"]);
}

#[test]
fn every_kind_of_failure_is_named_at_each_moment_of_its_loop() {
    for (fate, first) in [
        (Fate::Fails, "problem crashed 2"),
        (Fate::Completes, "problem exited 2"),
        (Fate::Rejected, "problem rejected 2"),
        (Fate::NoImage, "problem missing-image 2"),
    ] {
        let mut world = World::new(1);
        world.fates.insert("web:1".into(), fate);
        let id = world.create(replicated("web", 2));
        world.turn();
        for _ in 0..40 {
            world.pass(1);
            world.turn();
            assert_eq!(kinds(&world, id)[0], first, "{}", world.show(id));
        }
    }
}

#[test]
fn a_task_that_dies_of_its_nodes_shortage_does_not_blame_its_limit() {
    let spec = with_task(replicated("web", 1), |task| {
        task.resources.limits.memory_bytes = 64 << 20
    });
    let (mut world, id) = started(1, spec, Fate::Runs);
    world.report_change(&world.running(id)[0], |status| {
        status.state = TaskState::Failed;
        status.cause = Some(Cause::OutOfMemory);
        status.is_shortage = true;
    });
    world.run();

    let findings = diagnose(&world, id).findings;
    assert!(
        findings[0].message.ends_with("its node had no memory left"),
        "{findings:#?}"
    );
}

#[test]
fn a_kill_for_memory_is_restarted_like_a_crash_and_fades_to_a_note() {
    let spec = with_task(replicated("web", 1), |task| {
        task.resources.limits.memory_bytes = 64 << 20
    });
    let (mut world, id) = started(1, spec, Fate::Runs);
    let task = world.running(id).remove(0);
    let mut status = status(TaskState::Failed, world.now);
    status.cause = Some(Cause::OutOfMemory);
    let report = Report::Task {
        node: task.node_id.unwrap(),
        id: task.id,
        status,
    };
    world.request(ControlRequest::Report(vec![report])).unwrap();
    world.run();

    assert_eq!(world.runnable(id)[0].restart.crash_streak, 1);
    let findings = diagnose(&world, id).findings;
    assert!(findings[0].message.ends_with("memory (limit 64 MiB)"));
    assert_eq!(findings[1].advice, "the next start is in 5 s");

    wait(&mut world, 20);
    assert_eq!(kinds(&world, id), ["note out-of-memory 1"]);
    world.pass(600);
    assert!(kinds(&world, id).is_empty());
}

#[test]
fn exhausted_attempts_are_named_with_the_last_failure() {
    let expected = [
        "problem job-failed 0",
        "problem crashed 2",
        "problem no-restart 2",
    ];
    for (spec, expected) in [
        (job(), &expected[..]),
        (replicated("web", 2), &expected[1..]),
    ] {
        let policy = RestartPolicy {
            max_attempts: 1,
            ..RestartPolicy::default()
        };
        let (mut world, id) = started(
            1,
            with_task(spec, |task| task.restart = Some(policy)),
            Fate::Fails,
        );
        wait(&mut world, 30);
        assert_eq!(kinds(&world, id), expected);
    }
}

#[test]
fn a_failed_update_names_its_task_although_the_old_ones_run() {
    for (failure_action, first) in [
        (FailureAction::Pause, "problem update-paused 0"),
        (FailureAction::Rollback, "problem rolled-back 0"),
    ] {
        let mut spec = replicated("web", 2);
        spec.update = Some(UpdateConfig {
            failure_action,
            order: UpdateOrder::StartFirst,
            ..UpdateConfig::default()
        });
        let (mut world, id) = started(1, spec, Fate::Runs);
        world
            .fates
            .insert("web:2".into(), Fate::EndsUnseen(TaskState::Failed));
        world.update(id, |spec| image(spec, "web:2"));
        wait(&mut world, 30);
        assert_eq!(kinds(&world, id)[..2], [first, "problem crashed 1"]);

        world.update(id, |spec| image(spec, "web:3"));
        wait(&mut world, 90);
        assert_eq!(kinds(&world, id), [""; 0]);
    }
}

#[test]
fn canaries_wait_for_their_promotion() {
    let spec = ServiceSpec {
        canaries: Some(1),
        ..replicated("web", 3)
    };
    let (mut world, id) = started(1, spec, Fate::Runs);
    world.update(id, |spec| image(spec, "web:2"));
    wait(&mut world, 1);
    assert_eq!(kinds(&world, id), ["waiting updating 0"]);

    wait(&mut world, 60);
    assert_eq!(kinds(&world, id), ["waiting canary 0"]);
}

#[test]
fn a_lost_node_is_named_until_its_task_runs_elsewhere() {
    let (mut world, id) = started(1, replicated("web", 1), Fate::Runs);
    world.silence([1], false);
    assert_eq!(kinds(&world, id), ["problem node-down 1"]);

    world.lose(1);
    wait(&mut world, 1);
    assert_eq!(
        kinds(&world, id),
        ["problem node-down 1", "problem no-node 1"]
    );

    world.add_node(2);
    wait(&mut world, 1);
    assert!(kinds(&world, id).is_empty());
}

#[test]
fn the_crashes_of_a_service_without_replicas_are_a_note() {
    let (mut world, id) = started(1, replicated("web", 3), Fate::Fails);
    wait(&mut world, 20);

    world.scale(id, 0);
    world.run();
    assert_eq!(kinds(&world, id), ["note crashed 3"]);
}

#[test]
fn the_advised_rollback_leads_past_failed_versions() {
    let (mut world, web) = started(1, replicated("web", 2), Fate::Runs);
    for name in ["web:2", "web:3"] {
        world.pass(100);
        world.fates.insert(name.into(), Fate::Rejected);
        world.update(web, |spec| image(spec, name));
        world.run();
        let findings = format!("{:?}", diagnose(&world, web).findings);
        assert!(findings.contains("rollback web"), "{findings}");
    }
}
