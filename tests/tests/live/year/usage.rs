//! Measures the resources that the nodes use, and finds those that keep growing.

use std::fmt;
use std::fs;
use std::ops::Range;
use std::time::Duration;

use anyhow::Context;
use serde_json::Value;
use shoal_tests::lab::Lab;
use shoal_tests::wait::pause;

use super::HOSTS;
use super::machine::{self, DISK_MIB, data_root, shell};

/// The fifth and sixth tenth. They have the same reboots as the late ones.
const MIDDLE: Range<usize> = 4..6;
const LATE: Range<usize> = 8..10;
/// A job or a stopping task counts only for a moment, so the least of several samples is the measure.
const SAMPLES: usize = 4;
const SAMPLE_PAUSE: Duration = Duration::from_millis(1500);

struct Measure {
    name: &'static str,
    read: fn(&Lab, &str) -> anyhow::Result<u64>,
    limit: Limit,
}

enum Limit {
    /// The late tenths may exceed the middle ones by this amount. In a whole run, 120 deployments,
    /// eight backups and four reboots lie between them.
    Margin(u64),
    /// A margin for a measure that first fills a budget, which a shortened run does not reach.
    MarginOnceFull(u64),
    /// The measure rises and falls in a longer rhythm than the tenths, and stays below this amount.
    Ceiling(u64),
}

const fn measure(
    name: &'static str,
    read: fn(&Lab, &str) -> anyhow::Result<u64>,
    limit: Limit,
) -> Measure {
    Measure { name, read, limit }
}

const MEASURES: [Measure; 11] = [
    measure("disk MiB", disk_mib, Limit::MarginOnceFull(DISK_MIB / 10)),
    measure("daemon KiB", daemon_kib, Limit::Margin(8 << 10)),
    measure("helpers KiB", helpers_kib, Limit::Margin(2 << 10)),
    measure("processes", processes, Limit::Margin(2)),
    measure("open files", open_files, Limit::Margin(7)),
    measure("mounts", mounts, Limit::Margin(3)),
    measure("cgroups", cgroups, Limit::Margin(3)),
    measure("links", links, Limit::Margin(2)),
    measure("rules", rules, Limit::Margin(3)),
    // Each reboot adds a task to the history, and each tenth a revision of the quiet service. Both have limits.
    measure("store KiB", store_kib, Limit::MarginOnceFull(16)),
    // A snapshot is due after 64 MiB of entries. The log's file grows by doubling, and has a reserve beside it.
    measure("raft KiB", raft_kib, Limit::Ceiling(192 << 10)),
];

/// The value of each of the [`MEASURES`] on each of the [`HOSTS`].
pub(super) struct Usage([[u64; MEASURES.len()]; HOSTS.len()]);

impl Usage {
    pub(super) fn measure(lab: &Lab) -> anyhow::Result<Self> {
        let mut least = [[u64::MAX; MEASURES.len()]; HOSTS.len()];
        for _ in 0..SAMPLES {
            pause(SAMPLE_PAUSE);
            for (host, values) in HOSTS.into_iter().zip(&mut least) {
                for (Measure { name, read, .. }, value) in MEASURES.iter().zip(values) {
                    let sample = read(lab, host).with_context(|| format!("{name} of {host}"))?;
                    *value = sample.min(*value);
                }
            }
        }
        Ok(Self(least))
    }
}

impl fmt::Display for Usage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "node")?;
        for Measure { name, .. } in &MEASURES {
            write!(out, "  {name}")?;
        }
        for (host, values) in HOSTS.into_iter().zip(&self.0) {
            write!(out, "\n{host:4}")?;
            for (Measure { name, .. }, value) in MEASURES.iter().zip(values) {
                write!(out, "  {value:width$}", width = name.len())?;
            }
        }
        writeln!(out)
    }
}

/// Returns a sentence for each measure of a node that has not levelled off.
pub(super) fn growth(tenths: &[Usage], is_whole_run: bool) -> Vec<String> {
    let mut found = Vec::new();
    for (row, host) in HOSTS.into_iter().enumerate() {
        for (column, Measure { name, limit, .. }) in MEASURES.iter().enumerate() {
            let values = Vec::from_iter(tenths.iter().map(|usage| usage.0[row][column]));
            let highest = |range: Range<usize>| values[range].iter().copied().fold(0, u64::max);
            let allowed = match limit {
                Limit::MarginOnceFull(_) if !is_whole_run => continue,
                Limit::Margin(margin) | Limit::MarginOnceFull(margin) => highest(MIDDLE) + margin,
                Limit::Ceiling(ceiling) => *ceiling,
            };
            if highest(LATE) > allowed {
                found.push(format!("{name} of {host} ends above {allowed}: {values:?}"));
            }
        }
    }
    found
}

fn disk_mib(lab: &Lab, host: &str) -> anyhow::Result<u64> {
    let disk = rustix::fs::statvfs(data_root(lab, host))?;
    Ok(((disk.f_blocks - disk.f_bfree) * disk.f_frsize) >> 20)
}

fn daemon_kib(lab: &Lab, host: &str) -> anyhow::Result<u64> {
    anonymous_kib(&lab.daemon(host)?.to_string()).context("the daemon has ended")
}

fn helpers_kib(lab: &Lab, host: &str) -> anyhow::Result<u64> {
    let daemon = lab.daemon(host)?.to_string();
    let processes = machine::processes(lab, host)?;
    let helpers = processes.iter().filter(|pid| **pid != daemon);
    Ok(helpers.filter_map(|pid| anonymous_kib(pid)).sum())
}

/// Returns the memory of a process without the pages of its program, or `None` if it has ended.
fn anonymous_kib(pid: &str) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let (_, rest) = status.split_once("RssAnon:")?;
    rest.split_whitespace().next()?.parse().ok()
}

fn processes(lab: &Lab, host: &str) -> anyhow::Result<u64> {
    Ok(machine::processes(lab, host)?.len() as u64)
}

fn open_files(lab: &Lab, host: &str) -> anyhow::Result<u64> {
    let processes = machine::processes(lab, host)?;
    let folders = processes.iter().map(|pid| format!("/proc/{pid}/fd"));
    Ok(folders.flat_map(fs::read_dir).flatten().count() as u64)
}

fn mounts(lab: &Lab, host: &str) -> anyhow::Result<u64> {
    Ok(machine::mounts(lab, host)?.len() as u64)
}

/// With cgroup v1, a cgroup has a folder in each hierarchy, and counts once.
fn cgroups(lab: &Lab, host: &str) -> anyhow::Result<u64> {
    let find = machine::cgroups(lab, host);
    let count = shell(&format!("{find} -type d -printf '%f\\n' | sort -u | wc -l"))?;
    Ok(count.parse()?)
}

fn links(lab: &Lab, host: &str) -> anyhow::Result<u64> {
    let list = lab.on(host, &["ip", "-oneline", "link"])?.ok()?;
    Ok(list.lines().count() as u64)
}

/// Counts the tables, chains, rules and sets of nftables, and the elements of the sets.
fn rules(lab: &Lab, host: &str) -> anyhow::Result<u64> {
    let list = lab.on(host, &["nft", "--json", "list", "ruleset"])?.ok()?;
    let list: Value = serde_json::from_str(&list)?;
    let objects = list["nftables"].as_array().context("no objects")?;
    let elements = objects
        .iter()
        .flat_map(|object| [&object["set"]["elem"], &object["map"]["elem"]])
        .filter_map(Value::as_array);
    Ok((objects.len() + elements.flatten().count()) as u64)
}

/// A backup has the objects of the store, without the history of their changes.
fn store_kib(lab: &Lab, host: &str) -> anyhow::Result<u64> {
    let folder = lab.dir();
    let file = format!("{folder}/store.backup");
    let line = format!("swarm backup --passphrase-file {folder}/backup.key {file}");
    lab.own_cli(host, &line)?.ok()?;
    let bytes = fs::metadata(&file)?.len();
    fs::remove_file(file)?;
    Ok(bytes >> 10)
}

fn raft_kib(lab: &Lab, host: &str) -> anyhow::Result<u64> {
    let folder = format!("{}/cluster/raft", data_root(lab, host));
    Ok(shell(&format!("du -sk {folder} | cut -f1"))?.parse()?)
}
