//! Standby copies, and the pause that they share with backups.

use std::fs;

use anyhow::{Context, ensure};
use shoal_tests::command::{Process, command};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::until;

use super::{refused, replaced_volume, start_shop};
use crate::volumes::{
    DESCRIBE, FILL, contains, inside, shoal, until_inside, until_listed, until_said,
};

const COPIES: &str = "-l shoal.volume-copies=1 -l shoal.volume-copy-every=24h";

/// Waits until the cluster knows of a copy on this node, and returns its time.
fn copied_at(lab: &Lab, node: &str, other_than: &str) -> anyhow::Result<String> {
    let mut time = String::new();
    until(90, "the standby has a copy", || {
        let standby = &lab.get("m1", "/shoal/v1/volumes/shop_data")?["Standbys"][0];
        standby["CopiedAt"]
            .as_str()
            .unwrap_or_default()
            .clone_into(&mut time);
        ensure!(
            standby["Node"] == node && !time.is_empty() && time != other_than,
            "{standby}"
        );
        Ok(())
    })?;
    Ok(time)
}

#[test]
fn a_standby_takes_over_and_the_former_node_sets_its_data_aside() -> anyhow::Result<()> {
    let lab = Lab::up("standby", 1, 1)?;
    shoal(&lab, "swarm update --node-down-after 1s")?;
    start_shop(&lab, COPIES)?;
    let first = copied_at(&lab, "m1", "")?;
    inside(
        &lab,
        "shop_db",
        &format!("{FILL}; head -c 8000000 /dev/urandom >table"),
    )?;
    let content = inside(&lab, "shop_db", DESCRIBE)?;
    contains(
        &shoal(&lab, "backup run shop_db")?,
        &["updated 1 of its standby copies"],
    )?;
    copied_at(&lab, "m1", &first)?;

    inside(&lab, "shop_db", "echo lost >later")?;
    lab.shoal(&["cut", "w1"])?.ok()?;
    until_said(
        &lab,
        "service ps --no-trunc shop_db",
        "shoal volume promote shop_data",
    )?;
    contains(
        &refused(&lab, "volume promote shop_data")?,
        &["The writes to shop_data after 2", "--force"],
    )?;
    shoal(&lab, "volume promote --force shop_data")?;
    until_inside(&lab, "shop_db", DESCRIBE, &content)?;

    lab.shoal(&["mend", "w1"])?.ok()?;
    until(90, "the former data is set aside", || {
        let folder = lab.volume_folder("w1", &replaced_volume(&lab, "w1")?)?;
        contains(&fs::read_to_string(folder + "later")?, &["lost"])
    })?;

    // The former node becomes the standby, and a move to it sends only the difference.
    until_said(&lab, "volume ls --cluster --format {{.Copies}}", "w1 ")?;
    shoal(&lab, "backup run shop_db")?;
    inside(&lab, "shop_db", "echo new >later")?;
    let before = lab.sent_bytes("m1")?;
    shoal(&lab, "volume move shop_data w1")?;
    let sent = lab.sent_bytes("m1")? - before;
    ensure!(sent < 2_000_000, "the move has sent {sent} bytes");
    until_listed(&lab, "shop_data,w1,in use")?;
    until_inside(&lab, "shop_db", "cat later; wc -c <table", "new\n8000000")?;
    lab.down()
}

#[test]
fn a_task_thaws_at_the_limit_even_if_its_daemon_hangs_or_dies() -> anyhow::Result<()> {
    let lab = Lab::up("standby-pause", 1, 1)?;
    start_shop(&lab, &format!("{COPIES} -l shoal.backup-pause=2s"))?;
    copied_at(&lab, "m1", "")?;
    // Each pass has to read a new file again, which keeps the task frozen for a moment.
    inside(&lab, "shop_db", "head -c 100000000 /dev/urandom >table")?;
    let task = lab.ok("w1", "ps -q")?;
    let pid = lab.ok("w1", &format!("inspect -f {{{{.State.Pid}}}} {task}"))?;
    let state = freezer_of(&pid)?;
    let is_frozen =
        || Ok::<_, anyhow::Error>(matches!(fs::read_to_string(&state)?.trim(), "FROZEN" | "1"));
    let thawed = || {
        ensure!(!is_frozen()?, "the task is frozen");
        Ok(())
    };

    for signal in ["STOP", "KILL"] {
        let daemon = lab.daemon("w1")?.to_string();
        let words = ["-H", &lab.socket("m1"), "backup", "run", "shop_db"];
        // After its stop, the node can be ready before the manager reaches it again.
        let mut running = None;
        until(30, "a run freezes the task", || {
            let mut client = Process(command(&binary(), &words).spawn()?);
            while !is_frozen()? {
                ensure!(
                    client.0.try_wait()?.is_none(),
                    "the run has ended without a freeze"
                );
                std::thread::yield_now();
            }
            running = Some(client);
            Ok(())
        })?;
        let mut client = running.context("no run")?;
        nix::sys::signal::kill(
            nix::unistd::Pid::from_raw(daemon.parse()?),
            format!("SIG{signal}").parse::<nix::sys::signal::Signal>()?,
        )?;
        until(10, "the task thaws", thawed)?;

        if signal == "STOP" {
            shoal_tests::command::run("kill", &["-CONT", &daemon])?.ok()?;
            client.0.wait()?;
            until_said(&lab, "node ls -f name=w1 --format {{.Status}}", "Ready")?;
            let why = lab.own_cli("m1", "service why shop_db")?;
            contains(
                &(why.out + &why.err),
                &["longer than the pause of 2s", "shoal.backup-command"],
            )?;
        }
    }
    lab.shoal(&["start", "w1"])?.ok()?;
    until_inside(&lab, "shop_db", "echo up", "up")?;
    ensure!(lab.ok("w1", "ps -q")? == task);
    lab.down()
}

/// Returns the file that tells whether a process is frozen.
fn freezer_of(pid: &str) -> anyhow::Result<String> {
    let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
    let path = |marker| {
        cgroups
            .lines()
            .find_map(|line| Some(line.split_once(marker)?.1))
    };
    let first_version =
        path(":freezer:").map(|path| format!("/sys/fs/cgroup/freezer{path}/freezer.state"));
    first_version
        .or_else(|| Some(format!("/sys/fs/cgroup{}/cgroup.freeze", path("0::")?)))
        .context(cgroups.clone())
}
