//! A node finds room for a restore, names damage, and reaches its target through its proxy.

use std::fs;

use anyhow::ensure;
use shoal_tests::command::{Process, command, run};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::servers::backup_tool;
use shoal_tests::wait::until;

use super::{refused, replaced_volume, start_shop};
use crate::volumes::{contains, inside, shoal, until_inside};

/// The disk holds the data twice, but neither three times nor with its holes.
fn restore_needs_room_only_for_the_data(lab: &Lab, target: &str) -> anyhow::Result<()> {
    shoal(lab, &format!("service update -d --backup {target} shop_db"))?;
    inside(lab, "shop_db", &format!("echo {target} >rows"))?;
    shoal(lab, "backup run shop_db")?;
    inside(lab, "shop_db", "echo mistake >rows")?;
    shoal(lab, "backup restore shop_data")?;
    until_inside(lab, "shop_db", "cat rows", target)?;

    let third = format!("backup restore shop_data --as shop_{target} --node w1");
    contains(&refused(lab, &third)?, &["has no room"])?;
    let former = replaced_volume(lab, "w1")?;
    lab.ok("w1", &format!("volume rm {former}")).map(drop)
}

#[test]
fn a_restore_needs_no_room_for_holes_or_shadows() -> anyhow::Result<()> {
    let lab = Lab::up("backup-room", 1, 1)?;
    let volumes = lab.ok("w1", "info -f {{.DockerRootDir}}")? + "/volumes";
    lab.shoal(&["kill", "-9", "w1"])?.ok()?;
    run(
        "mount",
        &["-t", "tmpfs", "-o", "size=100m", "none", &volumes],
    )?
    .ok()?;
    lab.shoal(&["start", "w1"])?.ok()?;

    start_shop(&lab, "")?;
    let flags = lab.prepare_backups()? + " --without-state --password-saved";
    for (node, target) in [("m1", "shelf"), ("w1", "near")] {
        let folder = format!("{}/{target}", lab.dir());
        shoal(
            &lab,
            &format!("backup target add {flags} --node {node} {target} {folder}"),
        )?;
    }
    let fill = "head -c 36000000 /dev/urandom >table; dd if=/dev/null of=sparse bs=1M seek=200";
    inside(&lab, "shop_db", fill)?;

    // The data comes from another node, and then from restic itself.
    restore_needs_room_only_for_the_data(&lab, "shelf")?;
    restore_needs_room_only_for_the_data(&lab, "near")?;
    lab.down()
}

#[test]
fn through_the_proxy_a_check_and_a_restore_name_the_damage() -> anyhow::Result<()> {
    // No resolver knows the target's name. Rclone also answers the requests that a proxy gets.
    let proxy = "--daemon-argument=--http-proxy=http://ann:winter@127.0.0.1:9000";
    let lab = Lab::up_with("backup-proxy", 1, 0, &[proxy])?;
    let buckets = format!("{}/buckets", lab.dir());
    fs::create_dir_all(format!("{buckets}/shop"))?;
    let serve = "serve s3 --config= --quiet --dir-cache-time=0 --addr 127.0.0.1:9000 --auth-key shop,secret";
    let server = command(&binary(), &["lab", "run", "--name", &lab.name, "m1", "--"])
        .arg(backup_tool("rclone")?)
        .args(serve.split(' '))
        .arg(&buckets)
        .spawn()
        .map(Process)?;
    until(30, "S3 answers", || {
        lab.on("m1", &["curl", "-s", "127.0.0.1:9000"])?
            .ok()
            .map(drop)
    })?;

    let keys = format!("{}/s3.env", lab.dir());
    fs::write(
        &keys,
        "AWS_ACCESS_KEY_ID=shop\nAWS_SECRET_ACCESS_KEY=secret\n",
    )?;
    let flags = lab.prepare_backups()? + " --without-state --password-saved";
    shoal(
        &lab,
        &format!("backup target add {flags} --keys-file {keys} offsite s3:http://s3.invalid/shop"),
    )?;
    lab.load_image(&["m1"])?;
    let flags = "-l shoal.backup=offsite --stop-signal KILL --mount src=rows,dst=/data";
    lab.service("m1", "db", flags, &["sleep", "600"])?;
    until_inside(
        &lab,
        "db",
        "head -c 3000000 /dev/urandom >table; echo up",
        "up",
    )?;
    shoal(&lab, "backup run db")?;
    shoal(&lab, "backup check --read-data")?;

    let removed = run("find", &[&buckets, "-size", "+2000k", "-print", "-delete"])?.ok()?;
    ensure!(removed.contains("/data/"), "{removed}");
    for line in ["backup restore rows --as copy", "backup check"] {
        contains(
            &refused(&lab, line)?,
            &["is damaged: the data file", "is missing"],
        )?;
    }
    drop(server);
    lab.down()
}
