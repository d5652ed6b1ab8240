//! Tasks take requests from their first listener to their last byte.

use std::io::Read;
use std::net::TcpStream;

use anyhow::ensure;
use shoal_engine_sys::netns::Namespace;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use crate::service::{PAGE, converged, fetch};

fn lab(name: &str) -> anyhow::Result<Lab> {
    let lab = Lab::up(name, 1, 0)?;
    lab.load_image(&["m1"])?;
    Ok(lab)
}

/// Waits until a task of the service has these states, such as `Shutdown/Running`.
fn has_task(lab: &Lab, service: &str, states: &str) -> anyhow::Result<()> {
    let format = "{{.DesiredState}}/{{.CurrentState}}";
    until(20, states, || {
        let tasks = lab.ok("m1", &format!("service ps --format {format} {service}"))?;
        ensure!(tasks.contains(states), "{tasks}");
        Ok(())
    })
    .map(drop)
}

#[test]
fn a_new_task_runs_once_it_listens_for_others() -> anyhow::Result<()> {
    let lab = lab("listens")?;
    // Neither loopback, nor the embedded DNS server, nor the ports of the host's programs count.
    for (name, flags, first) in [
        ("mesh", "-p 8080:80", "httpd -p 127.0.0.1:81"),
        ("host", "--network host", ":"),
    ] {
        let server = format!("{first}; until [ -e /$GATE ]; do sleep 0.1; done; {PAGE}");
        lab.service(
            "m1",
            name,
            &format!("--init {flags}"),
            &["sh", "-c", &server],
        )?;
        converged(&lab, "m1", name, "1/1")?;
        // The update is watched for a while, in which the cluster learns of the port.
        lab.own_cli(
            "m1",
            &format!("service update --force --update-monitor 2s {name}"),
        )?
        .ok()?;

        lab.ok(
            "m1",
            &format!("service update -d --env-add GATE=open {name}"),
        )?;
        until(20, "the task waits for its port", || {
            let why = lab.own_cli("m1", &format!("service why {name}"))?.out;
            ensure!(why.contains("does not listen yet"), "{why}");
            Ok(())
        })?;
        let container = lab.ok("m1", &format!("ps -q -f name={name}"))?;
        has_task(&lab, name, "Running/Starting")?;
        lab.ok("m1", &format!("exec {container} touch /open"))?;
        has_task(&lab, name, "Running/Running")?;
    }
    lab.down()
}

#[test]
fn the_last_task_serves_in_its_stop_delay_and_a_prune_spares_its_successor() -> anyhow::Result<()> {
    let lab = lab("stop-delay")?;
    lab.service("m1", "web", "-p 8080:80", &["sh", "-c", PAGE])?;
    let page = || fetch(&lab, "m1", "http://127.0.0.1:8080/").map(drop);
    until(20, "the task serves", page)?;
    let old = lab.ok("m1", "ps -q")?;

    lab.own_cli("m1", "service update -d --stop-delay 5m --force web")?
        .ok()?;
    has_task(&lab, "web", "Ready/Ready")?;
    has_task(&lab, "web", "Shutdown/Running")?;
    lab.ok("m1", "container prune -f")?;
    ensure!(
        lab.ok("m1", "ps -aq")?.lines().count() == 2,
        "a container was pruned"
    );
    page()?;

    lab.ok("m1", &format!("kill {old}"))?;
    has_task(&lab, "web", "Running/Running")?;
    lab.down()
}

#[test]
fn bytes_arrive_after_the_exit_of_their_task() -> anyhow::Result<()> {
    let lab = lab("delivery")?;
    let flags = "--init -p 8080:80 --restart-condition none --stop-grace-period 1m";
    let server = "nc -l -p 80 -e head -c 200000 /dev/zero";
    lab.service("m1", "web", flags, &["sh", "-c", server])?;
    converged(&lab, "m1", "web", "1/1")?;

    let host = Namespace::open(format!("/proc/{}/ns/net", lab.daemon("m1")?).as_ref())?;
    let addr = format!("{}:8080", lab.address("m1")?);
    let mut data = Vec::new();
    until(20, "a download outlasts its server", || {
        let mut client = host.enter(|| TcpStream::connect(&addr))??;
        client.set_read_timeout(Some(std::time::Duration::from_secs(20)))?;
        client.read_exact(&mut [0])?;
        until(20, "the server exits", || {
            ensure!(lab.ok("m1", "ps -q")?.is_empty(), "it runs");
            Ok(())
        })?;
        lab.ok("m1", "container prune -f")?;
        has_task(&lab, "web", "Running/Running")?;
        client.read_to_end(&mut data)?;
        Ok(())
    })?;
    ensure!(data.len() == 199_999, "only {} bytes", data.len());
    has_task(&lab, "web", "Complete")?;
    lab.down()
}

#[test]
fn replicas_find_each_other_before_they_are_healthy() -> anyhow::Result<()> {
    let lab = lab("peers")?;
    lab.ok("m1", "network create -d overlay net")?;
    let flags = "--init --network net --replicas 2 --health-cmd=false --health-start-period 1h";
    lab.service("m1", "search", flags, &["sleep", "1d"])?;
    until(20, "the host name of a task leads to it", || {
        let containers = lab.ok("m1", "ps -q")?;
        let (first, second) = containers
            .split_once('\n')
            .ok_or_else(|| anyhow::anyhow!("{containers}"))?;
        lab.ok("m1", &format!("exec {first} nslookup -type=a {second}."))
            .map(drop)
    })?;
    until(20, "a starting task finds both tasks", || {
        ensure!(lab.backends("m1", "search")? == 2);
        Ok(())
    })?;

    // Only a task that reaches itself under its service's name becomes healthy.
    let flags = "--init --network net --health-cmd=ping${IFS}-c1${IFS}client --health-interval 1s \
                 --health-retries 1000";
    lab.service("m1", "client", flags, &["sleep", "1d"])?;
    converged(&lab, "m1", "client", "1/1")?;
    let client = lab.ok("m1", "ps -q --filter name=^client[.]")?;
    let listed = || {
        let question = format!("exec {client} nslookup -type=a tasks.search.");
        let answer = lab.ok("m1", &question).unwrap_or_default();
        answer.matches("Name:").count()
    };
    ensure!(listed() == 0, "another service finds starting tasks");

    let containers = lab.ok("m1", "ps -q")?;
    lab.own_cli("m1", "service update -d --dns-tasks all search")?
        .ok()?;
    until(20, "tasks.search names both tasks", || {
        ensure!(listed() == 2);
        Ok(())
    })?;
    ensure!(
        lab.ok("m1", "ps -q")? == containers,
        "the setting has replaced tasks"
    );
    lab.down()
}
