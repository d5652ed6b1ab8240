//! Tests of the decisions that follow from routed requests: verdicts about canaries, and autoscaling.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::ensure;
use shoal_engine_sys::netns::Namespace;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use crate::service::converged;

const TIMEOUT: Duration = Duration::from_secs(15);

/// Answers with the status `CODE` after `PAUSE` seconds.
const SERVER: &str = "mkdir /www/cgi-bin; \
    printf '#!/bin/sh\\nsleep %s; echo Status: %s Test; echo' $PAUSE $CODE > /www/cgi-bin/app; \
    chmod +x /www/cgi-bin/app; exec httpd -f -p 8080 -h /www";

fn request(address: SocketAddr) -> anyhow::Result<()> {
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream
        .write_all(b"GET /cgi-bin/app HTTP/1.1\r\nHost: app.test\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    ensure!(
        answer.starts_with("HTTP/1.1 200"),
        "the answer is {answer:?}"
    );
    Ok(())
}

/// Starts the service `app`, and runs `check` while each client sends one request after the other.
fn under_load(
    name: &str,
    flags: &str,
    replicas: u64,
    clients: usize,
    check: impl FnOnce(&Lab) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let lab = Lab::up(name, 1, 0)?;
    lab.load_image(&["m1"])?;
    let flags = format!(
        "--replicas {replicas} --init -e CODE=200 --label shoal.route=http://app.test:8080 {flags}"
    );
    lab.service("m1", "app", &flags, &["sh", "-c", SERVER])?;
    converged(&lab, "m1", "app", &format!("{replicas}/{replicas}"))?;

    let namespace = Namespace::open(format!("/proc/{}/ns/net", lab.daemon("m1")?).as_ref())?;
    let address = SocketAddr::new(lab.address("m1")?.parse()?, 80);
    until(30, "the route answers", || {
        namespace.enter(|| request(address))?
    })?;

    let has_ended = AtomicBool::new(false);
    let send = || {
        while !has_ended.load(Ordering::Relaxed) {
            // The bad canary is meant to fail its requests.
            let _ = request(address);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..clients {
            scope.spawn(|| namespace.enter(send));
        }
        let result = check(&lab);
        has_ended.store(true, Ordering::Relaxed);
        result
    })?;
    lab.down()
}

fn events(lab: &Lab, action: &str) -> anyhow::Result<String> {
    lab.ok(
        "m1",
        &format!("events --since 10m --until 0s -f event={action}"),
    )
}

#[test]
fn requests_roll_a_bad_canary_back_and_promote_a_good_one() -> anyhow::Result<()> {
    let flags = "-e PAUSE=0 --label shoal.update-promote=auto --update-order start-first \
        --update-monitor 200ms --rollback-order start-first --rollback-monitor 200ms";
    under_load("decide-canary", flags, 2, 2, |lab| {
        let bad = lab.own_cli("m1", "service update --env-add CODE=500 app")?;
        let names_figures = bad.err.contains("requests of the canaries");
        ensure!(bad.code == 1 && names_figures, "{bad:?}");

        let good = lab
            .own_cli("m1", "service update --env-add V=2 app")?
            .ok()?;
        ensure!(good.contains("converged"), "{good}");

        let line = "service history --format {{.Revision}},{{.Outcome}},{{.FailedRequests}} app";
        until(20, "the history has the figures", || {
            let history = lab.own_cli("m1", line)?.ok()?;
            let judged = history.lines().filter(|row| row.contains("(old "));
            let outcomes = Vec::from_iter(judged.filter_map(|row| row.split(',').nth(1)));
            ensure!(outcomes == ["failed", "good"], "{history}");
            Ok(())
        })?;
        for action in ["canary-rollback", "canary-promote"] {
            until(20, "each verdict has an event", || {
                let told = events(lab, action)?;
                ensure!(told.lines().count() == 1, "{action}: {told}");
                Ok(())
            })?;
        }
        Ok(())
    })
}

#[test]
fn a_service_grows_with_its_open_requests() -> anyhow::Result<()> {
    let flags = "-e PAUSE=1 --label shoal.autoscale=1-3 --label shoal.autoscale-target=requests=2";
    under_load("decide-scale", flags, 1, 8, |lab| {
        until(120, "the service has made a step", || {
            let told = events(lab, "autoscale")?;
            ensure!(told.contains("open requests"), "{told}");
            Ok(())
        })?;
        converged(lab, "m1", "app", "3/3")?;

        let revisions = lab.own_cli("m1", "service history -q app")?.ok()?;
        ensure!(revisions.trim() == "1", "{revisions}");
        Ok(())
    })
}
