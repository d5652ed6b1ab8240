//! Containers during a shutdown of the machine, and after the next boot.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use anyhow::ensure;
use shoal_tests::image::NAME;
use shoal_tests::lab::Lab;

use super::host::{Daemon, Host};
use super::until;

#[test]
fn containers_start_after_those_that_they_need() -> anyhow::Result<()> {
    let host = Host::new("reboot")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    for flags in [
        "--name first --ipc shareable",
        "--name second --link first",
        "--network container:second",
        "--pid container:first",
        "--ipc container:first",
    ] {
        daemon.line(&format!(
            "run -d --restart on-failure:1 {flags} IMAGE sleep 1000"
        ))?;
    }

    // Reboots are no failures, so they do not use up the one restart.
    let mut daemon = daemon;
    for is_power_failure in [true, false, true] {
        daemon.stop()?;
        let saved = "cd \"$0\" && for record in */config.json; do cp $record $record.running; done";
        let containers = host.path("a/data/containers");
        host.run(&["sh", "-c", saved, &containers])?.ok()?;
        let teardown = ["--teardown", "--shutdown-timeout", "0"];
        host.run(&host.words(&host.dockerd()?, "a", &teardown))?
            .ok()?;
        if is_power_failure {
            let stale =
                "cd \"$0\" && for record in */config.json; do mv $record.running $record; done";
            host.run(&["sh", "-c", stale, &containers])?.ok()?;
        }

        daemon = host.start("a", &[])?;
        until(30, "all containers run", || {
            let states = daemon.ok(&["ps", "-a", "--format", "{{.State}}"])?;
            ensure!(states.lines().eq(["running"; 5]), "{states}");
            Ok(())
        })?;
    }
    let all = daemon.ok(&["ps", "-q"])?;
    daemon.ok(&Vec::from_iter(["rm", "-f"].into_iter().chain(all.lines())))?;
    Ok(())
}

#[test]
fn a_shutdown_of_the_machine_stops_containers_as_they_wish() -> anyhow::Result<()> {
    let host = Host::new("shutdown")?;
    let systemctl = host.write("systemctl", "#!/bin/sh\ncat \"$0.state\"")?;
    host.run(&["chmod", "+x", &systemctl])?.ok()?;
    let socket = host.path("notify");
    let systemd = UnixDatagram::bind(&socket)?;
    systemd.set_read_timeout(Some(Duration::from_secs(60)))?;
    let path = format!("{}:{}", host.folder.display(), std::env::var("PATH")?);
    let start = || {
        let variables = [("NOTIFY_SOCKET", socket.as_str()), ("PATH", &path)];
        let daemon = host.start_with("a", &["--shutdown-timeout=0"], &variables)?;
        let mut message = [0; 64];
        while systemd
            .recv(&mut message)
            .map(|length| &message[..length] != b"READY=1")?
        {}
        anyhow::Ok(daemon)
    };

    let daemon = start()?;
    daemon.load_image()?;
    daemon.script(
        "-d --name db --restart always --stop-signal USR1 --stop-timeout 60",
        "trap 'sleep 1; echo flushed; exit' USR1; echo up; sleep 1000 & wait",
    )?;
    let logged = |daemon: &Daemon<'_>, expected: &str| {
        until(10, "the log is complete", || {
            let log = daemon.line("logs db")?;
            ensure!(log == expected, "{log}");
            Ok(())
        })
    };
    logged(&daemon, "up")?;
    host.write("systemctl.state", "running\n")?;
    daemon.stop()?;
    let daemon = start()?;
    logged(&daemon, "up")?;

    host.write("systemctl.state", "stopping\n")?;
    daemon.stop()?;
    let daemon = start()?;
    // The daemon is ready only when the container runs.
    daemon.line("exec db true")?;
    logged(&daemon, "up\nflushed\nup")?;
    daemon.line("rm -f db").map(drop)
}

#[test]
fn a_task_that_ends_cleanly_with_its_node_is_replaced() -> anyhow::Result<()> {
    let host = Host::new("clean")?;
    let options = ["--live-restore=false"];
    let daemon = host.start("a", &options)?;
    daemon.load_image()?;
    daemon.line("swarm init --advertise-addr lo")?;
    let create = "service create -d --no-resolve-image --name db --restart-condition on-failure \
        --restart-delay 0s";
    let program = [
        NAME,
        "sh",
        "-c",
        "trap 'exit 0' TERM; echo up; sleep 1000 & wait",
    ];
    daemon.ok(&Vec::from_iter(create.split_whitespace().chain(program)))?;
    let runs = |daemon: &Daemon<'_>| {
        until(30, "the task runs", || {
            let container = daemon.line("ps -q")?;
            ensure!(daemon.line(&format!("logs {container}"))? == "up");
            Ok(())
        })
    };
    runs(&daemon)?;
    let first = daemon.line("service ps -q db")?;
    daemon.stop()?;

    let daemon = host.start("a", &options)?;
    let state = daemon.line(&format!("inspect -f {{{{.Status.State}}}} {first}"))?;
    ensure!(state != "running", "the first answer is out of date");
    runs(&daemon)?;
    daemon.stop()
}

#[test]
fn a_task_is_replaced_without_its_restart_delay_after_a_power_cut() -> anyhow::Result<()> {
    let lab = Lab::up("powercut", 1, 0)?;
    lab.load_image(&["m1"])?;
    lab.service("m1", "db", "--init --restart-delay 1h", &["sleep", "1000"])?;
    crate::service::converged(&lab, "m1", "db", "1/1")?;
    let old = lab.ok("m1", "ps -q")?;
    lab.shoal(&["kill", "m1", "-9"])?.ok()?;
    std::fs::remove_dir_all("/run/shoal-lab/powercut/m1/exec/shim")?;

    lab.shoal(&["start", "m1"])?.ok()?;
    until(30, "another container runs", || {
        let new = lab.ok("m1", "ps -q")?;
        ensure!(!new.is_empty() && new != old, "{new}");
        Ok(())
    })?;
    lab.down()
}

#[test]
fn a_node_that_stops_its_containers_is_down_at_once() -> anyhow::Result<()> {
    let lab = Lab::up_with("absent", 1, 1, &["--daemon-argument=--live-restore=false"])?;
    lab.shoal(&["kill", "w1"])?.ok()?;
    let message = lab.ok(
        "m1",
        "node inspect -f {{.Status.State}}:{{.Status.Message}} w1",
    )?;
    ensure!(
        message == "down:the node left or was shut down",
        "{message}"
    );
    lab.down()
}

#[test]
fn containers_start_again_after_the_exec_root_was_emptied() -> anyhow::Result<()> {
    let lab = Lab::up_with("emptied", 1, 0, &["--no-cluster"])?;
    lab.load_image(&["m1"])?;
    lab.ok(
        "m1",
        &format!("run -d --name web --restart always -p 8080:80 {NAME} httpd -f"),
    )?;
    let pid = || lab.ok("m1", "inspect -f {{.State.Pid}} web");
    let old = pid()?;
    lab.ok("m1", "pause web")?;
    lab.shoal(&["kill", "m1"])?.ok()?;
    let exec_root = std::path::Path::new("/run/shoal-lab/emptied/m1/exec");
    for folder in ["shim", "network"] {
        std::fs::remove_dir_all(exec_root.join(folder))?;
    }

    lab.shoal(&["start", "m1"])?.ok()?;
    until(20, "the container runs again", || {
        let new = pid()?;
        ensure!(new != old && new != "0", "its process is {new}");
        Ok(())
    })?;
    lab.down()
}
