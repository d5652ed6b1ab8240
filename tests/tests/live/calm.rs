//! Tests that silence and failures move no more than they have to.

use anyhow::ensure;
use shoal_tests::command::run_with_input;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use crate::service::converged;

fn until_shown(lab: &Lab, line: &str, expected: &str) -> anyhow::Result<()> {
    let shows = || {
        let shown = lab.own_cli("m1", line)?.ok()?;
        ensure!(shown.contains(expected), "{shown}");
        Ok(())
    };
    until(60, &format!("`{line}` shows {expected}"), shows).map(drop)
}

fn until_backends(lab: &Lab, expected: usize) -> anyhow::Result<()> {
    let resolves = || {
        let count = lab.backends("m1", "web")?;
        ensure!(count == expected, "{count}");
        Ok(())
    };
    until(30, &format!("DNS names {expected} tasks"), resolves).map(drop)
}

#[test]
fn traffic_leaves_a_silent_node_and_tasks_stay_with_their_data() -> anyhow::Result<()> {
    let lab = Lab::up("calm", 1, 1)?;
    lab.load_image(&["m1", "w1"])?;
    lab.ok("m1", "network create -d overlay app")?;
    lab.service(
        "m1",
        "web",
        "--replicas 2 --network app",
        &["sleep", "1000"],
    )?;
    converged(&lab, "m1", "web", "2/2")?;
    lab.ok("m1", "node update --availability pause m1")?;
    let flags = "-l shoal.volume-affinity=preferred --mount src=rows,dst=/data";
    lab.service("m1", "db", flags, &["sleep", "1000"])?;
    // Only the node knows that this volume is not on its disk.
    lab.ok(
        "w1",
        "volume create -o type=tmpfs -o device=tmpfs elsewhere",
    )?;
    lab.service(
        "m1",
        "free",
        "-l shoal.volume-affinity=preferred --mount src=elsewhere,dst=/data",
        &["sleep", "1000"],
    )?;
    converged(&lab, "m1", "db", "1/1")?;
    converged(&lab, "m1", "free", "1/1")?;
    lab.ok("m1", "node update --availability active m1")?;

    // The stock CLI must not drop the setting.
    lab.own_cli("m1", "swarm update --node-down-after 10m")?
        .ok()?;
    lab.ok("m1", "swarm update --task-history-limit 4")?;
    until_shown(
        &lab,
        "info --format {{.Swarm.Cluster.Spec.Labels}}",
        "10m0s",
    )?;
    let containers = lab.ok("w1", "ps -q")?;
    lab.shoal(&["cut", "w1"])?.ok()?;
    until_backends(&lab, 1)?;
    until_shown(
        &lab,
        "node ls --format {{.Hostname}},{{.Status}},{{.Suspect}}",
        "w1,Ready,true",
    )?;
    lab.shoal(&["mend", "w1"])?.ok()?;
    until_backends(&lab, 2)?;
    ensure!(lab.ok("w1", "ps -q")? == containers, "tasks were replaced");

    lab.own_cli("m1", "swarm update --node-down-after 1s")?
        .ok()?;
    lab.shoal(&["cut", "w1"])?.ok()?;
    until_shown(
        &lab,
        "service ps --no-trunc db",
        "waiting for its data on w1",
    )?;
    until_shown(&lab, "ps --format {{.Names}}", "free.1.")?;
    lab.shoal(&["mend", "w1"])?.ok()?;
    let places = "service ps db -f desired-state=running --format {{.Node}},{{.CurrentState}}";
    until_shown(&lab, places, "w1,Running")?;

    // The data cannot move to a node with a namesake.
    lab.ok("m1", "volume create rows")?;
    crate::volumes::until_listed(&lab, "rows,m1,")?;
    let drained = lab.own_cli("m1", "node update --availability drain w1")?;
    ensure!(drained.err.contains("without this data"), "{drained:?}");
    until_shown(&lab, "service ps db", "data stayed on w1")?;
    until_shown(
        &lab,
        "events --since 10m --until 0s -f event=data-left",
        "node=w1",
    )?;
    lab.down()
}

#[test]
fn in_long_runs_a_restarted_worker_receives_more_assignments_than_fit_one_message()
-> anyhow::Result<()> {
    let lab = Lab::up("parts", 1, 1)?;
    lab.load_image(&["m1", "w1"])?;
    let on_worker = "--constraint node.role==worker";
    let mut flags = on_worker.to_owned();
    for number in 0..70 {
        let name = format!("c{number}");
        let create = lab.docker_command("m1", &["config", "create", &name, "-"]);
        run_with_input(create, &vec![b'x'; 1_000_000])?.ok()?;
        flags += &format!(" --config {name}");
    }
    lab.service("m1", "large", &flags, &["sleep", "1000"])?;
    converged(&lab, "m1", "large", "1/1")?;

    // A clean stop first stores the assignments, whose encryption takes the debug build nearly the lab's whole patience.
    lab.shoal(&["kill", "-9", "w1"])?.ok()?;
    lab.shoal(&["start", "w1"])?.ok()?;
    lab.service("m1", "next", on_worker, &["sleep", "1000"])?;
    converged(&lab, "m1", "next", "1/1")?;
    lab.down()
}
