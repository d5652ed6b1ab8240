//! Tests of published ports, from this host and from a neighbour: a network namespace that is
//! connected to this host by a veth pair.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsFd, AsRawFd};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use shoal_engine::container::RemoveOptions;
use shoal_engine::model::network::NetworkCreate;
use shoal_engine::model::{HostConfig, PortBinding};
use shoal_engine::options::AddressPool;
use shoal_engine_sys::netlink::{Family, NetlinkSocket, link};
use shoal_engine_sys::netns::Namespace;

use super::harness::Host;

#[expect(
    clippy::disallowed_methods,
    reason = "the test configures the neighbour's network with the ip command"
)]
pub(crate) fn ip(words: &str) {
    let status = Command::new("ip").args(words.split(' ')).status().unwrap();
    assert!(status.success(), "ip {words}");
}

fn reaches(address: &str) -> bool {
    let address: SocketAddr = address.parse().unwrap();
    TcpStream::connect_timeout(&address, Duration::from_millis(700)).is_ok()
}

pub(crate) async fn what_is_published_on_loopback_is_for_this_host_alone(host: Host) -> Host {
    let (neighbour, ()) = Namespace::create(|| ()).unwrap();
    let handle = format!(
        "/proc/{}/fd/{}",
        std::process::id(),
        neighbour.as_fd().as_raw_fd()
    );
    ip("link add test0 type veth peer name test1");
    ip(&format!("link set test1 netns {handle}"));
    ip("addr add 10.99.0.1/24 dev test0");
    ip("link set test0 up");
    neighbour
        .enter(|| {
            ip("addr add 10.99.0.2/24 dev test1");
            ip("link set test1 up");
            // With this setting, and with its own loopback interface down, the neighbour sends
            // packets for 127.0.0.1 to this host.
            shoal_engine_sys::netns::write_setting("ipv4/conf/test1/route_localnet", "1").unwrap();
            ip("route add 127.0.0.1/32 via 10.99.0.1");
        })
        .unwrap();
    let binding = |address: &str, port: &str| PortBinding {
        host_ip: address.to_owned(),
        host_port: port.to_owned(),
    };
    let bindings = vec![binding("127.0.0.1", "8081"), binding("", "8082")];
    let wanted = HostConfig {
        network_mode: "bridge".to_owned(),
        port_bindings: Some(BTreeMap::from([("80/tcp".to_owned(), Some(bindings))])),
        ..HostConfig::default()
    };
    let id = host
        .create("served", &["httpd", "-f", "-p", "80", "-h", "/tmp"], wanted)
        .await;
    host.engine.containers().start(&id).await.unwrap();
    host.until("this host can connect to the published port", async || {
        !page("127.0.0.1:8081").is_empty()
    })
    .await;
    // The neighbour can connect to a port that is published on all addresses.
    assert!(neighbour.enter(|| reaches("10.99.0.1:8082")).unwrap());
    assert!(
        !neighbour.enter(|| reaches("127.0.0.1:8081")).unwrap(),
        "a neighbour can connect to a port published on loopback"
    );
    assert!(!neighbour.enter(|| reaches("10.99.0.1:8081")).unwrap());

    ip("link del test0");
    host
}

/// Requests a page from the server at `address`. Returns an empty string if there is no server.
fn page(address: &str) -> String {
    let address: SocketAddr = address.parse().unwrap();
    let Ok(mut stream) = TcpStream::connect_timeout(&address, Duration::from_secs(2)) else {
        return String::new();
    };
    stream
        .set_read_timeout(Some(Duration::from_secs(2)))
        .unwrap();
    let mut text = String::new();
    let _reset = stream
        .write_all(b"GET /content HTTP/1.0\r\n\r\n")
        .and_then(|()| stream.read_to_string(&mut text));
    text
}

/// Sends a datagram to `address` and returns the answer, or an empty string if there is none.
fn echo(socket: &UdpSocket, address: &str) -> String {
    socket
        .set_read_timeout(Some(Duration::from_millis(300)))
        .unwrap();
    let mut bytes = [0; 64];
    let received = socket
        .send_to(b"hello", address)
        .and_then(|_| socket.recv_from(&mut bytes));
    received.map_or_else(
        |_| String::new(),
        |(length, _)| String::from_utf8_lossy(&bytes[..length]).into_owned(),
    )
}

/// Ports are published on IPv4 and IPv6 addresses of the host, although containers have only IPv4
/// addresses.
pub(crate) async fn ports_lead_in_over_version_6(host: Host) -> Host {
    let binding = |address: &str, port: &str| PortBinding {
        host_ip: address.to_owned(),
        host_port: port.to_owned(),
    };
    let ports = BTreeMap::from([
        (
            "80/tcp".to_owned(),
            Some(vec![
                binding("", "8083"),
                binding("::1", "8084"),
                binding("0.0.0.0", "8085"),
            ]),
        ),
        ("53/udp".to_owned(), Some(vec![binding("", "8083")])),
    ]);
    let wanted = HostConfig {
        network_mode: "bridge".to_owned(),
        port_bindings: Some(ports),
        ..HostConfig::default()
    };
    let id = host
        .create("served", &["httpd", "-f", "-p", "80", "-h", "/srv"], wanted)
        .await;
    host.engine.containers().start(&id).await.unwrap();
    let inside = Namespace::open(&host.options.exec_root.join("netns").join(&id)).unwrap();
    let answering = inside
        .enter(|| UdpSocket::bind("0.0.0.0:53"))
        .unwrap()
        .unwrap();
    answering
        .set_read_timeout(Some(Duration::from_secs(1)))
        .unwrap();
    let answering = Arc::new(answering);
    let server = Arc::downgrade(&answering);
    let server = std::thread::spawn(move || {
        let mut bytes = [0; 64];
        while let Some(socket) = server.upgrade() {
            if let Ok((length, from)) = socket.recv_from(&mut bytes) {
                let _gone = socket.send_to(&[b"heard ", &bytes[..length]].concat(), from);
            }
        }
    });
    let shown = host.inspect(&id).await.network_settings.ports;
    let shown: Vec<_> = shown["80/tcp"]
        .iter()
        .flatten()
        .map(|one| format!("{} {}", one.host_ip, one.host_port))
        .collect();
    assert_eq!(
        shown,
        ["0.0.0.0 8083", ":: 8083", "::1 8084", "0.0.0.0 8085"]
    );

    let mut host = host;
    for _ in 0..2 {
        for address in [
            "127.0.0.1:8083",
            "[::1]:8083",
            "[::1]:8084",
            "127.0.0.1:8085",
        ] {
            host.until(address, async || page(address).contains("from the image"))
                .await;
        }
        assert_eq!(
            page("[::1]:8085") + &page("127.0.0.1:8084"),
            "",
            "a port published for one IP version must be closed for the other"
        );
        let sender = UdpSocket::bind("[::1]:0").unwrap();
        host.until("the container answers a datagram", async || {
            echo(&sender, "[::1]:8083") == "heard hello"
        })
        .await;
        // The ports must still work after a restart of the daemon.
        host = host.reopen().await;
    }
    drop(answering);
    server.join().unwrap();
    let remove = RemoveOptions {
        force: true,
        volumes: true,
        link: false,
    };
    host.engine.containers().remove(&id, remove).await.unwrap();
    TcpListener::bind("[::]:8083").expect("the port is free again");
    UdpSocket::bind("[::]:8083").expect("the port is free again");
    host
}

pub(crate) async fn a_killed_daemon_leaves_its_subnet_to_others(mut host: Host) -> Host {
    // The only subnet of the pool belongs to the bridge of another daemon.
    host.options.local_networks.pools = vec![AddressPool {
        base: "10.98.0.0/24".parse().unwrap(),
        size: 24,
    }];
    ip("link add other0 type bridge");
    ip("link set dev other0 group 77 alias shoal");
    ip("addr add 10.98.0.1/24 dev other0");
    ip("link set other0 up");
    let other_daemon = NetlinkSocket::open_at(Family::Route, 77).unwrap();
    let host = host.reopen().await;
    let create = async || {
        let lan = NetworkCreate {
            name: "lan".to_owned(),
            ..NetworkCreate::default()
        };
        host.engine.networks().create(lan).await
    };
    let refusal = create().await.unwrap_err();
    assert!(refusal.message.contains("non-overlapping"), "{refusal:?}");

    drop(other_daemon);
    create().await.unwrap();
    let lan = host.engine.networks().inspect("lan").unwrap();
    assert_eq!(lan.ipam.config.unwrap()[0].subnet, "10.98.0.0/24");
    let mut route = NetlinkSocket::open(Family::Route).unwrap();
    assert_eq!(link::find(&mut route, "other0").unwrap(), None);
    host.engine.networks().remove("lan").await.unwrap();
    host
}

pub(crate) async fn ports_wait_for_the_first_network(host: Host) -> Host {
    let binding = PortBinding {
        host_port: "8083".to_owned(),
        ..PortBinding::default()
    };
    let wanted = HostConfig {
        network_mode: "bridge".to_owned(),
        port_bindings: Some(BTreeMap::from([("80/tcp".to_owned(), Some(vec![binding]))])),
        ..HostConfig::default()
    };
    let id = host.create("", &["httpd", "-f", "-p", "80"], wanted).await;
    let networks = host.engine.networks();
    networks.disconnect("bridge", &id, false).await.unwrap();
    host.engine.containers().start(&id).await.unwrap();

    networks.connect("bridge", &id, None).await.unwrap();
    host.until("the port is published", async || reaches("127.0.0.1:8083"))
        .await;
    host
}
