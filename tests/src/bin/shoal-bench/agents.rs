//! Benchmark of one manager with 1,000 simulated agents. The agents use the real protocol but run
//! no containers.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use shoal_tests::command::{Process, command};
use shoal_tests::image;
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::{now, pause, time_until};

use crate::figures::seconds;
use crate::memory::proportional_mib;

const AGENTS: usize = 1_000;
pub(crate) const REPLICAS: usize = 10_000;
/// Number of agents that keep the endpoints of their networks. With all of them, the process of the agents
/// needs so much time that their heartbeats stop.
const READERS: usize = 10;

pub(crate) fn create(lab: &Lab, name: &str, replicas: usize, flags: &str) -> anyhow::Result<()> {
    // The host does not have the image, and must not look for it at Docker Hub.
    let create = format!("service create -d --no-resolve-image --name {name}{flags}");
    lab.ok(
        "m1",
        &format!("{create} --replicas {replicas} {}", image::NAME),
    )
    .map(drop)
}

pub(crate) fn until_running(lab: &Lab, replicas: usize) -> anyhow::Result<()> {
    time_until(300, "all replicas are running", || {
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

fn until_ready(lab: &Lab, seconds: u64) -> anyhow::Result<()> {
    time_until(seconds, "all agents are ready", || {
        let nodes = lab.get("m1", "/nodes")?;
        let nodes = nodes.as_array().context("no list of nodes")?.iter();
        let ready = nodes.filter(|node| node["Status"]["State"] == "ready");
        let ready = ready.count();
        ensure!(ready == AGENTS + 1, "{ready} nodes are ready");
        Ok(())
    })
    .map(drop)
}

/// Starts a manager that runs no tasks itself.
pub(crate) fn manager() -> anyhow::Result<Lab> {
    let lab = Lab::up("bench-agents", 1, 0)?;
    lab.ok("m1", "node update --availability drain m1")?;
    Ok(lab)
}

/// Starts the agents, and waits until all are ready.
pub(crate) fn join(lab: &Lab) -> anyhow::Result<Process> {
    let line = format!(
        "lab agents --name {} --count {AGENTS} --readers {READERS}",
        lab.name
    );
    let child = command(&binary(), &Vec::from_iter(line.split(' ')))
        .stdout(Stdio::null())
        .spawn()
        .context("start the agents")?;
    let agents = Process(child);
    until_ready(lab, 120)?;
    Ok(agents)
}

/// Returns the number of tasks that were replaced, which happens only if their node was down.
fn replaced(lab: &Lab) -> anyhow::Result<usize> {
    let tasks = lab.get("m1", "/tasks")?;
    Ok(tasks.as_array().context("no list of tasks")?.len() - REPLICAS)
}

/// Measures the time until all agents are ready, the time until 10,000 replicas are running, and
/// the memory of the manager afterwards.
pub(crate) fn measure() -> anyhow::Result<()> {
    let lab = manager()?;
    let begin = now();
    let agents = join(&lab)?;
    println!(
        "{:<44} {:>9.3} s",
        "1,000 agents joined and ready",
        seconds(begin.elapsed())
    );

    let begin = now();
    create(&lab, "many", REPLICAS, "")?;
    until_running(&lab, REPLICAS)?;
    println!(
        "{:<44} {:>9.3} s",
        "10,000 replicas created and running",
        seconds(begin.elapsed())
    );
    let manager = lab.daemon("m1")?;
    println!(
        "{:<44} {:>9.1} MiB",
        "memory of the manager with 10,000 tasks",
        proportional_mib(manager)?
    );
    // Check that the idle agents keep sending heartbeats, so that the manager does not mark them as
    // down.
    pause(Duration::from_secs(10));
    ensure!(replaced(&lab)? == 0, "agents became unavailable while idle");
    drop(agents);
    lab.down()
}
