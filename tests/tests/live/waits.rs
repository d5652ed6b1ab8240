//! Tests that tasks and commands wait for nothing needless.

use anyhow::ensure;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use crate::service::converged;

#[test]
fn a_task_is_checked_once_it_listens_and_only_a_success_counts() -> anyhow::Result<()> {
    let lab = Lab::up("early-check", 1, 0)?;
    lab.load_image(&["m1"])?;
    // The check counts its runs, and passes from the fifth on. No regular one is due during the test.
    let script =
        "echo 'echo run >>/runs; [ $(wc -l </runs) -ge 5 ]' >/check; chmod +x /check; : >/runs
        httpd -p 127.0.0.1:81; sleep 2; cat /runs >/early; httpd -p 80; exec sleep 1000";
    let flags = "--health-cmd /check --health-interval 1h --health-retries 1";
    lab.service("m1", "db", flags, &["sh", "-c", script])?;
    converged(&lab, "m1", "db", "1/1")?;

    let tasks = lab.ok("m1", "service ps -q db")?;
    ensure!(tasks.lines().count() == 1, "a task has failed: {tasks}");
    let container = lab.ok("m1", "ps -q")?;
    let early = lab.ok("m1", &format!("exec {container} cat /early"))?;
    ensure!(early.is_empty(), "checks before the port: {early}");
    let details = lab.get("m1", &format!("/containers/{container}/json"))?;
    let log = &details["State"]["Health"]["Log"];
    ensure!(log.as_array().map(Vec::len) == Some(1), "{log}");
    lab.down()
}

#[test]
fn a_command_watches_only_new_tasks() -> anyhow::Result<()> {
    let lab = Lab::up("watch-new", 1, 0)?;
    lab.load_image(&["m1"])?;
    lab.service("m1", "web", "--replicas 2", &["sleep", "1000"])?;
    converged(&lab, "m1", "web", "2/2")?;
    for (line, watches) in [
        ("service update --label-add a=b web", false),
        ("service scale web=1", false),
        ("service scale web=2", true),
    ] {
        let said = lab.own_cli("m1", line)?.ok()?;
        ensure!(said.contains("converged"), "{line}: {said}");
        ensure!(said.contains("are stable") == watches, "{line}: {said}");
    }

    // The task ignores its stop signal, and could write its volume for another second.
    lab.service("m1", "db", "--mount src=data,dst=/data", &["sleep", "1000"])?;
    converged(&lab, "m1", "db", "1/1")?;
    lab.own_cli("m1", "service scale db=0")?.ok()?;
    ensure!(lab.ok("m1", "ps -q -f name=db")?.is_empty());
    lab.down()
}

#[test]
fn a_long_line_has_one_prefix() -> anyhow::Result<()> {
    let lab = Lab::up("long-line", 1, 0)?;
    lab.load_image(&["m1"])?;
    let script = "printf '%50000s\\nend\\n' x; exec sleep 1000";
    lab.service("m1", "api", "", &["sh", "-c", script])?;
    for flags in ["", "--timestamps"] {
        until(30, "both lines are whole", || {
            let text = lab.own_cli("m1", &format!("service logs {flags} api"))?;
            let text = text.ok()?;
            let messages = text.lines().filter_map(|line| line.split_once("| "));
            let lengths = Vec::from_iter(messages.map(|(_, message)| message.len()));
            ensure!(lengths == [50_000, 3], "{lengths:?}");
            Ok(())
        })?;
    }
    lab.down()
}
