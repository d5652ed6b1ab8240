//! The cgroup that contains the cgroups of containers. It may be a slice of systemd, as with dockerd.
//!
//! ## Design notes
//! Containers lie one level below a slice. systemd switches off the controllers that the units of a slice do not
//! need, which would remove the containers' limits. The kernel refuses this while the cgroup between uses them.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;

use parking_lot::Mutex;
use shoal_engine_sys::process;
use shoal_runtime::cgroup::Cgroup;
use shoal_runtime::cgroup::tree::Layout;

/// Name of the cgroup between a slice and the containers.
const BETWEEN: &str = "shoal";

/// Returns the path of the cgroup that `parent` means, from the root of the hierarchy.
pub(crate) fn path(parent: &str) -> String {
    match slice(parent) {
        Some(slice) => format!("{slice}/{BETWEEN}"),
        None => literal(parent),
    }
}

/// Returns the path of a container's cgroup.
pub(crate) fn path_of(parent: &str, id: &str) -> String {
    let literal = format!("{}/{id}", literal(parent));
    // Release 485eb5d took the name of a slice as a path, and its containers may still run.
    match slice(parent).filter(|_| !exists(&literal)) {
        Some(slice) => format!("{slice}/{BETWEEN}/{id}"),
        None => literal,
    }
}

/// Starts `parent` if it is a slice that may not be active, so that the limits of its unit apply. Blocks.
pub(crate) fn activate(parent: &str) {
    // The folder alone proves nothing: a container or an earlier release may have made it.
    static STARTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let started = || STARTED.lock();
    if slice(parent).is_none_or(|slice| started().contains(parent) && exists(&slice)) {
        return;
    }
    let mut command = process::command_of_others(Path::new("systemctl"));
    let ended = command
        .args(["start", "--", parent])
        .stdin(Stdio::null())
        .output();
    let reason = match ended {
        Ok(ended) if ended.status.success() => {
            started().insert(parent.to_owned());
            return;
        }
        Ok(ended) => String::from_utf8_lossy(&ended.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    tracing::warn!("cannot start {parent}, so its limits do not apply to containers: {reason}");
}

fn literal(parent: &str) -> String {
    format!("/{}", parent.trim_matches('/'))
}

fn exists(path: &str) -> bool {
    Cgroup::open(path).is_ok_and(|cgroup| cgroup.directory("").exists())
}

/// Returns the path of `parent` if it is a slice. That needs systemd and cgroup v2, where dockerd expects one.
fn slice(parent: &str) -> Option<String> {
    let has_slices = || {
        Path::new("/run/systemd/system").exists() && matches!(Layout::detect(), Ok(Layout::V2(_)))
    };
    nested(parent).filter(|_| has_slices())
}

/// Returns the path of a slice. A dash in its name stands for a level.
fn nested(name: &str) -> Option<String> {
    let stem = name.strip_suffix(".slice")?;
    if stem.contains('/') || stem.split('-').any(str::is_empty) {
        return None;
    }
    let ends = stem
        .match_indices('-')
        .map(|(at, _)| at)
        .chain([stem.len()]);
    let levels: Vec<_> = ends.map(|end| folder(&stem[..end])).collect();
    Some(levels.concat())
}

/// Returns the last part of a slice's path. systemd marks names that could be those of the kernel's files.
fn folder(stem: &str) -> String {
    const TAKEN: [&str; 9] = [
        "blkio", "cgroup", "cpu", "cpuacct", "cpuset", "devices", "io", "memory", "pids",
    ];
    let is_marked = stem.starts_with(['_', '.']) || TAKEN.contains(&stem);
    format!("/{}{stem}.slice", if is_marked { "_" } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dash_in_the_name_of_a_slice_stands_for_a_level() {
        assert_eq!(nested("a_b.slice").unwrap(), "/a_b.slice");
        assert_eq!(
            nested("a-b-c.slice").unwrap(),
            "/a.slice/a-b.slice/a-b-c.slice"
        );
        assert_eq!(nested("io-low.slice").unwrap(), "/_io.slice/io-low.slice");
        for other in [
            "shoal",
            "/a.slice",
            "a.slice/b.slice",
            "-.slice",
            "a--b.slice",
            ".slice",
        ] {
            assert_eq!(nested(other), None, "{other}");
        }
    }
}
