//! Validates the options that services share with `docker run`.

use shoal_proto::error::Failure;
use shoal_proto::extension::host::{GPUS, LIMIT_BANDWIDTH};
use shoal_proto::spec::{Gpus, Mount, ServiceSpec, is_plugin_name};

use crate::cluster::privileges;
use crate::store::Store;

pub(super) fn check(spec: &ServiceSpec, store: &Store) -> Result<(), Failure> {
    let container = &spec.task.container;
    container.mounts.iter().try_for_each(mount)?;
    if let Some(name) = container
        .volume_plugins()
        .find(|name| !is_plugin_name(name))
    {
        return Err(Failure::invalid(format!(
            "invalid volume driver {name:?}: use the name of a plugin's socket; Shoal does not \
             support managed plugins"
        )));
    }

    let gpus = container.host.as_ref().and_then(|host| host.gpus.as_ref());
    let mut kinds = spec.task.resources.reservations.generic.keys();
    if gpus == Some(&Gpus::Reserved) && !kinds.any(|kind| Gpus::is_kind(kind)) {
        return Err(Failure::invalid(format!(
            "{GPUS}=reserved needs a reservation: add --generic-resource gpu=1"
        )));
    }
    bandwidth(spec, store)?;
    privileges::check_task(&spec.task, store)
}

/// Fails if a limit cannot be enforced. A node would notice that only after the old task has stopped.
fn bandwidth(spec: &ServiceSpec, store: &Store) -> Result<(), Failure> {
    let host = spec.task.container.host.as_ref();
    if host.is_none_or(|host| host.bandwidth.is_none()) {
        return Ok(());
    }

    let attachments = spec.task.networks.iter();
    let mut networks = attachments.filter_map(|one| store.network(one.target));
    match networks.find(|network| matches!(network.spec.driver.as_str(), "host" | "macvlan")) {
        Some(network) => Err(Failure::invalid(format!(
            "{LIMIT_BANDWIDTH} is not possible on network {}: only bridge and overlay networks support a limit",
            network.spec.name
        ))),
        None => Ok(()),
    }
}

fn mount(mount: &Mount) -> Result<(), Failure> {
    let target = &mount.target;
    if mount.read_only_depth.is_some() && !mount.read_only {
        return Err(Failure::invalid(format!(
            "the mount at {target} must be read-only for BindOptions.ReadOnlyNonRecursive or \
             ReadOnlyForceRecursive (bind-recursive)"
        )));
    }
    match mount
        .tmpfs_options
        .iter()
        .find(|option| !is_tmpfs_option(option))
    {
        Some(option) => Err(Failure::invalid(format!(
            "invalid tmpfs option {option:?} of the mount at {target}"
        ))),
        None => Ok(()),
    }
}

/// Returns whether tmpfs(5) has the option. A node would notice a mistake only after the old task has stopped.
fn is_tmpfs_option(option: &str) -> bool {
    let is_amount = |text: &str| {
        let digits = text.strip_suffix(['k', 'm', 'g', 'K', 'M', 'G']);
        digits.unwrap_or(text).parse::<u64>().is_ok()
    };
    match option.split_once('=') {
        Some(("uid" | "gid", id)) => id.parse::<u32>().is_ok(),
        Some(("mode", mode)) => u32::from_str_radix(mode, 8).is_ok_and(|mode| mode <= 0o7777),
        Some(("size", size)) => is_amount(size.strip_suffix('%').unwrap_or(size)),
        Some(("nr_inodes" | "nr_blocks", amount)) => is_amount(amount),
        Some(("huge", rule)) => matches!(rule, "never" | "always" | "within_size" | "advise"),
        Some(_) => false,
        None => {
            let flag = option.strip_prefix("no").unwrap_or(option);
            matches!(option, "ro" | "rw" | "noswap")
                || matches!(
                    flag,
                    "exec" | "suid" | "dev" | "atime" | "diratime" | "relatime"
                )
        }
    }
}
