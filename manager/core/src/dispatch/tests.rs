//! Tests of the messages to the nodes: each node receives the changes that concern it, and no
//! others.

use std::collections::BTreeMap;

use shoal_proto::assignment::compact::Reader;
use shoal_proto::assignment::{
    AssignmentItem, AssignmentKey, AssignmentSet, EndpointOwner, EndpointRecord,
};
use shoal_proto::control::ControlRequest;
use shoal_proto::id::{NetworkId, NodeId, ServiceId};
use shoal_proto::object::TaskState;
use shoal_proto::spec::{
    ConfigReference, ConfigSpec, EndpointMode, FileTarget, NetworkAttachmentSpec, SecretReference,
    SecretSpec, ServiceSpec, UpdateConfig,
};

use super::{Hub, Message, full};
use crate::testing::{World, global, image, on, overlay, port, replicated, with_task};

/// A cluster with a hub and a session for each node.
struct Sessions {
    world: World,
    hub: Hub,
    readers: BTreeMap<NodeId, Reader>,
}

/// Returns a message as agents decode it. Checks that the compact form has the same meaning.
fn read(reader: &mut Reader, message: &Message) -> AssignmentSet {
    let mut sets = [reader.read(&message.compact()).unwrap(), message.decoded()];
    for set in &mut sets {
        set.put.sort_by_key(AssignmentItem::key);
        set.remove.sort_unstable();
    }
    assert_eq!(sets[0], sets[1]);
    message.decoded()
}

impl Sessions {
    fn of(world: World) -> Self {
        let mut hub = Hub::new(world.store.clone());
        let mut readers = BTreeMap::new();
        for node in world.store.nodes() {
            let set = read(readers.entry(node.id).or_default(), &hub.attach(node.id));
            assert_eq!((set.complete, set.sequence), (true, 1));
        }

        Self {
            world,
            hub,
            readers,
        }
    }

    /// Returns the messages to each node since the last call.
    fn told(&mut self) -> BTreeMap<u128, AssignmentSet> {
        self.hub
            .advance(&self.world.store)
            .into_iter()
            .map(|(node, message)| {
                (
                    node.bits(),
                    read(self.readers.entry(node).or_default(), &message),
                )
            })
            .collect()
    }
}

fn keys(set: &AssignmentSet) -> Vec<AssignmentKey> {
    let mut keys: Vec<AssignmentKey> = set.put.iter().map(AssignmentItem::key).collect();
    keys.sort_unstable();
    keys
}

fn endpoints(set: &AssignmentSet) -> Vec<EndpointRecord> {
    let endpoint = |item: &AssignmentItem| match item {
        AssignmentItem::Endpoint(endpoint) => Some(endpoint.clone()),
        _ => None,
    };
    set.put.iter().filter_map(endpoint).collect()
}

/// A service with one replica on the given node.
fn pinned(name: &str, node: u128) -> ServiceSpec {
    with_task(replicated(name, 1), |task| {
        task.placement.constraints = vec![format!("node.hostname==n{node}")]
    })
}

#[test]
fn a_task_is_told_to_its_node_only_and_its_own_reports_are_no_news() {
    let mut sessions = Sessions::of(World::new(2));
    let web = sessions.world.create(pinned("web", 1));
    sessions.world.settle();
    let told = sessions.told();
    assert_eq!(told.keys().copied().collect::<Vec<_>>(), [1]);
    let task = sessions.world.runnable(web)[0].id;
    assert_eq!(
        (keys(&told[&1]), told[&1].sequence, told[&1].complete),
        (vec![AssignmentKey::Task(task)], 2, false)
    );
    sessions.world.agents();
    assert!(sessions.told().is_empty());
    sessions.world.scale(web, 0);
    sessions.world.settle();
    let told = sessions.told();
    let Some(AssignmentItem::Task(stopping)) = told[&1].put.first() else {
        panic!("not told to stop")
    };
    assert_eq!(
        (stopping.desired_state, told[&1].sequence),
        (TaskState::Remove, 3)
    );
    sessions.world.agents();
    assert!(sessions.told().is_empty());
    sessions.world.settle();
    assert_eq!(sessions.told()[&1].remove, [AssignmentKey::Task(task)]);
}

#[test]
fn only_the_last_tasks_serve_during_their_stop_delay() {
    let mut world = World::new(1);
    let net = world.create_network(overlay("net"));
    let mut spec = with_task(replicated("web", 2), |task| task.networks = vec![on(net)]);
    spec.stop_delay_ms = std::num::NonZeroU32::new(20_000);
    let web = world.create(spec);
    world.run();
    let mut sessions = Sessions::of(world);
    let changed = |sessions: &mut Sessions| {
        sessions.world.settle();
        let records = endpoints(&sessions.told()[&1]);
        Vec::from_iter(records.iter().map(|record| record.serving))
    };

    sessions.world.scale(web, 1);
    assert_eq!(changed(&mut sessions), [false]);
    sessions.world.run();
    sessions.told();
    let last = sessions.world.running(web).remove(0);
    sessions.world.scale(web, 0);
    assert!(changed(&mut sessions).is_empty());

    sessions.world.report_change(&last, |status| {
        status.container.get_or_insert_default().exit_code = Some(0);
    });
    assert_eq!(changed(&mut sessions), [false]);
}

#[test]
fn ended_tasks_stay_until_they_are_history_no_more() {
    let mut world = World::new(1);
    let web = world.create(replicated("web", 1));
    world.run();
    world.pass(60);
    let task = world.running(web)[0].id;
    world.report(task, TaskState::Failed);
    world.run();
    let node = NodeId::from_bits(1);
    assert!(
        keys(&full(&world.store, node)).contains(&AssignmentKey::Task(task)),
        "its logs can still be read"
    );
    for _ in 0..5 {
        world.update(web, |spec| {
            let number = world_number(spec);
            image(spec, &format!("web:{number}"));
        });
        world.run();
        world.pass(60);
        world.run();
    }

    assert!(!keys(&full(&world.store, node)).contains(&AssignmentKey::Task(task)));
}

fn world_number(spec: &ServiceSpec) -> u32 {
    spec.task
        .container
        .image
        .rsplit(':')
        .next()
        .and_then(|tag| tag.parse::<u32>().ok())
        .unwrap_or(0)
        + 1
}

#[test]
fn secrets_and_configs_reach_only_the_nodes_that_use_them() {
    let mut world = World::new(2);
    let secret = SecretSpec {
        name: "key".into(),
        data: b"x".to_vec(),
        ..SecretSpec::default()
    };
    let config = ConfigSpec {
        name: "conf".into(),
        data: b"x".to_vec(),
        ..ConfigSpec::default()
    };
    world
        .request(ControlRequest::CreateSecret(secret))
        .expect("made");
    world
        .request(ControlRequest::CreateConfig(config))
        .expect("made");
    let secret = world.store.secret_by_name("key").expect("it").id;
    let config = world.store.config_by_name("conf").expect("it").id;
    let mut sessions = Sessions::of(world);
    let file = |name: &str| FileTarget {
        name: name.into(),
        ..FileTarget::default()
    };
    let web = sessions.world.create(with_task(pinned("web", 2), |task| {
        task.container.secrets = vec![SecretReference {
            id: secret,
            name: "key".into(),
            target: file("key"),
        }];
        task.container.configs = vec![ConfigReference {
            id: config,
            name: "conf".into(),
            target: file("/conf"),
        }];
    }));
    sessions.world.settle();
    let told = sessions.told();
    assert_eq!(told.keys().copied().collect::<Vec<_>>(), [2]);
    let task = sessions.world.runnable(web)[0].id;
    let expected = [
        AssignmentKey::Secret(secret),
        AssignmentKey::Config(config),
        AssignmentKey::Task(task),
    ];
    assert_eq!(keys(&told[&2]), expected);
    sessions.world.run();
    sessions.told();

    // New labels are sent to the nodes that use the secret.
    let version = sessions
        .world
        .store
        .secret(secret)
        .expect("it")
        .meta
        .version;
    let labels = [("a".to_owned(), "b".to_owned())].into();
    sessions
        .world
        .request(ControlRequest::UpdateSecret {
            id: secret,
            version,
            labels,
        })
        .expect("updated");
    let told = sessions.told();
    assert_eq!(
        (told.len(), keys(&told[&2])),
        (1, vec![AssignmentKey::Secret(secret)])
    );

    // A node keeps the secrets and configs until the last task that uses them has stopped.
    sessions.world.stubborn = true;
    sessions.world.remove(web);
    sessions.world.run();
    assert!(sessions.told()[&2].remove.is_empty());
    sessions.world.stubborn = false;
    sessions.world.run();
    let mut removed = sessions.told()[&2].remove.clone();
    removed.sort_unstable();
    assert_eq!(removed, expected);
}

#[test]
fn endpoints_follow_their_tasks_and_reach_only_nodes_on_the_network() {
    let mut world = World::new(3);
    let net = world.create_network(overlay("net"));
    let mut sessions = Sessions::of(world);
    let networked =
        |name: &str, node| with_task(pinned(name, node), |task| task.networks = vec![on(net)]);
    let a = sessions.world.create(networked("a", 1));
    sessions.world.run();
    let told = sessions.told();
    assert_eq!(
        told.keys().copied().collect::<Vec<_>>(),
        [1],
        "nobody else is on the network"
    );
    assert!(keys(&told[&1]).contains(&AssignmentKey::Network(net)));
    assert!(keys(&told[&1]).contains(&AssignmentKey::Service(net, a)));

    // The second node on the network receives everything on it, the first node only the new task.
    let b = sessions.world.create(networked("b", 2));
    sessions.world.settle();
    let told = sessions.told();
    let task_a = sessions.world.runnable(a)[0].id;
    let task_b = sessions.world.runnable(b)[0].id;
    let endpoint = |task| AssignmentKey::Endpoint(net, EndpointOwner::Task(task));
    assert_eq!(
        keys(&told[&1]),
        [endpoint(task_b), AssignmentKey::Service(net, b)]
    );
    assert!(
        [endpoint(task_a), endpoint(task_b)]
            .iter()
            .all(|key| keys(&told[&2]).contains(key))
    );
    assert!(!endpoints(&told[&1])[0].serving, "it does not run yet");
    sessions.world.agents();
    let told = sessions.told();
    let record = &endpoints(&told[&1])[0];
    assert!(record.serving);
    assert_eq!(record.aliases, ["c".repeat(12)], "its container's short id");
    assert_eq!(record.name, sessions.world.runnable(b)[0].name());
    assert_eq!(
        (record.node, record.service),
        (NodeId::from_bits(2), Some(b))
    );
    assert_eq!(record.node_addr, "192.168.0.3".parse().ok());
    assert_eq!(endpoints(&told[&2]).len(), 1, "also where it runs");

    // A task that is being stopped gets no more traffic. After the task has stopped, the endpoint
    // is removed, and the network is removed from the node.
    sessions.world.stubborn = true;
    sessions.world.remove(b);
    sessions.world.run();
    let told = sessions.told();
    assert!(!endpoints(&told[&1])[0].serving);
    assert_eq!(told[&1].remove, [AssignmentKey::Service(net, b)]);
    sessions.world.stubborn = false;
    sessions.world.run();
    let told = sessions.told();
    assert_eq!(told[&1].remove, [endpoint(task_b)]);
    for key in [
        AssignmentKey::Network(net),
        AssignmentKey::Service(net, a),
        endpoint(task_a),
        endpoint(task_b),
    ] {
        assert!(told[&2].remove.contains(&key), "{key:?}");
    }

    assert!(!told.contains_key(&3));
}

#[test]
fn a_lost_node_serves_no_more_and_one_that_moved_takes_its_endpoints_along() {
    let mut world = World::new(2);
    let net = world.create_network(overlay("net"));
    world.create(with_task(global("a"), |task| task.networks = vec![on(net)]));
    world.run();
    let mut sessions = Sessions::of(world);
    sessions.world.change_node(2, |node| {
        if let Some(description) = &mut node.description {
            description.data_path_addr = "192.168.7.7".parse().ok();
        }
    });
    let told = sessions.told();
    assert_eq!(
        endpoints(&told[&1])
            .iter()
            .map(|record| record.node_addr)
            .collect::<Vec<_>>(),
        ["192.168.7.7".parse().ok()]
    );
    sessions.world.lose(2);
    let told = sessions.told();
    assert!(
        !endpoints(&told[&1])[0].serving,
        "before any planner has looked"
    );
    sessions.world.back(2);
    assert!(endpoints(&sessions.told()[&1])[0].serving);
}

#[test]
fn published_ports_and_the_mesh_reach_every_node() {
    let mut sessions = Sessions::of(World::new(3));
    let mut spec = pinned("web", 1);
    spec.endpoint.ports = vec![port(8080, 80)];
    let web = sessions.world.create(spec);
    sessions.world.run();
    let ingress = sessions.world.store.ingress_network().expect("the mesh").id;
    let task = sessions.world.running(web)[0].id;
    let told = sessions.told();
    assert_eq!(told.len(), 3);
    for (number, set) in &told {
        let keys = keys(set);
        for key in [
            AssignmentKey::Network(ingress),
            AssignmentKey::Published(web),
            AssignmentKey::Endpoint(ingress, EndpointOwner::Task(task)),
            AssignmentKey::Endpoint(ingress, EndpointOwner::Node(NodeId::from_bits(1))),
            AssignmentKey::Endpoint(ingress, EndpointOwner::Node(NodeId::from_bits(3))),
        ] {
            assert!(keys.contains(&key), "{key:?} on {number}");
        }

        let own = set.put.iter().find_map(|item| match item {
            AssignmentItem::Network(network) if network.ingress => network.node_address,
            _ => None,
        });
        assert_eq!(
            own,
            sessions
                .world
                .store
                .node(NodeId::from_bits(*number))
                .and_then(|node| node.ingress_address)
        );
    }

    sessions
        .world
        .update(web, |spec| spec.endpoint.ports = vec![port(9090, 80)]);
    sessions.world.settle();
    let told = sessions.told();
    assert!(
        told.values()
            .all(|set| keys(set).contains(&AssignmentKey::Published(web)))
    );
    sessions.world.run();
    sessions.told();
    sessions.world.stubborn = true;
    sessions.world.remove(web);
    let told = sessions.told();
    assert!(
        told.values()
            .all(|set| set.remove.contains(&AssignmentKey::Published(web))),
        "at once"
    );
}

#[test]
fn an_old_task_keeps_its_target_port() {
    let mut sessions = Sessions::of(World::new(2));
    let mut spec = pinned("web", 1);
    spec.endpoint.ports = vec![port(8080, 80), port(8443, 443)];
    spec.update = Some(UpdateConfig {
        order: shoal_proto::spec::UpdateOrder::StartFirst,
        ..Default::default()
    });
    let web = sessions.world.create(spec);
    sessions.world.run();
    sessions.told();
    sessions
        .world
        .update(web, |spec| spec.endpoint.ports[0].target = 81);
    sessions.world.settle();
    let told = endpoints(&sessions.told()[&2]);
    // The new task appears on the mesh only when it runs.
    let ports = Vec::from_iter(told.into_iter().map(|one| (one.serving, one.former_ports)));
    assert_eq!(ports, [(true, vec![port(8080, 80)])]);
}

#[test]
fn names_on_a_network_stay_until_an_update_has_replaced_their_tasks() {
    for mode in [EndpointMode::Vip, EndpointMode::Dnsrr] {
        let mut world = World::new(1);
        let (left, kept) = (overlay("left"), overlay("kept"));
        let (left, kept) = (world.create_network(left), world.create_network(kept));
        let called = |alias: &str| NetworkAttachmentSpec {
            aliases: vec![alias.to_owned()],
            ..on(kept)
        };
        world.create(with_task(replicated("client", 1), |task| {
            task.networks = vec![on(left)]
        }));
        let mut spec = with_task(replicated("web", 2), |task| {
            task.networks = vec![on(left), called("old")]
        });
        spec.endpoint.mode = mode;
        spec.update = Some(UpdateConfig {
            parallelism: 1,
            delay: std::time::Duration::from_secs(30),
            ..UpdateConfig::default()
        });
        let web = world.create(spec);
        world.run();
        let names = |set: &AssignmentSet, network: NetworkId| {
            set.put.iter().find_map(|item| match item {
                AssignmentItem::Service(one) if (one.service, one.network) == (web, network) => {
                    Some((one.aliases.join(" "), one.virtual_ip))
                }
                _ => None,
            })
        };
        let node = NodeId::from_bits(1);
        let before = names(&full(&world.store, node), left);
        let mut sessions = Sessions::of(world);

        let world = &mut sessions.world;
        world.update(web, |spec| {
            std::sync::Arc::make_mut(&mut spec.task).networks = vec![called("new")]
        });
        world.run();
        assert_eq!(names(&full(&world.store, node), left), before);
        assert_eq!(names(&sessions.told()[&1], kept).unwrap().0, "new old");

        sessions.world.pass(30);
        sessions.world.run();
        let told = &sessions.told()[&1];
        assert_eq!(names(told, kept).unwrap().0, "new");
        assert!(told.remove.contains(&AssignmentKey::Service(left, web)));
        let addresses = &sessions.world.service(web).endpoint.virtual_ips;
        assert!(addresses.iter().all(|vip| vip.network == kept));
    }
}

#[test]
fn a_node_that_joins_is_told_of_the_mesh() {
    let mut world = World::new(1);
    let mut spec = replicated("web", 1);
    spec.endpoint.ports = vec![port(8080, 80)];
    let web = world.create(spec);
    world.run();
    let mut sessions = Sessions::of(world);
    let id = sessions.world.add_node(2);
    sessions.told();
    let first = read(
        sessions.readers.entry(id).or_default(),
        &sessions.hub.attach(id),
    );
    assert!(first.put.is_empty());
    sessions.world.settle();
    let told = sessions.told();
    assert!(keys(&told[&2]).contains(&AssignmentKey::Published(web)));
    assert_eq!(told[&2].sequence, 2);
    let ingress = sessions.world.store.ingress_network().expect("the mesh").id;
    assert_eq!(
        keys(&told[&1]),
        [AssignmentKey::Endpoint(ingress, EndpointOwner::Node(id))]
    );
}

#[test]
fn given_up_tasks_are_forgotten_and_detached_nodes_left_alone() {
    let mut world = World::new(2);
    let web = world.create(replicated("web", 2));
    world.run();
    let mut sessions = Sessions::of(world);
    sessions.world.lose(2);
    sessions.hub.detach(NodeId::from_bits(1));
    sessions.world.run();
    sessions.world.pass(24 * 3600);
    sessions.world.run();
    let told = sessions.told();
    assert_eq!(told.keys().copied().collect::<Vec<_>>(), [2]);
    let lost = sessions
        .world
        .store
        .tasks_of_service(web)
        .find(|task| task.status.state == TaskState::Orphaned);
    assert_eq!(
        told[&2].remove,
        [AssignmentKey::Task(lost.expect("one").id)]
    );
}

#[test]
fn a_hub_behind_the_log_of_changes_sends_only_the_difference() {
    let mut world = World::new(1);
    let web = world.create(replicated("web", 3));
    let mut sessions = Sessions::of(world);
    sessions.world.run();

    // A restored store has an empty change log.
    sessions.world.fail_over();
    let told = sessions.told();
    assert!(!told[&1].complete);
    assert_eq!(
        (told[&1].sequence, told[&1].put.len()),
        (2, sessions.world.running(web).len())
    );
    assert_eq!(sessions.hub.version(), sessions.world.store.version());
    assert!(sessions.told().is_empty());
}

#[test]
fn aliases_and_round_robin_are_part_of_the_service() {
    let mut world = World::new(1);
    let net = world.create_network(overlay("net"));
    let mut spec = with_task(replicated("db", 1), |task| {
        task.networks = vec![on(net)];
        task.networks[0].aliases = vec!["database".into()];
    });
    spec.endpoint.mode = shoal_proto::spec::EndpointMode::Dnsrr;
    let db: ServiceId = world.create(spec);
    world.run();
    let set = full(&world.store, NodeId::from_bits(1));
    let record = set.put.iter().find_map(|item| match item {
        AssignmentItem::Service(record) if record.service == db => Some(record.clone()),
        _ => None,
    });
    let record = record.expect("the service");
    assert_eq!((record.name.as_str(), record.virtual_ip), ("db", None));
    assert_eq!(record.aliases, ["database"]);
}

#[test]
fn a_change_is_encoded_once_for_all_nodes_on_its_network_and_for_no_other() {
    let mut world = World::new(30);
    let net = world.create_network(overlay("net"));
    let small = world.create_network(overlay("small"));
    world.create(with_task(global("all"), |task| {
        task.networks = vec![on(net)]
    }));
    for number in 1..=2 {
        world.create(with_task(pinned(&format!("s{number}"), number), |task| {
            task.networks = vec![on(small)]
        }));
    }
    world.run();
    let mut sessions = Sessions::of(world);

    let mut changed = |network, node| {
        let name = format!("new-{node}");
        sessions
            .world
            .create(with_task(pinned(&name, node), |task| {
                task.networks = vec![on(network)]
            }));
        sessions.world.settle();
        sessions.hub.advance(&sessions.world.store)
    };
    let messages = changed(small, 1);
    assert_eq!(messages.len(), 2, "28 nodes do not need the change");
    let messages = changed(net, 2);
    assert_eq!(messages.len(), 30);
    let (_, first) = &messages[0];
    let [part] = first.shared.as_slice() else {
        panic!("one network has changed")
    };
    for (_, message) in &messages {
        assert!(std::sync::Arc::ptr_eq(part, &message.shared[0]));
    }
    let own: usize = messages
        .iter()
        .map(|(_, message)| message.own.put.len() + message.tasks.len())
        .sum();
    assert_eq!(own, 1, "only the new task itself");
}

#[test]
fn a_node_that_connects_late_gets_the_present_contents() {
    let mut world = World::new(3);
    let net = world.create_network(overlay("net"));
    let all = world.create(with_task(global("all"), |task| {
        task.networks = vec![on(net)]
    }));
    world.run();
    let mut sessions = Sessions::of(world);
    let node = NodeId::from_bits(1);
    for round in 0..3 {
        sessions
            .world
            .update(all, |spec| image(spec, &format!("all:{round}")));
        sessions.world.run();
        sessions.told();
        let mut known = read(
            sessions.readers.entry(node).or_default(),
            &sessions.hub.attach(node),
        )
        .put;
        let mut expected = full(&sessions.world.store, node).put;
        known.sort_by_key(AssignmentItem::key);
        expected.sort_by_key(AssignmentItem::key);
        assert_eq!(known, expected);
    }
}

#[test]
fn the_last_task_of_a_service_serves_while_its_node_is_down() {
    let mut world = World::new(2);
    let net = world.create_network(overlay("net"));
    let [db, web] = [pinned("db", 2), global("web")]
        .map(|spec| world.create(with_task(spec, |task| task.networks = vec![on(net)])));
    world.run();
    let state = |world: &World, service| {
        let records = endpoints(&full(&world.store, NodeId::from_bits(1)));
        let found = records
            .iter()
            .find(|one| one.service == Some(service) && one.node.bits() == 2);
        found.map(|record| (record.serving, record.lost))
    };

    world.cut_off([2]);
    assert_eq!(state(&world, db), Some((true, false)));
    world.run();
    assert_eq!(state(&world, db), Some((true, false)));
    assert_eq!(state(&world, web), Some((false, true)));

    // The node gets its tasks before the leader has resumed them.
    world.back(2);
    assert_eq!(state(&world, db), Some((true, false)));
    for item in full(&world.store, NodeId::from_bits(2)).put {
        if let AssignmentItem::Task(task) = item {
            assert_eq!(task.desired_state, TaskState::Ready);
        }
    }
}

#[test]
fn tasks_of_suspect_nodes_serve_only_as_the_last_backends() {
    let mut world = World::new(2);
    let net = world.create_network(overlay("net"));
    let web = world.create(with_task(replicated("web", 2), |task| {
        task.networks = vec![on(net)]
    }));
    world.run();
    let mut sessions = Sessions::of(world);
    let mut known = BTreeMap::from([(1, true), (2, true)]);
    let mut serving = |sessions: &mut Sessions| {
        let records = endpoints(&sessions.told()[&1]);
        assert!(records.iter().all(|record| !record.lost));
        known.extend(
            records
                .iter()
                .map(|record| (record.node.bits(), record.serving)),
        );
        [known[&1], known[&2]]
    };

    sessions.world.silence([2], false);
    assert_eq!(serving(&mut sessions), [true, false]);
    sessions.world.silence([1], false);
    assert_eq!(serving(&mut sessions), [true, true]);
    sessions.world.back(2);
    assert_eq!(serving(&mut sessions), [false, true]);

    let last = sessions
        .world
        .store
        .tasks_of_service_on(web, NodeId::from_bits(2))
        .next()
        .unwrap()
        .id;
    sessions.world.report(last, TaskState::Failed);
    assert!(serving(&mut sessions)[0]);
}

#[test]
fn a_starting_task_has_its_host_names_and_is_listed_on_request() {
    let mut world = World::new(1);
    let network = world.create_network(overlay("net"));
    let db = world.create(with_task(replicated("db", 2), |task| {
        task.networks = vec![on(network)];
        task.container.hostname = "DB".into();
    }));
    world.settle();
    let tasks = world.runnable(db);
    let start = |world: &mut World, index: usize, state| {
        world.report_change(&tasks[index], |status| {
            status.state = state;
            status.container = Some(shoal_proto::object::ContainerStatus {
                container_id: "0123456789abcdef".into(),
                ..Default::default()
            });
        });
    };
    let mut sessions = Sessions::of(world);
    let first = |sessions: &mut Sessions| {
        let told = endpoints(&sessions.told()[&1]).into_iter();
        let mut own = told.filter(|one| one.owner == EndpointOwner::Task(tasks[0].id));
        own.next()
            .map(|one| (one.aliases.join(" "), one.listed_early))
    };

    start(&mut sessions.world, 0, TaskState::Starting);
    assert_eq!(
        first(&mut sessions),
        Some(("0123456789ab DB".into(), false))
    );

    sessions
        .world
        .update(db, |spec| spec.lists_starting_tasks = true);
    assert_eq!(first(&mut sessions), Some(("0123456789ab DB".into(), true)));

    start(&mut sessions.world, 1, TaskState::Running);
    assert_eq!(first(&mut sessions), Some(("0123456789ab".into(), true)));
}
