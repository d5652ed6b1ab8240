//! Tests failures of daemons, disks and networks.

use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, ensure};
use shoal_tests::command::{run, run_with_input};
use shoal_tests::image::NAME;
use shoal_tests::lab::Lab;
use shoal_tests::wait::{pause, until};

use crate::service::{PAGE, converged, fetch, node_address};

const MANAGERS: [&str; 3] = ["m1", "m2", "m3"];

/// Returns the name of the leader according to the manager `ask`.
pub(crate) fn leader(lab: &Lab, ask: &str) -> anyhow::Result<String> {
    let nodes = lab.ok(ask, "node ls --format {{.Hostname}}={{.ManagerStatus}}")?;
    let line = nodes
        .lines()
        .find(|line| line.ends_with("=Leader"))
        .context("no leader")?;
    Ok(line.trim_end_matches("=Leader").to_owned())
}

/// Updates the service continuously through alternating managers until `stop` is set. Returns the
/// labels of the successful updates.
fn stream_of_updates(lab: &Lab, writer: usize, stop: &AtomicBool) -> Vec<String> {
    let mut acknowledged = Vec::new();
    for step in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let host = MANAGERS[step % MANAGERS.len()];
        let label = format!("w{writer}s{step}");
        let args = ["service", "update", "-d", "--label-add", &label, "s"];
        // Updates may fail if there is no leader or if the other writer has changed the service in
        // the meantime.
        if lab.docker(host, &args).is_ok_and(|said| said.code == 0) {
            acknowledged.push(label);
        }
    }
    acknowledged
}

#[test]
fn acknowledged_writes_survive_the_loss_of_the_leader() -> anyhow::Result<()> {
    let lab = Lab::up("leader", 3, 0)?;
    lab.load_image(&MANAGERS)?;
    lab.service("m1", "s", "", &["sleep", "1000"])?;
    converged(&lab, "m1", "s", "1/1")?;
    let stop = AtomicBool::new(false);
    let acknowledged = std::thread::scope(|scope| -> anyhow::Result<Vec<String>> {
        let writers = [0, 1].map(|writer| {
            let lab = &lab;
            let stop = &stop;
            scope.spawn(move || stream_of_updates(lab, writer, stop))
        });
        let killed =
            (0..4).try_for_each(|round| kill_leader(&lab, MANAGERS[round % MANAGERS.len()]));
        stop.store(true, Ordering::Relaxed);
        let mut all = Vec::new();
        for writer in writers {
            all.extend(
                writer
                    .join()
                    .map_err(|_| anyhow::anyhow!("a writer panicked"))?,
            );
        }
        killed.map(|()| all)
    })?;
    ensure!(
        acknowledged.len() > 10,
        "only {} writes were acknowledged",
        acknowledged.len()
    );
    for host in MANAGERS {
        let labels = lab
            .docker(
                host,
                &[
                    "service",
                    "inspect",
                    "s",
                    "--format",
                    "{{json .Spec.Labels}}",
                ],
            )?
            .ok()?;
        for label in &acknowledged {
            ensure!(
                labels.contains(&format!("\"{label}\"")),
                "{host} lost {label}: {labels}"
            );
        }
    }
    lab.down()
}

/// Kills the leader's daemon, waits for a new leader, and starts the daemon again.
fn kill_leader(lab: &Lab, ask: &str) -> anyhow::Result<()> {
    let mut dead = String::new();
    until(20, "the cluster has a leader", || {
        dead = leader(lab, ask)?;
        Ok(())
    })?;
    let ask = MANAGERS
        .into_iter()
        .find(|host| *host != dead)
        .unwrap_or_default();
    lab.shoal(&["kill", &dead, "-9"])?.ok()?;
    until(20, "the cluster has a new leader", || {
        ensure!(leader(lab, ask)? != dead, "still {dead}");
        Ok(())
    })?;
    lab.shoal(&["start", &dead])?.ok()?;
    until(30, "all managers are reachable", || {
        let status = lab.ok(ask, "node ls --format {{.ManagerStatus}}")?;
        ensure!(
            status.matches("Reachable").count() == 2 && status.contains("Leader"),
            "{status}"
        );
        Ok(())
    })
    .map(drop)
}

/// Starts a host whose data is on a small file system. Also returns the path of a file for [`fill`].
fn host_with_small_disk(name: &str) -> anyhow::Result<(Lab, String)> {
    let lab = Lab::up_with(name, 1, 0, &["--no-cluster"])?;
    lab.shoal(&["kill", "m1"])?.ok()?;
    let data = format!("{}/m1/data", lab.dir());
    run("mount", &["-t", "tmpfs", "-o", "size=128m", "tmpfs", &data])?.ok()?;
    lab.shoal(&["start", "m1"])?.ok()?;
    Ok((lab, format!("{data}/filler")))
}

/// Writes to a file until its disk is full.
fn fill(path: &str) -> anyhow::Result<()> {
    let mut file = std::fs::File::create(path)?;
    while file.write_all(&[0; 4096]).is_ok() {}
    Ok(())
}

#[test]
fn changes_of_containers_on_a_full_disk_are_refused_or_saved_later() -> anyhow::Result<()> {
    let (lab, filler) = host_with_small_disk("unsaved")?;
    lab.load_image(&["m1"])?;
    lab.ok("m1", "network create lan")?;
    let id = lab.ok(
        "m1",
        &format!("run -d --name web --restart unless-stopped {NAME} sleep 1000"),
    )?;
    let record = format!("{}/m1/data/containers/{}/config.json", lab.dir(), id.trim());
    let running = std::fs::read(&record)?;

    fill(&filler)?;
    for change in [
        &["rename", "web", "other"][..],
        &["update", "--restart", "no", "web"],
        &["network", "connect", "lan", "web"],
        &["network", "disconnect", "bridge", "web"],
    ] {
        let said = lab.docker("m1", change)?.refused()?;
        ensure!(said.contains("No space left"), "{change:?}: {said}");
    }
    lab.ok("m1", "stop -t 0 web")?;

    std::fs::remove_file(&filler)?;
    until(30, "the stop is saved", || {
        ensure!(
            std::fs::read(&record)? != running,
            "the record is unchanged"
        );
        Ok(())
    })?;
    lab.shoal(&["kill", "m1", "-9"])?.ok()?;
    lab.shoal(&["start", "m1"])?.ok()?;
    let format = "{{.State.Status}},{{.HostConfig.RestartPolicy.Name}}";
    let state = lab.ok("m1", &format!("inspect --format {format} web"))?;
    ensure!(state.trim() == "exited,unless-stopped", "{state}");
    lab.down()
}

#[test]
fn a_manager_reports_a_full_disk_and_recovers() -> anyhow::Result<()> {
    let (lab, filler) = host_with_small_disk("full")?;
    lab.ok("m1", "swarm init --advertise-addr eth0")?;
    let secret = |name: &str| {
        run_with_input(
            lab.docker_command("m1", &["secret", "create", name, "-"]),
            &vec![b's'; 200_000],
        )
    };
    secret("before")?.ok()?;
    lab.load_image(&["m1"])?;
    let create =
        format!("service create -d --no-resolve-image --init --name chatty {NAME} sleep 1000");
    lab.ok("m1", &create)?;
    let containers = |options: &str, wanted: usize| {
        until(30, "the containers follow the service", || {
            let ids = lab.ok("m1", &format!("ps {options}"))?;
            ensure!(ids.lines().count() == wanted, "{ids}");
            Ok(())
        })
    };
    containers("-q", 1)?;
    let warnings = || lab.ok("m1", "info --format {{.Warnings}}");
    ensure!(!warnings()?.contains("is full"));

    // The log has spare room for the changes with which an administrator frees space.
    fill(&filler)?;
    ensure!(warnings()?.contains("is full"));
    for number in 0..20 {
        lab.ok(
            "m1",
            &format!("service update -d --label-add try={number} chatty"),
        )?;
    }
    lab.ok("m1", "service rm chatty")?;
    containers("-aq", 0)?;

    fill(&filler)?;
    let mut acknowledged = vec!["before".to_owned()];
    let mut refusal = String::new();
    for number in 0..2_000 {
        let name = format!("filling{number}");
        let said = secret(&name)?;
        if said.code != 0 {
            refusal = said.err;
            break;
        }
        acknowledged.push(name);
    }
    ensure!(
        refusal.contains("the disk is full: free some space (No space left on device)"),
        "the error does not contain the reason: {refusal:?}"
    );
    ensure!(
        lab.ok("m1", "secret ls --format {{.Name}}")?
            .contains("before"),
        "reads must still work"
    );

    std::fs::remove_file(&filler)?;
    until(30, "writes are accepted again", || {
        secret("after")?.ok().map(drop)
    })?;
    acknowledged.push("after".to_owned());
    lab.shoal(&["kill", "m1", "-9"])?.ok()?;
    lab.shoal(&["start", "m1"])?.ok()?;
    until(30, "all acknowledged secrets exist after a restart", || {
        let names = lab.ok("m1", "secret ls --format {{.Name}}")?;
        let lost = acknowledged
            .iter()
            .find(|name| !names.lines().any(|line| line == name.as_str()));
        ensure!(lost.is_none(), "lost {lost:?}");
        Ok(())
    })?;
    lab.down()
}

#[test]
fn tasks_of_a_disconnected_worker_run_elsewhere() -> anyhow::Result<()> {
    let lab = Lab::up("cut", 1, 2)?;
    lab.load_image(&["m1", "w1", "w2"])?;
    lab.service(
        "m1",
        "s",
        "--replicas 4 --constraint node.role==worker",
        &["sleep", "1000"],
    )?;
    converged(&lab, "m1", "s", "4/4")?;
    ensure!(
        lab.ok("w1", "ps -q")?.lines().count() == 2,
        "the tasks are not spread over both workers"
    );
    lab.shoal(&["cut", "w1"])?.ok()?;
    let took = until(30, "all four tasks are running on w2", || {
        let here = lab.ok("w2", "ps -q")?.lines().count();
        ensure!(here == 4, "{here}");
        Ok(())
    })?;
    eprintln!("tasks of the lost worker ran elsewhere after {took:?}");
    ensure!(
        lab.ok("w1", "ps -q")?.lines().count() == 2,
        "the containers of the disconnected worker must keep running"
    );
    lab.shoal(&["mend", "w1"])?.ok()?;
    until(30, "the stale containers stop", || {
        let stale = lab.ok("w1", "ps -q")?;
        ensure!(stale.is_empty(), "{stale}");
        Ok(())
    })?;
    converged(&lab, "m1", "s", "4/4")?;

    // A worker that was removed from the cluster while disconnected must stop its containers after
    // it is connected again.
    lab.own_cli("m1", "swarm update --node-down-after 2s")?
        .ok()?;
    lab.shoal(&["cut", "w2"])?.ok()?;
    until(30, "all four tasks are running on w1", || {
        let here = lab.ok("w1", "ps -q")?.lines().count();
        ensure!(here == 4, "{here}");
        Ok(())
    })?;
    lab.ok("m1", "node rm w2")?;
    lab.shoal(&["mend", "w2"])?.ok()?;
    until(30, "the removed node's containers stop", || {
        let stale = lab.ok("w2", "ps -aq")?;
        ensure!(stale.is_empty(), "{stale}");
        Ok(())
    })?;
    lab.down()
}

#[test]
fn services_continue_after_a_crash_of_all_daemons() -> anyhow::Result<()> {
    let lab = Lab::up("blackout", 3, 1)?;
    let hosts = ["m1", "m2", "m3", "w1"];
    lab.load_image(&hosts)?;
    lab.ok("m1", "network create -d overlay app")?;
    lab.service("m1", "s", "--replicas 6 --network app", &["sleep", "1000"])?;
    converged(&lab, "m1", "s", "6/6")?;
    let ids = |hosts: &[&str]| -> anyhow::Result<Vec<String>> {
        let mut all = Vec::new();
        for host in hosts {
            all.extend(lab.ok(host, "ps -q --no-trunc")?.lines().map(str::to_owned));
        }
        all.sort();
        Ok(all)
    };
    let before = ids(&hosts)?;
    for host in hosts {
        lab.shoal(&["kill", host, "-9"])?.ok()?;
    }
    for host in hosts {
        lab.shoal(&["start", host])?.ok()?;
    }
    until(60, "the cluster answers", || {
        lab.ok("m2", "service ls").map(drop)
    })?;
    converged(&lab, "m1", "s", "6/6")?;
    pause(std::time::Duration::from_secs(3));
    ensure!(ids(&hosts)? == before, "running containers were replaced");
    lab.ok("m3", "service scale -d s=7")?;
    converged(&lab, "m2", "s", "7/7")?;
    lab.down()
}

#[test]
fn replicas_are_correct_after_a_worker_stops_starts_and_leaves() -> anyhow::Result<()> {
    let lab = Lab::up("leave", 1, 2)?;
    lab.own_cli("m1", "swarm update --node-down-after 2s")?
        .ok()?;
    lab.load_image(&["m1", "w1", "w2"])?;
    lab.ok("m1", "network create -d overlay app")?;
    lab.service("m1", "g", "--mode global --network app", &["sleep", "1000"])?;
    lab.service("m1", "r", "--replicas 6 --network app", &["sleep", "1000"])?;
    converged(&lab, "m1", "g", "3/3")?;
    converged(&lab, "m1", "r", "6/6")?;
    for _ in 0..4 {
        lab.shoal(&["kill", "w2", "-9"])?.ok()?;
        state_of(&lab, "w2", "Down")?;
        converged(&lab, "m1", "g", "2/2")?;
        converged(&lab, "m1", "r", "6/6")?;
        lab.shoal(&["start", "w2"])?.ok()?;
        converged(&lab, "m1", "g", "3/3")?;
    }
    let errors = lab.ok("m1", "service ps g --no-trunc --format {{.Error}}")?;
    ensure!(errors.trim().is_empty(), "tasks were refused: {errors}");
    lab.ok("w1", "swarm leave")?;
    state_of(&lab, "w1", "Down")?;
    converged(&lab, "m1", "g", "2/2")?;
    converged(&lab, "m1", "r", "6/6")?;
    lab.ok("m1", "node rm w1")?;
    lab.down()
}

/// Waits until the cluster reports the given state of a node.
fn state_of(lab: &Lab, host: &str, expected: &str) -> anyhow::Result<()> {
    until(30, &format!("{host} is {expected}"), || {
        let shown = lab.ok(
            "m1",
            &format!("node ls --filter name={host} --format {{{{.Status}}}}"),
        )?;
        ensure!(shown == expected, "{shown}");
        Ok(())
    })
    .map(drop)
}

#[test]
fn published_ports_of_services_answer_while_daemons_restart() -> anyhow::Result<()> {
    let lab = Lab::up("mesh", 1, 1)?;
    lab.load_image(&["m1", "w1"])?;
    // One task, so that one of the two nodes has to pass requests on.
    lab.service("m1", "web", "-p 8080:80", &["sh", "-c", PAGE])?;
    converged(&lab, "m1", "web", "1/1")?;
    let addresses = [node_address(&lab, "m1")?, node_address(&lab, "w1")?];
    let answers = |when: &str| {
        addresses.iter().try_for_each(|address| {
            let url = format!("http://{address}:8080/");
            until(10, when, || fetch(&lab, "m1", &url).map(drop)).map(drop)
        })
    };
    answers("the port answers on both nodes")?;
    for host in ["w1", "m1"] {
        lab.shoal(&["kill", host, "-9"])?.ok()?;
        answers(&format!("the port answers without the daemon of {host}"))?;
        lab.shoal(&["start", host])?.ok()?;
        answers(&format!("the port answers after {host} has started"))?;
    }
    converged(&lab, "m1", "web", "1/1")?;
    lab.down()
}

#[test]
fn a_lost_majority_is_named_by_docker_info() -> anyhow::Result<()> {
    let lab = Lab::up("half", 2, 0)?;
    let error = || lab.ok("m1", "info --format {{.Swarm.Error}}");
    ensure!(error()?.is_empty(), "a healthy cluster has no error");
    lab.shoal(&["kill", "m2", "-9"])?.ok()?;
    until(20, "the cause is named", || {
        let error = error()?;
        ensure!(error.contains("the cluster has no leader"), "{error:?}");
        Ok(())
    })?;
    lab.shoal(&["start", "m2"])?.ok()?;
    until(20, "the error is gone", || {
        ensure!(error()?.is_empty());
        Ok(())
    })?;
    lab.down()
}

#[test]
fn the_log_says_once_that_a_manager_is_away_and_back() -> anyhow::Result<()> {
    let lab = Lab::up("awaylog", 3, 0)?;
    let leader = leader(&lab, "m1")?;
    let away = if leader == "m3" { "m2" } else { "m3" };
    let address = node_address(&lab, away)?;
    let log = || std::fs::read_to_string(format!("{}/{leader}/daemon.log", lab.dir()));
    let start = log()?.len();
    let says_once = |text: &str| {
        let log = log()?.split_off(start);
        let is_meant = |line: &&str| {
            [text, away, &address]
                .iter()
                .all(|part| line.contains(part))
        };
        ensure!(log.lines().filter(is_meant).count() == 1, "{log}");
        ensure!(log.matches(&address).count() < 10, "{log}");
        Ok(())
    };

    lab.shoal(&["kill", away, "-9"])?.ok()?;
    until(20, "the log names the manager", || {
        says_once("a manager does not answer")
    })?;
    // The leader tries to send each change.
    for round in 0..20 {
        lab.ok(
            &leader,
            &format!("node update --label-add round={round} m1"),
        )?;
    }
    lab.shoal(&["start", away])?.ok()?;
    until(30, "the manager is back", || {
        says_once("a manager answers again")
    })?;
    says_once("a manager does not answer")?;
    lab.down()
}
