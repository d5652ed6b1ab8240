//! The cgroup of a container: its path, changes of its limits, and its removal without a shim.

pub(crate) mod cgroup_parent;

use shoal_runtime::cgroup::Cgroup;

use super::instance::Container;
use super::lifecycle::signal;
use super::record::Record;
use crate::engine::Inner;

/// Returns the path of the container's cgroup, relative to the root of the cgroup hierarchy.
pub(crate) fn path(inner: &Inner, container: &Container) -> String {
    path_of(inner, &container.record())
}

pub(crate) fn path_of(inner: &Inner, record: &Record) -> String {
    cgroup_parent::path_of(parent_cgroup(inner, record), &record.id)
}

/// Prepares the cgroup that is to contain that of a container. Blocks.
pub(crate) fn activate_parent(inner: &Inner, record: &Record) {
    cgroup_parent::activate(parent_cgroup(inner, record));
}

fn parent_cgroup<'a>(inner: &'a Inner, record: &'a Record) -> &'a str {
    match record.host_config.cgroup_parent.as_str() {
        "" => &inner.options.cgroup_parent,
        asked => asked,
    }
}

/// Kills the processes in a cgroup that no shim looks after, and removes the cgroup.
pub(crate) async fn destroy(path: String) {
    let ended = tokio::task::spawn_blocking(move || {
        let removed = Cgroup::open(&path).and_then(|cgroup| {
            let processes = cgroup.processes().len();
            if processes > 0 {
                tracing::warn!(
                    cgroup = path,
                    processes,
                    "killing the processes of a container whose shim is gone"
                );
            }
            cgroup.signal_all(signal::KILL);
            // With cgroup v1, the processes of a paused container die only when they run again.
            if processes > 0 && cgroup.is_frozen().unwrap_or(false) {
                cgroup.thaw()?;
            }
            cgroup.remove()
        });
        if let Err(error) = removed {
            tracing::warn!(cgroup = path, %error, "cannot kill the remaining processes of a container");
        }
    });
    if let Err(error) = ended.await {
        tracing::error!(%error, "the cleanup after a shim that has exited panicked");
    }
}
