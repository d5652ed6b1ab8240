//! Networks with several subnets, and with IPv6.

use shoal_proto::control::{AttachmentSpec, ControlRequest};
use shoal_proto::id::{NetworkId, ServiceId};
use shoal_proto::spec::{EndpointMode, IpamConfig, NetworkSpec};

use crate::testing::{World, attachable, joining, on, replicated, with_task};

/// Returns a network with these subnets. It has IPv6 if one of them is an IPv6 subnet, or the word `ipv6`.
fn network(name: &str, subnets: &str) -> NetworkSpec {
    let mut spec = attachable(name);
    for text in subnets.split_whitespace() {
        match text.parse() {
            Ok(subnet) => spec.ipam.push(IpamConfig {
                subnet: Some(subnet),
                ..IpamConfig::default()
            }),
            Err(_) => {
                spec.ipv6 = true;
                spec.ipv6_subnet = text.parse().ok();
            }
        }
    }
    spec
}

fn create(world: &mut World, name: &str, subnets: &str) -> NetworkId {
    let id = world.create_network(network(name, subnets));
    world.settle();
    id
}

fn deploy(world: &mut World, replicas: u64, network: NetworkId) -> ServiceId {
    let mut spec = with_task(replicated("web", replicas), |task| {
        task.networks = vec![on(network)];
    });
    spec.endpoint.mode = EndpointMode::Dnsrr;
    let id = world.create(spec);
    world.run();
    id
}

fn refusal(world: &mut World, spec: NetworkSpec) -> String {
    let request = ControlRequest::CreateNetwork(Box::new(spec));
    world.request(request).unwrap_err().message
}

#[test]
fn addresses_come_from_the_next_subnet_when_the_first_is_full() {
    let mut world = World::new(2);
    let wide = create(&mut world, "wide", "10.82.0.0/29 10.81.0.0/28");
    let web = deploy(&mut world, 7, wide);

    let tasks = world.running(web);
    let mut found: Vec<_> = tasks
        .iter()
        .filter_map(|task| task.networks[0].addr)
        .collect();
    found.sort();
    assert_eq!(
        format!("{found:?}"),
        "[10.81.0.2/28, 10.81.0.3/28, 10.82.0.2/29, 10.82.0.3/29, 10.82.0.4/29, 10.82.0.5/29, \
         10.82.0.6/29]"
    );

    world.scale(web, 19);
    world.run();
    assert_eq!(world.running(web).len(), 18);
    assert_eq!(
        world.attach(1, joining("wide", "c")).unwrap_err().message,
        "network wide has no free address left in 10.82.0.0/29, 10.81.0.0/28, and does not grow because its subnet was chosen by \
         a user: run `shoal network update --subnet-add SUBNET wide`"
    );
}

#[test]
fn automatic_subnets_avoid_all_subnets_of_other_networks() {
    let mut world = World::new(1);
    world.settle();
    create(&mut world, "wide", "10.0.1.0/24 10.0.2.0/24");
    let first = create(&mut world, "first", "ipv6");
    let second = create(&mut world, "second", "ipv6");

    let subnets = |id| world.store.network(id).unwrap().subnets().unwrap();
    assert_eq!(subnets(first).first.subnet.to_string(), "10.0.3.0/24");
    assert_ne!(subnets(first).ipv6, subnets(second).ipv6);
    let ipv6 = subnets(first).ipv6.unwrap();
    assert!(ipv6.addr().is_unique_local() && ipv6.prefix_len() == 64);
}

#[test]
fn unsuitable_subnets_are_refused_with_the_reason() {
    let mut world = World::new(1);
    create(&mut world, "old", "10.7.0.0/24 10.8.0.0/24 fd00:7::/64");
    for (subnets, expected) in [
        (
            "10.5.0.0/16 10.5.1.0/24",
            "10.5.0.0/16 and 10.5.1.0/24 overlap",
        ),
        ("10.5.0.0/24 10.8.0.0/25", "overlaps with network old"),
        ("fd00:7::/48", "overlaps with network old"),
        ("fd00:5::/121", "can be at most 120"),
        ("10.5.0.0/24 10.6.0.0/29 fd00:5::/120", "can be at most 119"),
        ("fe80::/64", "fc00::/7 or 2000::/3"),
        ("ff02::/64", "fc00::/7 or 2000::/3"),
    ] {
        let message = refusal(&mut world, network("new", subnets));
        assert!(message.contains(expected), "{subnets}: {message}");
    }

    let mut narrow = network("new", "ipv6");
    narrow.driver_options = [("com.docker.network.driver.mtu".into(), "1300".into())].into();
    assert!(refusal(&mut world, narrow).ends_with("needs at least 1330"));
}

#[test]
fn a_fixed_ipv6_address_selects_its_ipv4_address() {
    let mut world = World::new(1);
    create(&mut world, "app", "10.5.0.0/28 fd00:5::/64");
    create(&mut world, "plain", "");
    let mut attach = |network, container, ipv4: &str, ipv6: &str| {
        let spec = AttachmentSpec {
            addr: ipv4.parse().ok(),
            ipv6_addr: ipv6.parse().ok(),
            ..joining(network, container)
        };
        match world.attach(1, spec) {
            Ok(attachment) => attachment.addr.to_string(),
            Err(failure) => failure.message,
        }
    };

    assert_eq!(attach("app", "a", "", "fd00:5::a"), "10.5.0.10/28");
    assert_eq!(attach("app", "b", "10.5.0.3", "fd00:5::3"), "10.5.0.3/28");
    assert!(attach("app", "c", "", "fd00:5::a").contains("already in use"));
    assert!(attach("app", "c", "", "fd00:5::10").ends_with("between fd00:5:: and fd00:5::f"));
    assert!(attach("app", "c", "10.5.0.4", "fd00:5::5").contains("belongs to 10.5.0.5"));
    assert!(attach("plain", "c", "", "fd00:5::5").ends_with("has no IPv6"));
}
