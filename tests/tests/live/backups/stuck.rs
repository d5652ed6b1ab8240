//! A target whose disk hangs.

use anyhow::ensure;
use shoal_tests::command::{Process, command, run};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::mounts::{mount_point, with_own_mounts};
use shoal_tests::wait::until;

use super::{refused, start_shop};
use crate::volumes::{contains, inside, shoal};

const DISK: &str = r#"image=$(mktemp); truncate -s 64M "$image"; mkfs.ext4 -q "$image"
    mount -o loop "$image" "$SHOAL_TEST_MOUNT_POINT"; rm "$image""#;

/// Writes to the disk cannot even be killed while this value exists.
struct Hang(String);

impl Drop for Hang {
    fn drop(&mut self) {
        drop(run("fsfreeze", &["--unfreeze", &self.0]));
    }
}

/// The node with the target's folder is also the standby.
fn hanging(name: &str) -> anyhow::Result<(Lab, Hang)> {
    let disk = mount_point()?;
    let lab = Lab::up(name, 1, 1)?;
    let flags = lab.prepare_backups()? + " --password-saved --without-state --node m1";
    shoal(
        &lab,
        &format!("backup target add {flags} shelf {disk}/shelf"),
    )?;
    start_shop(
        &lab,
        "-l shoal.volume-copies=1 -l shoal.volume-copy-every=10s",
    )?;
    inside(&lab, "shop_db", "echo orders >rows")?;
    until(30, "the standby has a copy", || {
        contains(&shoal(&lab, "backup run shop_db")?, &["updated 1"])
    })?;
    run("fsfreeze", &["--freeze", &disk])?.ok()?;
    Ok((lab, Hang(disk)))
}

#[test]
fn a_stuck_target_delays_no_standby_copy_and_its_removal_ends_its_runs() -> anyhow::Result<()> {
    with_own_mounts(DISK, || {
        let (lab, hang) = hanging("backup-stuck")?;
        let words = [
            "-H",
            &lab.socket("m1"),
            "backup",
            "run",
            "--target",
            "shelf",
        ];
        let mut client = Process(command(&binary(), &words).spawn()?);
        let mut restic = String::new();
        until(30, "restic runs", || {
            restic = lab.ok("m1", "ps -q -f label=shoal.restic")?;
            ensure!(!restic.is_empty());
            Ok(())
        })?;
        let inspect = |name| {
            lab.ok(
                "m1",
                &format!("inspect -f {{{{.HostConfig.{name}}}}} {restic}"),
            )
        };
        ensure!(inspect("CpuShares")? == "256" && inspect("OomScoreAdj")?.parse::<i32>()? >= 500);

        let copied_at = || {
            Ok::<_, anyhow::Error>(
                lab.get("m1", "/shoal/v1/volumes/shop_data/standby")?["CopiedAt"].clone(),
            )
        };
        for _ in 0..2 {
            let before = copied_at()?;
            until(60, "the standby gets a newer copy", || {
                ensure!(copied_at()? != before);
                Ok(())
            })?;
        }
        ensure!(client.0.try_wait()?.is_none());
        shoal(&lab, "backup target rm --force shelf")?;
        until(10, "the run has failed", || {
            ensure!(client.0.try_wait()?.is_some_and(|status| !status.success()));
            Ok(())
        })?;

        drop(hang);
        until(60, "restic is gone", || {
            ensure!(lab.ok("m1", "ps -aq -f label=shoal.restic")?.is_empty());
            Ok(())
        })?;
        lab.down()
    })
}

#[test]
fn in_long_runs_a_run_without_progress_fails_after_five_minutes() -> anyhow::Result<()> {
    with_own_mounts(DISK, || {
        let (lab, hang) = hanging("backup-stalled")?;
        contains(
            &refused(&lab, "backup run --target shelf")?,
            &["no data has moved for 5 minutes"],
        )?;
        contains(&lab.own_cli("m1", "problems")?.out, &["backup:shop_db"])?;
        drop(hang);
        shoal(&lab, "backup run shop_db")?;
        lab.down()
    })
}
