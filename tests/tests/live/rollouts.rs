//! Tests of drains, rebalancing, canaries and the history of a service.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use shoal_engine_sys::netns::Namespace;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use crate::service::converged;

const REQUESTS: usize = 10_000;
const TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a command of `shoal` that must succeed, and checks a part of its output.
fn says(lab: &Lab, line: &str, expected: &str) -> anyhow::Result<()> {
    let said = lab
        .own_cli("m1", line)?
        .ok()
        .with_context(|| line.to_owned())?;
    ensure!(said.contains(expected), "{line}: {said}");
    Ok(())
}

fn fails(lab: &Lab, line: &str, expected: &str) -> anyhow::Result<()> {
    let said = lab.own_cli("m1", line)?;
    ensure!(
        said.code != 0 && said.err.contains(expected),
        "{line}: {said:?}"
    );
    Ok(())
}

fn request(address: SocketAddr) -> anyhow::Result<()> {
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    ensure!(answer.ends_with("hello\n"), "the answer is {answer:?}");
    Ok(())
}

/// Clients that send requests without a pause, each on a new connection.
#[derive(Default)]
struct Load {
    answered: AtomicUsize,
    has_ended: AtomicBool,
}

impl Load {
    fn send(&self, address: SocketAddr) -> anyhow::Result<()> {
        while !self.has_ended.load(Ordering::Relaxed) {
            request(address).with_context(|| format!("a request to {address} failed"))?;
            self.answered.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    fn needs_more(&self) -> bool {
        self.answered.load(Ordering::Relaxed) < REQUESTS
    }
}

fn update_drain_and_rebalance(lab: &Lab, round: usize) -> anyhow::Result<()> {
    says(
        lab,
        &format!("service update --env-add ROUND={round} web"),
        "converged",
    )?;
    says(lab, "node drain w1", "Node w1 is drained")?;
    ensure!(lab.ok("w1", "ps -q")?.is_empty(), "w1 still runs a task");
    lab.ok("m1", "node update --availability active w1")?;
    says(lab, "service rebalance web", "rebalanced: 1 task moved")
}

#[test]
fn no_request_fails_during_an_update_a_drain_and_a_rebalancing() -> anyhow::Result<()> {
    let lab = Lab::up("rollout-load", 1, 1)?;
    lab.load_image(&["m1", "w1"])?;
    let server = "echo hello > /www/index.html; \
        printf '#!/bin/sh\\nwget -q -O /dev/null 127.0.0.1' > /check; chmod +x /check; \
        exec httpd -f -p 80 -h /www";
    let flags = "--replicas 2 --init -p 8080:80 --update-order start-first --update-monitor 500ms \
        --health-cmd /check --health-interval 500ms --health-retries 20";
    lab.service("m1", "web", flags, &["sh", "-c", server])?;
    converged(&lab, "m1", "web", "2/2")?;

    // Each node is asked from the other one, so requests also enter the mesh on the drained node.
    let mut routes = Vec::new();
    for (from, to) in [("m1", "w1"), ("w1", "m1")] {
        let namespace = Namespace::open(format!("/proc/{}/ns/net", lab.daemon(from)?).as_ref())?;
        let address = SocketAddr::new(lab.address(to)?.parse()?, 8080);
        until(20, "the mesh answers", || {
            namespace.enter(|| (0..4).try_for_each(|_| request(address)))?
        })?;
        routes.push((namespace, address));
    }

    let load = &Load::default();
    std::thread::scope(|scope| {
        let clients = Vec::from_iter(routes.iter().map(|(namespace, address)| {
            scope.spawn(move || namespace.enter(|| load.send(*address)))
        }));
        let rounds = (0..)
            .take_while(|_| load.needs_more() && !clients.iter().any(|one| one.is_finished()))
            .try_for_each(|round| update_drain_and_rebalance(&lab, round));
        load.has_ended.store(true, Ordering::Relaxed);
        for client in clients {
            client.join().expect("no panic")??;
        }
        rounds
    })?;
    lab.down()
}

#[test]
fn an_operator_promotes_a_canary_returns_to_a_good_spec_and_ends_a_drain() -> anyhow::Result<()> {
    let lab = Lab::up("rollout-steer", 1, 0)?;
    lab.load_image(&["m1"])?;
    let flags = "--replicas 2 --init --update-order start-first --update-monitor 200ms \
        --rollback-monitor 200ms --label shoal.update-canary=1";
    lab.service("m1", "web", flags, &["sleep", "1000"])?;
    converged(&lab, "m1", "web", "2/2")?;
    fails(
        &lab,
        "service update --update-canary some web",
        "shoal.update-canary",
    )?;
    fails(&lab, "service rollback --to best web", "invalid revision")?;
    fails(&lab, "node drain --deadline 25h m1", "invalid deadline")?;

    let stock = lab.docker("m1", &["service", "update", "--env-add", "V=2", "web"])?;
    ensure!(stock.err.contains("shoal service promote web"), "{stock:?}");
    says(&lab, "service pause web", "web")?;
    says(&lab, "service resume web", "waits after its canaries")?;
    says(&lab, "service promote web", "converged")?;
    let history = "service history --format {{.Revision}},{{.Outcome}},{{.Changes}} web";
    until(20, "the update is complete", || {
        says(&lab, history, "2,good,Env: +V=2")
    })?;

    for program in ["/missing", "/absent"] {
        fails(
            &lab,
            &format!("service update --entrypoint {program} web"),
            "paused",
        )?;
    }
    says(&lab, history, "4,failed,Command: -/missing +/absent")?;
    says(&lab, "service rollback web", "converged")?;
    says(&lab, history, "Command: -/absent")?;

    says(
        &lab,
        "node drain --deadline 3s m1",
        "no node fits its replacement",
    )?;
    ensure!(lab.ok("m1", "ps -q")?.is_empty(), "m1 still runs a task");
    lab.down()
}
