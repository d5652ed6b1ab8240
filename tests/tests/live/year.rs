//! A year in an hour: three nodes with small disks and default settings go through the deployments,
//! logs, jobs, backups and reboots of a year, and nothing grows without end.

mod machine;
mod usage;

use std::fs::{self, File};
use std::io::Read;

use anyhow::{Context, ensure};
use shoal_tests::command::{command, run_with_input};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::postgres::Postgres;
use shoal_tests::wait::{now, until};

use self::usage::Usage;
use crate::service::converged;

/// The first node never reboots, so no reboot can hide its leaks.
const HOSTS: [&str; 3] = ["m1", "m2", "m3"];
const DEPLOYMENTS: usize = 300;
/// Without any cleanup, the images alone would fill a disk before the middle of the run.
const RELEASE_BYTES: u64 = 5 << 20;
const PROJECT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/year");

struct Site<'a> {
    lab: &'a Lab,
    database: Postgres<'a>,
    /// Number of deployments so far. The database has a row for each.
    releases: usize,
}

impl<'a> Site<'a> {
    fn start(lab: &'a Lab) -> anyhow::Result<Self> {
        lab.load_image(&["m1"])?;
        lab.add_shelf("")?;
        fs::create_dir_all(format!("{}/project", lab.dir()))?;
        for file in ["Dockerfile", "compose.yaml"] {
            let copy = format!("{}/project/{file}", lab.dir());
            fs::copy(format!("{PROJECT}/{file}"), copy)?;
        }

        let site = Self {
            lab,
            database: Postgres::start(lab, 1, "--min-wal-size=2MB --max-wal-size=8MB")?,
            releases: 0,
        };
        site.database.query("create table releases (number int)")?;
        site.shoal("service update -d --backup shelf db")?;
        Ok(site)
    }

    fn shoal(&self, line: &str) -> anyhow::Result<String> {
        let said = self.lab.own_cli("m1", line)?;
        said.ok().with_context(|| format!("shoal {line}"))
    }

    fn live_through(&mut self, tenth: usize, deployments: usize) -> anyhow::Result<()> {
        for number in 0..deployments {
            if number == deployments / 2 {
                self.reboot(tenth)?;
                self.shoal("backup run")?;
            }
            self.releases += 1;
            self.deploy(tenth)
                .with_context(|| format!("deployment {}", self.releases))?;
        }
        self.shoal("backup run")?;
        self.shoal("backup prune").map(drop)
    }

    fn deploy(&self, tenth: usize) -> anyhow::Result<()> {
        let project = format!("{}/project", self.lab.dir());
        let mut noise = File::open("/dev/urandom")?.take(RELEASE_BYTES);
        std::io::copy(&mut noise, &mut File::create(format!("{project}/release"))?)?;

        let mut deploy = command(&binary(), &["-H", &self.lab.socket("m1")]);
        deploy
            .args(["stack", "deploy", "--timeout", "3m", "site"])
            .current_dir(project)
            .env("RELEASE", self.releases.to_string())
            .env("TENTH", tenth.to_string());
        run_with_input(deploy, b"")?.ok()?;

        let insert = format!("insert into releases values ({})", self.releases);
        self.database.query(&insert).context("the database")?;
        self.await_page(HOSTS[self.releases % HOSTS.len()])
    }

    /// Waits until the route of a host serves the latest release.
    fn await_page(&self, host: &str) -> anyhow::Result<()> {
        let curl = ["curl", "-sSf", "-m5", "--noproxy", "*", "-HHost: year.test"];
        let curl = [&curl[..], &["http://127.0.0.1"]].concat();
        until(60, &format!("{host} serves the release"), || {
            let page = self.lab.on(host, &curl)?.ok()?;
            ensure!(page == format!("release {}", self.releases), "{page}");
            Ok(())
        })
        .map(drop)
    }

    /// Reboots the second and the third node in turn. Every other time, a node loses its power.
    fn reboot(&self, tenth: usize) -> anyhow::Result<()> {
        let host = HOSTS[1 + tenth % 2];
        let loses_power = tenth % 4 < 2;
        machine::reboot(self.lab, host, loses_power)
            .with_context(|| format!("reboot of {host}"))?;

        // At first, the managers still count the tasks from before the reboot.
        for service in ["site_web", "site_noisy"] {
            let list = format!("ps -q --filter label=com.docker.swarm.service.name={service}");
            until(120, &format!("{host} runs {service} again"), || {
                ensure!(!self.lab.ok(host, &list)?.is_empty(), "no container");
                Ok(())
            })?;
            converged(self.lab, "m1", service, "3/3")?;
        }
        until(120, "the database has all its rows", || {
            let rows = self.database.query("select count(*) from releases")?;
            ensure!(rows == self.releases.to_string(), "{rows} rows");
            Ok(())
        })?;
        converged(self.lab, "m1", "db", "1/1")?;
        converged(self.lab, "m1", "site_quiet", "1/1")?;
        self.await_page(host)
    }
}

fn deployments() -> anyhow::Result<usize> {
    let Ok(text) = std::env::var("SHOAL_DEPLOYMENTS") else {
        return Ok(DEPLOYMENTS);
    };
    let count = text.parse().ok();
    count
        .filter(|count: &usize| *count >= 20 && count.is_multiple_of(10))
        .context("SHOAL_DEPLOYMENTS must be a multiple of 10, and at least 20")
}

#[test]
fn in_long_runs_a_year_passes_and_nothing_keeps_growing() -> anyhow::Result<()> {
    let deployments = deployments()?;
    let lab = machine::start_cluster()?;
    let mut site = Site::start(&lab)?;
    let begin = now();

    let mut tenths = Vec::new();
    for tenth in 1..=10 {
        site.live_through(tenth, deployments / 10)?;
        let usage = Usage::measure(&lab)?;
        let seconds = begin.elapsed().as_secs();
        println!("{} deployments, {seconds} s\n{usage}", site.releases);
        tenths.push(usage);
    }

    let mut faults = usage::growth(&tenths, deployments >= DEPLOYMENTS);
    let log = site.shoal("service logs --raw site_quiet")?;
    if log.lines().next() != Some("quiet in tenth 1") {
        faults.push(format!("the quiet service has lost its first line: {log}"));
    }
    let reports = site.shoal("service logs --raw --since 1m site_report")?;
    if !reports.contains("reported") {
        faults.push("the scheduled job has not run in the last minute".to_owned());
    }
    ensure!(faults.is_empty(), "{}", faults.join("\n"));

    drop(site);
    lab.down()
}
