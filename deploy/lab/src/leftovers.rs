//! Finds the remains of a lab by namespace, cgroup, folder and network link, without relying on the
//! description that the lab stored.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::layout::{CGROUP, Lab};
use super::process::{self, Marks};
use super::{namespace, network};

/// Folders, network namespaces and network link of a lab. [`find`] searches them for remains of the
/// lab.
#[derive(Debug)]
pub(super) struct Scope {
    name: String,
    /// Folder of the lab's run-time files.
    pub(super) run: PathBuf,
    /// Folder of the hosts' data.
    pub(super) dir: PathBuf,
    link: Option<String>,
    namespaces: BTreeSet<u64>,
}

impl Scope {
    /// Collects the scope of a lab. Must be called before the network namespaces are unmounted,
    /// because their ids cannot be read afterwards.
    pub(super) fn new(name: &str, dir: &Path, lab: Option<&Lab>) -> Self {
        let run = Lab::run_folder(name);
        let bound = std::fs::read_dir(run.join("ns"))
            .into_iter()
            .flatten()
            .flatten();
        let namespaces = bound
            .filter_map(|entry| namespace::number(&entry.path()))
            .collect();
        Self {
            name: name.to_owned(),
            run,
            dir: dir.to_owned(),
            link: lab.map(Lab::root_link),
            namespaces,
        }
    }

    /// Stops looking for the link, which has been removed. A new lab can take its name.
    pub(super) fn forget_link(&mut self) {
        self.link = None;
    }

    /// Stops looking into the namespaces, whose processes have ended. A new lab can take their numbers.
    pub(super) fn forget_namespaces(&mut self) {
        self.namespaces.clear();
    }

    /// Returns the marks by which the lab's processes are recognised.
    pub(super) fn marks(&self) -> Marks {
        Marks {
            namespaces: self.namespaces.clone(),
            cgroup: format!("/{CGROUP}/{}", self.name),
            run_folder: self.run.display().to_string(),
        }
    }

    /// Returns the run folder and the data folder.
    pub(super) fn folders(&self) -> [&Path; 2] {
        [&self.run, &self.dir]
    }

    /// Returns the lab's cgroup in every hierarchy that contains one.
    pub(super) fn cgroups(&self) -> Vec<PathBuf> {
        let in_hierarchy = |root: PathBuf| root.join(CGROUP).join(&self.name);
        cgroup_roots()
            .into_iter()
            .map(in_hierarchy)
            .filter(|folder| folder.is_dir())
            .collect()
    }

    /// Returns whether the data folder belongs to a lab: it is the default folder, or it contains
    /// `lab.json`.
    pub(super) fn may_remove_data(&self) -> bool {
        self.dir == Lab::default_dir(&self.name) || self.dir.join("lab.json").is_file()
    }
}

/// Returns the mount points of all cgroup hierarchies. Cgroup v2 has a single hierarchy, cgroup v1
/// has one for each controller, and a host in hybrid mode has both kinds.
pub(super) fn cgroup_roots() -> Vec<PathBuf> {
    let text = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let is_cgroup = |line: &&str| {
        line.split_once(" - ")
            .is_some_and(|(_, rest)| rest.starts_with("cgroup ") || rest.starts_with("cgroup2 "))
    };
    let points: BTreeSet<PathBuf> = text
        .lines()
        .filter(is_cgroup)
        .filter_map(|line| line.split(' ').nth(4))
        .map(PathBuf::from)
        .collect();
    points.into_iter().collect()
}

/// Describes the processes, mounts, cgroups, links and folders that are left of the lab.
pub(super) fn find(scope: &Scope, keep_data: bool) -> Vec<String> {
    let mut found = Vec::new();
    for process in process::marked(&scope.marks()) {
        found.push(format!("process {}: {}", process.pid, process.command()));
    }
    found.extend(
        process::mounts_below(&scope.folders())
            .iter()
            .map(|point| format!("mount {}", point.display())),
    );
    found.extend(
        scope
            .cgroups()
            .iter()
            .map(|folder| format!("cgroup {}", folder.display())),
    );
    if let Some(link) = scope
        .link
        .as_ref()
        .filter(|link| network::links().unwrap_or_default().contains(link))
    {
        found.push(format!("link {link}"));
    }
    if scope.run.exists() {
        found.push(format!("folder {}", scope.run.display()));
    }
    if !keep_data && scope.dir.exists() {
        let why = if scope.may_remove_data() {
            ""
        } else {
            " (not removed, because it does not contain lab.json)"
        };
        found.push(format!("folder {}{why}", scope.dir.display()));
    }
    found
}
