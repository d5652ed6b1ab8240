//! Networks that are full: they grow under load, take addresses back from a lost node, or name their cure.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use shoal_engine_sys::netns::Namespace;
use shoal_tests::image::NAME;
use shoal_tests::lab::Lab;
use shoal_tests::wait::{pause, until};

use crate::mesh::shell;
use crate::service::converged;

/// Answers each line with the task's host name.
const SERVER: [&str; 8] = [
    "nc",
    "-ll",
    "-p",
    "80",
    "-e",
    "sh",
    "-c",
    "while read l; do hostname; done",
];

fn task_network(lab: &Lab, host: &str, service: &str) -> anyhow::Result<Namespace> {
    let containers = lab.ok(host, &format!("ps -q -f name=^{service}[.]"))?;
    lab.container_network(host, containers.lines().next().context("no container")?)
}

pub(crate) fn host_network(lab: &Lab, host: &str) -> anyhow::Result<Namespace> {
    Ok(Namespace::open(
        format!("/proc/{}/ns/net", lab.daemon(host)?).as_ref(),
    )?)
}

fn connect(from: &Namespace, to: &str) -> anyhow::Result<TcpStream> {
    let addr = to.parse()?;
    let stream = from.enter(|| TcpStream::connect_timeout(&addr, Duration::from_secs(10)))??;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    Ok(stream)
}

/// Returns the host name of the task at the other end.
fn ask(mut stream: &TcpStream) -> anyhow::Result<[u8; 13]> {
    let mut name = [0; 13];
    stream.write_all(b"\n")?;
    stream.read_exact(&mut name)?;
    Ok(name)
}

/// Sends requests until `is_scaled` is set, and so many tasks have answered. Fails with the first failed request.
fn keep_asking(
    from: &Namespace,
    to: &str,
    tasks: usize,
    is_scaled: &AtomicBool,
) -> anyhow::Result<()> {
    let open = connect(from, to)?;
    let first = ask(&open)?;

    let mut answered = BTreeSet::new();
    let mut rounds_left = 1_000;
    while rounds_left > 0 && answered.len() < tasks {
        answered.insert(ask(&connect(from, to)?).with_context(|| format!("a request to {to}"))?);
        rounds_left -= usize::from(is_scaled.load(Ordering::Relaxed));
        pause(Duration::from_millis(10));
    }

    ensure!(
        answered.len() == tasks,
        "{} tasks answer at {to}",
        answered.len()
    );
    ensure!(
        ask(&open)? == first,
        "an open connection has changed its task"
    );
    Ok(())
}

fn subnets(lab: &Lab, network: &str) -> anyhow::Result<String> {
    let format = "{{range.IPAM.Config}}{{.Subnet}},{{end}}";
    lab.ok("m1", &format!("network inspect -f {format} {network}"))
}

#[test]
fn an_encrypted_network_and_the_mesh_grow_under_requests() -> anyhow::Result<()> {
    let lab = Lab::up_with("growth", 1, 1, &["--no-cluster"])?;
    lab.load_image(&["m1", "w1"])?;
    let pool = "--default-addr-pool 10.77.0.0/16 --default-addr-pool-mask-length 29";
    lab.own_cli(
        "m1",
        &format!("swarm init --advertise-addr eth0 {pool} --exclude-subnets 10.77.0.16/28"),
    )?
    .ok()?;
    let token = lab.ok("m1", "swarm join-token -q worker")?;
    lab.ok(
        "w1",
        &format!("swarm join --token {token} {}:2377", lab.address("m1")?),
    )?;

    lab.ok("m1", "network create -d overlay --opt encrypted --ipv6 net")?;
    let flags = "--init --network net -p 8080:80 --label shoal.client-address=keep --replicas 2";
    // A task without a health check would get requests before it listens.
    let flags = format!("{flags} --health-cmd=true --health-interval 1s");
    lab.service("m1", "web", &flags, &SERVER)?;
    lab.service(
        "m1",
        "client",
        "--network net --constraint node.role==worker",
        &["sleep", "1d"],
    )?;
    converged(&lab, "m1", "web", "2/2")?;
    converged(&lab, "m1", "client", "1/1")?;
    ensure!(subnets(&lab, "ingress")? == "10.77.0.0/29,");

    let service = lab.get("m1", "/services/web")?;
    let virtual_ip = service["Endpoint"]["VirtualIPs"][1]["Addr"].as_str();
    let (virtual_ip, _) = virtual_ip
        .and_then(|text| text.split_once('/'))
        .context("no address")?;
    let clients = [
        (
            task_network(&lab, "w1", "client")?,
            format!("{virtual_ip}:80"),
        ),
        (
            host_network(&lab, "m1")?,
            format!("{}:8080", lab.address("w1")?),
        ),
        (host_network(&lab, "m1")?, "[::1]:8080".to_owned()),
    ];
    for (from, to) in &clients {
        until(30, "both tasks answer", || {
            keep_asking(from, to, 2, &AtomicBool::new(true))
        })?;
    }

    let is_scaled = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let asking = clients
            .each_ref()
            .map(|(from, to)| scope.spawn(|| keep_asking(from, to, 14, &is_scaled)));
        let scaled = lab
            .ok("m1", "service scale -d web=14")
            .and_then(|_| converged(&lab, "m1", "web", "14/14"));
        is_scaled.store(true, Ordering::Relaxed);
        asking
            .into_iter()
            .try_for_each(|thread| thread.join().expect("a panic"))
            .and(scaled)
    })?;

    let tasks = lab.ok("m1", "service ps -q web")?;
    ensure!(tasks.lines().count() == 14, "a task was replaced");
    let all = subnets(&lab, "ingress")? + &subnets(&lab, "net")?;
    ensure!(
        all.matches("/28").count() == 2 && !all.contains(".16/") && !all.contains(".24/"),
        "{all}"
    );
    let events = lab.ok(
        "m1",
        "events --since 1h --until 0s -f type=network -f event=update",
    )?;
    ensure!(
        events.contains("subnets.new=10.77.0.0/29,10.77."),
        "{events}"
    );

    // The kernel would forget a half-closed connection after a minute.
    for namespace in [
        &clients[0].0,
        &clients[1].0,
        &task_network(&lab, "m1", "web")?,
    ] {
        let read = || {
            std::fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close_wait")
        };
        ensure!(namespace.enter(read)??.trim() == "432000");
    }

    drop(clients);
    lab.down()
}

#[test]
fn a_deployment_on_a_full_network_names_the_command_that_lets_it_finish() -> anyhow::Result<()> {
    let lab = Lab::up("full", 1, 0)?;
    lab.load_image(&["m1"])?;
    lab.ok("m1", "network create -d overlay --subnet 10.9.0.0/29 net")?;
    let cure = "shoal network update --subnet-add SUBNET net";
    let create =
        format!("service create --name web --network net --replicas 5 --init {NAME} sleep 1d");
    let said = lab.own_cli("m1", &create)?.refused()?;
    ensure!(said.contains(cure), "{said}");
    let findings = lab.own_cli("m1", "doctor")?.out;
    ensure!(
        findings.contains("network-full") && findings.contains(cure),
        "{findings}"
    );

    let file = format!("{}/stack.yml", lab.dir());
    let stack = format!(
        "services: {{more: {{image: {NAME}, command: sleep 1d, init: true, networks: [net]}}}}\nnetworks: {{net: {{external: true}}}}"
    );
    std::fs::write(&file, stack)?;
    let said = lab
        .own_cli("m1", &format!("stack deploy -c {file} shop"))?
        .refused()?;
    ensure!(said.contains(cure), "{said}");

    let said = lab
        .own_cli("m1", "network update --subnet-add fd00::/64 net")?
        .refused()?;
    ensure!(said.contains("expected an IPv4 subnet"), "{said}");
    let lan = format!("network update --subnet-add {}/24 net", lab.address("m1")?);
    let said = lab.own_cli("m1", &lan)?.refused()?;
    ensure!(said.contains("--force"), "{said}");
    lab.own_cli("m1", "network update --subnet-add 10.8.0.0/24 net")?
        .ok()?;
    converged(&lab, "m1", "web", "5/5")?;
    converged(&lab, "m1", "shop_more", "1/1")?;
    lab.down()
}

/// Returns on how many of the `targets` a datagram from a namespace arrives.
fn arrivals(from: &Namespace, targets: &[UdpSocket]) -> anyhow::Result<usize> {
    let sender = from.enter(|| UdpSocket::bind("0.0.0.0:0"))??;
    let mut count = 0;
    for target in targets {
        target.set_read_timeout(Some(Duration::from_secs(1)))?;
        sender.send_to(b"x", target.local_addr()?)?;
        count += usize::from(target.recv(&mut [0]).is_ok());
    }
    Ok(count)
}

#[test]
fn the_former_owner_of_an_address_reaches_nobody_and_is_stopped_on_its_return() -> anyhow::Result<()>
{
    let lab = Lab::up("reclaim", 1, 1)?.in_clear()?;
    lab.load_image(&["m1", "w1"])?;
    lab.ok("m1", "network create -d overlay --subnet 10.9.0.0/29 plain")?;
    lab.ok(
        "m1",
        "network create -d overlay --subnet 10.9.1.0/29 --opt encrypted closed",
    )?;
    let both = "--init --network plain --network closed --endpoint-mode dnsrr";
    // The global task keeps its addresses, so the lost node stays a member of both networks.
    lab.service(
        "m1",
        "agent",
        &format!("{both} --mode global"),
        &["sleep", "1d"],
    )?;
    converged(&lab, "m1", "agent", "2/2")?;
    lab.service(
        "m1",
        "web",
        &format!("{both} --replicas 2"),
        &["sleep", "1d"],
    )?;
    lab.service(
        "m1",
        "rest",
        &format!("{both} --constraint node.role==manager"),
        &["sleep", "1d"],
    )?;
    converged(&lab, "m1", "web", "2/2")?;
    converged(&lab, "m1", "rest", "1/1")?;

    let listener = lab.ok("m1", "ps -q -f name=^rest")?;
    let addresses = lab.ok("m1", &format!("inspect -f {{{{range.NetworkSettings.Networks}}}}{{{{.IPAddress}}}},{{{{end}}}} {listener}"))?;
    let inside = lab.container_network("m1", &listener)?;
    let bind = |addr: &str| anyhow::Ok(inside.enter(|| UdpSocket::bind((addr, 0)))??);
    let targets: Vec<_> = addresses
        .split_terminator(',')
        .map(bind)
        .collect::<Result<_, _>>()?;
    let former = task_network(&lab, "w1", "web")?;
    let agent = task_network(&lab, "w1", "agent")?;
    until(30, "both networks carry datagrams", || {
        ensure!(arrivals(&former, &targets)? == 2);
        Ok(())
    })?;

    // Only the path to the manager's port fails.
    shell(&lab, "w1", "iptables -A OUTPUT -p tcp --dport 2377 -j DROP")?;
    until(120, "the manager runs both replicas", || {
        ensure!(lab.ok("m1", "ps -q -f name=^web")?.lines().count() == 2);
        Ok(())
    })?;
    ensure!(
        arrivals(&former, &targets)? == 0,
        "the former owner gets through"
    );
    ensure!(
        arrivals(&agent, &targets)? == 2,
        "another task of its node is cut off"
    );

    shell(&lab, "w1", "iptables -F OUTPUT")?;
    until(60, "the returned node stops the former owner", || {
        ensure!(lab.ok("w1", "ps -q -f name=^web")?.is_empty());
        Ok(())
    })?;
    drop((former, agent, inside, targets));
    lab.down()
}
