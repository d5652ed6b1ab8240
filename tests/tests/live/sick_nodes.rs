//! Tests nodes that are ready, although their machines are not sound.

use anyhow::ensure;
use shoal_tests::command::run;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use crate::service::converged;
use crate::why::prints;

fn shell(lab: &Lab, script: &str) -> anyhow::Result<String> {
    run("sh", &["-ec", &format!("cd {}; {script}", lab.dir())])?.ok()
}

fn has_problem(lab: &Lab, key: &str, expected: bool) -> anyhow::Result<()> {
    until(60, &format!("{key} is {expected}"), || {
        let said = lab.own_cli("m1", "problems")?.out;
        ensure!(said.contains(key) == expected, "{said}");
        Ok(())
    })
    .map(drop)
}

/// Starts a task on the first worker, and returns its container.
fn start_database(lab: &Lab) -> anyhow::Result<String> {
    let flags = "--no-resolve-image --constraint node.hostname==w1";
    lab.service("m1", "db", flags, &["sleep", "999"])?;
    converged(lab, "m1", "db", "1/1")?;
    lab.ok("w1", "ps -q")
}

#[test]
fn a_read_only_disk_is_a_problem_and_stops_no_task() -> anyhow::Result<()> {
    let lab = Lab::up("read-only", 1, 1)?;
    lab.load_image(&["w1"])?;
    let container = start_database(&lab)?;

    // Open files would prevent a remount of the whole file system, so a read-only view covers the data root.
    shell(&lab, "mount -o bind,ro w1/data w1/data")?;
    has_problem(&lab, "unwritable:w1", true)?;
    lab.ok("m1", "service scale -d db=2")?;
    prints(
        &lab,
        "service ps --no-trunc db",
        &["a disk that takes no writes"],
    )?;
    ensure!(lab.ok("w1", "ps -q")? == container);

    shell(&lab, "umount --lazy w1/data")?;
    has_problem(&lab, "unwritable:w1", false)?;
    converged(&lab, "m1", "db", "2/2")?;
    lab.down()
}

#[test]
fn the_copy_of_a_node_is_a_problem_and_runs_no_task() -> anyhow::Result<()> {
    let lab = Lab::up("twin", 1, 2)?;
    lab.load_image(&["w1"])?;
    for host in ["w1", "w2"] {
        lab.shoal(&["kill", host])?.ok()?;
    }
    shell(&lab, "rm -r w2/data; cp -a w1/data w2/data")?;
    lab.shoal(&["start", "w1"])?.ok()?;
    let container = start_database(&lab)?;

    lab.shoal(&["start", "w2"])?.ok()?;
    has_problem(&lab, "twin:w1", true)?;
    ensure!(lab.ok("w1", "ps -q")? == container);

    // The copy also stays out while the original is away.
    lab.shoal(&["kill", "w1", "--crash"])?.ok()?;
    has_problem(&lab, "node-lost:w1", true)?;
    until(30, "the copy knows why it has no session", || {
        let error = lab.ok("w2", "info -f {{.Swarm.Error}}")?;
        ensure!(error.contains("has the same identity"), "{error}");
        Ok(())
    })?;
    ensure!(lab.ok("w2", "ps -aq")?.is_empty());

    // Leaving must not take the original out of the cluster.
    lab.shoal(&["start", "w1"])?.ok()?;
    has_problem(&lab, "node-lost:w1", false)?;
    lab.ok("w2", "swarm leave")?;
    converged(&lab, "m1", "db", "1/1")?;
    prints(&lab, "node inspect -f {{.Status.State}} w1", &["ready"])?;
    lab.down()
}
