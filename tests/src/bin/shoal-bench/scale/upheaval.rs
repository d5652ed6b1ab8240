//! Checks that changes among the managers of a large cluster replace no task.

use std::time::Duration;

use anyhow::{Context, ensure};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::{now, until};

use super::api::Api;
use super::plane::{Plane, REPLICAS};
use crate::figures::seconds;

/// Longer than the time after which a node of this cluster is down.
const AFTERMATH: Duration = Duration::from_secs(55);

fn managers(lab: &Lab, host: &str) -> anyhow::Result<String> {
    lab.ok(
        host,
        "node ls --filter role=manager --format {{.Hostname}}={{.ManagerStatus}}",
    )
}

fn newest_snapshot(lab: &Lab, host: &str) -> anyhow::Result<Option<std::ffi::OsString>> {
    let folder = format!("{}/{host}/data/cluster/raft/snapshots", lab.dir());
    let paths = std::fs::read_dir(folder)?.flatten().map(|file| file.path());
    Ok(paths
        .filter(|path| path.extension().is_some_and(|end| end == "snapshot"))
        .filter_map(|path| path.file_name().map(ToOwned::to_owned))
        .max())
}

fn step(
    what: &str,
    action: impl FnOnce() -> anyhow::Result<()>,
    is_done: impl FnMut() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let begin = now();
    action()?;
    until(300, what, is_done)?;
    println!("{what:<44} {:>9.2} s", seconds(begin.elapsed()));
    Ok(())
}

pub(super) async fn measure() -> anyhow::Result<()> {
    let mut plane = Plane::start(&binary(), 3, 1).await?;
    plane.join(5_000).await?;
    let time = plane.fill(20, REPLICAS).await?;
    println!("{:<44} {time:>9.2} s", "200,000 tasks with three managers");

    let lab = &plane.lab;
    let listed = managers(lab, "m1")?;
    let leader = listed.lines().find_map(|line| line.strip_suffix("=Leader"));
    let leader = leader.context("no leader")?;
    let other = if leader == "m1" { "m2" } else { "m1" };
    let run = |line: &str| lab.ok(other, line).map(drop);

    step(
        "leader killed: next write",
        || lab.shoal(&["kill", leader])?.ok().map(drop),
        || run("node update --label-add written=yes w1"),
    )?;

    // Without the earlier entries, the new manager needs the snapshot.
    let before = newest_snapshot(lab, other)?;
    step(
        "snapshot written",
        || run("swarm update --snapshot-interval 1"),
        || {
            ensure!(newest_snapshot(lab, other)? > before);
            Ok(())
        },
    )?;
    run("swarm update --snapshot-interval 10000")?;

    step(
        "new manager votes",
        || run("node promote w1"),
        || {
            let listed = managers(lab, other)?;
            ensure!(listed.contains("w1=Reachable"), "{listed}");
            Ok(())
        },
    )?;

    let received = newest_snapshot(lab, "w1")?.context("the new manager has no snapshot")?;
    let has_sent =
        |host| newest_snapshot(lab, host).is_ok_and(|own| own.as_ref() == Some(&received));
    ensure!(
        ["m1", "m2", "m3"].into_iter().any(has_sent),
        "{received:?} is not the leader's snapshot"
    );

    tokio::time::sleep(AFTERMATH).await;
    plane.api = Api::connect(lab, other).await?;
    let replaced = plane.replaced().await?;
    println!("{:<44} {replaced:>9}", "tasks replaced meanwhile");
    ensure!(replaced == 0, "healthy tasks were replaced");
    ensure!(
        plane.api.running("fill-").await? == 20 * REPLICAS,
        "not all tasks run"
    );
    plane.stop()
}
