//! Placement of tasks on nodes.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::object::TaskState;
use shoal_proto::spec::{
    Availability, Platform, PortConfig, PublishMode, ServiceSpec, UpdateConfig, UpdateOrder,
};

use crate::testing::{Fate, World, global, image, port, replicated, with_task};

fn waits_because(world: &World, id: ServiceId) -> String {
    let tasks = world.runnable(id);
    let task = tasks
        .iter()
        .find(|task| task.status.state == TaskState::Pending)
        .expect("one that waits");
    task.status.error.clone()
}

#[test]
fn fewest_of_the_service_then_fewest_of_all() {
    let mut world = World::new(3);
    let first = world.create(replicated("first", 1));
    world.run();
    let taken = world.on_nodes(first).into_keys().next().expect("a node");
    let second = world.create(replicated("second", 2));
    world.run();
    assert!(
        !world.on_nodes(second).contains_key(&taken),
        "the emptier nodes come first"
    );
    world.scale(second, 3);
    world.run();
    assert_eq!(world.on_nodes(second).len(), 3, "not two on one node");
}

#[test]
fn tasks_wait_while_no_node_can_get_their_image() {
    let mut world = World::new(3);
    world.fates.insert("web:1".into(), Fate::NoImage);
    let web = world.create(replicated("web", 3));
    world.run();
    assert_eq!(
        waits_because(&world, web),
        "no suitable node: 3 nodes lack image web:1"
    );

    world.fates.clear();
    world.run();
    assert!(world.running(web).is_empty());
    world.pass(10);
    world.run();
    assert_eq!(world.on_nodes(web).len(), 3, "{}", world.show(web));
}

#[test]
fn small_services_do_not_all_gather_on_one_node() {
    let mut world = World::new(10);
    let mut used = BTreeMap::new();
    for number in 0..10 {
        let id = world.create(replicated(&format!("s{number}"), 1));

        // Place each service on an empty cluster of its own.
        let mut alone = World::new(10);
        alone.store = world.store.clone();
        alone.settle();
        for node in alone.on_nodes(id).into_keys() {
            *used.entry(node).or_insert(0) += 1;
        }
    }

    assert!(used.len() >= 4, "{used:?}");
}

#[test]
fn preferences_come_before_load() {
    let mut world = World::new(6);
    for number in 1..=6u128 {
        world.label(number, "zone", if number <= 4 { "a" } else { "b" });
        world.label(number, "rack", if number % 2 == 0 { "x" } else { "y" });
    }

    let by_zone = world.create(with_task(replicated("web", 8), |task| {
        task.placement.spread = vec!["node.labels.zone".into()];
    }));
    world.run();
    assert_eq!(
        world.on_nodes(by_zone).into_values().collect::<Vec<_>>(),
        [1, 1, 1, 1, 2, 2]
    );
    let by_both = world.create(with_task(replicated("both", 8), |task| {
        task.placement.spread = vec!["node.labels.zone".into(), "Node.Labels.rack".into()];
    }));
    world.run();
    assert_eq!(
        world.on_nodes(by_both).into_values().collect::<Vec<_>>(),
        [1, 1, 1, 1, 2, 2]
    );

    // Each zone has four tasks of the service. Of the two new tasks, each zone must get one,
    // although zone `a` has more nodes.
    world.scale(by_zone, 10);
    world.run();
    let counts = world.on_nodes(by_zone);
    assert_eq!(
        (1..=4).map(|node| counts[&node]).sum::<usize>(),
        5,
        "{counts:?}"
    );
}

#[test]
fn a_full_branch_gives_way() {
    let mut world = World::new(2);
    world.label(1, "zone", "a");
    world.label(2, "zone", "b");
    let web = world.create(with_task(replicated("web", 8), |task| {
        task.placement.spread = vec!["node.labels.zone".into()];
        task.resources.reservations.memory_bytes = 1 << 30;
    }));
    world.change_node(1, |node| {
        if let Some(description) = &mut node.description {
            description.resources.memory_bytes = 2 << 30;
        }
    });
    world.run();
    assert_eq!(
        world.on_nodes(web).into_iter().collect::<Vec<_>>(),
        [(1, 2), (2, 6)]
    );
}

#[test]
fn every_filter_explains_itself() {
    let mut world = World::new(4);
    world.lose(1);
    world.label(2, "zone", "a");
    world.change_node(3, |node| {
        if let Some(description) = &mut node.description {
            description.platform.architecture = "aarch64".into();
        }

        node.spec.labels.insert("zone".into(), "a".into());
    });
    world.change_node(4, |node| {
        if let Some(description) = &mut node.description {
            description.resources.memory_bytes = 1 << 29;
        }

        node.spec.labels.insert("zone".into(), "a".into());
    });
    let picky = with_task(replicated("picky", 2), |task| {
        task.resources.reservations.memory_bytes = 2 << 30;
        task.placement.constraints = vec!["node.labels.zone==a".into()];
        task.placement.platforms = vec![Platform {
            architecture: "x86_64".into(),
            os: "linux".into(),
        }];
        task.placement.max_replicas = 1;
    });
    let picky = world.create(picky);
    world.run();
    assert_eq!(
        waits_because(&world, picky),
        "no suitable node: 1 node not available, 1 node has insufficient memory (needs 2 GiB, 512 \
         MiB free), 1 node has an unsupported platform (linux/arm64; the image is for linux/amd64), \
         1 node has the maximum of 1 \
         replica"
    );
    let elsewhere = world.create(with_task(replicated("elsewhere", 1), |task| {
        task.placement.constraints = vec!["node.labels.zone==b".into()];
    }));
    world.run();
    assert_eq!(
        waits_because(&world, elsewhere),
        "no suitable node: 1 node not available, 3 nodes do not match constraint \
         node.labels.zone==b"
    );
    let host = |name: &str| {
        let mut spec = with_task(replicated(name, 3), |task| {
            task.placement.constraints = vec!["node.labels.zone==a".into()];
        });
        spec.endpoint.ports = vec![PortConfig {
            mode: PublishMode::Host,
            ..port(80, 80)
        }];
        spec
    };
    let first = world.create(host("first"));
    let second = world.create(host("second"));
    world.run();
    assert_eq!(
        (world.running(first).len(), world.running(second).len()),
        (3, 0)
    );
    assert_eq!(
        waits_because(&world, second),
        "no suitable node: 1 node not available, 3 nodes have port 80/tcp in use"
    );
    world.remove(first);
    world.run();
    assert_eq!(world.running(second).len(), 3);
}

#[test]
fn without_nodes_it_says_so() {
    let mut world = World::new(0);
    let web = world.create(replicated("web", 1));
    world.settle();
    assert_eq!(
        waits_because(&world, web),
        "no suitable node: the cluster has no nodes"
    );
    world.add_node(1);
    world.run();
    assert_eq!(world.running(web).len(), 1);
}

#[test]
fn a_changed_explanation_is_written_but_not_too_often() {
    let mut world = World::new(1);
    let big = |name: &str, gib: i64| -> ServiceSpec {
        with_task(replicated(name, 1), |task| {
            task.resources.reservations.memory_bytes = gib << 30
        })
    };
    let huge = world.create(big("huge", 20));
    world.run();
    let before = waits_because(&world, huge);
    assert_eq!(
        before,
        "no suitable node: 1 node has insufficient memory (needs 20 GiB, 8 GiB free)"
    );
    world.pass(1);
    world.create(big("small", 1));
    world.run();
    world.label(1, "a", "b");
    world.run();
    assert_eq!(waits_because(&world, huge), before, "too soon");
    let due = world.planner.wake_at().expect("a timer");
    world.now = due;
    world.run();
    assert_eq!(
        waits_because(&world, huge),
        "no suitable node: 1 node has insufficient memory (needs 20 GiB, 7 GiB free)"
    );
    let version = world.store.version();
    world.pass(100);
    world.label(1, "a", "c");
    world.run();
    assert_eq!(
        world
            .store
            .changes_since(version)
            .map(|events| events.len()),
        Some(1),
        "the same words are not written"
    );
}

#[test]
fn a_node_where_a_spec_keeps_failing_is_the_last_choice() {
    let mut world = World::new(2);
    world.availability(2, shoal_proto::spec::Availability::Pause);
    world.fates.insert("web:1".into(), Fate::Rejected);
    let web = world.create(replicated("web", 5));
    world.settle();
    world.agents();
    world.settle();
    world.fates.clear();
    world.availability(2, shoal_proto::spec::Availability::Active);

    // All tasks failed on node 1 and were replaced there, because node 2 was paused. Three more
    // tasks must now go to node 2.
    let before = world.on_nodes(web);
    assert_eq!(before.get(&1), Some(&5));
    world.scale(web, 8);
    world.settle();
    assert_eq!(world.on_nodes(web).get(&2), Some(&3));

    // The failures of `web` on node 1 do not count for another service, so its tasks use both
    // nodes.
    let other = world.create(replicated("other", 2));
    world.settle();
    assert_eq!(world.on_nodes(other).len(), 2);
}

#[test]
fn a_replica_leaves_the_emptiest_node_after_five_failures_there() {
    for history in [5, 2, 1] {
        for state in [TaskState::Rejected, TaskState::Failed] {
            let mut world = World::new(3);
            world.limit_history(history);
            let web = world.create(replicated("web", 3));
            world.run();
            let broken = Some(NodeId::from_bits(2));
            let mut failures = 0;
            while let Some(task) = world
                .runnable(web)
                .into_iter()
                .find(|task| task.node_id == broken)
            {
                failures += 1;
                assert!(failures <= 5, "history {history}: {}", world.show(web));
                world.report(task.id, state);
                world.settle();
                world.pass(60);
                world.settle();
            }
            assert_eq!(failures, 5, "history {history}: {}", world.show(web));
        }
    }
}

#[test]
fn a_task_that_crashes_everywhere_gets_five_attempts_on_each_node() {
    let mut world = World::new(3);
    let web = world.create(replicated("web", 1));
    let mut nodes = Vec::new();
    for _ in 0..8 {
        world.settle();
        let task = world.runnable(web).remove(0);
        nodes.push(task.node_id);
        world.report(task.id, TaskState::Failed);
        world.settle();
        world.pass(60);
    }
    let stays = Vec::from_iter(nodes.chunk_by(PartialEq::eq).map(<[_]>::len));
    assert_eq!(stays, [5, 3], "{}", world.show(web));
}

#[test]
fn a_task_moves_on_after_a_rejection_and_stays_after_a_crash() {
    for (state, visited) in [(TaskState::Rejected, 3), (TaskState::Failed, 1)] {
        let mut world = World::new(3);
        let web = world.create(replicated("web", 1));
        let mut nodes = BTreeSet::new();
        for _ in 0..3 {
            world.settle();
            let task = world.runnable(web).remove(0);
            nodes.insert(task.node_id.expect("placed"));
            world.report(task.id, state);
            world.settle();
            world.pass(10);
        }
        assert_eq!(nodes.len(), visited, "{}", world.show(web));
    }
}

#[test]
fn reservations_are_kept_until_the_container_is_gone() {
    let mut world = World::new(1);
    let big = |name: &str| {
        with_task(replicated(name, 1), |task| {
            task.resources.reservations.memory_bytes = 6 << 30
        })
    };
    let first = world.create(big("first"));
    world.run();
    world.stubborn = true;
    world.remove(first);
    let second = world.create(big("second"));
    world.run();
    assert_eq!(
        waits_because(&world, second),
        "no suitable node: 1 node has insufficient memory (needs 6 GiB, 2 GiB free)"
    );
    world.stubborn = false;
    world.run();
    assert_eq!(world.running(second).len(), 1);
    let usage = world
        .store
        .node_usage(NodeId::from_bits(1))
        .expect("used")
        .clone();
    assert_eq!(
        (usage.tasks, usage.active, usage.memory_bytes),
        (1, 1, 6 << 30)
    );
}

/// Returns how many more tasks of a service the fullest group of `size` nodes has than the emptiest.
fn imbalance(world: &World, id: ServiceId, nodes: u128, size: usize) -> usize {
    let placed = world.on_nodes(id);
    let count = |number| placed.get(&number).copied().unwrap_or(0);
    let counts: Vec<usize> = (1..=nodes).map(count).collect();
    let sums = counts.chunks(size).map(|group| group.iter().sum::<usize>());
    sums.clone().max().unwrap_or(0) - sums.min().unwrap_or(0)
}

#[test]
fn scaling_up_evens_out_the_nodes() {
    for (first, then) in [(1, 4), (3, 8), (5, 12), (2, 7)] {
        let mut world = World::new(4);
        let web = world.create(replicated("web", first));
        world.run();
        world.scale(web, then);
        world.run();
        assert!(imbalance(&world, web, 4, 1) <= 1, "{}", world.show(web));
    }
}

#[test]
fn updates_keep_tasks_spread_over_nodes_and_zones() {
    let check = |order, parallelism, replicas, by_zone: bool| {
        let mut world = World::new(4);
        for number in 1..=4 {
            world.label(number, "zone", if number <= 2 { "a" } else { "b" });
        }
        let mut spec = with_task(replicated("web", replicas), |task| {
            task.placement.spread = Vec::from_iter(by_zone.then(|| "node.labels.zone".into()));
        });
        spec.update = Some(UpdateConfig {
            order,
            parallelism,
            ..UpdateConfig::default()
        });
        let web = world.create(spec);
        world.run();
        for version in 2..=4 {
            world.update(web, |spec| image(spec, &format!("web:{version}")));
            while world
                .runnable(web)
                .iter()
                .any(|task| task.spec_version != version)
            {
                world.run();
                world.pass(5);
            }
            let worst = imbalance(&world, web, 4, if by_zone { 2 } else { 1 });
            assert!(
                worst <= 1,
                "{order:?}, {parallelism} at once, {by_zone}: {}",
                world.show(web)
            );
        }
    };
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        for (parallelism, replicas) in
            (0..=3).flat_map(|at_once| (2..=6).map(move |count| (at_once, count)))
        {
            check(order, parallelism, replicas, false);
            check(order, parallelism, replicas, true);
        }
    }
}

#[test]
fn a_slow_task_of_an_update_does_not_count_twice() {
    for (slow, replicas) in (1..=4).flat_map(|slow| [(slow, 4), (slow, 6)]) {
        let mut world = World::new(2);
        let mut spec = replicated("web", 4);
        spec.update = Some(UpdateConfig {
            order: UpdateOrder::StartFirst,
            parallelism: 2,
            ..UpdateConfig::default()
        });
        let web = world.create(spec);
        world.run();
        world.update(web, |spec| image(spec, "web:2"));
        for _ in 0..20 {
            world.settle();
            let tasks: Vec<_> = world.store.tasks_of_service(web).cloned().collect();
            for task in tasks
                .iter()
                .filter(|task| task.slot != slow && task.status.state < task.desired_state)
            {
                world.report(task.id, task.desired_state);
            }
            world.pass(1);
        }
        world.scale(web, replicas);
        world.run();
        assert!(
            world
                .runnable(web)
                .iter()
                .all(|task| task.spec_version >= 2)
        );
        assert_eq!(imbalance(&world, web, 2, 1), 0, "{}", world.show(web));
    }
}

fn slots(world: &World, id: ServiceId) -> Vec<u64> {
    world.runnable(id).iter().map(|task| task.slot).collect()
}

#[test]
fn scaling_down_an_even_service_keeps_the_lowest_slots() {
    let mut world = World::new(3);
    let web = world.create(replicated("web", 12));
    world.run();
    world.scale(web, 4);
    world.run();
    assert_eq!(slots(&world, web), [1, 2, 3, 4]);
}

#[test]
fn a_task_that_loses_its_constraint_keeps_its_slot() {
    let mut world = World::new(2);
    let db = world.create(with_task(replicated("db", 2), |task| {
        task.placement.constraints = vec!["node.labels.off!=1".into()];
        task.placement.max_replicas = 1;
    }));
    world.run();
    let node_of = |world: &World| world.runnable(db)[0].node_id.expect("a node").bits();
    let first = node_of(&world);
    world.label(first, "off", "1");
    world.run();
    world.scale(db, 1);
    world.run();
    assert_eq!(slots(&world, db), [2]);

    let second = node_of(&world);
    world.label(second, "off", "1");
    world.label(first, "off", "0");
    world.run();
    assert_eq!((slots(&world, db), node_of(&world)), (vec![2], first));
}

#[test]
fn a_global_task_gets_its_resources_back_before_waiting_replicas() {
    let mut world = World::new(1);
    let node = world
        .store
        .nodes()
        .next()
        .and_then(|node| node.description.clone());
    let all = node.expect("a node").resources.nano_cpus;
    let greedy = |spec| with_task(spec, |task| task.resources.reservations.nano_cpus = all);
    let agent = world.create(greedy(global("agent")));
    world.run();
    for number in 0..8 {
        world.create(greedy(replicated(&format!("s{number}"), 1)));
    }
    world.run();

    world.availability(1, Availability::Drain);
    world.run();
    world.availability(1, Availability::Active);
    world.run();
    world.pass(10);
    world.run();
    assert_eq!(world.running(agent).len(), 1, "{}", world.show(agent));

    world.update(agent, |spec| image(spec, "agent:2"));
    world.run();
    let running = world.running(agent);
    assert!(
        matches!(&running[..], [task] if task.spec_version == 2),
        "{}",
        world.show(agent)
    );
}

#[test]
fn the_labels_of_a_paused_node_count_when_it_is_active_again() {
    for spec in [replicated("web", 1), global("web")] {
        let mut world = World::new(1);
        let web = world.create(with_task(spec, |task| {
            task.placement.constraints = vec!["node.labels.off!=1".into()];
        }));
        world.run();
        let task = world.runnable(web)[0].id;
        let stays = |world: &World| world.runnable(web).iter().any(|one| one.id == task);

        world.availability(1, Availability::Pause);
        world.label(1, "off", "1");
        world.run();
        assert!(stays(&world), "{}", world.show(web));

        world.availability(1, Availability::Active);
        world.run();
        assert!(!stays(&world), "{}", world.show(web));
    }
}

#[test]
fn a_new_constraint_takes_a_global_task_from_a_paused_node() {
    let mut world = World::new(2);
    world.label(2, "on", "1");
    let agent = world.create(global("agent"));
    world.run();
    world.availability(1, Availability::Pause);
    world.update(agent, |spec| {
        *spec = with_task(spec.clone(), |task| {
            task.placement.constraints = vec!["node.labels.on==1".into()];
        });
    });
    world.run();
    assert_eq!(world.on_nodes(agent), [(2, 1)].into());
}

#[test]
fn scaling_down_keeps_the_spread_over_zones() {
    let mut world = World::new(5);
    for node in 1..=5 {
        world.label(node, "zone", if node == 1 { "small" } else { "large" });
    }
    let web = world.create(with_task(replicated("web", 16), |task| {
        task.placement.spread = vec!["node.labels.zone".into()]
    }));
    world.run();
    world.scale(web, 8);
    world.run();
    assert_eq!(
        world.on_nodes(web),
        [(1, 4), (2, 1), (3, 1), (4, 1), (5, 1)].into()
    );
}
