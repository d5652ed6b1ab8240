//! Tests heartbeats whose period has grown with the cluster.

use std::time::Duration;

use anyhow::ensure;
use shoal_tests::command::{Process, command, run};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::{pause, until};

#[test]
fn nodes_with_rare_heartbeats_stay_ready_until_they_fall_silent() -> anyhow::Result<()> {
    let lab = Lab::up("heartbeats", 1, 0)?;
    lab.own_cli("m1", "swarm update --heartbeat-rate 10")?
        .ok()?;
    let agents = ["lab", "agents", "--name", &lab.name, "--count", "50"];
    let agents = Process(command(&binary(), &agents).spawn()?);
    until(60, "all nodes are ready", || {
        ensure!(lab.ok("m1", "node ls")?.matches("Ready").count() == 51);
        Ok(())
    })?;

    let suspects = || {
        let log = std::fs::read_to_string(format!("{}/m1/daemon.log", lab.dir()))?;
        anyhow::Ok(log.matches("a node is suspect").count())
    };
    // The period is five seconds: twice the silence that a small cluster allows.
    pause(Duration::from_secs(11));
    ensure!(suspects()? == 0);

    run("kill", &["-STOP", &agents.0.id().to_string()])?.ok()?;
    until(60, "the silent nodes are suspect", || {
        ensure!(suspects()? >= 50);
        Ok(())
    })?;
    drop(agents);
    lab.down()
}
