//! Rejects options that only apply to Windows or are obsolete, because Shoal would have to ignore
//! them.

use shoal_proto::error::Failure;

use shoal_model::HostConfig;

/// Fails if the configuration uses an option that Linux does not support. Where dockerd also
/// rejects the option, the message is dockerd's.
pub(super) fn check(host: &HostConfig) -> Result<(), Failure> {
    if !matches!(host.isolation.to_ascii_lowercase().as_str(), "" | "default") {
        return Err(Failure::invalid(format!(
            "invalid isolation ({}): linux only supports 'default'",
            host.isolation
        )));
    }

    let asked = [
        (
            host.io_maximum_iops > 0,
            "invalid option: QoS maximum IOPs configuration is not supported on linux",
        ),
        (
            host.io_maximum_bandwidth > 0,
            "invalid option: QoS maximum bandwidth configuration is not supported on linux",
        ),
        (
            host.cpu_count > 0,
            "linux does not support CPU count: use NanoCpus",
        ),
        (
            host.cpu_percent > 0,
            "linux does not support CPU percent: use NanoCpus",
        ),
        (
            !host.cgroup.is_empty(),
            "the cgroup of another container cannot be used: use CgroupParent to share limits",
        ),
    ];

    match asked.iter().find(|(asked, _)| *asked) {
        Some((_, text)) => Err(Failure::invalid(*text)),
        None => Ok(()),
    }
}
