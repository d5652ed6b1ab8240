//! Benchmark of one manager with 1,000 simulated agents. The agents use the real protocol but run
//! no containers.

use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use shoal_tests::command::command;
use shoal_tests::image;
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::{now, pause, until};

use crate::figures::seconds;
use crate::idle::processor_time;
use crate::memory::proportional_mib;

const AGENTS: usize = 1_000;
const REPLICAS: usize = 10_000;
const NETWORKS: usize = 100;

/// Process of the simulated agents, killed when the value is dropped.
struct Agents(Child);

impl Drop for Agents {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn create(lab: &Lab, name: &str, replicas: usize, flags: &str) -> anyhow::Result<()> {
    // The host does not have the image, and must not look for it at Docker Hub.
    let create = format!("service create -d --no-resolve-image --name {name}{flags}");
    lab.ok(
        "m1",
        &format!("{create} --replicas {replicas} {}", image::NAME),
    )
    .map(drop)
}

fn until_running(lab: &Lab, replicas: usize) -> anyhow::Result<()> {
    until(300, "all replicas are running", || {
        let services = lab.get("m1", "/services?status=true")?;
        let services = services.as_array().context("no list of services")?.iter();
        let running: u64 = services
            .filter_map(|service| service["ServiceStatus"]["RunningTasks"].as_u64())
            .sum();
        ensure!(running == replicas as u64, "{running} are running");
        Ok(())
    })
    .map(drop)
}

/// Waits until the manager sends little more than heartbeats. Returns all bytes that it has sent.
fn until_quiet(lab: &Lab) -> anyhow::Result<u64> {
    let mut sent = lab.sent_bytes("m1")?;
    until(300, "the agents have all changes", || {
        pause(Duration::from_secs(1));
        let before = std::mem::replace(&mut sent, lab.sent_bytes("m1")?);
        ensure!(sent - before < 1 << 20, "{} bytes a second", sent - before);
        Ok(())
    })?;
    Ok(sent)
}

/// Spreads the replicas over overlay networks with one service each, and prints what this costs the manager.
fn overlays(lab: &Lab) -> anyhow::Result<()> {
    let manager = lab.daemon("m1")?;
    let names = Vec::from_iter((0..NETWORKS).map(|number| format!("n{number}")));
    for name in &names {
        lab.ok("m1", &format!("network create -d overlay {name}"))?;
    }

    let (sent, used) = (until_quiet(lab)?, processor_time(manager)?);
    for name in &names {
        create(
            lab,
            name,
            REPLICAS / NETWORKS,
            &format!(" --network {name}"),
        )?;
    }
    until_running(lab, REPLICAS)?;
    println!(
        "{:<44} {:>9} MB sent, {:.1} s of the manager's processor time",
        "10,000 replicas on 100 overlay networks",
        (until_quiet(lab)? - sent) / 1_000_000,
        seconds(processor_time(manager)? - used)
    );
    lab.ok("m1", &format!("service rm {}", names.join(" ")))
        .map(drop)
}

/// Measures the time until all agents are ready, the time until 10,000 replicas are running, and
/// the memory of the manager afterwards. Then measures the cost of overlay networks.
pub(crate) fn measure() -> anyhow::Result<()> {
    let lab = Lab::up("bench-agents", 1, 0)?;
    lab.ok("m1", "node update --availability drain m1")?;
    let begin = now();
    let count = AGENTS.to_string();
    let child = command(
        &binary(),
        &["lab", "agents", "--name", &lab.name, "--count", &count],
    )
    .stdout(Stdio::null())
    .spawn()
    .context("start the agents")?;
    let agents = Agents(child);
    let ready = |seconds: u64| {
        until(seconds, "all agents are ready", || {
            let nodes = lab.get("m1", "/nodes")?;
            let nodes = nodes.as_array().context("no list of nodes")?;
            let ready = nodes
                .iter()
                .filter(|node| node["Status"]["State"] == "ready")
                .count();
            ensure!(ready == AGENTS + 1, "{ready} nodes are ready");
            Ok(())
        })
    };
    ready(120)?;
    println!(
        "{:<44} {:>9.3} s   (dockerd on a similar machine: 7.5 s)",
        "1,000 agents joined and ready",
        seconds(begin.elapsed())
    );

    let begin = now();
    create(&lab, "many", REPLICAS, "")?;
    until_running(&lab, REPLICAS)?;
    println!(
        "{:<44} {:>9.3} s   (dockerd on a similar machine: 19.3 s)",
        "10,000 replicas created and running",
        seconds(begin.elapsed())
    );
    let manager = lab.daemon("m1")?;
    println!(
        "{:<44} {:>9.1} MiB   (dockerd: 1,280 MiB)",
        "memory of the manager with 10,000 tasks",
        proportional_mib(manager)?
    );
    // Check that the idle agents keep sending heartbeats, so that the manager does not mark them as
    // down.
    pause(Duration::from_secs(10));
    ready(1).context("agents became unavailable while idle")?;

    // On two cores, the manager and the agents cannot keep a period of one second during the next part.
    lab.ok("m1", "swarm update --dispatcher-heartbeat 60s")?;
    lab.ok("m1", "service rm many")?;
    overlays(&lab)?;
    drop(agents);
    lab.down()
}
