//! Creation of a container's cgroup: directories, resource limits and device rules.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use oci_spec::runtime::{LinuxDeviceCgroup, LinuxDeviceType, LinuxResources};

use super::device_filter;
use super::limits::Limits;
use super::settings::{self, UpdateError};
use super::tree::{Cgroup, Layout, remove_tree};

/// cgroup v2 names of the controllers that enforce container limits.
const CONTROLLERS: &[&str] = &["cpu", "cpuset", "memory", "pids", "io", "hugetlb"];

/// Error of creating a cgroup.
#[derive(Debug, thiserror::Error)]
pub enum CreateError {
    /// Access to a directory or file of the cgroup failed.
    #[error("cannot {action} {path:?}")]
    Path {
        /// Verb for the action that failed, for example `create`.
        action: &'static str,
        path: std::path::PathBuf,
        #[source]
        source: io::Error,
    },
    /// A limit needs a controller that the parent cgroup does not pass on. This also happens if the parent
    /// contains processes.
    #[error("cannot limit the container: {parent:?} does not enable the cgroup controller {name}")]
    Controller {
        name: &'static str,
        parent: std::path::PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(transparent)]
    Limit(#[from] UpdateError),
    #[error("cannot enforce the device rules")]
    Devices(#[source] io::Error),
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> CreateError {
    let path = path.to_owned();
    move |source| CreateError::Path {
        action,
        path,
        source,
    }
}

/// Creates a container's cgroup in every hierarchy, with limits and device rules. A leftover cgroup
/// without processes is replaced.
///
/// # Errors
/// Fails if a setting cannot be applied on this host. Directories that were already created remain
/// until [`Cgroup::remove`] is called.
pub fn create(cgroup: &Cgroup, resources: &LinuxResources) -> Result<(), CreateError> {
    let rules = resources.devices().clone().unwrap_or_default();
    let limits = Limits::from_oci(resources);
    match cgroup.layout() {
        Layout::V1(_) => {
            for directory in cgroup.directories() {
                make(&directory)?;
                if directory.components().any(|part| {
                    part.as_os_str()
                        .to_string_lossy()
                        .split(',')
                        .any(|name| name == "cpuset")
                }) {
                    inherit_cpuset(&directory)?;
                }
            }
            write_rules(cgroup, &rules)?;
        }
        Layout::V2(root) => {
            let directory = cgroup.directory("");
            let settings = settings::v2(&limits)?;
            let needed = settings.iter().filter(|setting| !setting.is_optional());
            let needed = Vec::from_iter(needed.map(|setting| setting.controller));
            enable_controllers(root, &directory, &needed)?;
            make(&directory)?;
            attach_rules(&directory, &rules)?;
        }
    }
    Ok(settings::apply(cgroup, &limits)?)
}

fn make(directory: &Path) -> Result<(), CreateError> {
    let failed = failed("create", directory);
    match std::fs::create_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            std::fs::create_dir_all(directory).map_err(failed)
        }
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            // Remove the old cgroup, so that its limits do not apply to the new container.
            remove_tree(directory)
                .and_then(|()| std::fs::create_dir(directory))
                .map_err(failed)
        }
        other => other.map_err(failed),
    }
}

/// If a cpuset is empty, copies the CPUs and memory nodes of its parent into it, because no process
/// can run in an empty cpuset. If the parent is also empty, fills the parent first in the same way.
fn inherit_cpuset(directory: &Path) -> Result<(), CreateError> {
    for file in ["cpuset.cpus", "cpuset.mems"] {
        let path = directory.join(file);
        let read = |path: &Path| std::fs::read_to_string(path).map_err(failed("read", path));
        if !read(&path)?.trim().is_empty() {
            continue;
        }
        let Some(parent) = directory
            .parent()
            .filter(|parent| parent.join(file).exists())
        else {
            continue;
        };
        inherit_cpuset(parent)?;
        let value = read(&parent.join(file))?;
        std::fs::write(&path, value.trim()).map_err(failed("write", &path))?;
    }
    Ok(())
}

/// Writes the device rules of cgroup v1, with one write per rule.
fn write_rules(cgroup: &Cgroup, rules: &[LinuxDeviceCgroup]) -> Result<(), CreateError> {
    let directory = cgroup.directory("devices");
    let open = |file: &str| {
        let path = directory.join(file);
        File::options()
            .write(true)
            .open(&path)
            .map_err(failed("open", &path))
    };
    if rules.is_empty() {
        return Ok(());
    }

    let allow = open("devices.allow")?;
    let deny = open("devices.deny")?;
    for rule in rules {
        let mut file = if rule.allow() { &allow } else { &deny };
        file.write_all(rule_text(rule).as_bytes())
            .map_err(CreateError::Devices)?;
    }
    Ok(())
}

fn rule_text(rule: &LinuxDeviceCgroup) -> String {
    let kind = match rule.typ() {
        Some(LinuxDeviceType::B) => "b",
        Some(LinuxDeviceType::C | LinuxDeviceType::U) => "c",
        _ => return "a".to_owned(),
    };
    let number = |number: Option<i64>| match number {
        Some(number) if number >= 0 => number.to_string(),
        _ => "*".to_owned(),
    };
    format!(
        "{kind} {}:{} {}",
        number(rule.major()),
        number(rule.minor()),
        rule.access().as_deref().unwrap_or("rwm")
    )
}

/// Attaches the device rules of cgroup v2, which are an eBPF program.
fn attach_rules(directory: &Path, rules: &[LinuxDeviceCgroup]) -> Result<(), CreateError> {
    if rules.is_empty() {
        return Ok(());
    }
    let cgroup = File::open(directory).map_err(failed("open", directory))?;
    let program = shoal_engine_sys::cgroup::load_device_filter(&device_filter::program(rules));
    let attached = program
        .and_then(|program| shoal_engine_sys::cgroup::attach_device_filter(&cgroup, &program));
    attached.map_err(CreateError::Devices)
}

/// Enables controllers in all parents of a cgroup v2 directory, which it creates if necessary. A cgroup
/// only has the controllers that all its parents enable. Other containers may do the same now.
///
/// # Errors
/// Fails if a `needed` controller cannot be enabled. The others only serve statistics.
fn enable_controllers(root: &Path, directory: &Path, needed: &[&str]) -> Result<(), CreateError> {
    let mut above: Vec<&Path> = directory
        .ancestors()
        .skip(1)
        .take_while(|path| path.starts_with(root))
        .collect();
    above.reverse();
    for path in above {
        match std::fs::create_dir(path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(failed("create", path)(error));
            }
            _ => {}
        }
        let controllers = path.join("cgroup.controllers");
        let available =
            std::fs::read_to_string(&controllers).map_err(failed("read", &controllers))?;
        let control = path.join("cgroup.subtree_control");
        let enabled = std::fs::read_to_string(&control).map_err(failed("read", &control))?;
        let has = |list: &str, name: &str| list.split_whitespace().any(|one| one == name);
        for name in CONTROLLERS
            .iter()
            .filter(|name| has(&available, name) && !has(&enabled, name))
        {
            match std::fs::write(&control, format!("+{name}")) {
                Err(source) if needed.contains(name) => {
                    return Err(CreateError::Controller {
                        name,
                        parent: path.to_owned(),
                        source,
                    });
                }
                _ => {}
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_needed_controller_has_to_be_enabled() {
        let folder = tempfile::tempdir().unwrap();
        let (root, own) = (folder.path(), folder.path().join("own"));
        std::fs::write(root.join("cgroup.controllers"), "cpu memory\n").unwrap();
        // Not even root can write this file.
        std::os::unix::fs::symlink("/proc/version", root.join("cgroup.subtree_control")).unwrap();
        enable_controllers(root, &own, &[]).unwrap();
        let refused = enable_controllers(root, &own, &["memory"]).unwrap_err();
        assert!(
            matches!(refused, CreateError::Controller { name: "memory", .. }),
            "{refused}"
        );
    }
}
