//! Tests of encrypted overlay networks, and of the senders that plain ones accept.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use shoal_engine_sys::netns::Namespace;
use shoal_tests::command::command;
use shoal_tests::image::NAME;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use crate::growth::host_network;
use crate::host_networks::await_problems;
use crate::mesh::shell;
use crate::service::{PAGE, converged, fetch};

/// The networks of each container, with their subnets.
const CLOSED: &str = "10.71.0";
const OPEN: &str = "10.72.0";
const PORT: u16 = 9000;

/// Starts a container `box` on each host, with the addresses .11, .12 and so on. Returns their namespaces.
fn start_boxes<const N: usize>(lab: &Lab, hosts: [&str; N]) -> anyhow::Result<Vec<Namespace>> {
    lab.load_image(&hosts)?;
    let create = "network create -d overlay --attachable --subnet";
    lab.ok("m1", &format!("{create} {CLOSED}.0/24 -o encrypted closed"))?;
    lab.ok("m1", &format!("{create} {OPEN}.0/24 open"))?;

    let mut boxes = Vec::new();
    for (number, host) in (11..).zip(hosts) {
        let first = format!("--network closed --ip {CLOSED}.{number}");
        lab.ok(
            host,
            &format!("run -d --init --name box {first} {NAME} sleep 600"),
        )?;
        lab.ok(
            host,
            &format!("network connect --ip {OPEN}.{number} open box"),
        )?;
        boxes.push(lab.container_network(host, "box")?);
    }
    Ok(boxes)
}

fn tunnel_keys() -> anyhow::Result<Vec<Vec<u8>>> {
    let read = |host| {
        let path = format!("/run/shoal-lab/secret/{host}/exec/network/tunnel.keys");
        std::fs::read(&path).context(path)
    };
    ["m1", "w1"].into_iter().map(read).collect()
}

/// Both ends of a TCP connection from the first container to the second one.
struct Connection([TcpStream; 2]);

impl Connection {
    fn open(boxes: &[Namespace], subnet: &str) -> anyhow::Result<Self> {
        let addr = format!("{subnet}.12:{PORT}").parse()?;
        let listener = boxes[1].enter(|| TcpListener::bind(addr))??;
        let client =
            boxes[0].enter(|| TcpStream::connect_timeout(&addr, Duration::from_secs(20)))??;
        let ends = [client, listener.accept()?.0];
        for end in &ends {
            end.set_read_timeout(Some(Duration::from_secs(20)))?;
        }
        Ok(Self(ends))
    }

    /// Sends the text in both directions, repeated until it fills several packets.
    fn carry(&self, text: &str) -> anyhow::Result<()> {
        let sent = text.repeat(8000 / text.len()).into_bytes();
        for (mut from, mut to) in [(&self.0[0], &self.0[1]), (&self.0[1], &self.0[0])] {
            let mut received = vec![0; sent.len()];
            from.write_all(&sent)?;
            to.read_exact(&mut received).context(text.to_owned())?;
            ensure!(received == sent);
        }
        Ok(())
    }
}

/// Records the packets on the link of a host.
pub(crate) struct Recording {
    tcpdump: Child,
    path: String,
}

impl Recording {
    pub(crate) fn start(lab: &Lab, host: &str) -> anyhow::Result<Self> {
        let path = format!("{}/wire", lab.dir());
        let line = format!("-Z root -i eth0 --immediate-mode -B 32768 -s 9000 -Uw {path}");
        let mut tcpdump = command("tcpdump", &Vec::from_iter(line.split(' ')));
        let tcpdump =
            host_network(lab, host)?.enter(|| tcpdump.stderr(Stdio::null()).spawn())??;
        Ok(Self { tcpdump, path })
    }

    pub(crate) fn has(&self, text: &str) -> anyhow::Result<bool> {
        Ok(String::from_utf8_lossy(&std::fs::read(&self.path)?).contains(text))
    }

    /// Sends a text over a plain network until it is recorded, and with it all earlier packets.
    fn sees(&self, plain: &Connection, text: &str) -> anyhow::Result<()> {
        until(20, "the recording has plain text", || {
            plain.carry(text)?;
            ensure!(self.has(text)?);
            Ok(())
        })
        .map(drop)
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        drop(self.tcpdump.kill());
        drop(self.tcpdump.wait());
    }
}

/// Waits for the MTU of the network `open`. Its interface follows that of the gateway.
fn await_mtu(lab: &Lab, mtu: &str) -> anyhow::Result<()> {
    until(20, "running containers follow the MTU", || {
        for host in ["m1", "w1"] {
            let found = lab.ok(host, "exec box cat /sys/class/net/eth2/mtu")?;
            ensure!(found == mtu, "{found} on {host}");
        }
        Ok(())
    })
    .map(drop)
}

#[test]
fn connections_stay_secret_through_restarts_rotations_and_switches() -> anyhow::Result<()> {
    let lab = Lab::up("secret", 1, 1)?.in_clear()?;
    let boxes = start_boxes(&lab, ["m1", "w1"])?;
    let on_worker = "-p 8080:80 --constraint node.hostname==w1 --hostname hidden-page";
    lab.service("m1", "web", on_worker, &["sh", "-c", PAGE])?;
    converged(&lab, "m1", "web", "1/1")?;
    let closed = Connection::open(&boxes, CLOSED)?;
    let open = Connection::open(&boxes, OPEN)?;
    let wire = Recording::start(&lab, "m1")?;
    wire.sees(&open, "plain-before")?;
    closed.carry("hidden-at-first")?;

    lab.shoal(&["kill", "w1"])?.ok()?;
    closed.carry("hidden-without-daemon")?;
    lab.shoal(&["start", "w1"])?.ok()?;
    closed.carry("hidden-after-restart")?;

    lab.own_cli("m1", "swarm update --encrypt-networks")?.ok()?;
    await_mtu(&lab, "1390")?;
    open.carry("hidden-after-switch")?;
    ensure!(
        lab.ok("m1", "network inspect ingress")?
            .contains("\"encrypted\"")
    );
    let url = format!("http://{}:8080/", lab.address("m1")?);
    until(20, "the mesh works", || fetch(&lab, "m1", &url).map(drop))?;

    // A node keeps its old key beside the new one until the managers have announced that.
    let old_keys = tunnel_keys()?;
    lab.own_cli("m1", "swarm update --rotate-encryption-keys")?
        .ok()?;
    until(20, "both nodes have replaced their keys", || {
        for (old, new) in old_keys.iter().zip(tunnel_keys()?) {
            ensure!(*old != new && new.len() < old.len() * 3 / 2);
        }
        Ok(())
    })?;
    closed.carry("hidden-after-rotation")?;

    lab.own_cli("m1", "swarm update --encrypt-networks=false")?
        .ok()?;
    await_mtu(&lab, "1450")?;
    closed.carry("hidden-at-last")?;
    wire.sees(&open, "plain-again")?;
    ensure!(!wire.has("hidden-")?);

    drop((wire, closed, open, boxes));
    lab.down()
}

#[test]
fn a_new_cluster_encrypts_and_a_closed_port_refuses_the_switch() -> anyhow::Result<()> {
    let lab = Lab::up("tunnel-trial", 1, 1)?;
    let is_encrypted = |lab: &Lab| {
        let described = lab.ok("m1", "network inspect ingress");
        described.map(|text| text.contains("\"encrypted\""))
    };
    ensure!(is_encrypted(&lab)?);

    // Like ufw, this firewall admits answers, and thus the probes of neighbours. No network spans both nodes.
    let lab = lab.in_clear()?;
    let closed = "iptables -A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT
        iptables -A INPUT -p udp --dport 7946 -j DROP";
    shell(&lab, "w1", closed)?;
    let refusal = lab.own_cli("m1", "swarm update --encrypt-networks")?.err;
    ensure!(refusal.contains("allow UDP port 7946"), "{refusal}");
    ensure!(!is_encrypted(&lab)?);

    shell(&lab, "w1", "iptables -F INPUT")?;
    until(30, "the open port allows the switch", || {
        lab.own_cli("m1", "swarm update --encrypt-networks")?.ok()?;
        Ok(())
    })?;
    ensure!(is_encrypted(&lab)?);

    // The doctor's cure is for the node that has joined with its port closed.
    lab.ok("w1", "swarm leave")?;
    lab.ok("m1", "node rm --force w1")?;
    shell(&lab, "w1", closed)?;
    let token = lab.ok("m1", "swarm join-token -q worker")?;
    let manager = lab.address("m1")?;
    lab.ok("w1", &format!("swarm join --token {token} {manager}"))?;
    until(60, "the doctor names the port", || {
        let report = lab.own_cli("m1", "doctor --no-trunc")?.out;
        ensure!(
            report.contains("node w1: UDP port 7946 from m1"),
            "{report}"
        );
        Ok(())
    })?;
    lab.down()
}

/// Returns a VXLAN packet with a UDP broadcast of eight bytes of text.
fn vxlan_packet(lab: &Lab, network: &str, text: &str) -> anyhow::Result<Vec<u8>> {
    let options = &lab.get("m1", &format!("/networks/{network}"))?["Options"];
    let vni = options["com.docker.network.driver.overlay.vxlanid_list"].as_str();
    let vni: u32 = vni.context("no VNI")?.parse()?;

    let mut packet = vec![8, 0, 0, 0];
    packet.extend((vni << 8).to_be_bytes());
    packet.extend([0xff; 6]);
    packet.extend([2, 0, 0, 0, 0, 1, 8, 0]);
    let ip = [0x4500, 36, 0, 0, 0x0111, 0xb9ca, 0, 0, 0xffff, 0xffff];
    let udp = [PORT, PORT, 16, 0];
    packet.extend(ip.into_iter().chain(udp).flat_map(u16::to_be_bytes));
    packet.extend(format!("{text:8}").bytes());
    Ok(packet)
}

fn send(from: &Namespace, target: &str, bytes: &[u8]) -> anyhow::Result<()> {
    from.enter(|| UdpSocket::bind("0.0.0.0:0")?.send_to(bytes, target))??;
    Ok(())
}

/// Returns the texts that arrive until there is a pause.
fn arrivals(socket: &UdpSocket) -> BTreeSet<String> {
    let mut bytes = [0; 64];
    let next = || {
        let length = socket.recv(&mut bytes).ok()?;
        Some(String::from_utf8_lossy(&bytes[..length]).trim().to_owned())
    };
    std::iter::from_fn(next).collect()
}

#[test]
fn only_members_get_packets_in_and_a_blocked_tunnel_is_reported() -> anyhow::Result<()> {
    let lab = Lab::up("members", 1, 2)?.in_clear()?;
    let boxes = start_boxes(&lab, ["m1", "w1", "w2"])?;
    let inbox = boxes[0].enter(|| UdpSocket::bind(("0.0.0.0", PORT)))??;
    inbox.set_read_timeout(Some(Duration::from_millis(300)))?;
    let await_senders = |expected: &[&str]| {
        until(20, "the containers of members get through", || {
            for (sender, name) in boxes[1..].iter().zip(["w1", "w2"]) {
                for (subnet, kind) in [(CLOSED, "closed"), (OPEN, "open")] {
                    let text = format!("{name} {kind}");
                    send(sender, &format!("{subnet}.11:{PORT}"), text.as_bytes())?;
                }
            }
            let found = arrivals(&inbox);
            ensure!(found.iter().eq(expected), "{found:?}");
            Ok(())
        })
    };
    await_senders(&["w1 closed", "w1 open", "w2 closed", "w2 open"])?;

    let switch = Namespace::open("/run/shoal-lab/members/ns/members-switch".as_ref())?;
    let member = host_network(&lab, "w1")?;
    let data_path = format!("{}:4789", lab.address("m1")?);
    for (from, network, text) in [
        (&switch, "open", "stranger"),
        (&boxes[0], "open", "local"),
        (&boxes[1], "open", "remote"),
        (&member, "closed", "in clear"),
        (&member, "open", "member"),
    ] {
        send(from, &data_path, &vxlan_packet(&lab, network, text)?)?;
    }
    let found = arrivals(&inbox);
    ensure!(found.iter().eq(["member"]), "{found:?}");

    // Without its daemon, the node keeps its devices and keys, and does not learn of its removal.
    lab.shoal(&["kill", "w2"])?.ok()?;
    await_senders(&["w1 closed", "w1 open", "w2 closed", "w2 open"])?;
    lab.ok("m1", "node rm --force w2")?;
    await_senders(&["w1 closed", "w1 open"])?;

    shell(&lab, "m1", "iptables -A INPUT -p udp --dport 7946 -j DROP")?;
    await_senders(&["w1 open"])?;
    await_problems(
        &lab,
        &["w1 is blocked: allow UDP port 7946", "m1 is blocked"],
    )?;
    lab.own_cli("m1", "swarm update --encryption-port 7000")?
        .ok()?;
    await_senders(&["w1 closed", "w1 open"])?;
    await_problems(&lab, &[])?;

    drop((inbox, boxes, switch, member));
    lab.shoal(&["start", "w2"])?.ok()?;
    lab.down()
}
