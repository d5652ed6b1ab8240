//! Tests of published ports that keep the client's address, or are open on some addresses only.

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Context, ensure};
use shoal_engine_sys::netns::Namespace;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use crate::mesh::shell;
use crate::service::{PAGE, converged, fetch};

const TIMEOUT: Duration = Duration::from_secs(2);
const HOSTS: [&str; 3] = ["m1", "w1", "w2"];

fn namespace(pid: impl std::fmt::Display) -> anyhow::Result<Namespace> {
    Ok(Namespace::open(format!("/proc/{pid}/ns/net").as_ref())?)
}

/// Sockets in the namespace of a task. They listen on all addresses, as most servers do.
struct Server {
    streams: TcpListener,
    datagrams: UdpSocket,
}

impl Server {
    fn open(task: &Namespace) -> anyhow::Result<Self> {
        let streams = task.enter(|| TcpListener::bind("[::]:80"))??;
        let datagrams = task.enter(|| UdpSocket::bind("[::]:80"))??;
        datagrams.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self { streams, datagrams })
    }

    /// Connects from a host. Returns both ends of the connection.
    fn connect(&self, from: &Namespace, to: SocketAddr) -> anyhow::Result<[TcpStream; 2]> {
        let client = from.enter(|| TcpStream::connect_timeout(&to, TIMEOUT))??;
        Ok([client, self.streams.accept()?.0])
    }

    /// Sends a datagram from a host, and answers it. Returns the address that the server has seen.
    fn ask(&self, from: &Namespace, to: SocketAddr) -> anyhow::Result<IpAddr> {
        let any = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let client = from.enter(|| UdpSocket::bind(any))??;
        client.set_read_timeout(Some(TIMEOUT))?;
        client.connect(to)?;
        client.send(b"?")?;

        let (_, peer) = self.datagrams.recv_from(&mut [0]).context("no request")?;
        self.datagrams.send_to(b"!", peer)?;
        client.recv(&mut [0]).context("no answer")?;
        Ok(peer.ip().to_canonical())
    }
}

/// Sends more than one packet in each direction.
fn converse(ends: &[TcpStream; 2]) -> anyhow::Result<()> {
    for (mut from, mut to) in [(&ends[0], &ends[1]), (&ends[1], &ends[0])] {
        to.set_read_timeout(Some(5 * TIMEOUT))?;
        from.write_all(&[7; 10_000])?;
        to.read_exact(&mut [0; 10_000])?;
    }
    Ok(())
}

#[test]
fn a_task_sees_its_clients_through_every_node_in_both_ip_versions() -> anyhow::Result<()> {
    let lab = Lab::up("mesh-client", 1, 2)?;
    lab.load_image(&["w1"])?;
    for (number, host) in (1..).zip(HOSTS) {
        shell(
            &lab,
            host,
            &format!("ip address add fd56::{number}/64 dev eth0 nodad"),
        )?;
    }
    lab.request("DELETE", "m1", "/networks/ingress", "")?;
    until(10, "the mesh gets IPv6", || {
        lab.ok("m1", "network create -d overlay --ingress --ipv6 ingress")
            .map(drop)
    })?;
    let flags = "--constraint node.hostname==w1 -p 8080:80 -p 8080:80/udp --label shoal.client-address=keep \
        --sysctl net.ipv4.conf.all.rp_filter=1";
    lab.service("m1", "web", flags, &["sleep", "1000"])?;
    converged(&lab, "m1", "web", "1/1")?;

    let container = lab.ok("w1", "ps -q")?;
    let pid = lab.ok("w1", &format!("inspect -f {{{{.State.Pid}}}} {container}"))?;
    let server = Server::open(&namespace(&pid)?)?;
    let client = namespace(lab.daemon("w2")?)?;
    let mut connections = Vec::new();
    for entry in [
        lab.address("m1")?,
        lab.address("w1")?,
        "fd56::1".into(),
        "fd56::2".into(),
    ] {
        let to = SocketAddr::new(entry.parse()?, 8080);
        until(20, &format!("the task sees a client of {to}"), || {
            let ends = server.connect(&client, to)?;
            let own = ends[0].local_addr()?.ip();
            let seen = [
                ends[1].peer_addr()?.ip().to_canonical(),
                server.ask(&client, to)?,
            ];
            ensure!(seen == [own; 2], "{own} is seen as {seen:?}");
            connections.push(ends);
            Ok(())
        })?;
    }

    // The node's own connections have no address that the task could answer.
    let local = server.connect(&client, "127.0.0.1:8080".parse()?)?;
    let seen = local[1].peer_addr()?.ip().to_canonical();
    ensure!(seen.to_string().starts_with("10.0."), "{seen}");
    connections.push(local);
    connections.iter().try_for_each(converse)?;

    for host in ["m1", "w1"] {
        lab.shoal(&["kill", "-9", host])?.ok()?;
        lab.shoal(&["start", host])?.ok()?;
    }
    let in_task = |script: &str| {
        shell(
            &lab,
            "w1",
            &format!("nsenter -n -t {pid} sh -ec '{script}'"),
        )
    };
    in_task("ip rule delete priority 100; ip rule delete priority 100")?;
    until(20, "the rules are back", || {
        let rules = in_task("ip rule list priority 100")?;
        ensure!(rules.lines().count() == HOSTS.len(), "{rules}");
        Ok(())
    })?;
    connections.iter().try_for_each(converse)?;
    drop((connections, server, client));
    lab.down()
}

#[test]
fn a_port_with_scopes_is_closed_on_other_addresses() -> anyhow::Result<()> {
    let lab = Lab::up("mesh-scope", 1, 1)?;
    lab.load_image(&["w1"])?;
    shell(&lab, "m1", "ip address add 198.51.100.1/24 dev eth0")?;
    shell(&lab, "w1", "ip address add 198.51.100.2/24 dev eth0")?;
    let flags = "--constraint node.hostname==w1 -p 8080:80 -p 8081:80 -p mode=host,published=8082,target=80 \
        --label shoal.publish-on=198.51.100.0/24,8081=lo";
    lab.service("m1", "web", flags, &["sh", "-c", PAGE])?;

    let (m1, w1) = (lab.address("m1")?, lab.address("w1")?);
    let serves = |from: &str, to: &str| {
        until(20, to, || {
            fetch(&lab, from, &format!("http://{to}/")).map(drop)
        })
    };
    let is_closed = |from: &str, to: &str| fetch(&lab, from, &format!("http://{to}/")).is_err();
    serves("w1", "198.51.100.1:8080")?;
    serves("m1", "198.51.100.2:8082")?;
    serves("m1", "127.0.0.1:8081")?;
    serves("m1", "[::1]:8081")?;
    ensure!(is_closed("w1", &format!("{m1}:8080")) && is_closed("m1", "[::1]:8080"));
    ensure!(is_closed("w1", "198.51.100.1:8081") && is_closed("m1", &format!("{w1}:8082")));

    let listed = lab.own_cli("m1", "service ls --format {{.Ports}}")?.ok()?;
    ensure!(
        listed == "198.51.100.0/24:8080->80/tcp, lo:8081->80/tcp",
        "{listed}"
    );

    lab.shoal(&["kill", "-9", "m1"])?.ok()?;
    lab.shoal(&["start", "m1"])?.ok()?;
    shell(&lab, "m1", "ip address add 198.51.100.3/24 dev eth0")?;
    serves("w1", "198.51.100.3:8080")?;
    serves("w1", "198.51.100.1:8080")?;
    ensure!(is_closed("w1", &format!("{m1}:8080")));

    lab.ok(
        "m1",
        "service update -d --no-resolve-image --label-rm shoal.publish-on web",
    )?;
    serves("w1", &format!("{m1}:8080"))?;
    lab.down()
}
