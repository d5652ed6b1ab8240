//! Hosts of a lab and the paths of its files. The description of a lab is stored as `lab.json` in
//! the run folder of the lab.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

use shoal_render::exit::fail;

/// Folder of the sockets, namespaces and other run-time files of all labs.
pub(super) const RUN: &str = "/run/shoal-lab";

/// Default parent folder of the labs' data. `--dir` selects another folder for a lab.
pub(super) const DATA: &str = "/var/lib/shoal-lab";

/// Parent cgroup of the cgroups of all labs, in every hierarchy.
pub(super) const CGROUP: &str = "shoal-lab";

/// Program that runs as the daemon on each host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(super) enum Engine {
    /// This program
    #[default]
    Shoal,
    /// Docker's daemon, for comparison
    Dockerd,
}

/// Role of a host in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Role {
    Manager,
    Worker,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Host {
    /// Name and hostname, such as `m1` or `w2`.
    pub(super) name: String,
    pub(super) role: Role,
    pub(super) address: Ipv4Addr,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Lab {
    pub(super) name: String,
    /// Folder of the hosts' data and logs.
    pub(super) dir: PathBuf,
    /// Third byte of the lab's subnet, 10.201.x.0/24.
    pub(super) subnet: u8,
    pub(super) engine: Engine,
    /// Path of the program that runs as the daemon on each host.
    pub(super) program: PathBuf,
    /// Additional arguments for every daemon.
    #[serde(default)]
    pub(super) daemon_arguments: Vec<String>,
    /// All hosts, managers first.
    pub(super) hosts: Vec<Host>,
}

/// Checks the name of a lab, which becomes part of the names of folders, cgroups and namespaces.
pub(super) fn lab_name(text: &str) -> Result<String, String> {
    let fits = !text.is_empty()
        && text.len() <= 32
        && text
            .chars()
            .all(|character| character.is_ascii_alphanumeric() || character == '-');
    if fits && !text.starts_with('-') {
        Ok(text.to_owned())
    } else {
        Err(format!(
            "invalid lab name '{text}': 1 to 32 letters, digits and hyphens"
        ))
    }
}

/// Returns the hosts of a lab. The addresses of managers start at .11, those of workers at .101.
pub(super) fn hosts(subnet: u8, managers: u8, workers: u8) -> Vec<Host> {
    let host = |letter: char, role: Role, base: u8| {
        move |number: u8| Host {
            name: format!("{letter}{number}"),
            role,
            address: Ipv4Addr::new(10, 201, subnet, base + number),
        }
    };
    (1..=managers)
        .map(host('m', Role::Manager, 10))
        .chain((1..=workers).map(host('w', Role::Worker, 100)))
        .collect()
}

impl Lab {
    /// Returns the folder of the lab's run-time files.
    pub(super) fn run_folder(name: &str) -> PathBuf {
        Path::new(RUN).join(name)
    }

    /// Returns the data folder that a lab uses without `--dir`.
    pub(super) fn default_dir(name: &str) -> PathBuf {
        Path::new(DATA).join(name)
    }

    /// Reads the description of a lab. Fails if the lab is not running.
    pub(super) fn load(name: &str) -> anyhow::Result<Self> {
        Self::find(name)?.ok_or_else(|| {
            fail(
                1,
                format!("lab '{name}' is not running: start it with 'shoal lab up --name {name}'"),
            )
        })
    }

    /// Reads the description of a lab. Returns `None` if the lab is not running.
    pub(super) fn find(name: &str) -> anyhow::Result<Option<Self>> {
        let file = Self::run_folder(name).join("lab.json");
        match std::fs::read(&file) {
            Ok(bytes) => {
                Ok(Some(serde_json::from_slice(&bytes).with_context(|| {
                    format!("cannot read {}", file.display())
                })?))
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", file.display())),
        }
    }

    /// Lists the labs on this machine whose descriptions can be read.
    pub(super) fn all() -> Vec<Self> {
        let entries = std::fs::read_dir(RUN).into_iter().flatten().flatten();
        entries
            .filter_map(|entry| {
                Self::find(&entry.file_name().to_string_lossy())
                    .ok()
                    .flatten()
            })
            .collect()
    }

    /// Writes `lab.json` to the run folder and to the data folder. The file in the data folder
    /// tells `lab down` that it may remove this folder.
    pub(super) fn save(&self) -> anyhow::Result<()> {
        let text = serde_json::to_string_pretty(self)?;
        for folder in [self.run(), self.dir.clone()] {
            std::fs::create_dir_all(&folder)
                .with_context(|| format!("cannot create {}", folder.display()))?;
            let file = folder.join("lab.json");
            let partial = folder.join("lab.json.partial");
            std::fs::write(&partial, &text)
                .with_context(|| format!("cannot write {}", partial.display()))?;
            std::fs::rename(&partial, &file)
                .with_context(|| format!("cannot write {}", file.display()))?;
        }
        Ok(())
    }

    pub(super) fn host(&self, name: &str) -> anyhow::Result<&Host> {
        let known = || {
            self.hosts
                .iter()
                .map(|host| host.name.as_str())
                .collect::<Vec<_>>()
                .join(", ")
        };
        self.hosts
            .iter()
            .find(|host| host.name == name)
            .ok_or_else(|| {
                fail(
                    1,
                    format!(
                        "lab '{}' has no host '{name}' (it has {})",
                        self.name,
                        known()
                    ),
                )
            })
    }

    /// Returns the folder of this lab's run-time files.
    pub(super) fn run(&self) -> PathBuf {
        Self::run_folder(&self.name)
    }

    /// Path to which the host's network namespace is bound.
    pub(super) fn namespace(&self, host: &str) -> PathBuf {
        self.run().join("ns").join(format!("{}-{host}", self.name))
    }

    /// Path to which the switch's network namespace is bound.
    pub(super) fn switch(&self) -> PathBuf {
        self.namespace("switch")
    }

    /// Path to which the host's UTS namespace is bound.
    pub(super) fn uts(&self, host: &str) -> PathBuf {
        self.run().join("uts").join(format!("{}-{host}", self.name))
    }

    /// Path of the API socket of the host's daemon.
    pub(super) fn socket(&self, host: &str) -> PathBuf {
        self.run().join(format!("{host}.sock"))
    }

    /// Path that the host's daemon gets as `--exec-root`.
    pub(super) fn exec_root(&self, host: &str) -> PathBuf {
        self.run().join(host).join("exec")
    }

    /// File that records the process id and the start time of the host's daemon.
    pub(super) fn process_file(&self, host: &str) -> PathBuf {
        self.run().join(host).join("process.json")
    }

    /// Folder of the host's data.
    pub(super) fn host_dir(&self, host: &str) -> PathBuf {
        self.dir.join(host)
    }

    /// File with the output of the host's daemon.
    pub(super) fn log(&self, host: &str) -> PathBuf {
        self.host_dir(host).join("daemon.log")
    }

    /// Parent cgroup of the host's containers, in every hierarchy.
    pub(super) fn cgroup(&self, host: &str) -> String {
        format!("/{CGROUP}/{}/{host}", self.name)
    }

    /// Name of the network link between this machine and the switch.
    pub(super) fn root_link(&self) -> String {
        format!("shlab{}", self.subnet)
    }

    /// Address of the switch, which is the hosts' default gateway.
    pub(super) fn gateway(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, 201, self.subnet, 1)
    }

    /// Address of this machine on the lab's subnet.
    pub(super) fn root_address(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, 201, self.subnet, 254)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_have_names_and_addresses() {
        let hosts = hosts(7, 2, 1);
        let shown: Vec<String> = hosts
            .iter()
            .map(|host| format!("{} {}", host.name, host.address))
            .collect();
        assert_eq!(
            shown,
            ["m1 10.201.7.11", "m2 10.201.7.12", "w1 10.201.7.101"]
        );
    }

    #[test]
    fn names_that_could_leave_their_folder_are_refused() {
        for name in ["", "..", "a/b", "-a", "a b", "a.b"] {
            assert!(lab_name(name).is_err(), "{name:?}");
        }
        assert!(lab_name("lab-2").is_ok());
    }
}
