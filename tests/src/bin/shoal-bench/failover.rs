//! Benchmark of the recovery from failures.

use std::time::Duration;

use anyhow::{Context, ensure};
use shoal_tests::lab::Lab;
use shoal_tests::wait::{now, pause, time_until};

use crate::deploy::{PEER, refuse_names};
use crate::figures::{median, row, seconds};

const MANAGERS: [&str; 3] = ["m1", "m2", "m3"];
const HOSTS: [&str; 5] = ["m1", "m2", "m3", "w1", "w2"];
const ROUNDS: usize = 20;
/// dockerd needs many seconds for each round.
const PEER_ROUNDS: usize = 3;

/// Lets the leader fail in each round. Prints the worst time until the next write succeeds, and
/// returns the median. `fail` and `mend` are commands of the lab.
fn replace_leaders(lab: &Lab, rounds: usize, fail: &[&str], mend: &str) -> anyhow::Result<f64> {
    let mut taken = Vec::new();
    for round in 0..rounds {
        let nodes = lab.ok(
            MANAGERS[round % 3],
            "node ls --format {{.Hostname}}={{.ManagerStatus}}",
        )?;
        let leader = nodes.lines().find_map(|line| line.strip_suffix("=Leader"));
        let leader = leader.context("no leader")?;
        let ask = MANAGERS.into_iter().find(|host| *host != leader);
        let ask = ask.context("no follower")?;

        // A manager that has just returned may not receive pulses yet, and would be less patient.
        pause(Duration::from_secs(1));
        lab.shoal(&[fail, &[leader]].concat())?.ok()?;
        let begin = now();
        let write = format!("service update -d --label-add {mend}{round} s");
        time_until(120, "a write is accepted", || lab.ok(ask, &write).map(drop))?;
        taken.push(seconds(begin.elapsed()));
        lab.shoal(&[mend, leader])?.ok()?;
        time_until(120, "all three managers are reachable", || {
            let status = lab.ok(leader, "node ls --format {{.ManagerStatus}}")?;
            ensure!(
                status.matches("Reachable").count() == 2 && status.contains("Leader"),
                "{status}"
            );
            Ok(())
        })?;
    }
    let worst = taken.iter().copied().fold(0.0, f64::max);
    let median = median(taken);
    let what = format!("{}: {} of the leader", lab.name, fail.join(" "));
    println!("{what:<44} median {median:>6.3} s, worst of {rounds} {worst:>6.3} s");
    Ok(median)
}

/// Creates the service `s` with two tasks on each worker.
fn deploy(lab: &Lab, flags: &str) -> anyhow::Result<()> {
    lab.load_image(&HOSTS)?;
    refuse_names(lab, &HOSTS)?;
    let flags = format!("{flags} --replicas 4 --constraint node.role==worker");
    lab.service("m1", "s", &flags, &["sleep", "100000"])?;
    until_tasks(lab, "w1", 2)?;
    until_tasks(lab, "w2", 2).map(drop)
}

fn until_tasks(lab: &Lab, host: &str, wanted: usize) -> anyhow::Result<Duration> {
    time_until(120, &format!("{wanted} tasks run on {host}"), || {
        let count = lab.ok(host, "ps -q")?.lines().count();
        ensure!(count == wanted, "{count}");
        Ok(())
    })
}

/// Measures how soon a killed and a disconnected leader are replaced. Then disconnects a worker and
/// measures the times until traffic avoids it, and until its tasks run on another node.
pub(crate) fn measure() -> anyhow::Result<()> {
    let lab = Lab::up("bench-failover", 3, 2)?;
    lab.ok("m1", "network create -d overlay app")?;
    deploy(&lab, "--network app")?;
    let elected = replace_leaders(&lab, ROUNDS, &["kill", "-9"], "start")?;
    replace_leaders(&lab, ROUNDS, &["cut"], "mend")?;

    // Sessions with the last leader that was cut off have to settle first.
    pause(Duration::from_secs(10));
    ensure!(lab.backends("w2", "s")? == 4, "DNS lacks tasks");
    lab.shoal(&["cut", "w1"])?.ok()?;
    let avoided = time_until(60, "DNS names only the tasks on w2", || {
        let count = lab.backends("w2", "s")?;
        ensure!(count == 2, "{count}");
        Ok(())
    })?;
    let moved = avoided + until_tasks(&lab, "w2", 4)?;
    println!(
        "{:<44} {:>9.3} s",
        "worker lost, until traffic avoids it",
        seconds(avoided)
    );
    lab.down()?;

    // A new leader of Swarm gives the workers more time, so the worker is lost first.
    let peer = Lab::up_with("peer-failover", 3, 2, &PEER)?;
    deploy(&peer, "")?;
    peer.shoal(&["cut", "w1"])?.ok()?;
    let peer_moved = until_tasks(&peer, "w2", 4)?;
    let peer_elected = replace_leaders(&peer, PEER_ROUNDS, &["kill", "-9"], "start")?;

    row("leader killed, until the next write", elected, peer_elected);
    row(
        "worker lost, until its tasks run elsewhere",
        seconds(moved),
        seconds(peer_moved),
    );
    peer.down()
}
