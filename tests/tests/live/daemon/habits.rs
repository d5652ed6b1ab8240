//! Tests options and events on which tools for dockerd rely.

use anyhow::ensure;
use shoal_tests::image::NAME;

use super::host::Host;
use super::{live, until};

#[test]
fn unusual_options_work_or_are_refused() -> anyhow::Result<()> {
    if !live() {
        return Ok(());
    }
    let host = Host::new("unusual")?;
    let again = format!("--host=unix://{}", host.path("a.sock"));
    let daemon = host.start("a", &[&again, "--bridge=none", "--init-path=tini-static"])?;
    daemon.load_image()?;
    let first = daemon.ok(&["run", "--rm", "--init", NAME, "/proc/1/exe", "--version"])?;
    ensure!(first.contains("tini"), "{first}");

    let gateway = ["create", "--add-host=up:host-gateway", NAME, "true"];
    let said = daemon.docker(&gateway)?.refused()?;
    ensure!(said.contains("--host-gateway-ip"), "{said}");
    Ok(())
}

#[test]
fn a_signal_is_announced_before_the_exit_that_it_causes() -> anyhow::Result<()> {
    if !live() {
        return Ok(());
    }
    let host = Host::new("signals")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    daemon.ok(&["create", "--name", "job", NAME, "sleep", "1000"])?;
    for end in ["stop -t 0 job", "kill job", "rm -f job"] {
        daemon.ok(&["start", "job"])?;
        daemon.ok(&Vec::from_iter(end.split(' ')))?;
    }

    let events = "events --since=1 --until=0s -f event=kill -f event=die --format \
        {{.Action}}{{with(.Actor.Attributes.signal)}}{{.}}{{end}}";
    // The list ends before the present second.
    until(10, "all events are listed", || {
        let events = daemon.ok(&Vec::from_iter(events.split(' ')))?;
        let events = events.replace('\n', " ");
        ensure!(events == "kill15 kill9 die kill9 die kill9 die", "{events}");
        Ok(())
    })?;
    Ok(())
}
