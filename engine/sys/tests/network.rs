//! Tests of links, addresses, routes and queues. Each runs in a new network namespace and needs root.
#![expect(clippy::unwrap_used, reason = "tests")]
#![expect(
    clippy::too_many_lines,
    reason = "a live test runs many steps in the same network namespace"
)]

use std::net::{IpAddr, UdpSocket};
use std::os::fd::AsFd;
use std::time::Duration;

use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::address::{self, Address};
use shoal_engine_sys::netlink::link::{self, Veth, Vxlan};
use shoal_engine_sys::netlink::{Family, NetlinkSocket, neighbour, traffic};
use shoal_engine_sys::netns::Namespace;

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

#[test]
fn buckets_and_the_redirects_of_both_hooks_are_read_as_they_were_written() {
    let test = || {
        let mut route = NetlinkSocket::open(Family::Route).unwrap();
        let [source, first, second] = ["a", "b", "c"].map(|name| {
            route.request(link::create_ifb(name, 0)).unwrap();
            link::find(&mut route, name).unwrap().unwrap().index
        });
        for bytes_per_second in [1250, 125_000_000_000] {
            let bucket = traffic::TokenBucket {
                bytes_per_second,
                queue_bytes: 1 << 24,
            };
            route
                .request(traffic::put_bucket(first, bucket, 1 << 17))
                .unwrap();
            assert_eq!(
                traffic::list_buckets(&mut route).unwrap(),
                [(first, bucket)]
            );
        }

        let hooks = [traffic::Hook::Receive, traffic::Hook::Send];
        let targets = |route: &mut NetlinkSocket| {
            hooks.map(|hook| traffic::find_redirect(route, source, hook).unwrap())
        };
        for (hook, target) in hooks.into_iter().zip([first, second]) {
            route.request(traffic::put_hooks(source)).unwrap();
            route
                .request(traffic::add_redirect(source, hook, target))
                .unwrap();
        }
        assert_eq!(targets(&mut route), [Some(first), Some(second)]);
        route
            .request(traffic::clear_hook(source, hooks[0]))
            .unwrap();
        route.request(link::delete(second)).unwrap();
        assert_eq!(targets(&mut route), [None, Some(0)]);
    };
    Namespace::create(test).unwrap();
}

#[test]
fn a_port_number_belongs_to_one_socket() {
    let first = NetlinkSocket::open_at(Family::Route, 0x7fff_1234).unwrap();
    let second = NetlinkSocket::open_at(Family::Route, 0x7fff_1234).unwrap_err();
    assert_eq!(second.kind(), std::io::ErrorKind::AddrInUse);
    drop(first);
    NetlinkSocket::open_at(Family::Route, 0x7fff_1234).unwrap();
}

#[test]
fn links_of_a_group_are_removed_together() {
    Namespace::create(|| {
        let mut socket = NetlinkSocket::open(Family::Route).unwrap();
        for (name, group) in [("a", 77), ("b", 77), ("c", 78)] {
            let bridge = link::create_bridge(name, None, 1500, group);
            socket.request(bridge).unwrap();
        }

        let kept = link::find(&mut socket, "c").unwrap().unwrap();
        socket.request(link::set_alias(kept.index, "mine")).unwrap();
        socket.request(link::delete_group(77)).unwrap();
        let again = socket.request(link::delete_group(77)).unwrap_err();
        assert!(again.missing(), "{again:?}");
        assert_eq!(link::find(&mut socket, "a").unwrap(), None);
        assert_eq!(link::find(&mut socket, "b").unwrap(), None);

        let found = link::find_index(&mut socket, kept.index).unwrap().unwrap();
        assert_eq!((found.name.as_str(), found.alias.as_str()), ("c", "mine"));
        assert_eq!(link::find_index(&mut socket, 999_999).unwrap(), None);
    })
    .unwrap();
}

#[test]
fn links_addresses_routes_and_forwarding_entries_come_back_as_they_were_put() {
    let (inner, ()) = Namespace::create(|| ()).unwrap();
    let (_outer, ()) = Namespace::create(|| {
        let mut socket = NetlinkSocket::open(Family::Route).unwrap();
        let mac = [2, 0x42, 10, 0, 0, 1];
        socket
            .request(link::create_bridge("br0", Some(mac), 1400, 77))
            .unwrap();
        let again = socket
            .request(link::create_bridge("br0", None, 1400, 77))
            .unwrap_err();
        assert!(again.exists(), "{again}");
        let bridge = link::find(&mut socket, "br0").unwrap().unwrap();
        assert_eq!(
            (
                bridge.kind.as_str(),
                bridge.mac,
                bridge.mtu,
                bridge.group,
                bridge.up
            ),
            ("bridge", mac, 1400, 77, true)
        );

        let veth = Veth {
            name: "v0",
            master: bridge.index,
            peer_name: "eth0",
            peer_mac: Some([2, 0x42, 10, 0, 0, 2]),
            peer_netns: inner.as_fd(),
            mtu: 1400,
            group: 77,
        };

        socket.request(link::create_veth(&veth)).unwrap();
        socket.request(link::set_isolated("v0")).unwrap();
        assert_eq!(
            link::find(&mut socket, "v0").unwrap().unwrap().master,
            bridge.index
        );

        assert_eq!(link::find(&mut socket, "nothing").unwrap(), None);
        let vxlan = Vxlan {
            name: "vxlan0",
            vni: 4097,
            local: ip("10.9.9.9"),
            port: 4790,
            mtu: 1350,
            netns: inner.as_fd(),
            group: 77,
        };

        let address = Address {
            link: bridge.index,
            addr: ip("10.9.9.9"),
            prefix_len: 24,
        };

        socket.request(address::add(address)).unwrap();
        assert!(
            address::list(&mut socket, IpVersion::V4)
                .unwrap()
                .contains(&address)
        );
        let own = address::list_of(&mut socket, IpVersion::V4, bridge.index).unwrap();
        assert_eq!(own, [address]);
        socket.request(link::create_vxlan(&vxlan)).unwrap();
    })
    .unwrap();
    let mut socket = inner
        .enter(|| NetlinkSocket::open(Family::Route).unwrap())
        .unwrap();
    let eth0 = link::find(&mut socket, "eth0").unwrap().unwrap();
    assert_eq!(
        (eth0.mac, eth0.up, eth0.mtu),
        ([2, 0x42, 10, 0, 0, 2], false, 1400)
    );

    let route = address::default_route(ip("10.0.0.1"), eth0.index);
    let results = socket.batch(&[
        link::set_up(eth0.index),
        address::add(Address {
            link: eth0.index,
            addr: ip("10.0.0.2"),
            prefix_len: 24,
        }),
        link::delete_by_name("none"),
        address::put_route(route),
    ]);

    assert!(
        results[0].is_ok() && results[1].is_ok() && results[3].is_ok(),
        "{results:?}"
    );

    assert!(results[2].as_ref().unwrap_err().missing());
    assert!(
        address::list_routes(&mut socket, IpVersion::V4)
            .unwrap()
            .contains(&route)
    );
    let vxlan = link::find(&mut socket, "vxlan0").unwrap().unwrap();
    assert_eq!(
        (vxlan.vni, vxlan.vxlan_port, vxlan.vxlan_local),
        (4097, 4790, Some(ip("10.9.9.9")))
    );

    let mac = [2, 0x42, 10, 1, 0, 5];
    let peer = ip("10.9.9.8");
    let other = ip("10.9.9.7");
    socket
        .request(neighbour::put_forwarding(vxlan.index, mac, other))
        .unwrap();
    socket
        .request(neighbour::put_forwarding(vxlan.index, mac, peer))
        .unwrap();
    socket
        .request(neighbour::put(vxlan.index, ip("10.1.0.5"), mac))
        .unwrap();
    assert_eq!(
        neighbour::list_forwarding(&mut socket, vxlan.index).unwrap(),
        [(mac, peer)]
    );

    assert_eq!(
        neighbour::list(&mut socket, vxlan.index).unwrap(),
        [(ip("10.1.0.5"), mac)]
    );

    socket
        .request(neighbour::remove_forwarding(vxlan.index, mac, peer))
        .unwrap();
    socket
        .request(neighbour::remove(vxlan.index, ip("10.1.0.5")))
        .unwrap();
    assert_eq!(
        neighbour::list_forwarding(&mut socket, vxlan.index).unwrap(),
        []
    );

    assert_eq!(neighbour::list(&mut socket, vxlan.index).unwrap(), []);
}

/// Gives a link of the current namespace an address, and returns a socket at this address.
fn socket_on(name: &str, addr: &str) -> UdpSocket {
    let mut route = NetlinkSocket::open(Family::Route).unwrap();
    let link = link::find(&mut route, name).unwrap().unwrap().index;
    let address = Address {
        link,
        addr: ip(addr),
        prefix_len: 24,
    };
    route.request(link::set_up(link)).unwrap();
    route.request(address::add(address)).unwrap();

    let socket = UdpSocket::bind((addr, 7)).unwrap();
    let time_limit = Duration::from_secs(30);
    socket.set_read_timeout(Some(time_limit)).unwrap();
    socket
}

#[test]
fn a_second_sender_with_the_same_mac_does_not_take_the_entry_of_a_port() {
    Namespace::create(|| {
        let mut route = NetlinkSocket::open(Family::Route).unwrap();
        let create = link::create_bridge("br0", Some([2, 0x42, 10, 0, 0, 1]), 1500, 77);
        route.request(create).unwrap();
        let master = link::find(&mut route, "br0").unwrap().unwrap().index;
        let client = socket_on("br0", "10.0.0.1");
        let mac = [2, 0x42, 10, 0, 0, 2];
        let [owner, stale] = ["owner", "stale"].map(|name| {
            let (namespace, ()) = Namespace::create(|| ()).unwrap();
            let veth = Veth {
                name,
                master,
                peer_name: "eth0",
                peer_mac: Some(mac),
                peer_netns: namespace.as_fd(),
                mtu: 1500,
                group: 77,
            };
            route.request(link::create_veth(&veth)).unwrap();
            namespace.enter(|| socket_on("eth0", "10.0.0.2")).unwrap()
        });
        let port = link::find(&mut route, "owner").unwrap().unwrap().index;
        route.request(neighbour::put_port(port, mac)).unwrap();

        // A port forwards only some time after its link has come up.
        let everyone = UdpSocket::bind("10.0.0.255:7").unwrap();
        let pause = Duration::from_millis(20);
        everyone.set_read_timeout(Some(pause)).unwrap();
        let mut buffer = [0; 8];
        for (sender, text) in [(&owner, b"new"), (&stale, b"old")] {
            sender.set_broadcast(true).unwrap();
            let has_arrived = (0..1500).any(|_| {
                sender.send_to(text, "10.0.0.255:7").unwrap();
                everyone.recv(&mut buffer).is_ok() && buffer.starts_with(text)
            });
            assert!(has_arrived);
        }

        route
            .request(neighbour::put(master, ip("10.0.0.2"), mac))
            .unwrap();
        client.send_to(b"hello", "10.0.0.2:7").unwrap();
        let length = owner.recv(&mut buffer).unwrap();
        assert_eq!(&buffer[..length], b"hello");
    })
    .unwrap();
}
