//! The mounts of a container: dockerd's default mounts and the mounts that the user asks for.

use std::path::Path;

use oci_spec::runtime::{Mount, MountBuilder};
use shoal_engine_sys::fs::clean_path;

use super::{MountInput, MountKind, NamespaceMode, Propagation, Shm, SpecError, SpecInput};

/// Path in the container at which the init program is mounted.
pub(crate) const INIT_PATH: &str = "/sbin/docker-init";
/// As the init program, this selects the init process of the built-in runtime.
pub const THIS_PROGRAM: &str = "/proc/self/exe";

/// Paths that are hidden by default, as in dockerd.
pub const MASKED_PATHS: &[&str] = &[
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
];

/// Paths that are read-only by default, as in dockerd.
pub const READ_ONLY_PATHS: &[&str] = &[
    "/proc/bus",
    "/proc/fs",
    "/proc/irq",
    "/proc/sys",
    "/proc/sysrq-trigger",
];

/// Returns all mounts in the order in which the runtime makes them: first the default ones, then
/// the others, parents before children.
pub(super) fn plan(input: &SpecInput) -> Result<Vec<Mount>, SpecError> {
    let mut mounts = Vec::new();
    // A default mount at or below one of the user's would only hide a part of it.
    let asked: Vec<_> = input
        .mounts
        .iter()
        .map(|asked| clean_path(&asked.destination))
        .collect();
    for mount in defaults(input)? {
        if !asked
            .iter()
            .any(|asked| mount.destination().starts_with(asked))
        {
            mounts.push(mount);
        }
    }
    let mut asked: Vec<&MountInput> = input.mounts.iter().collect();
    // A tmpfs at `/var/run`, which is a link to `/run`, must not hide a file at `/run/NAME`.
    asked.sort_by_key(|mount| {
        (
            mount.destination.components().count(),
            matches!(mount.kind, MountKind::Bind { .. }),
        )
    });
    for mount in asked {
        mounts.push(custom(mount)?);
    }
    if let Some(program) = &input.init {
        mounts.push(mount(
            INIT_PATH,
            "bind",
            &program.to_string_lossy(),
            &["bind", "ro", "rprivate", "nosuid", "nodev"],
        )?);
    }
    Ok(mounts)
}

fn defaults(input: &SpecInput) -> Result<Vec<Mount>, SpecError> {
    let access = |writable: bool| if writable { "rw" } else { "ro" };
    let sys = access(input.privileged);
    let cgroups = access(input.writable_cgroups.unwrap_or(input.privileged));
    let mut mounts = vec![
        mount("/proc", "proc", "proc", &["nosuid", "noexec", "nodev"])?,
        mount(
            "/dev",
            "tmpfs",
            "tmpfs",
            &["nosuid", "strictatime", "mode=755", "size=65536k"],
        )?,
        mount(
            "/dev/pts",
            "devpts",
            "devpts",
            &[
                "nosuid",
                "noexec",
                "newinstance",
                "ptmxmode=0666",
                "mode=0620",
                "gid=5",
            ],
        )?,
        mount(
            "/sys",
            "sysfs",
            "sysfs",
            &["nosuid", "noexec", "nodev", sys],
        )?,
        mount(
            "/sys/fs/cgroup",
            "cgroup",
            "cgroup",
            &[cgroups, "nosuid", "noexec", "nodev"],
        )?,
    ];
    if input.ipc == NamespaceMode::Host && Path::new("/dev/mqueue").exists() {
        mounts.push(mount(
            "/dev/mqueue",
            "bind",
            "/dev/mqueue",
            &["rbind", "nosuid", "noexec", "nodev"],
        )?);
    } else {
        mounts.push(mount(
            "/dev/mqueue",
            "mqueue",
            "mqueue",
            &["nosuid", "noexec", "nodev"],
        )?);
    }
    match &input.shm {
        Shm::Private { size_bytes } => {
            let size = format!("size={size_bytes}");
            mounts.push(mount(
                "/dev/shm",
                "tmpfs",
                "shm",
                &["nosuid", "noexec", "nodev", "mode=1777", &size],
            )?);
        }
        Shm::Bind(path) => {
            mounts.push(mount(
                "/dev/shm",
                "bind",
                &path.to_string_lossy(),
                &["rbind", "rprivate"],
            )?);
        }
        Shm::None => {}
    }
    Ok(mounts)
}

/// Checks and converts a mount that the user asks for.
fn custom(input: &MountInput) -> Result<Mount, SpecError> {
    let destination = clean_path(&input.destination);
    let refuse = |reason: &str| {
        Err(SpecError::Mount {
            destination: input.destination.clone(),
            reason: reason.to_owned(),
        })
    };
    if !input.destination.is_absolute() {
        return refuse("the destination must be an absolute path");
    }
    if destination == Path::new("/") {
        return refuse("the destination can't be '/'");
    }
    if destination.starts_with("/proc") && !may_be_in_proc(&destination, &input.kind) {
        return refuse(
            "only the host's /proc can be mounted over /proc, and inside it only over files that \
             describe resources, such as /proc/meminfo",
        );
    }
    let destination = destination.to_string_lossy();
    match &input.kind {
        MountKind::Bind {
            source,
            recursive,
            propagation,
            read_only_non_recursive,
        } => {
            if !source.is_absolute() {
                return refuse("the source must be an absolute path");
            }
            let mut options = vec![if *recursive { "rbind" } else { "bind" }];
            if input.read_only {
                options.push("ro");
                if *recursive && !read_only_non_recursive {
                    options.push("rro");
                }
            }
            options.push(propagation.unwrap_or(Propagation::RPrivate).into_str());
            mount(&destination, "bind", &source.to_string_lossy(), &options)
        }
        MountKind::Tmpfs { options } => {
            let mut all: Vec<&str> = vec!["noexec", "nosuid", "nodev"];
            all.extend(
                options
                    .iter()
                    .flat_map(|option| option.split(','))
                    .filter(|option| !option.is_empty()),
            );
            if input.read_only {
                all.push("ro");
            }
            mount(&destination, "tmpfs", "tmpfs", &without_opposites(&all))
        }
    }
}

/// Files in `/proc` that a mount may replace, as tools such as lxcfs do. runc has the same list.
pub(crate) const REPLACEABLE_IN_PROC: &[&str] = &[
    "/proc/cpuinfo",
    "/proc/diskstats",
    "/proc/loadavg",
    "/proc/meminfo",
    "/proc/net/dev",
    "/proc/slabinfo",
    "/proc/stat",
    "/proc/swaps",
    "/proc/sys/crypto/fips_enabled",
    "/proc/sys/kernel/ns_last_pid",
    "/proc/uptime",
];

/// Returns whether a mount over or inside `/proc` is allowed. The runtime writes security settings
/// to files in `/proc`. An image or a volume in its place could make these writes ineffective
/// (CVE-2019-16884, CVE-2019-19921).
fn may_be_in_proc(destination: &Path, kind: &MountKind) -> bool {
    match kind {
        MountKind::Bind { source, .. } if destination == Path::new("/proc") => {
            clean_path(source) == Path::new("/proc")
        }
        MountKind::Bind { .. } => REPLACEABLE_IN_PROC
            .iter()
            .any(|path| destination == Path::new(path)),
        MountKind::Tmpfs { .. } => false,
    }
}

/// Removes options that a later option contradicts or repeats. For example, a user's `exec`
/// overrides the default `noexec`, as in dockerd.
fn without_opposites<'a>(options: &[&'a str]) -> Vec<&'a str> {
    let opposite = |one: &str, other: &str| {
        one == other
            || one.strip_prefix("no") == Some(other)
            || other.strip_prefix("no") == Some(one)
            || matches!((one, other), ("ro", "rw") | ("rw", "ro"))
    };
    let kept = |(index, option): (usize, &&'a str)| {
        let later = &options[index + 1..];
        (!later.iter().any(|other| opposite(option, other))).then_some(*option)
    };
    options.iter().enumerate().filter_map(kept).collect()
}

/// Returns the propagation that the root mount needs so that the propagation of the bind mounts
/// takes effect.
pub(super) fn root_propagation(input: &SpecInput) -> Option<&'static str> {
    let wanted = |kinds: [Propagation; 2]| {
        input.mounts.iter().any(|mount| match &mount.kind {
            MountKind::Bind { propagation, .. } => {
                propagation.is_some_and(|propagation| kinds.contains(&propagation))
            }
            MountKind::Tmpfs { .. } => false,
        })
    };
    if wanted([Propagation::Shared, Propagation::RShared]) {
        Some("shared")
    } else if wanted([Propagation::Slave, Propagation::RSlave]) {
        Some("slave")
    } else {
        None
    }
}

fn mount(
    destination: &str,
    kind: &str,
    source: &str,
    options: &[&str],
) -> Result<Mount, SpecError> {
    let options: Vec<String> = options.iter().map(|option| (*option).to_owned()).collect();
    Ok(MountBuilder::default()
        .destination(destination)
        .typ(kind)
        .source(source)
        .options(options)
        .build()?)
}
