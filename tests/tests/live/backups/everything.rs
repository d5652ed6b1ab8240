//! The first target saves all services, with their binds on request, and harms none.

use std::fs;

use anyhow::{Context, ensure};
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use super::{refused, start_shop};
use crate::volumes::{contains, inside, shoal, until_inside, until_said};

fn until_problem(lab: &Lab, words: &[&str]) -> anyhow::Result<()> {
    until(30, "the problem is told", || {
        contains(&lab.own_cli("m1", "problems")?.out, words)
    })
    .map(drop)
}

fn a_pipe_hides_no_failure(lab: &Lab) -> anyhow::Result<()> {
    let command = "shoal.backup-command=cat /data/rows | gzip";
    lab.docker(
        "m1",
        &["service", "update", "-d", "--label-add", command, "shop_db"],
    )?
    .ok()?;
    shoal(lab, "backup run shop_db")?;
    inside(lab, "shop_db", "rm rows")?;
    contains(&refused(lab, "backup run shop_db")?, &["exited with 1"])?;

    // Like dash, this shell fails at the unknown option.
    let shell = r#"rm /bin/sh; printf '#!/bin/busybox ash\ncase $2 in *pipefail*) exit 2;; esac; exec busybox ash "$@"' >/bin/sh; busybox chmod +x /bin/sh"#;
    inside(lab, "shop_db", shell)?;
    contains(
        &shoal(lab, "backup run shop_db")?,
        &["saved", "lacks pipefail"],
    )?;
    until_problem(lab, &["shop_db", "lacks pipefail"])
}

#[test]
fn the_first_target_saves_every_volume_and_names_the_binds_that_it_leaves_out() -> anyhow::Result<()>
{
    let lab = Lab::up("backup-everything", 1, 1)?;
    let (uploads, notes) = (
        format!("{}/uploads", lab.dir()),
        format!("{}/notes", lab.dir()),
    );
    fs::create_dir(&uploads)?;
    fs::write(&notes, "")?;
    let binds = format!(
        "--mount type=bind,src={uploads},dst=/uploads --mount type=bind,src={notes},dst=/notes"
    );
    start_shop(&lab, &format!("{binds} --mount dst=/state"))?;
    let flags = "--stop-signal KILL -l shoal.backup=none --mount src=scraps,dst=/data";
    lab.service("m1", "cache", flags, &["sleep", "600"])?;
    until_inside(&lab, "cache", "echo 1 | tee /data/a", "1")?;
    inside(
        &lab,
        "shop_db",
        "echo orders | tee rows /uploads/photo /notes /state/seen",
    )?;

    let flags = lab.prepare_backups()? + " --password-saved --without-state --node m1";
    let told = shoal(
        &lab,
        &format!("backup target add {flags} shelf {}/shelf", lab.dir()),
    )?;
    contains(
        &told,
        &["saves the volume shop_data on w1 (", "skips the bound path"],
    )?;
    contains(
        &lab.own_cli("m1", "doctor")?.out,
        &["backup-pending", "shop_data"],
    )?;
    until_problem(&lab, &["shop_db", "is not saved"])?;

    shoal(&lab, "service update -d --backup-binds shop_db")?;
    until(60, "the unnamed volume is saved, too", || {
        shoal(&lab, "backup run")?;
        contains(
            &shoal(&lab, "backup ls shop_data --format {{.Volumes}}")?,
            &[", "],
        )
    })?;
    ensure!(!shoal(&lab, "backup ls")?.contains("scraps"));
    shoal(&lab, "problems")?;
    contains(
        &refused(&lab, &format!("backup restore {uploads}"))?,
        &["--as"],
    )?;
    for (path, volume, file) in [(&uploads, "photos", "photo"), (&notes, "texts", "notes")] {
        shoal(
            &lab,
            &format!("backup restore {path} --as {volume} --node m1"),
        )?;
        let folder = lab.volume_folder("m1", volume)?;
        ensure!(
            fs::read_dir(&folder)?.count() == 1 && fs::read_to_string(folder + file)? == "orders\n"
        );
    }

    // A bind that fails concerns no volume.
    fs::remove_dir_all(&uploads)?;
    contains(
        &refused(&lab, "backup run shop_db")?,
        &["shop_db.1: saved", "1 of 3 runs have failed"],
    )?;
    shoal(&lab, "service update -d --backup-binds=false shop_db")?;
    a_pipe_hides_no_failure(&lab)?;
    lab.down()
}

#[test]
fn a_paused_task_is_missing_and_the_next_daemon_thaws_a_frozen_one() -> anyhow::Result<()> {
    let lab = Lab::up("backup-thaw", 1, 1)?;
    lab.add_shelf("--without-state")?;
    start_shop(&lab, "")?;
    let container = lab.ok("w1", "ps -q -f name=shop_db")?;
    let replicas = "service ls --format {{.Replicas}}";
    lab.ok("w1", &format!("pause {container}"))?;
    until_said(&lab, replicas, "0/1")?;
    until_problem(&lab, &["shop_db", "paused"])?;
    lab.ok("w1", &format!("unpause {container}"))?;
    until_said(&lab, replicas, "1/1")?;

    // The daemon and the process that thaws die in the pause of a backup.
    shoal(&lab, "backup run shop_db")?;
    lab.shoal(&["kill", "-9", "w1"])?.ok()?;
    let record = fs::read_to_string(format!("/proc/{}/cgroup", task_pid(&lab)?))?;
    let path_of = |name: &str| {
        record
            .lines()
            .find_map(|line| line.split_once(name))
            .map(|(_, path)| path)
    };
    match path_of(":freezer:") {
        Some(path) => fs::write(
            format!("/sys/fs/cgroup/freezer{path}/freezer.state"),
            "FROZEN",
        )?,
        None => fs::write(
            format!(
                "/sys/fs/cgroup{}/cgroup.freeze",
                path_of("0::").context("no cgroup")?
            ),
            "1",
        )?,
    }
    lab.shoal(&["start", "w1"])?.ok()?;
    until_inside(&lab, "shop_db", "echo up", "up")?;
    ensure!(lab.ok("w1", "ps -q -f name=shop_db -f status=running")? == container);
    lab.down()
}

fn task_pid(lab: &Lab) -> anyhow::Result<String> {
    let task = lab.ok("m1", "service ps -q shop_db")?;
    lab.ok(
        "m1",
        &format!("inspect -f {{{{.Status.ContainerStatus.PID}}}} {task}"),
    )
}
