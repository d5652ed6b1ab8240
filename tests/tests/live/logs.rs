//! Tests the logs of services with tasks on several nodes.

use std::collections::BTreeSet;

use anyhow::ensure;
use shoal_tests::command::run;
use shoal_tests::follower::Follower;
use shoal_tests::image;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use crate::service::converged;

/// Returns the times and the tasks of lines that `docker service logs --timestamps` has printed.
fn origins(text: &str) -> Vec<(&str, &str)> {
    let origin = |line: &'_ str| -> Option<(usize, usize)> {
        let time = line.find(' ')?;
        let task = line[time + 1..].find(' ')?;
        Some((time, time + 1 + task))
    };
    text.lines()
        .filter_map(|line| origin(line).map(|(time, task)| (&line[..time], &line[time + 1..task])))
        .collect()
}

#[test]
fn the_logs_of_a_service_are_in_order_of_time() -> anyhow::Result<()> {
    let lab = Lab::up("log-order", 2, 1)?;
    lab.load_image(&["m1", "m2", "w1"])?;
    let script =
        "n=0; while [ $n -lt 60 ]; do n=$((n+1)); echo line $n; sleep 0.05; done; exec sleep 1000";
    let options = "--mode global -e SITE=north --log-driver json-file --log-opt env=SITE --log-opt max-size=1m";
    lab.service("m1", "l", options, &["sh", "-c", script])?;
    converged(&lab, "m1", "l", "3/3")?;
    let logs = |flags: &str| lab.ok("m1", &format!("service logs --timestamps {flags} l"));
    until(30, "all lines are written", || {
        let all = logs("")?;
        ensure!(all.matches("line 60").count() == 3, "{all}");
        Ok(())
    })?;

    let all = logs("")?;
    let lines = origins(&all);
    ensure!(lines.len() == 180, "{all}");
    ensure!(lines.is_sorted(), "not in order of time: {all}");
    let switches = lines.windows(2).filter(|pair| pair[0].1 != pair[1].1);
    ensure!(switches.count() > 20, "the tasks are not merged: {all}");

    let detailed = logs("--details")?;
    ensure!(detailed.matches("SITE=north").count() == 180, "{detailed}");

    // The last lines of the whole service, not of each task.
    let last = |text: &str| {
        text.lines()
            .rev()
            .take(7)
            .map(str::to_owned)
            .collect::<BTreeSet<_>>()
    };
    let tail = logs("--tail 7")?;
    ensure!(
        tail.lines().count() == 7 && last(&tail) == last(&all),
        "{tail}"
    );
    let follow = ["service", "logs", "-f", "--timestamps", "--tail", "7", "l"];
    Follower::start(lab.docker_command("m1", &follow))?
        .until("the follower has just the last lines", |text| {
            text.lines().count() == 7 && last(text) == last(&all)
        })?;

    // A node is gone. Its task is named once, and the others have their lines.
    lab.shoal(&["kill", "-9", "w1"])?.ok()?;
    until(60, "the node is down", || {
        let state = lab.ok("m1", "node ls --filter name=w1 --format {{.Status}}")?;
        ensure!(state == "Down", "{state}");
        Ok(())
    })?;
    let partial = lab.docker("m1", &["service", "logs", "l"])?;
    ensure!(partial.out.lines().count() == 120, "{}", partial.out);
    let named = partial
        .err
        .matches("on node w1): the node is not connected");
    ensure!(named.count() == 1, "{}", partial.err);

    // After the removal of a container, only a client that wants old lines hears of the lost ones.
    lab.ok("m1", &format!("rm -f {}", lab.ok("m1", "ps -q")?))?;
    let names_loss = |options: &str| -> anyhow::Result<bool> {
        let words: Vec<_> = ["service", "logs", "l"]
            .into_iter()
            .chain(options.split(' '))
            .collect();
        Ok(lab.docker("m1", &words)?.err.contains("the log is gone"))
    };
    until(10, "the loss is named", || {
        ensure!(names_loss("--since 1h")?);
        ensure!(!names_loss("--since 0s")? && !names_loss("--tail 0")?);
        Ok(())
    })?;
    lab.down()
}

#[test]
fn a_follower_gets_the_lines_of_later_tasks() -> anyhow::Result<()> {
    let lab = Lab::up("log-later", 1, 1)?;
    lab.load_image(&["m1", "w1"])?;
    let options = "--mode global -e ROUND=1 --stop-grace-period 0s";
    lab.service(
        "m1",
        "l",
        options,
        &["sh", "-c", "echo round $ROUND; exec sleep 1000"],
    )?;
    converged(&lab, "m1", "l", "2/2")?;
    let follower =
        Follower::start(lab.docker_command("m1", &["service", "logs", "-f", "--raw", "l"]))?;
    let shows =
        |expected: &str| follower.until("the follower has the lines", |text| text == expected);
    shows("round 1\nround 1\n")?;
    lab.ok(
        "m1",
        "service update -d --no-resolve-image --env-add ROUND=2 l",
    )?;
    shows("round 1\nround 1\nround 2\nround 2\n")?;
    drop(follower);

    // A nightly prune takes the containers of old tasks, but not their logs.
    lab.ok("w1", "container prune -f")?;
    let pruned = lab.docker("m1", &["service", "logs", "l"])?;
    ensure!(pruned.err.is_empty(), "{}", pruned.err);
    ensure!(pruned.ok()?.lines().count() == 4);
    follow_deleted_tasks(&lab)?;
    lab.down()
}

/// The CLI inspects a task at its first line, which here is written while the task is being deleted.
fn follow_deleted_tasks(lab: &Lab) -> anyhow::Result<()> {
    let script = "trap 'echo bye; exit' TERM; [ $SLOT -gt 2 ] || echo hello; sleep 1000 & wait";
    let options = "--replicas 4 -e SLOT={{.Task.Slot}}";
    lab.service("m1", "quiet", options, &["sh", "-c", script])?;
    converged(lab, "m1", "quiet", "4/4")?;
    let tasks = lab.ok("m1", "service ps -q --no-trunc quiet")?;
    let follower = Follower::start(lab.docker_command("m1", &["service", "logs", "-f", "quiet"]))?;
    follower.until("two tasks greet", |text| {
        text.matches("| hello").count() == 2
    })?;
    lab.ok("m1", "service scale -d quiet=0")?;
    follower.until("all tasks end", |text| text.matches("| bye").count() == 4)?;
    drop(follower);

    // A slower client would ask only now.
    until(60, "the tasks are deleted", || {
        ensure!(lab.ok("m1", "service ps -q quiet")?.is_empty());
        Ok(())
    })?;
    let tasks = tasks.replace('\n', " ");
    lab.ok("m1", &format!("inspect --type task {tasks}"))
        .map(drop)
}

/// Returns the KiB of the logs on a host, of present and of removed containers.
fn logs_kib(lab: &Lab, host: &str) -> anyhow::Result<u64> {
    let files = format!("find {}/{host}/data -name '*.log*'", lab.dir());
    let script = format!("{files} -path '*/data/[cl]o[ng]*' -printf '%k\\n'");
    let sizes = run("sh", &["-c", &script])?.out;
    Ok(sizes.lines().flat_map(str::parse::<u64>).sum())
}

#[test]
fn logs_outlive_their_tasks_within_a_budget_until_their_service_is_removed() -> anyhow::Result<()> {
    let lab = Lab::up_with("log-budget", 1, 1, &["--daemon-argument=--log-budget=2m"])?;
    lab.load_image(&["m1", "w1"])?;
    lab.ok("m1", "swarm update --task-history-limit 1")?;
    let options = "--constraint node.role==worker -e V=0 --stop-signal KILL";
    let program = ["sh", "-c", "echo version $V; exec sleep 1000"];
    lab.service("m1", "quiet", options, &program)?;
    converged(&lab, "m1", "quiet", "1/1")?;
    let moved = "--constraint-rm node.role==worker --constraint-add node.role==manager";
    for change in [moved, "--force", "--force"] {
        let update = format!("service update --update-monitor 1ms --env-add V=1 {change} quiet");
        lab.own_cli("m1", &update)?.ok()?;
    }
    lab.until_empty(&["w1"])?;
    lab.shoal(&["kill", "w1"])?.ok()?;
    lab.shoal(&["start", "w1"])?.ok()?;

    // Three logs of 4 MB each on the worker. A plain container shares the budget of its node.
    let noise = "yes $(printf %01000d 0) | head -n 4000; echo last; exec sleep 1000";
    let options = "--constraint node.role==worker --replicas 3";
    lab.service("m1", "noisy", options, &["sh", "-c", noise])?;
    let plain = [
        "run",
        "-d",
        "--name",
        "plain",
        image::NAME,
        "sh",
        "-c",
        noise,
    ];
    lab.docker("m1", &plain)?.ok()?;
    until(60, "the noisy logs keep their ends", || {
        let lines = lab.ok("m1", "service logs --raw noisy")?;
        ensure!(lines.matches("last").count() == 3);
        let kib = logs_kib(&lab, "w1")?;
        ensure!((1000..2100).contains(&kib), "{kib} KiB");
        let plain = lab.ok("m1", "logs plain")?;
        ensure!(plain.contains("last") && plain.lines().count() < 2100);
        Ok(())
    })?;

    let lines = lab.ok("m1", "service logs --no-task-ids quiet")?;
    let words = lines.split_whitespace().collect::<Vec<_>>().join(" ");
    let later = " quiet.1@m1 | version 1".repeat(3);
    ensure!(words == format!("quiet.1@w1 | version 0{later}"), "{lines}");
    for (option, expected) in [("--since 1h", 4), ("--since 0s", 0), ("--tail 3", 3)] {
        let lines = lab.own_cli("m1", &format!("service logs {option} quiet"))?;
        ensure!(lines.ok()?.lines().count() == expected, "{option}");
    }

    lab.ok("m1", "rm -f plain")?;
    lab.ok("m1", "service rm quiet noisy")?;
    until(90, "the logs are removed", || {
        ensure!(logs_kib(&lab, "m1")? + logs_kib(&lab, "w1")? == 0);
        Ok(())
    })?;
    lab.down()
}
