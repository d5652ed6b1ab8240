//! Routes serve HTTPS on every node, and lose no request while tasks and daemons change.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anyhow::{Context, anyhow, ensure};
use shoal_tests::command::{run, run_with_input};
use shoal_tests::image::NAME;
use shoal_tests::lab::{Lab, binary};
use shoal_tests::servers;
use shoal_tests::wait::until;

use crate::encryption::Recording;
use crate::host_networks::await_problems;
use crate::service::converged;

/// Answers with its environment, after as many seconds as the query names.
const ECHO: &str = r"mkdir /www/cgi-bin
printf '#!/bin/sh\ntouch /asked; sleep ${QUERY_STRING:-0}; echo; env\n' >/www/cgi-bin/index.cgi
busybox chmod +x /www/cgi-bin/index.cgi; exec httpd -f -h /www";

/// Writes the path of each request to a file that all tasks share. Its stop signal ends it at once. The outer server
/// reads the body first, because curl 7.88 misses an answer by HTTP/2 that arrives before it has sent the body.
const COUNTER: &str = "user root; daemon off; pid /tmp/pid; error_log stderr; events {}
http { log_format path $uri; access_log off;
server { listen 80; access_log /shared/arrived path; location / { proxy_pass http://unix:/tmp/inner; } }
server { listen unix:/tmp/inner; return 204; } }";

struct Site {
    lab: Lab,
    /// Path of the root certificate of the cluster's CA.
    root: String,
}

impl Site {
    fn up(name: &str, managers: u32, workers: u32) -> anyhow::Result<Self> {
        let lab = Lab::up(name, managers, workers)?;
        let root = format!("{}/root.pem", lab.dir());
        Ok(Self { lab, root })
    }

    fn shoal(&self, line: &str) -> anyhow::Result<String> {
        self.lab.own_cli("m1", line)?.ok().context(line.to_owned())
    }

    /// Sends all connections of curl to `address`.
    fn curl(&self, address: &str, line: &str) -> anyhow::Result<String> {
        let line = format!(
            "-sS -m 40 --cacert {} --connect-to ::{address}: {line}",
            self.root
        );
        run("curl", &Vec::from_iter(line.split(' ')))?.ok()
    }

    fn await_answer(&self, host: &str, line: &str, expected: &str) -> anyhow::Result<()> {
        let address = self.lab.address(host)?;
        until(40, &format!("{host} answers {line}"), || {
            std::fs::write(&self.root, self.shoal("route ca")?)?;
            let answer = self.curl(&address, line)?;
            ensure!(answer.contains(expected), "{answer}");
            Ok(())
        })
        .map(drop)
    }

    fn await_proxies(&self, host: &str, count: usize) -> anyhow::Result<Vec<u32>> {
        let mut found = Vec::new();
        until(30, &format!("{host} has {count} proxies"), || {
            found = self.lab.proxies(host)?;
            ensure!(found.len() == count, "{found:?}");
            Ok(())
        })?;
        Ok(found)
    }

    fn has_web_ports(&self, host: &str) -> anyhow::Result<bool> {
        let filter = "sport = :80 or sport = :443";
        Ok(!self
            .lab
            .on(host, &["ss", "-Hltn", filter])?
            .ok()?
            .is_empty())
    }

    /// Starts a service on w1 alone, and waits until m1 serves it.
    fn echo(&self, routes: &str) -> anyhow::Result<()> {
        self.lab.load_image(&["w1"])?;
        let flags = format!("--init --constraint node.hostname==w1 -l shoal.route={routes}");
        self.lab.service("m1", "web", &flags, &["sh", "-c", ECHO])?;
        self.await_answer("m1", "https://shop.test/", "HTTP_HOST=shop.test")
    }
}

#[test]
fn a_balancer_names_its_visitors_and_learns_of_a_node_that_is_cut_off() -> anyhow::Result<()> {
    let site = Site::up("routes-balancer", 1, 1)?;
    let lab = &site.lab;
    lab.load_image(&["m1"])?;
    let flags = "--init --constraint node.hostname==m1 -l shoal.route=shop.test:80";
    lab.service("m1", "web", flags, &["sh", "-c", ECHO])?;
    site.await_answer("w1", "https://shop.test/", "HTTP_X_REAL_IP=")?;

    site.shoal("swarm update --route-proxy-protocol 127.0.0.1")?;
    let line = "curl -sSk -m 5 --haproxy-protocol --connect-to ::127.0.0.1: https://shop.test/";
    until(30, "w1 takes the PROXY protocol", || {
        let answer = lab.on("w1", &Vec::from_iter(line.split(' ')))?.ok()?;
        ensure!(answer.contains("HTTP_X_REAL_IP=127.0.0.1\n"), "{answer}");
        Ok(())
    })?;

    let ready = "-i http://w1/.well-known/shoal/ready";
    let manager = lab.address("m1")?;
    let route = |verb| {
        lab.on("w1", &["ip", "route", verb, "blackhole", &manager])?
            .ok()
    };
    site.await_answer("w1", ready, " 200 ")?;
    route("add")?;
    until(60, "w1 fails the check", || {
        let answer = site.curl(&lab.address("w1")?, ready)?;
        ensure!(answer.contains("no task in reach"), "{answer}");
        Ok(())
    })?;
    route("del")?;
    site.await_answer("w1", ready, " 200 ")?;
    site.lab.down()
}

#[test]
fn every_node_serves_https_and_no_request_crosses_in_clear() -> anyhow::Result<()> {
    let site = Site::up("routes", 1, 1)?;
    let lab = &site.lab;
    ensure!(lab.proxies("m1")?.is_empty() && !site.has_web_ports("m1")?);

    site.echo("shop.test:80,redirect-from=www.shop.test,http://a.test/api:80,strip-prefix")?;
    site.await_answer(
        "w1",
        "--http1.1 https://shop.test/",
        "HTTP_X_FORWARDED_PROTO=https",
    )?;
    site.await_answer("m1", "-i http://shop.test/a?b", "https://shop.test/a?b")?;
    site.await_answer("m1", "-i https://www.shop.test/a", "https://shop.test/a")?;
    site.await_answer("m1", "http://a.test/api/", "REQUEST_URI=/\n")?;
    for (address, client) in [("127.0.0.1", "127.0.0.1"), ("[::1]", "::1")] {
        let line = format!(
            "curl -sSk --connect-to ::{address}: -H X-Forwarded-For:192.0.2.9 https://shop.test/"
        );
        let answer = lab.on("m1", &Vec::from_iter(line.split(' ')))?.ok()?;
        ensure!(
            answer.contains(&format!("X_FORWARDED_FOR={client}\n")),
            "{answer}"
        );
    }

    let proxy = site.await_proxies("m1", 1)?[0];
    let status = std::fs::read_to_string(format!("/proc/{proxy}/status"))?;
    ensure!(!status.contains("Uid:\t0\t") && status.contains("CapPrm:\t0000000000000000"));

    site.shoal("swarm update --encrypt-networks=false")?;
    let wire = Recording::start(lab, "w1")?;
    let send = |text: &str| site.await_answer("m1", &format!("-A {text} https://shop.test/"), text);
    let is_seen = |text: &str| {
        until(20, "the recording has plain text", || {
            lab.on("m1", &["curl", "-sA", text, &lab.address("w1")?])?;
            ensure!(wire.has(text)?);
            Ok(())
        })
    };
    is_seen("before")?;
    send("confidential")?;
    is_seen("afterwards")?;
    ensure!(!wire.has("confidential")?);
    site.shoal("swarm update --route-encryption none")?;
    until(20, "the setting allows clear text", || {
        send("permitted")?;
        ensure!(wire.has("permitted")?);
        Ok(())
    })?;
    drop(wire);

    site.shoal("service rm web")?;
    for host in ["m1", "w1"] {
        site.await_proxies(host, 0)?;
        ensure!(!site.has_web_ports(host)?);
    }
    site.lab.down()
}

#[test]
fn chosen_nodes_serve_and_need_neither_managers_nor_luck() -> anyhow::Result<()> {
    let site = Site::up("routes-edge", 1, 1)?;
    let lab = &site.lab;
    site.shoal("swarm update --route-nodes node.role==manager")?;
    site.echo("shop.test:80")?;
    ensure!(!site.has_web_ports("w1")?);

    lab.ok(
        "w1",
        &format!("run -d --name squatter -p 443:80 {NAME} sleep 1d"),
    )?;
    site.shoal("swarm update --route-nodes all")?;
    await_problems(lab, &["443"])?;
    lab.ok("w1", "rm -f squatter")?;
    site.await_answer("w1", "https://shop.test/", "HTTP_HOST")?;

    lab.shoal(&["kill", "-9", "m1"])?.ok()?;
    let crashed = site.await_proxies("w1", 1)?[0];
    run("kill", &["-9", &crashed.to_string()])?.ok()?;
    for host in ["w1", "m1"] {
        site.curl(&lab.address(host)?, "-f https://shop.test/")?;
    }
    site.lab.down()
}

#[test]
fn a_slow_request_outlasts_the_end_of_its_task() -> anyhow::Result<()> {
    let site = Site::up("routes-slow", 1, 1)?;
    site.echo("shop.test:80")?;
    let address = site.lab.address("m1")?;
    let container = site.lab.ok("w1", "ps -q")?;
    site.lab.ok("w1", &format!("exec {container} rm /asked"))?;

    std::thread::scope(|scope| {
        let slow = scope.spawn(|| site.curl(&address, "-f -d x https://shop.test/?9"));
        until(20, "the request arrives", || {
            site.lab
                .ok("w1", &format!("exec {container} ls /asked"))
                .map(drop)
        })?;
        site.shoal("service update -d --force --update-order start-first web")?;
        let answer = slow.join().map_err(|_| anyhow!("the client panicked"))??;
        ensure!(
            answer.contains(&format!("HOSTNAME={container}")),
            "{answer}"
        );
        Ok(())
    })?;
    site.lab.down()
}

const BATCH: usize = 100;

/// Sends batches of numbered POSTs, each on one connection, until `is_over` and at least 10,000 are sent.
fn post(
    site: &Site,
    host: &str,
    version: &str,
    sent: &AtomicUsize,
    is_over: &AtomicBool,
) -> anyhow::Result<()> {
    let address = site.lab.address(host)?;
    while !is_over.load(Ordering::Relaxed) || sent.load(Ordering::Relaxed) < 10_000 {
        let first = sent.fetch_add(BATCH, Ordering::Relaxed);
        let url = format!("https://shop.test/[{first}-{}]", first + BATCH - 1);
        let line = format!("{version} --rate 60/s -d x -w %{{http_code}}, {url}");
        let codes = site.curl(&address, &line).context(url.clone())?;
        ensure!(codes == "204,".repeat(BATCH), "{url} by {host}: {codes}");
    }
    Ok(())
}

fn disturb(site: &Site) -> anyhow::Result<()> {
    let lab = &site.lab;
    let restart = |host: &str, signal: &[&str], program: &str| {
        lab.shoal(&[&["kill"], signal, &[host]].concat())?.ok()?;
        let up = [
            "up",
            "--managers",
            "1",
            "--workers",
            "2",
            "--program",
            program,
        ];
        lab.shoal(&up)?.ok()
    };

    site.shoal("service update --force --update-monitor 0s web")?;
    site.shoal("node update --availability drain w1")?;
    until(60, "w1 is empty", || {
        ensure!(lab.ok("w1", "ps -q")?.is_empty());
        Ok(())
    })?;
    site.await_answer("w1", "-i http://w1/.well-known/shoal/ready", " 503 ")?;
    site.shoal("node update --availability active w1")?;
    site.shoal("service update --force --update-order start-first web")?;

    let before = site.await_proxies("w1", 1)?;
    restart("w1", &["-9"], &binary())?;
    ensure!(lab.proxies("w1")? == before, "a restart replaced the proxy");

    let next = format!("{}/shoal", lab.dir());
    std::fs::copy(binary(), &next)?;
    for host in ["w1", "m1", "w2"] {
        let old = site.await_proxies(host, 1)?[0];
        restart(host, &[], &next)?;
        until(120, "the next release takes the ports over", || {
            let now = lab.proxies(host)?;
            ensure!(now.iter().any(|pid| *pid != old), "{now:?}");
            Ok(())
        })?;
    }

    site.shoal("service scale web=1")?;
    site.shoal("service update --force --update-order stop-first web")?;
    Ok(())
}

#[test]
fn numbered_posts_arrive_once_through_updates_drains_restarts_and_upgrades() -> anyhow::Result<()> {
    let site = Site::up("routes-posts", 1, 2)?;
    let lab = &site.lab;
    // A bind below `/run` is no data, so the tasks may move and overlap.
    let shared = format!("/run/shoal-lab/{}/shared", lab.name);
    std::fs::create_dir(&shared)?;
    std::fs::write(format!("{shared}/nginx.conf"), COUNTER)?;
    run_with_input(
        lab.docker_command("m1", &["import", "-", "counter:1"]),
        &servers::nginx()?,
    )?
    .ok()?;
    site.shoal(&format!(
        "service create -d --name web --replicas 3 --route shop.test:80 \
         --mount type=bind,src={shared},dst=/shared counter:1 nginx -e stderr -c /shared/nginx.conf"
    ))?;
    converged(lab, "m1", "web", "3/3")?;
    for host in ["m1", "w1"] {
        site.await_answer(host, "-i https://shop.test/ready", " 204 ")?;
    }

    let sent = AtomicUsize::new(0);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let (site, sent, is_over) = (&site, &sent, &is_over);
        let clients = [
            ("m1", "--http2"),
            ("m1", "--http1.1"),
            ("w1", "--http2"),
            ("w1", "--http1.1"),
        ];
        let clients = clients
            .map(|(host, version)| scope.spawn(move || post(site, host, version, sent, is_over)));
        let disturbed = disturb(site);
        is_over.store(true, Ordering::Relaxed);
        for client in clients {
            client.join().map_err(|_| anyhow!("a client panicked"))??;
        }
        disturbed
    })?;

    until(10, "each request has arrived once", || {
        let log = std::fs::read_to_string(format!("{shared}/arrived"))?;
        let numbers = Vec::from_iter(log.lines().filter(|line| *line != "/ready"));
        let counts = [numbers.len(), BTreeSet::from_iter(&numbers).len()];
        ensure!(
            counts == [sent.load(Ordering::Relaxed); 2],
            "{counts:?} of {sent:?}"
        );
        Ok(())
    })?;
    site.lab.down()
}
