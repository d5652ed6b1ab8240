//! Applies random failures to one cluster and checks that it recovers after each round.
//!
//! `SHOAL_CHAOS_ROUNDS` sets the number of rounds and `SHOAL_CHAOS_SEED` the seed of the random
//! choices. The output of a failed run contains its seed.

use std::fmt::Write as _;

use anyhow::{Context, ensure};
use serde_json::Value;
use shoal_tests::lab::Lab;
use shoal_tests::wait::{pause, until};

use crate::service::{PAGE, fetch, node_address};

const HOSTS: [&str; 5] = ["m1", "m2", "m3", "w1", "w2"];
const MANAGERS: [&str; 3] = ["m1", "m2", "m3"];
/// Time limit for the recovery in seconds: the cluster must detect lost nodes, replace their tasks
/// and publish the ports again.
const SETTLE_SECONDS: u64 = 90;

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// Stops one daemon and starts it again immediately.
    Restart,
    /// Kills one daemon and starts it again after up to 3.5 seconds.
    Kill,
    /// Kills the leader during the update of a service.
    KillLeader,
    /// Kills all daemons one after the other, then starts them again.
    Blackout,
    /// Disconnects one host from the network for up to 5.5 seconds.
    Cut,
    /// Makes the leader leave the cluster with `--force` and join again.
    LeaderLeaves,
    /// Makes a worker leave the cluster and join again.
    WorkerLeaves,
    /// Deletes all packet filter rules of one host.
    Flush,
    /// Replaces all tasks with `service update --force`.
    Force,
}

const FAULTS: [Fault; 9] = [
    Fault::Restart,
    Fault::Kill,
    Fault::KillLeader,
    Fault::Blackout,
    Fault::Cut,
    Fault::LeaderLeaves,
    Fault::WorkerLeaves,
    Fault::Flush,
    Fault::Force,
];

/// Pseudo-random number generator whose choices can be repeated with the same seed.
struct Choices(u64);

impl Choices {
    fn below(&mut self, end: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from(self.0 >> 33).unwrap_or(0) % end
    }

    fn of<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

#[test]
fn a_cluster_finds_back_from_any_order_of_failures() -> anyhow::Result<()> {
    let rounds = number("SHOAL_CHAOS_ROUNDS").unwrap_or(3);
    let seed = number("SHOAL_CHAOS_SEED").unwrap_or(0x9e37_79b9);
    let mut choices = Choices(seed.max(1));
    let lab = Lab::up("chaos", 3, 2)?;
    lab.load_image(&HOSTS)?;
    lab.ok("m1", "network create -d overlay app")?;
    let host_port = "--mode global --network app --publish mode=host,published=9090,target=80";
    lab.service("m1", "g", host_port, &["sh", "-c", PAGE])?;
    lab.service(
        "m1",
        "r",
        "--replicas 6 --network app -p 8080:80 --update-parallelism 3",
        &["sh", "-c", PAGE],
    )?;
    settled(&lab).with_context(|| format!("at the start: {}", report(&lab)))?;
    for round in 0..rounds {
        // Apply two failures without a pause, because the second one then hits a cluster that is
        // still recovering.
        let faults = [choices.of(&FAULTS), choices.of(&FAULTS)];
        eprintln!("seed {seed}, round {round}: {faults:?}");
        for fault in faults {
            inject(&lab, fault, &mut choices).with_context(|| {
                format!(
                    "seed {seed}, round {round}, {faults:?}, during {fault:?}\n{}",
                    report(&lab)
                )
            })?;
        }
        settled(&lab)
            .with_context(|| format!("seed {seed}, round {round}, {faults:?}\n{}", report(&lab)))?;
    }
    lab.down()
}

fn inject(lab: &Lab, fault: Fault, choices: &mut Choices) -> anyhow::Result<()> {
    match fault {
        Fault::Restart => restart(lab, choices.of(&HOSTS), &[]),
        Fault::Kill => {
            let host = choices.of(&HOSTS);
            lab.shoal(&["kill", host, "-9"])?.ok()?;
            pause(std::time::Duration::from_millis(
                500 * choices.below(8) as u64,
            ));
            lab.shoal(&["start", host])?.ok().map(drop)
        }
        Fault::KillLeader => {
            let (leader, ask) = leader(lab)?;
            force(lab, ask, "r")?;
            restart(lab, leader, &["-9"])
        }
        Fault::Blackout => {
            for host in HOSTS {
                lab.shoal(&["kill", host, "-9"])?.ok()?;
            }
            for host in HOSTS {
                lab.shoal(&["start", host])?.ok()?;
            }
            Ok(())
        }
        Fault::Cut => {
            let host = choices.of(&HOSTS);
            lab.shoal(&["cut", host])?.ok()?;
            pause(std::time::Duration::from_millis(
                500 * choices.below(12) as u64,
            ));
            lab.shoal(&["mend", host])?.ok().map(drop)
        }
        Fault::LeaderLeaves => {
            let (leader, ask) = leader(lab)?;
            leave_and_join(lab, leader, ask, "manager")
        }
        Fault::WorkerLeaves => {
            let (_, ask) = leader(lab)?;
            leave_and_join(lab, choices.of(&["w1", "w2"]), ask, "worker")
        }
        Fault::Flush => lab
            .on(choices.of(&HOSTS), &["nft", "flush", "ruleset"])?
            .ok()
            .map(drop),
        Fault::Force => {
            let (_, ask) = leader(lab)?;
            force(lab, ask, "g")?;
            force(lab, ask, "r")
        }
    }
}

fn restart(lab: &Lab, host: &str, how: &[&str]) -> anyhow::Result<()> {
    let mut args = vec!["kill", host];
    args.extend(how);
    lab.shoal(&args)?.ok()?;
    lab.shoal(&["start", host])?.ok().map(drop)
}

/// Forces an update of the service. Retries, because the update fails if a manager changes the
/// service at the same moment.
fn force(lab: &Lab, ask: &str, service: &str) -> anyhow::Result<()> {
    until(30, "the update is accepted", || {
        lab.ok(ask, &format!("service update -d --force {service}"))
            .map(drop)
    })
    .map(drop)
}

/// Returns the leader and another manager.
fn leader(lab: &Lab) -> anyhow::Result<(&'static str, &'static str)> {
    let mut found = None;
    until(SETTLE_SECONDS, "the cluster has a leader", || {
        for ask in MANAGERS {
            let Ok(nodes) = lab.ok(ask, "node ls --format {{.Hostname}}={{.ManagerStatus}}") else {
                continue;
            };
            let leads = |host: &&&str| nodes.lines().any(|line| line == format!("{host}=Leader"));
            if let Some(leader) = MANAGERS.iter().find(leads) {
                found = MANAGERS
                    .iter()
                    .find(|host| *host != leader)
                    .map(|other| (*leader, *other));
                return Ok(());
            }
        }
        anyhow::bail!("no manager reports a leader")
    })?;
    found.context("no leader")
}

fn leave_and_join(lab: &Lab, host: &str, ask: &str, role: &str) -> anyhow::Result<()> {
    // The cluster has three managers. When one leaves, the cluster can accept writes only if the
    // other two are reachable.
    until(SETTLE_SECONDS, "every manager is reachable", || {
        managers_reachable(lab, ask)
    })?;
    let id = lab.ok(host, "info --format {{.Swarm.NodeID}}")?;
    lab.ok(host, "swarm leave --force")?;
    // The cluster learns about the departure immediately, or after missing the node's heartbeats.
    until(SETTLE_SECONDS, "the old node is removed", || {
        let gone = lab.ok(ask, "node ls -q")?.lines().all(|line| line != id);
        if gone {
            Ok(())
        } else {
            lab.ok(ask, &format!("node rm --force {id}")).map(drop)
        }
    })?;
    let token = lab.ok(ask, &format!("swarm join-token -q {role}"))?;
    let address = node_address(lab, ask)?;
    until(SETTLE_SECONDS, "the node joins again", || {
        lab.ok(
            host,
            &format!("swarm join --advertise-addr eth0 --token {token} {address}:2377"),
        )
        .map(drop)
    })
    .map(drop)
}

fn managers_reachable(lab: &Lab, ask: &str) -> anyhow::Result<()> {
    let status = lab.ok(ask, "node ls --format {{.ManagerStatus}}")?;
    ensure!(
        status.matches("Reachable").count() == 2 && status.matches("Leader").count() == 1,
        "{status}"
    );
    Ok(())
}

/// Waits until all nodes are ready, all tasks are running and all published ports answer.
fn settled(lab: &Lab) -> anyhow::Result<()> {
    let mut addresses = Vec::new();
    for host in HOSTS {
        until(SETTLE_SECONDS, "a node knows its address", || {
            let address = node_address(lab, host)?;
            ensure!(!address.is_empty(), "{host} has none");
            addresses.push(address);
            Ok(())
        })?;
    }
    until(
        SETTLE_SECONDS,
        "all nodes are ready and all tasks are running",
        || {
            let ready = lab.ok("m1", "node ls --format {{.Hostname}}={{.Status}}")?;
            ensure!(
                ready
                    .lines()
                    .filter(|line| line.ends_with("=Ready"))
                    .count()
                    == HOSTS.len(),
                "{ready}"
            );
            managers_reachable(lab, "m2")?;
            tasks_run(lab)
        },
    )?;
    for (host, address) in HOSTS.iter().zip(&addresses) {
        for port in [9090, 8080] {
            let url = format!("http://{address}:{port}/");
            let from = if *host == "w1" { "w2" } else { "w1" };
            until(SETTLE_SECONDS, "a published port answers", || {
                fetch(lab, from, &url).map(drop)
            })
            .with_context(|| format!("{url} of {host} from {from}"))?;
        }
    }
    Ok(())
}

/// Checks that every node runs one task of the service `g`, that six tasks of the service `r` are
/// running, and that the hosts run no other containers.
fn tasks_run(lab: &Lab) -> anyhow::Result<()> {
    let services = lab.ok("m3", "service ls --format {{.Name}}={{.Replicas}}")?;
    ensure!(
        services.contains("g=5/5") && services.contains("r=6/6"),
        "{services}"
    );
    let tasks = lab.get("m1", "/tasks")?;
    let tasks = tasks.as_array().context("no list")?;
    let wanted: Vec<&Value> = tasks
        .iter()
        .filter(|task| task["DesiredState"] == "running")
        .collect();
    ensure!(
        wanted.len() == 11,
        "expected 11 tasks with the desired state running, found {}",
        wanted.len()
    );
    ensure!(
        wanted
            .iter()
            .all(|task| task["Status"]["State"] == "running"),
        "some tasks are not running"
    );
    let mut containers = Vec::new();
    for host in HOSTS {
        containers.extend(lab.ok(host, "ps -q --no-trunc")?.lines().map(str::to_owned));
    }
    let known = |id: &String| {
        wanted
            .iter()
            .any(|task| task["Status"]["ContainerStatus"]["ContainerID"] == id.as_str())
    };
    ensure!(
        containers.len() == 11,
        "expected 11 running containers, found {}",
        containers.len()
    );
    ensure!(
        containers.iter().all(known),
        "a running container belongs to no task"
    );
    Ok(())
}

/// Describes the nodes, the tasks that are not in their desired state, and the containers of all
/// hosts.
fn report(lab: &Lab) -> String {
    let mut out = String::new();
    for ask in MANAGERS {
        let Ok(nodes) = lab.ok(ask, "node ls") else {
            continue;
        };
        let _ = writeln!(out, "{nodes}");
        let tasks = lab.get(ask, "/tasks").unwrap_or_default();
        for task in tasks.as_array().into_iter().flatten() {
            let desired = &task["DesiredState"];
            let status = &task["Status"];
            if *desired != status["State"]
                && (*desired == "running" || status["State"] == "running")
            {
                let text = |value: &Value| value.as_str().unwrap_or("-").to_owned();
                let _ = writeln!(
                    out,
                    "task {} on {} wants {}: {status}",
                    text(&task["ID"]),
                    text(&task["NodeID"]),
                    text(desired)
                );
            }
        }
        break;
    }
    for host in HOSTS {
        let shown = lab.docker(
            host,
            &["ps", "-a", "--format", "{{.ID}} {{.Names}} {{.Status}}"],
        );
        let _ = writeln!(
            out,
            "{host}: {}",
            shown.map_or_else(|error| error.to_string(), |said| said.out + &said.err)
        );
    }
    out
}
