//! Tests what Compose takes for granted because dockerd is slow after the exit of a container.

mod develop;

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use shoal_tests::builds::BuildClient;
use shoal_tests::command::run_with_input;
use shoal_tests::image::NAME;
use shoal_tests::lab::Lab;

#[test]
fn with_plugins_up_shows_all_output_of_every_run() -> anyhow::Result<()> {
    let lab = Lab::up_with("compose-up", 1, 0, &["--no-cluster"])?;
    let client = BuildClient::find(&lab.socket("m1"))?;
    lab.load_image(&["m1"])?;
    let script =
        "test -e /tried && echo second && exit; touch /tried; seq 5000; echo first; exit 1";
    let file = format!(
        "services: {{job: {{image: '{NAME}', restart: on-failure, command: [sh, -c, '{script}']}}}}"
    );
    let up = client.command(&["compose", "-p", "jobs", "-f", "-", "up"]);
    let output = run_with_input(up, file.as_bytes())?.ok()?;
    for end in ["| 5000\n", "| first\n", "| second\n"] {
        ensure!(output.contains(end), "{end:?} is missing");
    }
    lab.down()
}

/// Compose 2.40 crashes if the container is gone.
#[test]
fn a_container_is_still_there_when_compose_hears_of_its_exit() -> anyhow::Result<()> {
    let lab = Lab::up_with("compose-exit", 1, 0, &["--no-cluster"])?;
    lab.load_image(&["m1"])?;
    let label = "com.docker.compose.project=p";
    let id = lab.ok("m1", &format!("run -d --rm -l {label} {NAME} sleep 600"))?;

    let mut stream = UnixStream::connect(lab.socket("m1").trim_start_matches("unix://"))?;
    stream.set_read_timeout(Some(Duration::from_secs(60)))?;
    let filters = format!("%7B%22label%22:%5B%22{label}%22%5D%7D");
    write!(stream, "GET /events?filters={filters} HTTP/1.0\r\n\r\n")?;
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    let mut await_line = |text| lines.find(|line| line.contains(text)).context(text);
    await_line("200 OK")?;

    std::thread::scope(|scope| {
        let kill = scope.spawn(|| lab.ok("m1", &format!("kill {id}")));
        await_line(r#""die""#)?;
        let exited = lab.get("m1", &format!("/containers/{id}/json"))?;
        ensure!(exited["State"]["ExitCode"] == 137, "{exited}");
        await_line(r#""destroy""#)?;
        kill.join().ok().context("the thread has panicked")?
    })?;
    lab.down()
}
