//! Tests bandwidth limits with TCP connections between the namespaces of containers.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use anyhow::{Context, ensure};
use shoal_engine_sys::netns::Namespace;
use shoal_tests::command::run;
use shoal_tests::image::NAME;
use shoal_tests::lab::Lab;
use shoal_tests::wait::{now, until};

const WARM_UP: Duration = Duration::from_millis(300);
const MEASURED: Duration = Duration::from_secs(1);

/// The sending and the receiving end of a connection.
type Flow = (TcpStream, TcpStream);

/// Connects the container `from` to the container `to` on a network.
fn connect(lab: &Lab, from: &str, to: &str, network: &str) -> anyhow::Result<Flow> {
    let format = format!("{{{{.NetworkSettings.Networks.{network}.IPAddress}}}}");
    let address = lab.ok("m1", &format!("inspect -f {format} {to}"))?;
    let bind = || TcpListener::bind((address.as_str(), 0));
    let listener = lab.container_network("m1", to)?.enter(bind)??;
    let address = listener.local_addr()?;
    let connect = || TcpStream::connect_timeout(&address, Duration::from_secs(5));
    let sender = lab.container_network("m1", from)?.enter(connect)??;
    Ok((sender, listener.accept()?.0))
}

/// Fills a connection, and returns the rate at which its data arrives, in Mbit/s.
fn fill((mut sender, mut receiver): Flow) -> io::Result<f64> {
    // This thread ends when the receiver closes the connection.
    std::thread::spawn(move || while sender.write_all(&[0; 1 << 14]).is_ok() {});
    receiver.set_read_timeout(Some(Duration::from_secs(5)))?;
    let mut receive = |time| {
        let begin = now();
        let mut bytes = 0;
        while begin.elapsed() < time {
            bytes += receiver.read(&mut [0; 1 << 14])?;
        }
        let bytes = f64::from(u32::try_from(bytes).unwrap_or(u32::MAX));
        Ok::<_, io::Error>(bytes * 8e-6 / begin.elapsed().as_secs_f64())
    };
    receive(WARM_UP)?;
    receive(MEASURED)
}

/// Returns the sum of the rates of one connection on each network, in Mbit/s.
fn rate(lab: &Lab, from: &str, to: &str, networks: &[&str]) -> anyhow::Result<f64> {
    let flows = networks
        .iter()
        .map(|network| connect(lab, from, to, network));
    let flows = flows.collect::<anyhow::Result<Vec<_>>>()?;
    let threads = Vec::from_iter(
        flows
            .into_iter()
            .map(|flow| std::thread::spawn(|| fill(flow))),
    );
    let mut sum = 0.0;
    for thread in threads {
        sum += thread.join().ok().context("the receiver panicked")??;
    }
    Ok(sum)
}

/// Measures again after a miss, because other tests may hold the processors for a while.
fn meets(lab: &Lab, from: &str, to: &str, networks: &[&str], mbit: f64) -> anyhow::Result<()> {
    until(20, &format!("{from} sends {mbit} Mbit/s to {to}"), || {
        let rate = rate(lab, from, to, networks)?;
        ensure!((rate / mbit - 1.0).abs() < 0.1, "{rate} Mbit/s");
        Ok(())
    })
    .map(drop)
}

/// Returns the paths of the namespaces that have the queues of containers.
fn shapers(lab: &Lab) -> anyhow::Result<Vec<String>> {
    let folder = format!(
        "/proc/{}/root/run/shoal-lab/{}/m1/",
        lab.daemon("m1")?,
        lab.name
    );
    let found = run("find", &[&folder, "-name", "shaper-*"])?.ok()?;
    Ok(found.lines().map(str::to_owned).collect())
}

#[test]
fn a_limit_holds_for_all_networks_together_through_changes_and_restarts() -> anyhow::Result<()> {
    let lab = Lab::up("bandwidth", 1, 0)?;
    lab.load_image(&["m1"])?;
    let shoal = |line: &str| lab.own_cli("m1", line);
    let start = |flags: &str| shoal(&format!("run -d --stop-timeout 0 {flags} {NAME} sleep 600"));
    lab.ok("m1", "network create lan")?;
    lab.ok("m1", "network create -d overlay --attachable wide")?;
    start("--name peer --network lan --network wide")?.ok()?;
    start("--name slow --network lan --cap-add NET_ADMIN")?.ok()?;
    let both = ["lan", "wide"];

    // The first limit keeps an open connection, and covers a network that is connected later.
    let (mut sender, mut receiver) = connect(&lab, "slow", "peer", "lan")?;
    shoal("update --limit-bandwidth in=20mbit,out=8mbit slow")?.ok()?;
    sender.write_all(b"!")?;
    receiver.set_read_timeout(Some(Duration::from_secs(10)))?;
    receiver.read_exact(&mut [0])?;
    lab.ok("m1", "network connect wide slow")?;
    meets(&lab, "slow", "peer", &both, 8.0)?;
    meets(&lab, "peer", "slow", &both, 20.0)?;

    // The container has no queue that its root user could remove.
    let queues = lab
        .container_network("m1", "slow")?
        .enter(|| run("tc", &["qdisc"]))??
        .ok()?;
    ensure!(
        queues.lines().all(|line| line.contains("noqueue")),
        "{queues}"
    );

    // The next daemon repairs a queue.
    let shaper = Namespace::open(shapers(&lab)?.first().context("no shaper")?.as_ref())?;
    lab.shoal(&["kill", "m1", "-9"])?.ok()?;
    shaper
        .enter(|| run("ip", &["link", "delete", "outgoing"]))??
        .ok()?;
    drop(shaper);
    lab.shoal(&["start", "m1"])?.ok()?;
    meets(&lab, "slow", "peer", &both, 8.0)?;

    // The queue has packets that are too long for the smaller bucket.
    let flow = connect(&lab, "slow", "peer", "lan")?;
    let load = std::thread::spawn(|| fill(flow));
    shoal("update --limit-bandwidth out=4mbit slow")?.ok()?;
    load.join().ok().context("the receiver panicked")??;
    let unlimited = rate(&lab, "peer", "slow", &["lan"])?;
    ensure!(unlimited > 40.0, "{unlimited} Mbit/s");
    lab.ok("m1", "network disconnect wide slow")?;
    let links = lab.ok("m1", "exec slow ls /sys/class/net")?;
    ensure!(links.matches("eth").count() == 1, "{links}");
    lab.ok("m1", "restart slow")?;
    meets(&lab, "slow", "peer", &["lan"], 4.0)?;
    let shown = lab.get("m1", "/containers/slow/json")?;
    ensure!(
        shown["HostConfig"]["LimitBandwidth"] == "out=4mbit",
        "{shown}"
    );

    for (flags, reason) in [
        (
            "--limit-bandwidth 1mbit --network host",
            "network mode host",
        ),
        (
            "--limit-bandwidth 1mbit --network container:peer",
            "limit the other",
        ),
        ("--label shoal.limit-bandwidth=10mb", "such as 10mbit"),
    ] {
        let refusal = start(flags)?.refused()?;
        ensure!(refusal.contains(reason), "{refusal}");
    }

    let create = "service create -d --no-resolve-image --stop-signal KILL --limit-bandwidth 6mbit";
    let refusal = shoal(&format!("{create} --network host {NAME}"))?.refused()?;
    ensure!(
        refusal.contains("not possible on network host"),
        "{refusal}"
    );
    shoal(&format!(
        "{create} --name web --network wide -p 80 {NAME} sleep 600"
    ))?
    .ok()?;
    let mut task = String::new();
    until(30, "the task runs", || {
        task = lab.ok("m1", "ps -q --filter name=^web[.]")?;
        ensure!(!task.is_empty());
        Ok(())
    })?;
    meets(&lab, "peer", &task, &["wide"], 6.0)?;
    let shown = shoal("service inspect --pretty web")?.ok()?;
    ensure!(shown.contains("Bandwidth:\t6mbit"), "{shown}");

    lab.ok("m1", "service rm web")?;
    lab.ok("m1", "rm -f slow peer")?;
    until(20, "no shaper is left", || {
        let left = shapers(&lab)?;
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    })?;
    lab.down()
}
