//! Benchmark of the deployment and the update of services.

use std::time::Duration;

use anyhow::ensure;
use shoal_tests::image;
use shoal_tests::lab::Lab;
use shoal_tests::wait::{now, pause, time_until};

use crate::figures::{Docker, median, row, seconds};

pub(crate) const HOSTS: [&str; 5] = ["m1", "w1", "w2", "w3", "w4"];

/// Arguments for a lab of dockerd. It needs the kernel module IPVS for virtual addresses, and a
/// machine may lack that. So its tasks get no network, and it runs without rules and bridge.
pub(crate) const PEER: [&str; 4] = ["--engine", "dockerd", NO_NETWORK[0], NO_NETWORK[1]];
pub(crate) const NO_NETWORK: [&str; 2] = [
    "--daemon-argument=--iptables=false",
    "--daemon-argument=--bridge=none",
];

/// Makes DNS lookups on the hosts fail immediately instead of after a timeout of ten seconds.
/// dockerd looks up the registry's address before it starts a task, even if the image exists
/// locally.
pub(crate) fn refuse_names(lab: &Lab, hosts: &[&str]) -> anyhow::Result<()> {
    let text = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let servers = text
        .lines()
        .filter_map(|line| line.strip_prefix("nameserver"))
        .map(str::trim);
    for server in servers.filter(|server| {
        server
            .parse::<std::net::Ipv4Addr>()
            .is_ok_and(|ip| !ip.is_loopback())
    }) {
        for host in hosts {
            lab.on(host, &["ip", "route", "replace", "unreachable", server])?
                .ok()?;
        }
    }
    Ok(())
}

/// Measures the deployment of 100 replicas on four workers and a rolling update of 60 tasks.
pub(crate) fn measure() -> anyhow::Result<()> {
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for (name, arguments, figures) in [
        ("bench-deploy", &[][..], &mut ours),
        ("peer-deploy", &PEER[..], &mut theirs),
    ] {
        let lab = Lab::up_with(name, 1, 4, arguments)?;
        lab.load_image(&HOSTS)?;
        refuse_names(&lab, &HOSTS)?;
        figures.extend(deploy_on(&|args| lab.docker("m1", args))?);
        println!(
            "{name:<44} {:>9.3} s deployed, {:.3} s updated",
            figures[0], figures[1]
        );
        lab.down()?;
    }
    row("100 replicas on 4 workers, all running", ours[0], theirs[0]);
    row(
        "rolling update of 60 tasks, 10 at a time",
        ours[1],
        theirs[1],
    );
    Ok(())
}

/// Measures the same with and without stored assignments, in turns on one cluster.
pub(crate) fn measure_storing() -> anyhow::Result<()> {
    let lab = Lab::up("bench-storing", 1, 4)?;
    lab.load_image(&HOSTS)?;
    refuse_names(&lab, &HOSTS)?;
    let mut rounds = [Vec::new(), Vec::new()];
    for stores in [true, false, false, true].repeat(5) {
        lab.own_cli("m1", &format!("swarm update --boot-alone={stores}"))?
            .ok()?;
        rounds[usize::from(stores)].push(deploy_on(&|args| lab.docker("m1", args))?);
        lab.until_empty(&HOSTS)?;
    }

    for (index, what) in ["100 replicas", "update of 60 tasks"]
        .into_iter()
        .enumerate()
    {
        let [without, with] = rounds
            .each_ref()
            .map(|times| median(times.iter().map(|time| time[index]).collect()));
        let ratio = with / without;
        println!("{what:<44} {with:>9.3} s   unstored {without:>9.3} s   ratio {ratio:.3}");
    }
    lab.down()
}

fn deploy_on(docker: Docker<'_>) -> anyhow::Result<[f64; 2]> {
    let create = |name: &str, replicas: &str| {
        docker(&[
            "service",
            "create",
            "-d",
            "--name",
            name,
            "--replicas",
            replicas,
            "--constraint",
            "node.role==worker",
            "--stop-grace-period",
            "0s",
            "--update-parallelism",
            "10",
            "--update-delay",
            "0s",
            // Zero would select the default of five seconds, both in Shoal and in dockerd.
            "--update-monitor",
            "1ns",
            image::NAME,
            "sleep",
            "100000",
        ])?
        .ok()
    };
    let running = |name: &str, expected: &str| {
        time_until(300, expected, || {
            let shown = docker(&[
                "service",
                "ls",
                "--filter",
                &format!("name={name}"),
                "--format",
                "{{.Replicas}}",
            ])?
            .ok()?;
            ensure!(shown == expected, "{shown}");
            Ok(())
        })
    };
    let begin = now();
    create("hundred", "100")?;
    running("hundred", "100/100")?;
    let deployed = seconds(begin.elapsed());
    docker(&["service", "rm", "hundred"])?.ok()?;
    create("sixty", "60")?;
    running("sixty", "60/60")?;
    pause(Duration::from_secs(5));
    let begin = now();
    docker(&["service", "update", "-d", "--env-add", "A=b", "sixty"])?.ok()?;
    time_until(300, "the update completes", || {
        let state = docker(&[
            "service",
            "inspect",
            "sixty",
            "--format",
            "{{.UpdateStatus.State}}",
        ])?
        .ok()?;
        ensure!(state == "completed", "{state}");
        Ok(())
    })?;
    let updated = seconds(begin.elapsed());
    docker(&["service", "rm", "sixty"])?.ok()?;
    Ok([deployed, updated])
}
