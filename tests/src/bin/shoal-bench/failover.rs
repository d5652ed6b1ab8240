//! Benchmark of the recovery from failures.

use std::time::Duration;

use anyhow::{Context, ensure};
use shoal_tests::image;
use shoal_tests::lab::Lab;
use shoal_tests::wait::{now, pause, until};

use crate::figures::{median, seconds};

const MANAGERS: [&str; 3] = ["m1", "m2", "m3"];
const ROUNDS: usize = 20;

/// Lets the leader fail in each round, and prints the time until the next write succeeds. `fail` and `mend` are
/// commands of the lab.
fn replace_leaders(lab: &Lab, what: &str, fail: &[&str], mend: &str) -> anyhow::Result<()> {
    let mut taken = Vec::new();
    for round in 0..ROUNDS {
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
        until(30, "a write is accepted", || lab.ok(ask, &write).map(drop))?;
        taken.push(seconds(begin.elapsed()));
        lab.shoal(&[mend, leader])?.ok()?;
        until(30, "all three managers are reachable", || {
            let status = lab.ok(leader, "node ls --format {{.ManagerStatus}}")?;
            ensure!(
                status.matches("Reachable").count() == 2 && status.contains("Leader"),
                "{status}"
            );
            Ok(())
        })?;
    }
    let worst = taken.iter().copied().fold(0.0, f64::max);
    println!(
        "{:<44} median {:>6.3} s, worst of {ROUNDS} {worst:>6.3} s",
        format!("leader {what}, until the next write"),
        median(taken)
    );
    Ok(())
}

/// Measures how soon a killed and a disconnected leader are replaced. Then disconnects a worker and
/// measures the times until traffic avoids it, and until its tasks run on another node.
pub(crate) fn measure() -> anyhow::Result<()> {
    let lab = Lab::up("bench-failover", 3, 2)?;
    lab.load_image(&["m1", "m2", "m3", "w1", "w2"])?;
    lab.ok("m1", "network create -d overlay app")?;
    let create =
        "service create -d --name s --network app --replicas 4 --constraint node.role==worker";
    lab.ok("m1", &format!("{create} {} sleep 100000", image::NAME))?;
    replace_leaders(&lab, "killed", &["kill", "-9"], "start")?;
    replace_leaders(&lab, "disconnected", &["cut"], "mend")?;
    until(60, "all replicas are running", || {
        let shown = lab.ok("m1", "service ls --format {{.Replicas}}")?;
        ensure!(shown == "4/4", "{shown}");
        Ok(())
    })?;
    // Sessions with the last leader that was cut off have to settle first.
    pause(Duration::from_secs(10));
    ensure!(lab.backends("w2", "s")? == 4, "DNS lacks tasks");
    lab.shoal(&["cut", "w1"])?.ok()?;
    let begin = now();
    let avoided = until(60, "DNS names only the tasks on w2", || {
        let count = lab.backends("w2", "s")?;
        ensure!(count == 2, "{count}");
        Ok(())
    })?;
    println!(
        "{:<44} {:>9.3} s",
        "worker lost, until traffic avoids it",
        seconds(avoided)
    );
    until(60, "all four tasks are running on w2", || {
        let here = lab.ok("w2", "ps -q")?.lines().count();
        ensure!(here == 4, "{here}");
        Ok(())
    })?;
    println!(
        "{:<44} {:>9.3} s",
        "worker lost, until its tasks run elsewhere",
        seconds(begin.elapsed())
    );
    lab.down()
}
