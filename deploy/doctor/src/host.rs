//! The checks of one machine, with or without a running daemon.

mod kernel;
mod start;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_proto::spec::LogDriver;
use shoal_proto::time::Timestamp;

pub use self::kernel::{Kernel, Modules, Setting};
pub use self::start::Obstacle;
use crate::alone::Alone;
use crate::certificate::Validity;
use crate::check::{
    DEFAULT_LOGS, DISK_FILLING, DISK_FULL, HOST_RESERVE, LOCKED, MEMBERSHIP, OPEN_FILES,
};
use crate::finding::{Finding, Object};
use crate::firewall::Firewall;
use crate::shell::{READ_LOG, RESTART, quote_path};

const LEAST_OPEN_FILES: u64 = 16_384;
const FILLING_PERCENT: u64 = 90;

#[derive(Debug, Clone, Default)]
pub struct Host {
    pub name: String,
    pub now: Timestamp,
    pub kernel: Kernel,
    pub config_file: PathBuf,
    pub has_config_file: bool,
    pub obstacles: Vec<Obstacle>,
    pub disks: Vec<Disk>,
    /// The certificates of the API's TLS, by file.
    pub certificates: Vec<(PathBuf, Validity)>,
    /// `None` if no daemon answers.
    pub daemon: Option<Daemon>,
    /// `None` unless the node works without a manager.
    pub alone: Option<Alone>,
    pub memory: Memory,
    pub firewalls: Vec<Firewall>,
}

/// The facts about memory. Without a daemon, they are empty.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Memory {
    /// The limit of all containers together; `None` if they have none.
    pub limit_bytes: Option<u64>,
    /// Whether there is no such limit, although nobody has chosen that.
    pub lacks_reserve: bool,
    /// The present use of the largest task, by the name of its service.
    pub task_bytes: BTreeMap<String, u64>,
}

#[derive(Debug, Clone, Default)]
pub struct Disk {
    pub folder: PathBuf,
    pub used_percent: u64,
    /// The lack of bytes or inodes in words; `None` if there are enough.
    pub shortage: Option<String>,
}

/// The facts that only a running daemon knows.
#[derive(Debug, Clone, Default)]
pub struct Daemon {
    pub pidfile: PathBuf,
    /// `None` means no limit.
    pub open_files_limit: Option<u64>,
    pub default_log: LogDriver,
    pub has_log_budget: bool,
    pub sockets: Vec<PathBuf>,
    pub is_locked: bool,
    /// The reason why the node takes no part in its cluster; `None` if it does, or has no cluster.
    pub membership_fault: Option<String>,
    /// `None` unless the node runs as a member of a cluster.
    pub certificate: Option<Validity>,
    /// `None` if this node has made no backup of its cluster.
    pub backup_age: Option<Duration>,
}

impl Daemon {
    /// Returns the default of logs, in which their budget counts as a `max-size`.
    pub(crate) fn effective_log(&self) -> LogDriver {
        let mut log = self.default_log.clone();
        if self.has_log_budget {
            let size = log.options.entry("max-size".to_owned());
            size.or_insert_with(|| "budget".to_owned());
        }
        log
    }
}

impl Host {
    pub fn check(&self) -> Vec<Finding> {
        let node = Object::node(&self.name);
        let mut findings = self.kernel.check(&node);
        findings.extend(
            self.obstacles
                .iter()
                .map(|one| one.finding(&node, &self.config_file)),
        );
        findings.extend(
            self.disks
                .iter()
                .filter_map(|disk| self.check_disk(&node, disk)),
        );

        for (file, validity) in &self.certificates {
            let cure = format!("cp RENEWED.pem {} && {RESTART}", quote_path(file));
            findings.extend(validity.check(self.now, &node, &file.to_string_lossy(), &cure));
        }
        if let Some(daemon) = &self.daemon {
            findings.extend(self.check_daemon(&node, daemon));
        }
        findings
    }

    fn check_disk(&self, node: &Object, disk: &Disk) -> Option<Finding> {
        let (check, state) = match &disk.shortage {
            Some(shortage) => (DISK_FULL, shortage.clone()),
            None if disk.used_percent < FILLING_PERCENT => return None,
            None => (DISK_FILLING, format!("{} % are in use", disk.used_percent)),
        };
        let cure = match self.daemon {
            Some(_) => "shoal builder prune --all && shoal image prune".to_owned(),
            None => format!(
                "du -xh -d 3 \"$(stat -c %m {})\" | sort -h | tail",
                quote_path(&disk.folder)
            ),
        };
        Some(check.found(node, format!("{}: {state}", disk.folder.display()), cure))
    }

    fn check_daemon(&self, node: &Object, daemon: &Daemon) -> Vec<Finding> {
        let mut findings = Vec::new();
        if let Some(limit) = daemon
            .open_files_limit
            .filter(|limit| *limit < LEAST_OPEN_FILES)
        {
            let pidfile = quote_path(&daemon.pidfile);
            let cure = format!("prlimit --nofile=1048576 --pid \"$(cat {pidfile})\"");
            findings.push(OPEN_FILES.found(node, format!("the limit is {limit}"), cure));
        }
        if is_unlimited(None, &daemon.effective_log()) {
            let cure = self.configure(r#"{"log-opts": {"max-size": "20m", "max-file": "5"}}"#);
            findings.push(DEFAULT_LOGS.found(node, "", cure));
        }
        if self.memory.lacks_reserve {
            let cure = self.configure(r#"{"host-reserve": "auto"}"#);
            findings.push(HOST_RESERVE.found(node, "", cure));
        }

        if daemon.is_locked {
            findings.push(LOCKED.found(node, "", "shoal swarm unlock"));
        }
        if let Some(alone) = &self.alone {
            findings.extend(alone.findings());
        } else if let Some(fault) = &daemon.membership_fault {
            findings.push(MEMBERSHIP.found(node, fault, READ_LOG));
        }
        if let Some(validity) = daemon.certificate {
            let name = "the node's certificate was not renewed, and";
            findings.extend(validity.check(self.now, node, name, READ_LOG));
        }
        findings
    }

    /// Returns a command that adds options to the daemon's file, and keeps the file's owner and mode.
    fn configure(&self, json: &str) -> String {
        let file = quote_path(&self.config_file);
        let edit = if self.has_config_file {
            format!(
                "new=$(jq -s '(add // {{}}) * {json}' {file}) && printf '%s\\n' \"$new\" > {file}"
            )
        } else {
            format!("echo '{json}' | install -D -m 644 /dev/stdin {file}")
        };
        format!("{edit} && {RESTART}")
    }
}

/// Returns whether a log grows without a limit. As in the engine, a container with the daemon's `default` driver
/// inherits the options that it has not `chosen`.
pub(crate) fn is_unlimited(chosen: Option<&LogDriver>, default: &LogDriver) -> bool {
    let is_json = |driver: &&LogDriver| matches!(driver.name.as_str(), "" | "json-file");
    let named = chosen
        .filter(|driver| !driver.name.is_empty())
        .unwrap_or(default);

    let sources = Some(default).filter(is_json).into_iter().chain(chosen);
    let options: BTreeMap<_, _> = sources.flat_map(|driver| driver.options.clone()).collect();
    let size = options.get("max-size").map_or("", String::as_str);
    is_json(&named) && matches!(size, "" | "0" | "-1")
}
