//! Property tests with random events: the invariants hold at every moment, and after all failures
//! have ended, the cluster reaches the desired state.

mod health;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use proptest::prelude::*;
use proptest::sample::select;
use shoal_proto::control::{AttachmentSpec, ControlRequest};
use shoal_proto::id::{NetworkId, NodeId, ServiceId};
use shoal_proto::object::rollout::Steering;
use shoal_proto::object::{NodeState, TaskState};
use shoal_proto::spec::{
    Availability, FailureAction, IpamConfig, NetworkSpec, RestartCondition, RestartPolicy,
    ServiceMode, ServiceSpec, UpdateConfig, UpdateOrder,
};

use crate::services::update::is_advancing;
use crate::testing::{
    Fate, World, attachable, global, image, joining, on, overlay, port, replicated, with_task,
};

#[derive(Debug, Clone)]
enum Event {
    Lose(u8),
    Back(u8),
    Drain(u8),
    Activate(u8),
    Label(u8, u8),
    Scale(u8),
    Image(u8),
    Break(u8, Fate),
    Mend,
    Remove(u8),
    Create(u8, u8),
    Stubborn(bool),
    RemoveNode(u8),
    Attach(u8, u8),
    Detach(u8, u8),
    Agents,
    Plan,
    Settle,
    Pass(u16),
    FailOver,
    Steer(Steering),
    /// The number of canaries, and whether the replicated service rebalances by itself.
    Rollout(Option<u64>, bool),
}

fn fate() -> impl Strategy<Value = Fate> {
    select(Fate::BROKEN.to_vec())
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        1 => (0..5u8).prop_map(Event::Lose),
        1 => (0..5u8).prop_map(Event::Back),
        1 => (0..5u8).prop_map(Event::Drain),
        1 => (0..5u8).prop_map(Event::Activate),
        1 => (0..5u8, 0..2u8).prop_map(|(node, label)| Event::Label(node, label)),
        1 => (0..7u8).prop_map(Event::Scale),
        1 => (0..4u8).prop_map(Event::Image),
        1 => (0..4u8, fate()).prop_map(|(image, fate)| Event::Break(image, fate)),
        1 => Just(Event::Mend),
        1 => (0..9u8).prop_map(Event::Remove),
        2 => (1..9u8, 0..7u8).prop_map(|(name, replicas)| Event::Create(name, replicas)),
        1 => any::<bool>().prop_map(Event::Stubborn),
        1 => (5..8u8).prop_map(Event::RemoveNode),
        3 => (0..8u8, 0..6u8).prop_map(|(node, container)| Event::Attach(node, container)),
        2 => (0..8u8, 0..6u8).prop_map(|(node, container)| Event::Detach(node, container)),
        3 => Just(Event::Settle),
        4 => Just(Event::Agents),
        4 => Just(Event::Plan),
        2 => (0..100u16).prop_map(Event::Pass),
        1 => Just(Event::FailOver),
    ]
}

fn steered_event() -> impl Strategy<Value = Event> {
    use Steering::{Pause, Promote, Rebalance, Resume, RollBackToLastGood};
    prop_oneof![
        10 => event(),
        2 => select(vec![Pause, Promote, Rebalance, Resume, RollBackToLastGood]).prop_map(Event::Steer),
        1 => (prop::option::of(1..3u64), any::<bool>()).prop_map(|(count, auto)| Event::Rollout(count, auto)),
        1 => (0..4u8).prop_map(Event::Image),
        1 => (0..5u8).prop_map(Event::Drain),
    ]
}

struct Story {
    world: World,
    replicated: ServiceId,
    start_first: bool,
    global: ServiceId,
    network: NetworkId,
    tiny: NetworkId,
    wanted: u64,
}

/// Settings that stay the same during a story.
#[derive(Debug, Clone)]
struct Settings {
    update: UpdateConfig,
    restart: RestartPolicy,
    history: u64,
}

fn settings() -> impl Strategy<Value = Settings> {
    use FailureAction::{Continue, Pause, Rollback};
    use RestartCondition::{Any, OnFailure};
    let order = select(vec![UpdateOrder::StopFirst, UpdateOrder::StartFirst]);
    let update = (order, select(vec![Pause, Continue, Rollback]), 0..2u64).prop_map(
        |(order, failure_action, delay)| UpdateConfig {
            parallelism: 2,
            monitor: Duration::from_secs(5),
            delay: Duration::from_secs(delay * 10),
            order,
            failure_action,
            ..UpdateConfig::default()
        },
    );
    let condition = select(vec![Any, Any, OnFailure, RestartCondition::None]);
    let restart = (condition, 0..3u64).prop_map(|(condition, max_attempts)| RestartPolicy {
        condition,
        max_attempts,
        ..RestartPolicy::default()
    });
    (update, restart, select(vec![0, 1, 5])).prop_map(|(update, restart, history)| Settings {
        update,
        restart,
        history,
    })
}

fn story(settings: Settings) -> Story {
    let mut world = World::new(5);
    world.limit_history(settings.history);
    let network = world.create_network(overlay("net"));
    let config = settings.update;
    let start_first = config.order == UpdateOrder::StartFirst;
    let mut spec = with_task(replicated("web", 4), |task| {
        task.networks = vec![on(network)];
        task.resources.reservations.memory_bytes = 1 << 30;
        task.restart = Some(settings.restart.clone());
    });
    spec.endpoint.ports = vec![port(0, 80)];
    spec.update = Some(config.clone());
    let replicated = world.create(spec);
    let global = world.create(ServiceSpec {
        update: Some(config),
        ..with_task(global("agent"), |task| {
            task.networks = vec![on(network)];
            task.placement.constraints = vec!["node.labels.l!=1".into()];
            task.restart = Some(settings.restart);
        })
    });
    let ipam = IpamConfig {
        subnet: "10.77.0.0/28".parse().ok(),
        ..IpamConfig::default()
    };
    let tiny = world.create_network(NetworkSpec {
        ipam: vec![ipam],
        ..attachable("tiny")
    });
    world.settle();
    Story {
        world,
        replicated,
        start_first,
        global,
        network,
        tiny,
        wanted: 4,
    }
}

impl Story {
    fn happen(&mut self, event: &Event) {
        let world = &mut self.world;
        // The order of a slot's tasks follows from their times of creation.
        world.now = world.now.after(Duration::from_millis(1));
        let exists = |world: &World, id| {
            world
                .store
                .service(id)
                .is_some_and(|service| !service.pending_delete)
        };
        let node = |number: &u8| u128::from(*number) + 1;
        match event {
            Event::Lose(number) => world.lose(node(number)),
            Event::Back(number) => world.back(node(number)),
            Event::Drain(number) => world.availability(node(number), Availability::Drain),
            Event::Activate(number) => world.availability(node(number), Availability::Active),
            Event::Label(number, value) => world.label(node(number), "l", &value.to_string()),
            Event::Scale(replicas) if exists(world, self.replicated) => {
                self.wanted = u64::from(*replicas);
                // Canaries may forbid further replicas.
                let _ = world.try_scale(self.replicated, self.wanted);
            }
            Event::Image(number) => {
                for id in [self.replicated, self.global] {
                    if exists(world, id) {
                        world.update(id, |spec| image(spec, &format!("web:{number}")));
                    }
                }
            }
            Event::Break(number, fate) => {
                world.fates.insert(format!("web:{number}"), *fate);
            }
            Event::Mend => world.fates.clear(),
            Event::Create(name, replicas) => self.create(*name, *replicas),
            Event::Stubborn(stubborn) => world.stubborn = *stubborn,
            Event::RemoveNode(number) => {
                let id = NodeId::from_bits(node(number));
                if world.store.node(id).is_none() {
                    world.add_node(node(number));
                } else {
                    world
                        .request(ControlRequest::RemoveNode { id, force: true })
                        .expect("removed");
                }
            }
            Event::Attach(number, container) => self.attach(node(number), *container),
            Event::Detach(number, container) => self.detach(node(number), *container),
            Event::Settle => world.settle(),
            Event::Remove(0) if exists(world, self.global) => world.remove(self.global),
            Event::Remove(number) => {
                let found = world
                    .store
                    .service_by_name(&format!("s{number}"))
                    .map(|service| service.id);
                found.into_iter().for_each(|id| world.remove(id));
            }
            Event::Scale(_) => {}
            Event::Agents => world.agents(),
            Event::Plan => {
                world.plan();
            }
            Event::Pass(seconds) => world.pass(u64::from(*seconds)),
            Event::FailOver => world.fail_over(),
            Event::Steer(steering) => {
                for id in [self.replicated, self.global] {
                    // The command may not suit the state of the service.
                    let steering = *steering;
                    let _ = world.request(ControlRequest::SteerService { id, steering });
                }
            }
            Event::Rollout(canaries, rebalances) => world.update(self.replicated, |spec| {
                spec.canaries = *canaries;
                spec.rebalances = *rebalances;
            }),
        }
    }

    fn create(&mut self, name: u8, replicas: u8) {
        let plain = replicated(&format!("s{name}"), u64::from(replicas));
        let mut spec = with_task(plain, |task| {
            task.networks = vec![on(self.tiny)];
            task.placement.max_replicas = 2;
        });
        spec.endpoint.ports = vec![port(8000 + u16::from(name % 4), 80)];

        // The request may fail because the name or port is taken.
        let request = ControlRequest::CreateService(Box::new(spec));
        let _ = self.world.request(request);
    }

    fn attach(&mut self, node: u128, container: u8) {
        let spec = AttachmentSpec {
            last_addr: Some(Ipv4Addr::new(10, 77, 0, 2 + container)),
            ..joining("tiny", &format!("c{container}"))
        };

        // The request may fail because the node does not exist or no address is free.
        let _ = self.world.attach(node, spec);
    }

    fn detach(&mut self, node: u128, container: u8) {
        let found = self.world.store.attachment_of(
            NodeId::from_bits(node),
            self.tiny,
            &format!("c{container}"),
        );
        let ids: Vec<_> = found.map(|attachment| attachment.id).into_iter().collect();
        self.world.detach(node, &ids);
    }

    /// Checks the invariants.
    fn check(&self) {
        let store = &self.world.store;
        let mut used: BTreeSet<(NetworkId, Ipv4Addr)> = BTreeSet::new();
        let mut take =
            |network, addr| assert!(used.insert((network, addr)), "{addr} was given twice");
        for service in store.services() {
            service
                .endpoint
                .virtual_ips
                .iter()
                .for_each(|vip| take(vip.network, vip.addr));
        }

        for task in store
            .tasks()
            .filter(|task| !task.status.state.is_terminal())
        {
            for attachment in &task.networks {
                take(
                    attachment.network,
                    attachment.addr.expect("an overlay address").addr(),
                );
            }
        }

        for attachment in store.attachments() {
            take(attachment.network, attachment.addr.addr());
            assert!(store.node(attachment.node_id).is_some(), "its node is gone");
        }

        if let Some(ingress) = store.ingress_network() {
            store
                .nodes()
                .filter_map(|node| node.ingress_address)
                .for_each(|addr| take(ingress.id, addr));
        }

        self.check_slots();
        crate::store::check_indexes(store);
    }

    /// Checks that no slot has two tasks that should run, except in a start-first update. A further task
    /// may be prepared.
    fn check_slots(&self) {
        let mut slots: BTreeMap<(ServiceId, u64, Option<NodeId>), (u32, u32)> = BTreeMap::new();
        for task in self
            .world
            .store
            .tasks()
            .filter(|task| task.desired_state <= TaskState::Running)
        {
            let node = task.slot().node();
            let (all, started) = slots.entry((task.service_id, task.slot, node)).or_default();
            *all += 1;
            *started += u32::from(task.desired_state == TaskState::Running);
        }

        let most = if self.start_first { 2 } else { 1 };
        assert!(
            slots
                .values()
                .all(|(all, started)| *all <= 2 && *started <= most),
            "{}",
            self.world.show(self.replicated)
        );

        // On reachable nodes, a task that was told to stop does not keep running beside its
        // successor. One that scaling has removed has none.
        if !self.start_first {
            for task in self
                .world
                .runnable(self.replicated)
                .iter()
                .filter(|t| t.desired_state == TaskState::Running)
            {
                let beside = self
                    .world
                    .store
                    .tasks_of_slot(self.replicated, task.slot)
                    .find(|other| {
                        let node = other.node_id.and_then(|id| self.world.store.node(id));
                        other.id != task.id
                            && other.desired_state != TaskState::Remove
                            && other.status.state == TaskState::Running
                            && other.running_since <= task.meta.created_at
                            && node.is_some_and(|node| {
                                node.status.state == NodeState::Ready
                                    && node.status.since < task.meta.created_at
                            })
                            && task.meta.created_at.after(Duration::from_secs(70)) > self.world.now
                    });
                assert!(beside.is_none(), "{}", self.world.show(self.replicated));
            }
        }
    }

    /// Checks that updates do not wait forever, although the failures last.
    fn check_updates_end(&mut self) {
        for _ in 0..20 {
            if !self
                .world
                .store
                .services()
                .any(|service| is_advancing(service) && !service.pending_delete)
            {
                return;
            }
            self.world.run();
            self.world.pass(601);
        }
        let shown = [self.replicated, self.global].map(|id| self.world.show(id));
        panic!("an update does not end: {shown:?}");
    }

    /// Ends all failures, lets time pass, and checks that the cluster reaches the desired state.
    fn heal(&mut self) {
        self.check_updates_end();
        self.world.fates.clear();
        self.world.stubborn = false;
        for number in 1..=5 {
            self.world.back(number);
            self.world.availability(number, Availability::Active);
        }

        for id in [self.replicated, self.global] {
            if self
                .world
                .store
                .service(id)
                .is_some_and(|service| !service.pending_delete)
            {
                self.world.update(id, |spec| {
                    spec.canaries = None;
                    image(spec, "web:final");
                });
            }
        }

        for number in 1..9 {
            self.happen(&Event::Remove(number));
            for container in 0..6 {
                self.happen(&Event::Detach(number - 1, container));
            }
        }

        // A rollback restores the whole spec, including the number of replicas.
        if let ServiceMode::Replicated { replicas } = self.world.service(self.replicated).spec.mode
        {
            self.wanted = replicas;
        }

        for _ in 0..30 {
            self.world.run();
            self.world.pass(61);
        }

        self.world.run();
        self.check_healed();
    }

    /// Checks that the services run as desired, and that no address has leaked.
    fn check_healed(&self) {
        assert_eq!(
            self.world.running(self.replicated).len() as u64,
            self.wanted,
            "{}",
            self.world.show(self.replicated)
        );
        assert_eq!(
            self.world.runnable(self.replicated).len() as u64,
            self.wanted
        );
        assert!(
            self.world
                .running(self.replicated)
                .iter()
                .all(|task| task.spec.container.image == "web:final")
        );
        if self.world.store.service(self.global).is_some() {
            let label = |id| {
                self.world
                    .store
                    .node(id)
                    .and_then(|node| node.spec.labels.get("l").cloned())
            };
            let expected = self
                .world
                .store
                .nodes()
                .filter(|node| label(node.id).as_deref() != Some("1"))
                .count();
            assert_eq!(
                self.world.running(self.global).len(),
                expected,
                "{}",
                self.world.show(self.global)
            );
        }

        // No address leaks: only the gateway, two reserved addresses, the virtual IP addresses and
        // the addresses of the tasks are in use.
        let tasks = self.world.store.tasks_on_network(self.network).count();
        let vips = self.world.store.services_on_network(self.network).count();
        let used = self
            .world
            .store
            .addresses(self.network)
            .map(|space| space.used() as usize);
        assert_eq!(used, Some(3 + tasks + vips));
        assert_eq!(
            self.world
                .store
                .addresses(self.tiny)
                .map(|space| space.used()),
            Some(3)
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 32,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]
    #[test]
    fn accidents_in_any_order(
        events in prop::collection::vec(event(), 0..60),
        settings in settings(),
    ) {
        let mut story = story(settings);
        for event in &events {
            story.happen(event);
            story.check();
        }

        story.heal();
        story.check();
    }

    #[test]
    fn accidents_while_an_operator_steers(
        events in prop::collection::vec(steered_event(), 0..60),
        settings in settings(),
    ) {
        let mut story = story(settings);
        story.world.run();
        for event in &events {
            story.happen(event);
            story.check();
        }

        story.heal();
        prop_assert!(!story.world.service(story.replicated).is_rebalancing());
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 16,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    /// The differences sent by a hub add up to the complete assignment set.
    #[test]
    fn differences_add_up_to_the_whole(
        events in prop::collection::vec(event(), 0..40),
        settings in settings(),
    ) {
        use crate::dispatch::Hub;
        use shoal_proto::assignment::{AssignmentItem, AssignmentKey, AssignmentSet};
        type Known = BTreeMap<AssignmentKey, AssignmentItem>;

        fn take(known: &mut Known, set: AssignmentSet) {
            if set.complete {
                known.clear();
            }

            for key in set.remove {
                known.remove(&key);
            }

            known.extend(set.put.into_iter().map(|item| (item.key(), item)));
        }

        // Fields that the manager does not send to the agent are ignored.
        fn plain(known: &Known) -> Known {
            let mut plain = known.clone();
            for item in plain.values_mut() {
                if let AssignmentItem::Task(task) = item {
                    let task = std::sync::Arc::make_mut(task);
                    task.meta = Default::default();
                    task.status = Default::default();
                    task.running_since = Default::default();
                    task.ended_at = Default::default();
                }
            }

            plain
        }

        let mut story = story(settings);
        let mut hub = Hub::new(story.world.store.clone());
        let mut known: BTreeMap<NodeId, Known> = BTreeMap::new();
        let mut sequences: BTreeMap<NodeId, u64> = BTreeMap::new();
        for number in 1..=5 {
            let id = NodeId::from_bits(number);
            let set = hub.attach(id).decoded();
            sequences.insert(id, set.sequence);
            take(known.entry(id).or_default(), set);
        }

        for event in &events {
            story.happen(event);
            for (node, message) in hub.advance(&story.world.store) {
                let set = message.decoded();
                let sequence = sequences.entry(node).or_default();
                *sequence += 1;
                prop_assert_eq!(set.sequence, *sequence);
                take(known.entry(node).or_default(), set);
            }

            for (node, known) in &known {
                let mut whole = Known::new();
                take(&mut whole, crate::dispatch::full(&story.world.store, *node));
                prop_assert_eq!(plain(known), plain(&whole));
            }
        }
    }
}

/// A service for the scheduler test: replicas, memory in GiB, constraint, maximum per node, host
/// port.
type Workload = (u8, u8, Option<u8>, u8, Option<u8>);

fn workload() -> impl Strategy<Value = Workload> {
    (
        0..12u8,
        0..5u8,
        prop::option::of(0..3u8),
        0..4u8,
        prop::option::of(0..3u8),
    )
}

fn workload_spec(
    number: usize,
    (replicas, memory, label, most, host_port): Workload,
) -> ServiceSpec {
    let mut spec = with_task(
        replicated(&format!("s{number}"), u64::from(replicas)),
        |task| {
            task.resources.reservations.memory_bytes = i64::from(memory) << 30;
            task.placement.constraints = label
                .map(|label| format!("node.labels.l=={label}"))
                .into_iter()
                .collect();
            task.placement.max_replicas = u64::from(most);
            task.placement.spread = vec!["node.labels.l".into()];
        },
    );
    let host = |number: u8| shoal_proto::spec::PortConfig {
        mode: shoal_proto::spec::PublishMode::Host,
        ..port(8000 + u16::from(number), 80)
    };
    spec.endpoint.ports = host_port.map(host).into_iter().collect();
    spec
}

/// Resources used by the tasks on one node.
#[derive(Default)]
struct Held {
    memory: i64,
    ports: BTreeSet<u16>,
    of_service: BTreeMap<ServiceId, u64>,
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 16,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    /// No task is placed on a node without enough resources, and no task waits while a node has
    /// enough.
    #[test]
    fn placement_is_sound_and_complete(
        labels in prop::collection::vec(0..3u8, 0..6),
        workloads in prop::collection::vec(workload(), 0..8),
    ) {
        let mut world = World::new(labels.len() as u128);
        for (index, label) in labels.iter().enumerate() {
            world.label(index as u128 + 1, "l", &label.to_string());
        }

        for (number, workload) in workloads.iter().enumerate() {
            world.create(workload_spec(number, *workload));
        }

        world.run();
        let nodes = world.store.nodes().map(|node| (node.id, Held::default()));
        let mut held: BTreeMap<NodeId, Held> = nodes.collect();
        for task in world.store.tasks().filter(|task| task.status.state == TaskState::Running) {
            let node = task.node_id.expect("a node");
            let on_node = held.get_mut(&node).expect("known");
            on_node.memory += task.spec.resources.reservations.memory_bytes;
            prop_assert!(on_node.memory <= 8 << 30);
            for port in &task.ports {
                prop_assert!(on_node.ports.insert(port.published), "a port twice on a node");
            }

            let count = on_node.of_service.entry(task.service_id).or_default();
            *count += 1;
            let most = task.spec.placement.max_replicas;
            prop_assert!(most == 0 || *count <= most);
            let node = world.store.node(node).expect("known");
            prop_assert!(crate::store::constraint::all_match(&task.spec.placement.constraints, node));
        }

        for task in world.store.tasks().filter(|task| task.status.state != TaskState::Running) {
            let error = &task.status.error;
            prop_assert!(error.starts_with("no suitable node: "), "{error}");
            for (id, on_node) in &held {
                let node = world.store.node(*id).expect("known");
                let most = task.spec.placement.max_replicas;
                let replicas = on_node.of_service.get(&task.service_id).copied().unwrap_or(0);
                let fits = crate::store::constraint::all_match(&task.spec.placement.constraints, node)
                    && on_node.memory + task.spec.resources.reservations.memory_bytes <= 8 << 30
                    && !task.ports.iter().any(|port| on_node.ports.contains(&port.published))
                    && (most == 0 || replicas < most);
                prop_assert!(!fits, "it would fit on {}", id);
            }
        }
    }

    /// Subnets of networks that are created and removed never overlap, and VXLAN identifiers are
    /// never shared.
    #[test]
    fn subnets_never_overlap(
        steps in prop::collection::vec((0..12u8, any::<bool>(), prop::option::of(0..40u8)), 0..60),
    ) {
        let mut world = World::new(0);
        let mut cluster = (**world.store.cluster().expect("a cluster")).clone();
        cluster.pools.pools = vec![
            "10.0.0.0/21".parse().expect("a pool"),
            "10.1.0.0/23".parse().expect("a pool"),
        ];
        world.apply(&[crate::store::change::Change::update(cluster)]);
        for (number, settle, own) in steps {
            let name = format!("n{number}");
            let known = world.store.network_by_name(&name).map(|network| network.id);
            if let Some(id) = known {
                world.request(ControlRequest::RemoveNetwork(id)).expect("unused");
            } else {
                let subnet = own
                    .and_then(|own| format!("10.0.{}.{}/26", own / 4, own % 4 * 64).parse().ok());
                let ipam = subnet.map(|subnet| IpamConfig {
                    subnet: Some(subnet),
                    ..IpamConfig::default()
                });
                let spec = NetworkSpec { ipam: ipam.into_iter().collect(), ..overlay(&name) };

                // The request may fail because the pool is full or the subnet overlaps.
                let _ = world.request(ControlRequest::CreateNetwork(Box::new(spec)));
            }
            if settle {
                world.settle();
            }

            let mut taken: Vec<(u32, u32, u32)> = world
                .store
                .networks()
                .filter_map(|network| network.allocation.as_ref())
                .map(|a| (a.subnet.network().into(), a.subnet.broadcast().into(), a.vni))
                .collect();
            taken.sort_unstable();
            prop_assert!(taken.windows(2).all(|pair| pair[0].1 < pair[1].0), "{:?}", taken);
            let vnis: BTreeSet<u32> = taken.iter().map(|(_, _, vni)| *vni).collect();
            prop_assert_eq!(vnis.len(), taken.len());
        }
    }

    /// If two plans based on the same store are both applied, each slot still ends up with one
    /// task.
    #[test]
    fn a_plan_that_came_through_twice_leaves_one_task_a_slot(
        replicas in 1..8u64,
        lost in prop::option::of(1..4u128),
        start_between in any::<bool>(),
    ) {
        use crate::reconcile::{Dirty, plan_all};
        let mut world = World::new(4);
        world.settle();
        let web = world.create(replicated("web", replicas));
        let agent = world.create(global("agent"));
        if let Some(number) = lost {
            world.run();
            world.lose(number);
        }

        let store = world.store.clone();
        for _ in 0..2 {
            let plan = plan_all(&store, &Dirty::all(), world.now, &mut world.ids);
            world.apply(&plan.changes);
        }

        if start_between {
            world.agents();
        }

        for _ in 0..5 {
            world.run();
            world.pass(61);
        }

        world.run();
        for (id, wanted) in [(web, replicas), (agent, if lost.is_some() { 3 } else { 4 })] {
            prop_assert_eq!(world.running(id).len() as u64, wanted, "{}", world.show(id));
            prop_assert_eq!(world.runnable(id).len() as u64, wanted, "{}", world.show(id));
        }
    }

    /// An update without failures never stops more tasks than its parallelism allows, and completes
    /// even if the leader changes.
    #[test]
    fn updates_keep_to_their_parallelism(
        replicas in 1..10u64,
        parallelism in 0..4u64,
        delay in 0..3u64,
        start_first in any::<bool>(),
        leaders in prop::collection::vec(any::<bool>(), 80),
    ) {
        let mut world = World::new(4);
        let mut spec = replicated("web", replicas);
        spec.update = Some(UpdateConfig {
            parallelism,
            delay: Duration::from_secs(delay),
            monitor: Duration::ZERO,
            order: if start_first { UpdateOrder::StartFirst } else { UpdateOrder::StopFirst },
            ..UpdateConfig::default()
        });
        let web = world.create(spec);
        world.run();
        world.update(web, |spec| image(spec, "web:2"));
        let away = if parallelism == 0 { replicas } else { parallelism };
        for fails in leaders {
            world.plan();
            if fails {
                world.fail_over();
            }

            let serving = world.running(web).len() as u64;
            let least = if start_first { replicas } else { replicas.saturating_sub(away) };
            prop_assert!(serving >= least, "{} of {}: {}", serving, replicas, world.show(web));
            let runnable = world.runnable(web);
            prop_assert!(runnable.len() as u64 <= replicas + away);
            let started = runnable.iter().filter(|task| task.desired_state == TaskState::Running);
            let extra = if start_first { away } else { 0 };
            prop_assert!(started.count() as u64 <= replicas + extra);
            world.agents();
            world.pass(1);
        }

        for _ in 0..3 * replicas {
            world.run();
            world.pass(3);
        }

        world.run();
        prop_assert_eq!(world.update_state(web), "completed");
        prop_assert!(world.running(web).iter().all(|task| task.spec_version == 2));
        prop_assert_eq!(world.running(web).len() as u64, replicas);
    }
}
