//! Tests of clusters on hosts with NAT, firewalls, narrow paths, and networks and programs of their own.

use std::net::{TcpListener, TcpStream};

use anyhow::ensure;
use shoal_engine_sys::netns::Namespace;
use shoal_tests::command::{CommandOutput, run};
use shoal_tests::image::NAME;
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::until;

use crate::mesh::shell;
use crate::service::{PAGE, converged, fetch, node_address};

/// Runs Shoal's own command line against the first manager.
fn shoal(lab: &Lab, line: &str) -> anyhow::Result<CommandOutput> {
    let socket = lab.socket("m1");
    run(
        &binary(),
        &Vec::from_iter(["-H", &socket].into_iter().chain(line.split(' '))),
    )
}

/// Waits until `node ls` shows these problems, and no others.
pub(crate) fn await_problems(lab: &Lab, expected: &[&str]) -> anyhow::Result<()> {
    until(40, "node ls shows the problems", || {
        let table = shoal(lab, "node ls")?.ok()?;
        ensure!(expected.iter().all(|text| table.contains(text)), "{table}");
        ensure!(table.contains("PROBLEMS") != expected.is_empty(), "{table}");
        let all = lab.get("m1", "/nodes")?.to_string();
        ensure!(all.matches("\"Kind\"").count() == expected.len(), "{table}");
        Ok(())
    })
    .map(drop)
}

#[test]
fn nodes_behind_nat_find_their_addresses_and_work_together() -> anyhow::Result<()> {
    let lab = Lab::up_with("nat", 1, 2, &["--no-cluster"])?;
    let hosts = ["m1", "w1", "w2"];
    let mut gateway =
        "sysctl -qew net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=0".to_owned();
    // A virtual cable leaves checksums unfinished, and NAT then spoils that of a VXLAN packet. A real card completes them.
    gateway += "; iptables -t mangle -A PREROUTING -p udp -j CHECKSUM --checksum-fill";
    for (number, host) in (1..).zip(hosts) {
        // No host reaches the inner address of another, or its own outer address.
        let inner = lab.address(host)?;
        gateway += &format!(
            "; bridge link set dev {host} isolated on
            iptables -t nat -A PREROUTING ! -s {inner} -d 198.51.100.{number} -j DNAT --to {inner}
            iptables -t nat -A POSTROUTING -s {inner} -j SNAT --to 198.51.100.{number}"
        );
    }
    let switch = "--net=/run/shoal-lab/nat/ns/nat-switch";
    run("nsenter", &[switch, "sh", "-ec", &gateway])?.ok()?;

    lab.ok("m1", "swarm init --advertise-addr 198.51.100.1")?;
    for (host, role) in [("w1", "worker"), ("w2", "manager")] {
        let token = lab.ok("m1", &format!("swarm join-token -q {role}"))?;
        lab.ok(host, &format!("swarm join --token {token} 198.51.100.1"))?;
    }
    ensure!(node_address(&lab, "w1")? == "198.51.100.2");

    // The other nodes have to load the image from the first one.
    lab.load_image(&["m1"])?;
    lab.service("m1", "web", "--mode global -p 8080:80", &["sh", "-c", PAGE])?;
    converged(&lab, "m1", "web", "3/3")?;
    lab.ok("m1", "node promote w1")?;
    let works = || {
        let managers = lab.ok("w1", "node ls --format {{.ManagerStatus}}")?;
        ensure!(managers.matches("Reachable").count() == 2, "{managers}");
        let pages = (0..3).map(|_| fetch(&lab, "m1", "http://198.51.100.2:8080/"));
        let pages: std::collections::BTreeSet<_> = pages.collect::<Result<_, _>>()?;
        ensure!(pages.len() == 3, "{pages:?}");
        Ok(())
    };
    until(30, "the promoted node leads to all tasks", works)?;

    lab.shoal(&["kill", "w1"])?.ok()?;
    lab.shoal(&["start", "w1"])?.ok()?;
    until(30, "the node works after a restart", works)?;
    lab.down()
}

#[test]
fn faulty_paths_are_shown_and_new_networks_fit_the_hosts() -> anyhow::Result<()> {
    let lab = Lab::up("paths", 1, 3)?.in_clear()?;
    lab.load_image(&["m1"])?;
    let from_manager = format!(
        "INPUT -s {} -p udp --dport 4789 -j DROP",
        lab.address("m1")?
    );
    shell(&lab, "w1", &format!("iptables -A {from_manager}"))?;
    shell(&lab, "w1", "ip route add 10.0.1.0/24 dev eth0")?;
    shell(
        &lab,
        "w2",
        &format!("iptables -A {from_manager} -m length --length 1401:"),
    )?;
    lab.service("m1", "web", "--replicas 0 -p 8080:80", &["true"])?;
    lab.shoal(&["cut", "w3"])?.ok()?;

    let blocked = "with w1 is blocked: allow UDP port 4789";
    await_problems(&lab, &[blocked, "with m1 is blocked", "driver.mtu=1400"])?;
    let log = std::fs::read_to_string(format!("{}/m1/daemon.log", lab.dir()))?;
    ensure!(log.matches("allow UDP port 4789").count() == 1, "{log}");

    lab.ok("m1", "network create -d overlay --attachable shop")?;
    let link = lab.ok(
        "m1",
        &format!("run --rm --network shop {NAME} ip address show eth0"),
    )?;
    ensure!(
        link.contains("mtu 1350") && link.contains("inet 10.0.2."),
        "{link}"
    );
    let warning = shoal(&lab, "network create -d overlay --subnet 10.0.1.0/25 lan")?.err;
    ensure!(warning.contains("10.0.1.0/24 of node w1"), "{warning}");

    for host in ["w1", "w2"] {
        shell(&lab, host, "iptables -F INPUT")?;
    }
    await_problems(&lab, &[])?;
    lab.down()
}

#[test]
fn programs_of_the_host_keep_their_ports() -> anyhow::Result<()> {
    let lab = Lab::up("kept-port", 1, 0)?;
    lab.load_image(&["m1"])?;
    let own = lab.address("m1")?;
    shell(&lab, "m1", "ip address add 198.51.100.1/32 dev eth0")?;
    let host = Namespace::open(format!("/proc/{}/ns/net", lab.daemon("m1")?).as_ref())?;
    let mut programs = Vec::new();
    for (bound, asked, port) in [
        ("0.0.0.0", &*own, 81),
        ("127.0.0.53", "127.0.0.53", 82),
        ("198.51.100.1", "198.51.100.1", 83),
    ] {
        let program = host.enter(|| TcpListener::bind((bound, port)))??;
        program.set_nonblocking(true)?;
        programs.push((program, (asked, port)));
    }

    let create = "service create -q --name web --init -p 81:80 -p 82:80 -p 83:80";
    let warning = shoal(&lab, &format!("{create} {NAME} httpd -f -h /etc"))?.err;
    ensure!(warning.contains("node m1: port 81/tcp"), "{warning}");
    let serves = |port: u16| fetch(&lab, "m1", &format!("http://{own}:{port}/hostname")).map(drop);
    let ports_are_shared = || {
        await_problems(&lab, &["81/tcp of service web", "82/tcp", "83/tcp"])?;
        for (program, addr) in &programs {
            let _client = host.enter(|| TcpStream::connect(addr))??;
            until(5, "the program gets its client", || {
                Ok(program.accept().map(drop)?)
            })?;
        }
        serves(82).and(serves(83))
    };
    ports_are_shared()?;
    lab.shoal(&["kill", "m1"])?.ok()?;
    lab.shoal(&["start", "m1"])?.ok()?;
    ports_are_shared()?;

    // At a boot, the daemon may start before the programs.
    lab.shoal(&["kill", "m1"])?.ok()?;
    drop(programs.remove(0));
    lab.shoal(&["start", "m1"])?.ok()?;
    await_problems(&lab, &["81/tcp of service web", "82/tcp", "83/tcp"])?;
    until(10, "the program gets its port again", || {
        Ok(host.enter(|| TcpListener::bind(("0.0.0.0", 81)).map(drop))??)
    })?;

    drop(programs);
    let on_all = || fetch(&lab, "m1", "http://198.51.100.1:83/hostname").map(drop);
    until(30, "the service gets a released port", on_all)?;
    ensure!(serves(81).is_err(), "the port was not kept for its program");
    drop(host);
    lab.down()
}

#[test]
fn a_network_sends_from_its_chosen_address_and_names_ignored_options() -> anyhow::Result<()> {
    let lab = Lab::up_with("source", 1, 1, &["--no-cluster"])?;
    lab.load_image(&["m1"])?;
    for (host, last) in [("m1", 9), ("m1", 1), ("w1", 2)] {
        let enable = "echo 0 >/proc/sys/net/ipv6/conf/eth0/disable_ipv6";
        // The kernel itself would choose the first IPv4 address, and the last IPv6 address.
        let add = format!(
            "ip addr add 192.0.2.{}/24 dev eth0; ip addr add 2001:db8::{last}/64 dev eth0 nodad",
            10 - last
        );
        shell(&lab, host, &format!("{enable}; {add}"))?;
    }

    let options = "-o com.docker.network.host_ipv4=192.0.2.9 -o com.docker.network.host_ipv6=2001:db8::9 -o colour=red";
    let said = lab
        .own_cli("m1", &format!("network create --ipv6 {options} mail"))?
        .err;
    ensure!(
        said.trim().ends_with("ignores these options: \"colour\""),
        "{said}"
    );
    lab.ok(
        "m1",
        &format!(
            "run -d --name mail --network mail --init {} sleep 1d",
            shoal_tests::image::NAME
        ),
    )?;

    let other = crate::growth::host_network(&lab, "w1")?;
    let container = lab.container_network("m1", "mail")?;
    for (target, source) in [
        ("192.0.2.8:25", "192.0.2.9"),
        ("[2001:db8::2]:25", "2001:db8::9"),
    ] {
        let server = other.enter(|| std::net::TcpListener::bind(target))??;
        let _client = container.enter(|| std::net::TcpStream::connect(target))??;
        ensure!(server.accept()?.1.ip().to_string() == source);
    }

    drop((other, container));
    lab.down()
}
