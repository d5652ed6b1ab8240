//! Reads the kernel's features and limits. A setting that the kernel or the namespace lacks is left out.

use std::fs::{File, read_to_string};
use std::io;

use flate2::read::GzDecoder;
use shoal_doctor::host::{Kernel, Modules, Setting};

use crate::daemon::options::Settings;

const CGROUPS: &str = "/sys/fs/cgroup";

pub(super) fn read() -> Kernel {
    let release = rustix::system::uname()
        .release()
        .to_string_lossy()
        .into_owned();
    let tables = [
        ("kernel.pid_max", threads()),
        ("fs.file-max", sysctl("fs.file-nr")),
        (
            "net.netfilter.nf_conntrack_max",
            sysctl("net.netfilter.nf_conntrack_count"),
        ),
    ];
    let settings = tables
        .into_iter()
        .filter_map(|(name, used)| Some((name, sysctl(name)?, Setting::Holds(used?))));

    Kernel {
        modules: module_files(&release).or_else(|_| configuration()).ok(),
        release,
        remaps_users: false,
        cgroup_controllers: controllers(),
        settings: settings.collect(),
    }
}

/// Returns the settings that a daemon raises at its start, and that other programs may lower again.
pub(super) fn settings_of_daemon(
    settings: &Settings,
) -> impl Iterator<Item = (&'static str, u64, Setting)> {
    let forwards = settings.engine.local_networks.forwarding;
    let wanted = [
        ("net.ipv4.ip_forward", u64::from(forwards)),
        ("net.ipv4.neigh.default.gc_thresh3", 65_536),
    ];
    wanted
        .into_iter()
        .filter_map(|(name, least)| Some((name, sysctl(name)?, Setting::AtLeast(least))))
}

/// Returns the first number of a setting.
fn sysctl(name: &str) -> Option<u64> {
    let text = read_to_string(format!("/proc/sys/{}", name.replace('.', "/"))).ok()?;
    text.split_whitespace().next()?.parse().ok()
}

/// Reads the total from a line such as `0.20 0.18 0.12 1/80 11206`.
fn threads() -> Option<u64> {
    let text = read_to_string("/proc/loadavg").ok()?;
    text.split([' ', '/']).nth(4)?.parse().ok()
}

fn module_files(release: &str) -> io::Result<Modules> {
    let list = |name| read_to_string(format!("/lib/modules/{release}/modules.{name}"));
    Ok(Modules::Files(list("builtin")? + &list("dep")?))
}

fn configuration() -> io::Result<Modules> {
    io::read_to_string(GzDecoder::new(File::open("/proc/config.gz")?)).map(Modules::Configuration)
}

/// Version 2 lists the controllers in a file, and version 1 has a folder or link for each.
fn controllers() -> Vec<String> {
    if let Ok(list) = read_to_string(format!("{CGROUPS}/cgroup.controllers")) {
        return list.split_whitespace().map(String::from).collect();
    }

    let entries = std::fs::read_dir(CGROUPS).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect()
}
