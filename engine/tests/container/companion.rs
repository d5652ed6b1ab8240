//! Tests of the network companion: names and published ports while the daemon is stopped.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::Command;
use std::time::Duration;

use shoal_engine::container::RemoveOptions;
use shoal_engine::model::network::NetworkCreate;
use shoal_engine::model::{HostConfig, PortBinding};
use shoal_engine_sys::netns::Namespace;

use super::habits::serve_names;
use super::harness::{Host, host_config, patience};

/// Runs a program of the host and returns its output.
#[expect(
    clippy::disallowed_methods,
    reason = "the test uses the programs that an administrator uses"
)]
fn output(program: &str, words: &str) -> String {
    let output = Command::new(program).args(words.split(' ')).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{program} {words}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the process ids of the engine's companions.
fn companions(host: &Host) -> Vec<i32> {
    companions_of(&host.options.exec_root)
}

pub(super) fn companions_of(exec_root: &std::path::Path) -> Vec<i32> {
    let dir = exec_root.join("network");
    let wanted = format!("companion\0--dir\0{}\0", dir.display());
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let ids = processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let is_ours = |pid: &i32| {
        let arguments = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&arguments).ends_with(&wanted)
    };
    ids.filter(is_ours).collect()
}

/// Asks the DNS server of a container for the address of a name. Returns `None` without an answer.
fn resolve(inside: &Namespace, name: &str) -> Option<Ipv4Addr> {
    let mut query = vec![0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        query.push(u8::try_from(label.len()).unwrap());
        query.extend(label.as_bytes());
    }
    query.extend([0, 0, 1, 0, 1]);
    let ask = || {
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        socket.set_read_timeout(Some(Duration::from_secs(5)))?;
        socket.send_to(&query, "127.0.0.11:53")?;
        let mut answer = [0; 512];
        let length = socket.recv(&mut answer)?;
        std::io::Result::Ok(answer[..length].to_vec())
    };
    let answer = inside.enter(ask).unwrap().ok()?;
    // An answer with one record ends with the address.
    (answer[7] == 1).then(|| Ipv4Addr::from(*answer.last_chunk::<4>().unwrap()))
}

/// Requests a page from the server at `address`. Returns an empty string if there is no server.
fn page(address: &str) -> String {
    let address: SocketAddr = address.parse().unwrap();
    let Ok(mut stream) = TcpStream::connect_timeout(&address, Duration::from_secs(2)) else {
        return String::new();
    };
    ask_page(&mut stream)
}

fn ask_page(stream: &mut TcpStream) -> String {
    stream
        .set_read_timeout(Some(Duration::from_secs(5)))
        .unwrap();
    let mut text = String::new();
    let _reset = stream
        .write_all(b"GET /content HTTP/1.0\r\n\r\n")
        .and_then(|()| stream.read_to_string(&mut text));
    text
}

async fn network(host: &Host) {
    let lan = NetworkCreate {
        name: "lan".to_owned(),
        ..NetworkCreate::default()
    };
    host.engine.networks().create(lan).await.unwrap();
}

fn publish(ports: &[(&str, &str)]) -> HostConfig {
    let binding = |port: &str| {
        Some(vec![PortBinding {
            host_ip: String::new(),
            host_port: port.to_owned(),
        }])
    };
    let ports = ports
        .iter()
        .map(|(inner, outer)| ((*inner).to_owned(), binding(outer)));
    HostConfig {
        network_mode: "lan".to_owned(),
        port_bindings: Some(ports.collect::<BTreeMap<_, _>>()),
        ..HostConfig::default()
    }
}

async fn start(host: &Host, name: &str, options: HostConfig) -> (String, Namespace) {
    let command = ["httpd", "-f", "-p", "80", "-h", "/srv"];
    let id = host.create(name, &command, options).await;
    host.engine.containers().start(&id).await.unwrap();
    let inside = Namespace::open(&host.options.exec_root.join("netns").join(&id)).unwrap();
    (id, inside)
}

/// Containers resolve each other's names and names of an outside server while the daemon is stopped.
pub(crate) async fn names_resolve_without_the_daemon(host: Host) -> Host {
    network(&host).await;
    output("ip", "addr add 10.99.7.1/32 dev lo");
    let outside = UdpSocket::bind("10.99.7.1:53").unwrap();
    let server = std::thread::spawn(move || serve_names(&outside));
    let dns = Some(vec!["10.99.7.1".to_owned()]);
    let (_, inside) = start(
        &host,
        "web",
        HostConfig {
            dns,
            ..publish(&[])
        },
    )
    .await;
    let (other, _) = start(&host, "other", publish(&[])).await;
    let addr = host.inspect(&other).await.network_settings.networks["lan"]
        .ip_address
        .parse()
        .unwrap();

    host.engine.shutdown().await;
    assert_eq!(resolve(&inside, "other"), Some(addr));
    assert_eq!(resolve(&inside, "db.corp.test"), Some([10, 1, 2, 3].into()));

    // The next daemon changes the names that the companion of the last one serves.
    let before = companions(&host);
    let host = host.reopen().await;
    host.engine
        .containers()
        .rename(&other, "later")
        .await
        .unwrap();
    assert_eq!(resolve(&inside, "later"), Some(addr));
    assert_eq!((before.len(), companions(&host)), (1, before));

    // The server stays for programs that have read `resolv.conf`, although the default bridge has no names.
    let networks = host.engine.networks();
    networks.connect("bridge", "web", None).await.unwrap();
    networks.disconnect("lan", "web", false).await.unwrap();
    assert_eq!(resolve(&inside, "db.corp.test"), Some([10, 1, 2, 3].into()));
    output("ip", "addr del 10.99.7.1/32 dev lo");
    drop(server);
    host
}

/// A published port has a listening socket, which leads to the container, also while the daemon is
/// stopped. The port is free again after the container was removed.
pub(crate) async fn published_ports_have_sockets(host: Host) -> Host {
    network(&host).await;
    let (id, _) = start(
        &host,
        "web",
        publish(&[("80/tcp", "8086"), ("53/udp", "8086")]),
    )
    .await;
    let pid = companions(&host)[0];
    for (kind, count) in [("-ltnpH", 2), ("-lunpH", 2)] {
        let sockets = output("ss", &format!("{kind} sport = :8086"));
        let ours = sockets
            .lines()
            .filter(|line| line.contains(&format!("(\"shoal\",pid={pid},")));
        assert_eq!(ours.count(), count, "{sockets}");
    }

    let addresses = ["127.0.0.1:8086", "[::1]:8086"];
    for address in addresses {
        host.until(address, async || page(address).contains("from the image"))
            .await;
    }

    host.engine.shutdown().await;
    for address in addresses {
        assert!(page(address).contains("from the image"), "{address}");
    }

    let host = host.reopen().await;
    let remove = RemoveOptions {
        force: true,
        volumes: true,
        link: false,
    };
    host.engine.containers().remove(&id, remove).await.unwrap();
    let taken = TcpListener::bind("0.0.0.0:8086").expect("the port is free again");
    UdpSocket::bind("[::]:8086").expect("the port is free again");

    let failure = host
        .create("late", &["true"], publish(&[("80/tcp", "8086")]))
        .await;
    let failure = host.engine.containers().start(&failure).await.unwrap_err();
    assert!(
        failure.message.contains("address already in use"),
        "{failure:?}"
    );
    drop(taken);
    host.engine.shutdown().await;
    host.until("the companion ends without containers", async || {
        companions(&host).is_empty()
    })
    .await;
    host.reopen().await
}

/// As in dockerd, the network of the default route publishes a container's ports, also if the container
/// is on an internal network, or changes its networks while it runs.
pub(crate) async fn published_ports_follow_the_default_route(host: Host) -> Host {
    network(&host).await;
    let networks = host.engine.networks();
    for (name, internal) in [("back", true), ("first", false)] {
        let network = NetworkCreate {
            name: name.to_owned(),
            internal,
            ..NetworkCreate::default()
        };
        networks.create(network).await.unwrap();
    }

    let options = HostConfig {
        network_mode: "back".to_owned(),
        ..publish(&[("80/tcp", "8093")])
    };
    let command = ["httpd", "-f", "-p", "80", "-h", "/srv"];
    let id = host.create("web", &command, options).await;
    networks.connect("lan", "web", None).await.unwrap();
    host.engine.containers().start(&id).await.unwrap();
    let bindings = async || {
        let ports = host.inspect(&id).await.network_settings.ports;
        let bindings = ports.get("80/tcp").and_then(Option::as_ref);
        bindings.map_or(0, Vec::len)
    };
    let addresses = ["127.0.0.1:8093", "[::1]:8093"];
    let answers = async || {
        for address in addresses {
            host.until(address, async || page(address).contains("from the image"))
                .await;
        }
    };
    answers().await;
    assert_eq!(bindings().await, 2);

    // "first" precedes "lan", so it becomes the default route.
    networks.connect("first", "web", None).await.unwrap();
    networks.disconnect("lan", "web", false).await.unwrap();
    answers().await;
    assert_eq!(bindings().await, 2);

    networks.disconnect("first", "web", false).await.unwrap();
    assert_eq!(bindings().await, 0, "only an internal network is left");
    let free = TcpListener::bind("0.0.0.0:8093").expect("the port is free");
    let refused = networks.connect("lan", "web", None).await.unwrap_err();
    assert!(
        refused.message.contains("address already in use"),
        "{refused}"
    );
    drop(free);
    networks.connect("lan", "web", None).await.unwrap();
    answers().await;
    assert_eq!(bindings().await, 2);
    host
}

/// `host_binding_ipv4` keeps a port private, wherever its network stands among those of the container.
pub(crate) async fn several_networks_keep_the_default_address_of_ports(host: Host) -> Host {
    network(&host).await;
    let networks = host.engine.networks();
    let option = "com.docker.network.bridge.host_binding_ipv4".to_owned();
    // "first" precedes "lan", so it has the default route; "last" does not.
    for (private, order, port) in [
        ("first", ["lan", "first"], "8094"),
        ("last", ["last", "lan"], "8095"),
    ] {
        let network = NetworkCreate {
            name: private.to_owned(),
            options: Some([(option.clone(), "127.0.0.1".to_owned())].into()),
            ..NetworkCreate::default()
        };
        networks.create(network).await.unwrap();
        let options = HostConfig {
            network_mode: order[0].to_owned(),
            ..publish(&[("80/tcp", port)])
        };
        let command = ["httpd", "-f", "-p", "80", "-h", "/srv"];
        let id = host.create("", &command, options).await;
        networks.connect(order[1], &id, None).await.unwrap();
        host.engine.containers().start(&id).await.unwrap();
        let ports = host.inspect(&id).await.network_settings.ports;
        let addresses = ports["80/tcp"].iter().flatten().map(|one| &*one.host_ip);
        assert_eq!(Vec::from_iter(addresses), ["127.0.0.1"], "{order:?}");
        let address = format!("127.0.0.1:{port}");
        host.until(&address, async || page(&address).contains("from the image"))
            .await;

        // The address follows the networks of a running container.
        let other = format!("127.0.0.2:{port}");
        let rival = std::net::TcpListener::bind(&other).unwrap();
        networks.disconnect(private, &id, false).await.unwrap();
        assert!(host.inspect(&id).await.network_settings.ports.is_empty());
        drop(rival);
        networks.connect(private, &id, None).await.unwrap();
        networks.disconnect(private, &id, false).await.unwrap();
        host.until(&other, async || page(&other).contains("from the image"))
            .await;
        networks.connect(private, &id, None).await.unwrap();
        networks.disconnect("lan", &id, false).await.unwrap();
        let ports = host.inspect(&id).await.network_settings.ports;
        let addresses = ports["80/tcp"].iter().flatten().map(|one| &*one.host_ip);
        assert_eq!(Vec::from_iter(addresses), ["127.0.0.1"], "{order:?}");
        assert!(std::net::TcpStream::connect(&other).is_err(), "{order:?}");
        host.until(&address, async || page(&address).contains("from the image"))
            .await;
    }
    host
}

/// A container can change between the network `none` and other networks while it runs.
pub(crate) async fn ports_are_published_after_leaving_none(host: Host) -> Host {
    network(&host).await;
    let options = HostConfig {
        network_mode: "none".to_owned(),
        ..publish(&[("80/tcp", "8094")])
    };
    start(&host, "web", options).await;

    let networks = host.engine.networks();
    networks.disconnect("none", "web", false).await.unwrap();
    networks.connect("lan", "web", None).await.unwrap();
    let answers = async || page("127.0.0.1:8094").contains("from the image");
    host.until("the port answers", answers).await;

    networks.connect("none", "web", None).await.unwrap_err();
    networks.disconnect("lan", "web", false).await.unwrap();
    networks.connect("none", "web", None).await.unwrap();
    host
}

/// Containers that cannot reach each other, such as tasks on the gateway network, still reach each other's
/// published ports at the host's address.
pub(crate) async fn separated_neighbours_reach_published_ports(host: Host) -> Host {
    let icc = "com.docker.network.bridge.enable_icc";
    let lan = NetworkCreate {
        name: "lan".to_owned(),
        options: Some([(icc.to_owned(), "false".to_owned())].into()),
        ..NetworkCreate::default()
    };
    host.engine.networks().create(lan).await.unwrap();
    let (id, server) = start(&host, "web", publish(&[("80/tcp", "8095")])).await;
    let (_, neighbour) = start(&host, "client", publish(&[])).await;

    let routes = host.exec(&id, "ip route").await;
    let gateway = routes.split(' ').nth(2).unwrap();
    let address = format!("{gateway}:8095");
    for inside in [neighbour, server] {
        let ask = || inside.enter(|| page(&address)).unwrap();
        host.until(&address, async || ask().contains("from the image"))
            .await;
    }
    host
}

/// A companion that was killed is replaced by one that serves the same names and ports.
pub(crate) async fn a_killed_companion_comes_back(host: Host) -> Host {
    network(&host).await;
    let (_, inside) = start(&host, "web", publish(&[("80/tcp", "8087")])).await;
    let (_, _) = start(&host, "other", publish(&[("80/tcp", "8088")])).await;
    let before = companions(&host);
    let pid = rustix::process::Pid::from_raw(before[0]).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
    for address in ["[::1]:8087", "[::1]:8088"] {
        host.until(address, async || page(address).contains("from the image"))
            .await;
    }

    host.until("names resolve again", async || {
        resolve(&inside, "other").is_some()
    })
    .await;
    let after = companions(&host);
    assert!(after.len() == 1 && after != before, "{before:?} {after:?}");
    host
}

/// A daemon of another version replaces the companion. Open connections continue, and no new one is
/// refused.
pub(crate) async fn a_newer_companion_takes_over(mut host: Host) -> Host {
    network(&host).await;
    let (_, inside) = start(&host, "web", publish(&[("80/tcp", "8089")])).await;
    host.until("the page", async || {
        page("[::1]:8089").contains("from the image")
    })
    .await;
    let before = companions(&host);
    let mut open = TcpStream::connect("[::1]:8089").unwrap();

    let newer = host.folder.path().join("newer");
    std::fs::copy("/proc/self/exe", &newer).unwrap();
    host.options.shim_program = newer;
    let host = host.reopen().await;
    assert!(page("[::1]:8089").contains("from the image"));
    assert!(resolve(&inside, "web").is_some());
    assert!(ask_page(&mut open).contains("from the image"));
    drop(open);
    host.until("the older companion ends", async || {
        let now = companions(&host);
        now.len() == 1 && now != before
    })
    .await;
    host
}

/// Thousands of ports are published by one process.
pub(crate) async fn a_range_of_ports_is_published(host: Host) -> Host {
    network(&host).await;
    let ports: Vec<_> = (20_000..22_000)
        .map(|port: u16| (format!("{port}/tcp"), port.to_string()))
        .collect();
    let ports: Vec<_> = ports
        .iter()
        .map(|(inner, outer)| (inner.as_str(), outer.as_str()))
        .collect();
    let mut options = publish(&ports);
    let last = options.port_bindings.as_mut().unwrap();
    let binding = last.remove("21999/tcp").unwrap();
    last.insert("80/tcp".to_owned(), binding);
    start(&host, "web", options).await;
    host.until("the last port", async || {
        page("[::1]:21999").contains("from the image")
    })
    .await;
    assert_eq!(companions(&host).len(), 1);
    let sockets = output("ss", "-ltnH sport >= :20000 and sport < :22000");
    assert_eq!(sockets.lines().count(), 4000);
    host
}

pub(crate) async fn a_new_name_server_on_ipv6_is_asked_at_once(host: Host) -> Host {
    output("ip", "address add fe80::53/64 dev lo nodad");
    let server = tokio::net::UdpSocket::bind("[fe80::53%1]:53")
        .await
        .unwrap();
    let file = host.folder.path().join("resolv.conf");
    std::fs::write(&file, b"# G\xe9n\xe9r\xe9\r\nnameserver fe80::53%lo\r\n").unwrap();
    // The tests have a mount namespace of their own.
    let of_host = std::fs::canonicalize("/etc/resolv.conf").unwrap();
    shoal_engine_sys::mount::bind(&file, &of_host).unwrap();

    let on_bridge = host_config(|host| "bridge".clone_into(&mut host.network_mode));
    let id = host
        .create("", &["busybox", "nslookup", "outside.test"], on_bridge)
        .await;
    host.engine.containers().start(&id).await.unwrap();
    let mut query = [0; 512];
    let asked = tokio::time::timeout(patience(20), server.recv(&mut query)).await;
    shoal_engine_sys::mount::detach(&of_host).unwrap();
    output("ip", "address del fe80::53/64 dev lo");

    asked.expect("no query has arrived").unwrap();
    assert!(String::from_utf8_lossy(&query).contains("outside"));
    host
}

/// A companion whose socket was deleted does not keep the ports from the next daemon.
pub(crate) async fn an_unreachable_companion_is_replaced(host: Host) -> Host {
    network(&host).await;
    start(&host, "web", publish(&[("80/tcp", "8079")])).await;
    let before = companions(&host);
    host.engine.shutdown().await;
    std::fs::remove_file(host.options.exec_root.join("network/companion.sock")).unwrap();

    let host = host.reopen().await;
    let after = companions(&host);
    assert!(after.len() == 1 && after != before, "{before:?} {after:?}");
    let sockets = output("ss", "-ltnpH sport = :8079");
    assert!(sockets.contains(&format!("pid={},", after[0])), "{sockets}");
    host
}
