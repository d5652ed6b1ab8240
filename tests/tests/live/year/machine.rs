//! Hosts that have disks of their own, and that can reboot.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::ensure;
use shoal_tests::command::run;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use super::HOSTS;

pub(super) const DISK_MIB: u64 = 1024;
/// The images have plain names, so questions to their registry must end at a closed port of the host.
const NO_REGISTRY: [&str; 2] = [
    "--daemon-argument=--https-proxy=http://127.0.0.1:9",
    "--daemon-argument=--no-proxy=127.0.0.0/8,10.201.0.0/16",
];

/// Starts a manager with default settings on each host.
pub(super) fn start_cluster() -> anyhow::Result<Lab> {
    let lab = Lab::up_with("year", 0, 0, &["--no-cluster"])?;
    for host in HOSTS {
        let data = data_root(&lab, host);
        fs::create_dir_all(&data)?;
        shell(&format!(
            "truncate -s {DISK_MIB}M {data}.disk; mkfs.ext4 -q {data}.disk; mount -o loop {data}.disk {data}"
        ))?;
    }
    start_hosts(&lab)?;
    Ok(lab)
}

/// Ends all processes of a host, drops its mounts, its network and its files in memory, and starts it.
pub(super) fn reboot(lab: &Lab, host: &str, loses_power: bool) -> anyhow::Result<()> {
    let mut kill = vec!["kill", host];
    kill.extend(loses_power.then_some("--crash"));
    lab.shoal(&kill)?.ok()?;

    let cgroups = cgroups(lab, host);
    until(30, "the host has no processes", || {
        let contained = shell(&format!("{cgroups} -name cgroup.procs -exec cat {{}} +"))?;
        let mut left = processes(lab, host)?;
        left.extend(contained.lines().map(str::to_owned));
        for pid in &left {
            run("kill", &["-9", pid])?;
        }
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    })?;
    until(30, "the host has no cgroups", || {
        shell(&format!("{cgroups} -type d -delete")).map(drop)
    })?;

    for point in mounts(lab, host)?.iter().rev() {
        run("umount", &["--lazy", point])?.ok()?;
    }
    let name = &lab.name;
    shell(&format!(
        "cd /run/shoal-lab/{name}; rm -rf --one-file-system {host}/exec; umount --lazy ns/{name}-{host}"
    ))?;
    start_hosts(lab)
}

/// Creates the missing networks of the hosts, and starts the missing daemons.
fn start_hosts(lab: &Lab) -> anyhow::Result<()> {
    let up = ["up", "--managers", "3", "--workers", "0"];
    lab.shoal(&[&up[..], &NO_REGISTRY].concat())?.ok().map(drop)
}

pub(super) fn data_root(lab: &Lab, host: &str) -> String {
    format!("{}/{host}/data", lab.dir())
}

/// Returns the beginning of a `find` command that selects the cgroups of a host, and their files.
pub(super) fn cgroups(lab: &Lab, host: &str) -> String {
    let path = format!("*/shoal-lab/{}/{host}*", lab.name);
    format!("find /sys/fs/cgroup -ignore_readdir_race -path '{path}'")
}

/// Returns the ids of a host's processes outside its containers: the daemon and its helpers.
pub(super) fn processes(lab: &Lab, host: &str) -> anyhow::Result<Vec<String>> {
    let inode = |path: &Path| fs::metadata(path).map(|metadata| metadata.ino());
    let name = &lab.name;
    let own = inode(format!("/run/shoal-lab/{name}/uts/{name}-{host}").as_ref())?;

    let mut found = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let entry = entry?;
        if inode(&entry.path().join("ns/uts")).is_ok_and(|inode| inode == own) {
            found.push(entry.file_name().display().to_string());
        }
    }
    Ok(found)
}

/// Returns the mount points of a host without its disk, the oldest first.
pub(super) fn mounts(lab: &Lab, host: &str) -> anyhow::Result<Vec<String>> {
    let data = format!("{}/", data_root(lab, host));
    let memory = format!("/run/shoal-lab/{}/{host}/", lab.name);
    let table = fs::read_to_string("/proc/mounts")?;
    let points = table.lines().filter_map(|line| line.split(' ').nth(1));
    let own = points.filter(|point| point.starts_with(&data) || point.starts_with(&memory));
    Ok(own.map(str::to_owned).collect())
}

pub(super) fn shell(script: &str) -> anyhow::Result<String> {
    run("sh", &["-ec", script])?.ok()
}
