//! Nodes keep their tasks running while the managers are away.

use anyhow::{Context, ensure};
use shoal_tests::command::{run, run_with_input};
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use crate::service::{converged, fetch};

const SECRET: &str = "correct-horse";
/// Serves the secrets, and fails once the file `/crash` exists.
const CRASHES: &str = "rm -f /crash /sick; httpd -p 80 -h /run/secrets
until [ -e /crash ]; do sleep 0.2; done; exit 1";
/// With this, the end of a daemon is an orderly shutdown.
const SHUTS_DOWN: [&str; 1] = ["--daemon-argument=--live-restore=false"];

fn create_secret(lab: &Lab) -> anyhow::Result<()> {
    let create = lab.docker_command("m1", &["secret", "create", "word", "-"]);
    run_with_input(create, SECRET.as_bytes())?.ok().map(drop)
}

/// Returns the services that have a running container on a host.
fn running(lab: &Lab, host: &str) -> anyhow::Result<String> {
    let names = lab.ok(host, "ps --format {{.Names}}")?;
    let mut services = Vec::from_iter(names.lines().filter_map(|name| name.split('.').next()));
    services.sort_unstable();
    Ok(services.join(" "))
}

fn container_of(lab: &Lab, service: &str) -> anyhow::Result<String> {
    let filter = format!("label=com.docker.swarm.service.name={service}");
    lab.ok("w1", &format!("ps -q --filter {filter}"))
}

fn await_running(lab: &Lab, host: &str, expected: &str) -> anyhow::Result<()> {
    until(90, &format!("{host} runs {expected}"), || {
        let found = running(lab, host)?;
        ensure!(found == expected, "{found}");
        Ok(())
    })
    .map(drop)
}

fn await_no_session(lab: &Lab, host: &str) -> anyhow::Result<()> {
    until(60, &format!("{host} has lost its session"), || {
        let error = lab.ok(host, "info --format {{.Swarm.Error}}")?;
        ensure!(!error.is_empty(), "no error");
        Ok(())
    })
    .map(drop)
}

fn await_secret(lab: &Lab, host: &str) -> anyhow::Result<()> {
    let url = format!("http://{}:8080/word", lab.address(host)?);
    until(60, "the published port serves the secret", || {
        ensure!(fetch(lab, host, &url)? == SECRET, "another text");
        Ok(())
    })
    .map(drop)
}

/// Stops a host in order, and starts it without the secrets that were in its memory.
fn reboot(lab: &Lab, host: &str) -> anyhow::Result<()> {
    lab.shoal(&["kill", host])?.ok()?;
    let name = lab.socket(host);
    let folder = name.trim_start_matches("unix://").trim_end_matches(".sock");
    let forget = format!("for files in {folder}/exec/files/*; do rm -f $files/*; done");
    lab.on(host, &["sh", "-c", &forget])?.ok()?;
    lab.shoal(&["start", host])?.ok().map(drop)
}

#[test]
fn a_node_restarts_a_crashed_and_an_unhealthy_task_in_place() -> anyhow::Result<()> {
    let lab = Lab::up("inplace", 1, 1)?;
    lab.load_image(&["w1"])?;
    create_secret(&lab)?;
    let flags = "--constraint node.role==worker --secret word";
    let check = "--health-cmd=[${IFS}!${IFS}-e${IFS}/sick${IFS}] --health-interval 200ms";
    let command = ["sh", "-c", CRASHES];
    lab.service(
        "m1",
        "web",
        &format!("{flags} {check} -p 8080:80"),
        &command,
    )?;
    let limited = format!("{flags} --restart-max-attempts 1");
    lab.service("m1", "limited", &limited, &command)?;
    converged(&lab, "m1", "web", "1/1")?;
    converged(&lab, "m1", "limited", "1/1")?;
    let container = container_of(&lab, "web")?;

    lab.shoal(&["kill", "-9", "m1"])?.ok()?;
    await_no_session(&lab, "w1")?;
    let limited = container_of(&lab, "limited")?;
    lab.ok("w1", &format!("exec {limited} touch /crash"))?;
    let state = format!("inspect -f {{{{.State.Pid}}}}:{{{{.State.Health.Status}}}} {container}");
    for fault in ["/crash", "/sick"] {
        let before = lab.ok("w1", &state)?;
        lab.ok("w1", &format!("exec {container} touch {fault}"))?;
        until(60, &format!("the container is back after {fault}"), || {
            let now = lab.ok("w1", &state)?;
            let is_new = now != before && !now.starts_with("0:");
            ensure!(is_new && now.ends_with(":healthy"), "{now}");
            Ok(())
        })?;
        await_secret(&lab, "w1")?;
    }
    ensure!(running(&lab, "w1")? == "web", "the limited task runs");
    let search = run("grep", &["-rlsF", SECRET, &format!("{}/w1", lab.dir())])?;
    ensure!(search.out.is_empty(), "on the disk: {}", search.out);

    lab.shoal(&["start", "m1"])?.ok()?;
    await_running(&lab, "w1", "limited web")?;
    until(30, "service ps shows the restarts", || {
        let tasks = lab.own_cli("m1", "service ps --no-trunc web")?.ok()?;
        let is_single = tasks.lines().count() == 2;
        ensure!(is_single && tasks.contains("in place 2 times"), "{tasks}");
        Ok(())
    })?;
    ensure!(container_of(&lab, "web")? == container);
    lab.down()
}

#[test]
fn a_node_boots_what_is_safe_and_the_first_session_keeps_it() -> anyhow::Result<()> {
    let lab = Lab::up_with("boots", 1, 1, &SHUTS_DOWN)?;
    lab.load_image(&["w1"])?;
    create_secret(&lab)?;
    let services = [
        ("db", "--mount source=db,target=/data"),
        (
            "loose",
            "--mount source=loose,target=/data -l shoal.volume-affinity=preferred",
        ),
        ("off", "-l shoal.boot-alone=false"),
        ("once", "--restart-condition none"),
        ("web", "--secret word -p 8080:80"),
    ];
    for (name, flags) in services {
        let flags = format!("--init --constraint node.role==worker {flags}");
        let command = "mkdir -p /run/secrets; exec httpd -f -h /run/secrets";
        lab.service("m1", name, &flags, &["sh", "-c", command])?;
    }
    await_running(&lab, "w1", "db loose off once web")?;
    converged(&lab, "m1", "web", "1/1")?;

    // By default, a worker has no secrets on its disk.
    lab.shoal(&["kill", "-9", "m1"])?.ok()?;
    await_no_session(&lab, "w1")?;
    reboot(&lab, "w1")?;
    await_running(&lab, "w1", "db")?;
    let database = lab.ok("w1", "ps -q")?;
    for view in ["info", "problems", "doctor"] {
        let said = lab.own_cli("w1", view)?;
        let text = format!("{}{}", said.out, said.err);
        ensure!(text.contains("alone"), "{view}: {text}");
        ensure!(view == "info" || text.contains("--store-secrets"), "{text}");
    }

    lab.shoal(&["start", "m1"])?.ok()?;
    await_running(&lab, "w1", "db loose off web")?;
    ensure!(container_of(&lab, "db")? == database);

    let file = format!("{}/w1/data/cluster/assignments/set", lab.dir());
    let size = || anyhow::Ok(std::fs::metadata(&file).context(file.clone())?.len());
    converged(&lab, "m1", "web", "1/1")?;
    let before = std::fs::read(&file)?;
    lab.own_cli("m1", "swarm update --store-secrets all")?
        .ok()?;
    until(30, "the worker has heard of the setting", || {
        ensure!(std::fs::read(&file)? != before, "{} bytes", size()?);
        Ok(())
    })?;
    lab.shoal(&["kill", "-9", "m1"])?.ok()?;
    await_no_session(&lab, "w1")?;
    reboot(&lab, "w1")?;
    await_running(&lab, "w1", "db web")?;
    await_secret(&lab, "w1")?;

    lab.shoal(&["start", "m1"])?.ok()?;
    until(60, "the manager takes the setting", || {
        lab.own_cli("m1", "swarm update --boot-alone=false")?
            .ok()
            .map(drop)
    })?;
    until(60, "the worker has removed its assignments", || {
        ensure!(size().is_err(), "{file} exists");
        Ok(())
    })?;
    lab.down()
}

#[test]
fn a_task_that_a_person_has_stopped_waits_for_a_manager() -> anyhow::Result<()> {
    let lab = Lab::up_with("halted", 1, 1, &SHUTS_DOWN)?;
    lab.load_image(&["w1"])?;
    let services = ["killed", "removed", "restarted", "stopped"];
    for name in services {
        let flags = "--init --constraint node.role==worker";
        lab.service("m1", name, flags, &["sleep", "600"])?;
    }
    for name in services {
        converged(&lab, "m1", name, "1/1")?;
    }

    lab.shoal(&["kill", "-9", "m1"])?.ok()?;
    await_no_session(&lab, "w1")?;
    for (command, name) in ["kill", "rm -f", "restart", "stop"]
        .into_iter()
        .zip(services)
    {
        lab.ok("w1", &format!("{command} {}", container_of(&lab, name)?))?;
    }
    reboot(&lab, "w1")?;
    await_running(&lab, "w1", "restarted")?;

    lab.shoal(&["start", "m1"])?.ok()?;
    await_running(&lab, "w1", &services.join(" "))?;
    lab.down()
}

#[test]
fn a_slot_returns_after_a_stop_and_a_stale_pid_file_blocks_no_restart() -> anyhow::Result<()> {
    let lab = Lab::up("stale", 1, 1)?;
    lab.load_image(&["w1"])?;
    let flags = "--constraint node.role==worker --restart-condition on-failure --mount dst=/data";
    let script = "[ -e /pid ] && exit 1; touch /pid; echo run >>/data/runs; echo started
trap 'exit 0' TERM; until [ -e /crash ]; do sleep 0.2; done; exit 1";
    lab.service("m1", "queue", flags, &["sh", "-c", script])?;
    converged(&lab, "m1", "queue", "1/1")?;

    let stopped = container_of(&lab, "queue")?;
    lab.ok("w1", &format!("stop {stopped}"))?;
    lab.ok("w1", &format!("start {stopped}"))?;
    await_running(&lab, "w1", "queue")?;
    converged(&lab, "m1", "queue", "1/1")?;
    let refusal = lab.docker("w1", &["start", &stopped])?.refused()?;
    ensure!(refusal.contains("another task"), "{refusal}");

    let container = container_of(&lab, "queue")?;
    let runs = || lab.ok("w1", &format!("exec {container} cat /data/runs"));
    let before = runs()?.lines().count();
    lab.shoal(&["kill", "-9", "m1"])?.ok()?;
    await_no_session(&lab, "w1")?;
    lab.ok("w1", &format!("exec {container} touch /crash"))?;
    until(
        60,
        "the container runs again with its volume and log",
        || {
            ensure!(runs()?.lines().count() == before + 1, "no further run");
            let log = lab.ok("w1", &format!("logs {container}"))?;
            ensure!(log.matches("started").count() == 2, "{log}");
            Ok(())
        },
    )?;
    lab.down()
}

#[test]
fn a_shutdown_lets_open_requests_end() -> anyhow::Result<()> {
    let lab = Lab::up_with("leaves", 1, 1, &SHUTS_DOWN)?;
    lab.load_image(&["m1", "w1"])?;
    let slow = r"mkdir /www/cgi-bin; printf '#!/bin/sh\ntouch /asked; sleep 2; echo; echo paid\n' >/www/cgi-bin/pay
busybox chmod +x /www/cgi-bin/pay; exec httpd -f -h /www";
    let flags = "--init --mode global -l shoal.route=http://shop.test:80";
    lab.service("m1", "web", flags, &["sh", "-c", slow])?;
    converged(&lab, "m1", "web", "2/2")?;
    let url = format!("http://{}/cgi-bin/pay", lab.address("m1")?);
    let pay = || {
        let arguments = ["-sSf", "-m30", "-dorder", "-HHost:shop.test", &url];
        run("curl", &arguments)?.ok()
    };
    let container = lab.ok("w1", "ps -q")?;
    until(60, "a request has reached the worker", || {
        pay()?;
        lab.ok("w1", &format!("exec {container} rm /asked"))
            .map(drop)
    })?;

    std::thread::scope(|scope| {
        let clients = [(); 6].map(|()| scope.spawn(|| (0..3).try_for_each(|_| pay().map(drop))));
        until(30, "the worker has an open request", || {
            lab.ok("w1", &format!("exec {container} rm /asked"))
                .map(drop)
        })?;
        lab.shoal(&["kill", "w1"])?.ok()?;
        let mut results = clients.into_iter().map(|client| client.join().ok());
        results.try_for_each(|result| result.context("a client has panicked")?)
    })?;
    lab.down()
}
