use arc_swap::ArcSwap;
use proptest::prelude::*;
use shoal_proto::assignment::{FormerOwner, NetworkRecord, ServiceRecord};
use shoal_proto::id::{NetworkId, TaskId};
use shoal_proto::spec::EndpointMode;

use super::*;
use crate::dns::zone::View;

fn node(number: u8) -> NodeId {
    NodeId::from_bits(number.into())
}

/// Returns the service `s<number>` with the alias `app`, at 10.0.0.<number>.
fn service(number: u8) -> ServiceRecord {
    ServiceRecord {
        network: NetworkId::default(),
        service: ServiceId::from_bits(number.into()),
        name: format!("s{number}"),
        aliases: vec!["app".to_owned()],
        mode: EndpointMode::Vip,
        virtual_ip: Some(Ipv4Addr::new(10, 0, 0, number)),
    }
}

/// Returns a task at 10.0.1.<number>.
fn task(number: u8, of: u8, on: u8, serving: bool) -> EndpointRecord {
    let owner = EndpointOwner::Task(TaskId::from_bits(u128::from(number) << 8 | u128::from(of)));
    EndpointRecord {
        node_addr: Some([192, 168, 0, on].into()),
        service: Some(service(of).service),
        name: format!("s{of}.{number}"),
        serving,
        ..EndpointRecord::new(
            NetworkId::default(),
            owner,
            [10, 0, 1, number].into(),
            node(on),
        )
    }
}

fn network(
    services: impl IntoIterator<Item = ServiceRecord>,
    tasks: impl IntoIterator<Item = EndpointRecord>,
) -> ClusterNetwork {
    let record = NetworkRecord {
        name: "net".to_owned(),
        subnet: "10.0.0.0/23".parse().ok(),
        ..NetworkRecord::default()
    };
    ClusterNetwork {
        services: services
            .into_iter()
            .map(|one| (one.service, Arc::new(one)))
            .collect(),
        ..ClusterNetwork::new(record, tasks)
    }
}

/// Derives a network on node 1, which does not reach the `blocked` nodes.
fn derive(network: &ClusterNetwork, blocked: &[u8]) -> Derived {
    let mut derived = Derived::default();
    derived.follow(network, viewpoint(blocked));
    derived
}

fn viewpoint(blocked: &[u8]) -> Viewpoint {
    Viewpoint {
        node: node(1),
        blocked: blocked.iter().copied().map(node).collect(),
        ..Viewpoint::default()
    }
}

fn view(networks: &[ClusterNetwork]) -> View {
    let zone = |network| Arc::new(ArcSwap::from_pointee(derive(network, &[]).zone));
    View {
        zones: networks.iter().map(zone).collect(),
        ..View::default()
    }
}

fn resolve(networks: &[ClusterNetwork], name: &str) -> String {
    format!("{:?}", view(networks).resolve(name).expect("a known name"))
}

#[test]
fn names_and_owners_have_their_ipv6_addresses() {
    let mut network = network([service(1), service(2)], [task(2, 2, 1, true)]);
    network.record.ipv6_subnet = "fd00::/64".parse().ok();
    let networks = [network];

    assert_eq!(resolve(&networks, "app"), "[10.0.0.2, fd00::2]");
    assert_eq!(resolve(&networks, "tasks.s2.net"), "[10.0.1.2, fd00::102]");
    assert_eq!(
        view(&networks).owner("fd00::2".parse().unwrap()).unwrap(),
        "s2.net"
    );
    assert_eq!(view(&networks).owner("fd00::3".parse().unwrap()), None);
}

#[test]
fn a_virtual_address_without_tasks_is_the_last_resort() {
    let app = |networks: &[&[(u8, bool)]]| {
        let of = |all: &&[(u8, bool)]| {
            let tasks = all
                .iter()
                .map(|(number, serving)| task(*number, *number, 1, *serving));
            network(all.iter().map(|(number, _)| service(*number)), tasks)
        };
        resolve(&Vec::from_iter(networks.iter().map(of)), "app")
    };
    assert_eq!(
        app(&[&[(1, false), (2, true), (3, true)]]),
        "[10.0.0.2, 10.0.0.3]"
    );
    assert_eq!(app(&[&[(1, false)], &[(2, true)]]), "[10.0.0.2]");
    assert_eq!(app(&[&[(1, true)], &[(2, true)]]), "[10.0.0.1]");
    assert_eq!(app(&[&[], &[(1, false)], &[(2, false)]]), "[10.0.0.1]");
}

#[test]
fn a_host_name_stands_in_for_a_service_without_a_healthy_task() {
    let named = EndpointRecord {
        aliases: vec!["S1".to_owned()],
        ..task(5, 1, 2, false)
    };
    let starting = [network([service(1)], [named.clone()])];
    let healthy = [network([service(1)], [named, task(6, 1, 2, true)])];

    assert_eq!(resolve(&starting, "s1"), "[10.0.1.5]");
    assert_eq!(resolve(&healthy, "s1"), "[10.0.0.1]");
}

#[test]
fn a_task_that_is_listed_early_gets_no_requests() {
    let early = EndpointRecord {
        listed_early: true,
        ..task(5, 1, 2, false)
    };
    let network = network(
        [service(1)],
        [early, task(6, 1, 2, true), task(7, 1, 2, false)],
    );

    let behind = derive(&network, &[]).virtual_addresses;
    assert_eq!(format!("{behind:?}"), "{10.0.0.1: [10.0.1.6]}");
    assert_eq!(resolve(&[network], "tasks.s1"), "[10.0.1.5, 10.0.1.6]");
}

/// Returns a task whose container has started, and that gets no requests yet.
fn starting(number: u8, of: u8) -> EndpointRecord {
    EndpointRecord {
        aliases: vec![format!("host{number}")],
        ..task(number, of, 2, false)
    }
}

/// Resolves a name for the task at 10.0.1.<asker>.
fn resolve_for(asker: u8, network: &ClusterNetwork, name: &str) -> String {
    let mut view = view(std::slice::from_ref(network));
    view.resolver.addresses = vec![IpAddr::from([10, 0, 1, asker])];
    format!("{:?}", view.resolve(name).expect("a known name"))
}

#[test]
fn only_a_starting_task_finds_the_started_tasks_of_its_service() {
    // The managers have not heard of the start of 4, and 8 has no container.
    let tasks = [
        task(4, 1, 1, false),
        starting(5, 1),
        task(6, 1, 2, true),
        starting(7, 2),
        task(8, 1, 2, false),
    ];
    let network = network([service(1), service(2)], tasks);
    let found = |asker, name| resolve_for(asker, &network, name);

    assert_eq!(found(4, "tasks.s1"), "[10.0.1.4, 10.0.1.5, 10.0.1.6]");
    assert_eq!(found(5, "tasks.s1.net"), "[10.0.1.5, 10.0.1.6]");
    assert_eq!(found(6, "tasks.s1"), "[10.0.1.6]");
    assert_eq!(found(7, "tasks.s1"), "[10.0.1.6]");
    assert_eq!(found(5, "tasks.s2"), "[]");
}

#[test]
fn the_name_of_a_service_leads_a_starting_task_to_itself_unless_another_serves() {
    let services = || [service(1), service(2)];
    let down = network(services(), [starting(5, 1), starting(6, 1)]);
    assert_eq!(resolve_for(5, &down, "s1"), "[10.0.1.5]");
    assert_eq!(resolve_for(6, &down, "app"), "[10.0.1.6]");
    assert_eq!(resolve_for(5, &down, "s2"), "[10.0.0.2]");
    assert_eq!(resolve_for(9, &down, "s1"), "[10.0.0.1]");

    let up = network(services(), [starting(5, 1), task(6, 1, 2, true)]);
    assert_eq!(resolve_for(5, &up, "s1"), "[10.0.0.1]");
}

#[test]
fn tasks_behind_a_blocked_path_get_requests_only_as_the_last_ones() {
    let network = network(
        [service(1)],
        [
            task(5, 1, 2, true),
            task(6, 1, 3, true),
            task(7, 1, 1, false),
        ],
    );
    let behind = |blocked| format!("{:?}", derive(&network, blocked).virtual_addresses);

    assert_eq!(behind(&[2]), "{10.0.0.1: [10.0.1.6]}");
    assert_eq!(behind(&[2, 3]), "{10.0.0.1: [10.0.1.5, 10.0.1.6]}");
    assert_eq!(derive(&network, &[2]).tables, derive(&network, &[]).tables);
}

#[test]
fn a_former_owner_is_dropped_unless_its_node_has_the_address_again() {
    let former = |number| FormerOwner {
        task: TaskId::default(),
        addr: [10, 0, 1, number].into(),
        node: node(2),
        sender: [192, 168, 0, 2].into(),
    };
    let mut network = network([], [task(5, 1, 2, true), task(6, 1, 3, true)]);
    network.record.former_owners = vec![former(5), former(6), former(7)];

    let dropped = derive(&network, &[]).former_owners().into_iter();
    assert_eq!(
        Vec::from_iter(dropped.map(|(_, addr)| addr.octets()[3])),
        [6, 7]
    );
}

fn any_network() -> impl Strategy<Value = ClusterNetwork> {
    let services = prop::collection::btree_map(1..4u8, (any::<bool>(), 1..3u8), 0..4);
    let tasks = prop::collection::btree_map(1..40u8, (1..5u8, 1..4u8, 0..3u8), 0..30);
    (services, tasks).prop_map(|(services, tasks)| {
        // Services pass their virtual addresses on to each other.
        let shift = services.values().next().map_or(0, |(_, shift)| *shift);
        let services = services
            .into_iter()
            .map(|(number, (has_address, _))| ServiceRecord {
                virtual_ip: has_address.then(|| [10, 0, 0, number + shift].into()),
                ..service(number)
            });
        let tasks = tasks
            .into_iter()
            .map(|(number, (of, on, state))| EndpointRecord {
                listed_early: state == 1,
                aliases: vec!["app".to_owned()],
                ..task(number, of, on, state == 2)
            });

        let mut network = network(services, tasks);
        network.record.ipv6_subnet = "fd00::/64".parse().ok();
        network
    })
}

proptest! {
    #[test]
    fn following_changes_equals_a_new_beginning(
        versions in prop::collection::vec((any_network(), prop::bool::weighted(0.2)), 1..6),
    ) {
        let mut derived = Derived::default();
        let mut in_companion = Zone::default();
        for (network, is_blocked) in versions {
            let blocked: &[u8] = if is_blocked { &[2] } else { &[] };
            derived.follow(&network, viewpoint(blocked));
            prop_assert_eq!(&derived, &derive(&network, blocked));

            if let Some(change) = derived.zone.change_from(Some(&in_companion)) {
                in_companion = in_companion.changed(change);
            }
            prop_assert_eq!(&in_companion, &derived.zone);
        }
    }
}
