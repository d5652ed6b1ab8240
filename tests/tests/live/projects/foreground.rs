//! Tests `shoal compose up` without `--detach`.

use std::fs::{File, read_to_string};

use anyhow::{Context as _, ensure};
use rustix::process::{Pid, Signal, kill_process};
use shoal_tests::wait::until;

use super::Host;

const JOBS: &str = "
services:
  db: *idle
  setup: {<<: *idle, command: echo prepared, logging: {driver: none}}
  tests:
    <<: *idle
    command: sh -c 'echo failed; exit 7'
    depends_on:
      db: {condition: service_started}
      setup: {condition: service_completed_successfully}
  retry:
    <<: *idle
    profiles: [other]
    restart: on-failure
    command: sh -c 'test -e /tried && echo second && exit; touch /tried; echo first; exit 1'";

const SERVERS: &str = r#"
services:
  polite:
    <<: *idle
    stop_signal: SIGTERM
    command: [sh, -c, "trap 'echo leaving; exit' TERM; echo listening; sleep 600 & wait"]
  deaf: {<<: *idle, stop_signal: SIGTERM, stop_grace_period: 10m}"#;

#[test]
fn up_shows_every_run_and_returns_the_exit_code() -> anyhow::Result<()> {
    let host = Host::up("project-jobs")?;
    host.write(JOBS)?;
    let up = host.run("up --exit-code-from tests")?;
    ensure!(up.code == 7, "{up:?}");
    ensure!(
        up.out.contains("| prepared\n") && up.out.contains("| failed\n"),
        "{up:?}"
    );
    host.has("db-1:exited setup-1:exited tests-1:exited")?;

    let shown = host.run("up retry")?.ok()?;
    for line in ["| first", "| second", "retry-1 exited with code 0"] {
        ensure!(shown.matches(line).count() == 1, "{line}: {shown}");
    }
    host.lab.down()
}

#[test]
fn the_first_interrupt_stops_and_the_second_kills() -> anyhow::Result<()> {
    let host = Host::up("project-interrupt")?;
    host.write(SERVERS)?;
    let log = host.folder.path().join("output");
    let mut up = host.command("up").stdout(File::create(&log)?).spawn()?;

    for (line, states) in [
        ("listening", "deaf-1:running polite-1:running"),
        ("leaving", "deaf-1:running polite-1:exited"),
    ] {
        until(60, line, || {
            ensure!(read_to_string(&log)?.contains(line));
            host.has(states)
        })?;
        kill_process(Pid::from_child(&up), Signal::INT)?;
    }

    until(60, "up ends", || {
        up.try_wait()?.map(drop).context("it still runs")
    })?;
    ensure!(up.wait()?.code() == Some(130));
    until(60, "the kill", || host.has("deaf-1:exited polite-1:exited"))?;
    host.lab.down()
}
