//! The points of a busy PostgreSQL are consistent.

use anyhow::{bail, ensure};
use shoal_tests::command::run;
use shoal_tests::lab::Lab;
use shoal_tests::mounts::{mount_point, with_own_mounts};
use shoal_tests::postgres::{INCONSISTENT, Postgres};

use crate::volumes::shoal;

/// Without frequent checkpoints, the database's log would repair a wrong copy.
const CHECKPOINTS: &str = "--min-wal-size=2MB --max-wal-size=2MB";

fn points_are_consistent(lab: Lab, count: usize) -> anyhow::Result<()> {
    lab.add_shelf("--without-state")?;
    let postgres = Postgres::start(&lab, 1, CHECKPOINTS)?;
    shoal(&lab, "service update -d --backup shelf db")?;
    postgres.under_load(|| {
        for number in 0..count {
            postgres.query("checkpoint")?;
            shoal(&lab, "backup run db")?;
            shoal(
                &lab,
                &format!("backup restore rows --as copy{number} --node m1"),
            )?;
            postgres.check_copy("m1", &format!("copy{number}"))?;
        }
        Ok(())
    })?;
    drop(postgres);
    lab.down()
}

#[test]
fn a_point_under_pgbench_is_consistent() -> anyhow::Result<()> {
    points_are_consistent(Lab::up("backup-point", 1, 1)?, 1)
}

fn on_own_file_system(make: &str, body: fn() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let prepare = format!(
        r#"image=$(mktemp); truncate -s 4G $image; {make} $image
        mount -o loop $image "$SHOAL_TEST_MOUNT_POINT"; rm $image"#
    );
    with_own_mounts(&prepare, body)
}

#[test]
fn in_long_runs_ten_points_on_ext4_are_consistent() -> anyhow::Result<()> {
    on_own_file_system("mkfs.ext4 -q", || ten_points("backup-ext4"))
}

#[test]
fn in_long_runs_ten_points_on_xfs_are_consistent() -> anyhow::Result<()> {
    on_own_file_system("mkfs.xfs -q -m reflink=1", || ten_points("backup-xfs"))
}

fn ten_points(name: &str) -> anyhow::Result<()> {
    let folder = mount_point()? + "/lab";
    let lab = Lab::up_with(name, 1, 1, &["--dir", &folder])?;
    std::fs::create_dir_all(lab.dir())?;
    let files = lab.dir();
    points_are_consistent(lab, 10)?;
    Ok(std::fs::remove_dir_all(files)?)
}

#[test]
fn in_long_runs_a_naive_copy_fails_the_same_check() -> anyhow::Result<()> {
    let lab = Lab::up("backup-naive", 1, 1)?;
    let postgres = Postgres::start(&lab, 1, CHECKPOINTS)?;
    let source = lab.volume_folder("w1", "rows")?;
    postgres.under_load(|| {
        for _ in 0..10 {
            lab.ok("m1", "volume create copy")?;
            let copy = lab.volume_folder("m1", "copy")?;
            // Files vanish meanwhile, so rsync may fail.
            run(
                "rsync",
                &["-a", "--numeric-ids", "--bwlimit=20m", &source, &copy],
            )?;
            if let Err(error) = postgres.check_copy("m1", "copy") {
                ensure!(error.to_string().starts_with(INCONSISTENT), error);
                return Ok(());
            }
        }
        bail!("ten copies of the running database have passed the check");
    })?;
    drop(postgres);
    lab.down()
}
