//! Command lines for CRIU, which checkpoints and restores containers.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::RawFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use oci_spec::runtime::{LinuxNamespaceType, Spec};
use shoal_engine_sys::process;

use crate::STATE_DIRECTORY;
use crate::bundle::INIT_ANNOTATION;
use crate::cgroup::Cgroup;
use crate::cgroup::tree::Layout;
use crate::shim::config::{Restore, SPEC_FILE, ShimConfig};
use crate::spec::INIT_PATH;

/// Name of the network namespace in CRIU's arguments. The engine creates the namespace, not CRIU.
const NETWORK: &str = "network";
const DUMP_LOG: &str = "dump.log";
const RESTORE_LOG: &str = "restore.log";
/// Name of the file in the shim's folder that holds the process id of the restored init process.
const PID_FILE: &str = "restored.pid";

/// Mounts and network namespace that the host provides to a container. A checkpoint does not
/// contain them, so they must exist again before the container is restored.
#[derive(Debug, Default)]
pub struct ExternalResources {
    /// Destination in the container and source on the host of each mount that the host provides.
    mounts: Vec<(PathBuf, PathBuf)>,
    /// Path of the network namespace; `None` if the container uses the host's network.
    network: Option<PathBuf>,
    obstacle: Option<&'static str>,
}

impl ExternalResources {
    /// Reads the mounts and the network namespace from the OCI specification in the shim's
    /// directory `dir`. Blocks the thread.
    pub fn of(dir: &Path, config: &ShimConfig) -> io::Result<Self> {
        let spec: Spec = serde_json::from_slice(&std::fs::read(dir.join(SPEC_FILE))?)?;
        let mut externals = Self {
            obstacle: obstacle(&spec, config),
            ..Self::default()
        };
        for mount in spec.mounts().iter().flatten() {
            let words = mount.options().as_deref().unwrap_or_default();
            let binds = words.iter().any(|word| word == "bind" || word == "rbind");
            match (binds, mount.typ().as_deref(), mount.source()) {
                (true, _, Some(source)) => externals
                    .mounts
                    .push((mount.destination().clone(), source.clone())),
                (false, Some("cgroup" | "cgroup2"), _) => {
                    externals.mounts.extend(cgroup_mounts(
                        &Cgroup::open(&config.cgroup)?,
                        config,
                        mount.destination(),
                    ));
                }
                _ => {}
            }
        }

        let namespaces = spec
            .linux()
            .as_ref()
            .and_then(|linux| linux.namespaces().as_ref());
        let network = namespaces
            .into_iter()
            .flatten()
            .find(|one| one.typ() == LinuxNamespaceType::Network);
        externals.network = network.and_then(|network| network.path().clone());
        Ok(externals)
    }

    /// Returns the reason why this container cannot be checkpointed, if there is one.
    pub fn obstacle(&self) -> Option<&'static str> {
        self.obstacle
    }

    pub(crate) fn network(&self) -> Option<&Path> {
        self.network.as_deref()
    }
}

fn obstacle(spec: &Spec, config: &ShimConfig) -> Option<&'static str> {
    let namespaces = spec
        .linux()
        .as_ref()
        .and_then(|linux| linux.namespaces().clone())
        .unwrap_or_default();
    let own = |kind| {
        namespaces
            .iter()
            .any(|one| one.typ() == kind && one.path().is_none())
    };
    let shared = |kind| {
        namespaces
            .iter()
            .any(|one| one.typ() == kind && one.path().is_some())
    };

    let has_init = spec
        .annotations()
        .as_ref()
        .is_some_and(|annotations| annotations.contains_key(INIT_ANNOTATION))
        || spec
            .mounts()
            .iter()
            .flatten()
            .any(|mount| mount.destination() == INIT_PATH);

    [
        (config.terminal, "it has a terminal"),
        (config.id_map.is_some(), "it is in a user namespace"),
        (has_init, "it was started with --init"),
        (
            spec.hooks().is_some(),
            "the vendor of one of its devices requires OCI hooks",
        ),
        (
            !own(LinuxNamespaceType::Pid),
            "it does not have a PID namespace of its own",
        ),
        (
            shared(LinuxNamespaceType::Ipc),
            "it shares the IPC namespace of another container",
        ),
        (
            !config.images.is_empty() || !config.subpaths.is_empty(),
            "it has an image or a subpath of a volume mounted",
        ),
    ]
    .into_iter()
    .find_map(|(holds, why)| holds.then_some(why))
}

fn cgroup_mounts(cgroup: &Cgroup, config: &ShimConfig, at: &Path) -> Vec<(PathBuf, PathBuf)> {
    let below = config.cgroup.trim_start_matches('/');
    match cgroup.layout() {
        Layout::V2(root) => vec![(at.to_owned(), root.join(below))],
        Layout::V1(hierarchies) => {
            let named = hierarchies
                .iter()
                .filter_map(|hierarchy| Some((hierarchy.file_name()?, hierarchy)));
            named
                .map(|(name, hierarchy)| (at.join(name), hierarchy.join(below)))
                .collect()
        }
    }
}

/// Parameters for checkpointing a container.
#[derive(Debug)]
pub struct Dump<'a> {
    pub criu: &'a Path,
    /// Folder that the checkpoint is written to.
    pub images: &'a Path,
    /// Process id of the container's init process.
    pub pid: u32,
    /// Whether the container continues to run after the checkpoint.
    pub leave_running: bool,
}

impl Dump<'_> {
    /// Checkpoints a container of the built-in runtime.
    pub fn run(&self, externals: &ExternalResources) -> io::Result<()> {
        let network = std::fs::metadata(format!("/proc/{}/ns/net", self.pid))?;
        let inode = std::os::unix::fs::MetadataExt::ino(&network);
        let mut command = process::command_of_others(self.criu);
        command.args(self.arguments(externals, inode));
        self.finish(command)
    }

    fn arguments(&self, externals: &ExternalResources, network_inode: u64) -> Vec<OsString> {
        let mut arguments = Arguments::default();
        arguments.word("dump").pair("--tree", self.pid.to_string());
        arguments.common(self.images, self.images, DUMP_LOG);
        if self.leave_running {
            arguments.word("--leave-running");
        }
        if externals.network.is_some() {
            arguments.pair("--external", format!("net[{network_inode}]:{NETWORK}"));
        }
        for (at, _) in &externals.mounts {
            arguments.external_mount(at.as_os_str(), at.as_os_str());
        }
        arguments.0
    }

    /// Checkpoints a container that an OCI runtime binary created.
    pub fn run_by(
        &self,
        runtime: &Path,
        args: &[String],
        shim_folder: &Path,
        id: &str,
    ) -> io::Result<()> {
        let mut command = process::command_of_others(runtime);
        command
            .args(args)
            .arg("--root")
            .arg(shim_folder.join(STATE_DIRECTORY));
        command
            .args(["checkpoint", "--image-path"])
            .arg(self.images)
            .arg("--work-path")
            .arg(self.images);
        if self.leave_running {
            command.arg("--leave-running");
        }
        command.arg(id);
        self.finish(command)
    }

    fn finish(&self, mut command: Command) -> io::Result<()> {
        command.env("PATH", search_path(self.criu));
        let output = command.stdin(Stdio::null()).output()?;
        if output.status.success() {
            return Ok(());
        }
        let said = String::from_utf8_lossy(&output.stderr);
        Err(io::Error::other(
            told(&self.images.join(DUMP_LOG))
                .unwrap_or_else(|| format!("CRIU failed: {}", said.trim())),
        ))
    }
}

/// Returns the `PATH` for CRIU and for a runtime that calls CRIU. The folder of `criu` comes first.
/// CRIU uses `PATH` to find `tar` and firewall tools.
pub fn search_path(criu: &Path) -> OsString {
    let mut path = criu
        .parent()
        .map(Path::as_os_str)
        .unwrap_or_default()
        .to_owned();
    path.push(":");
    path.push(process::DEFAULT_PATH);
    path
}

/// Returns CRIU's arguments for restoring a container below `root`. `streams` are the file
/// descriptors of the standard streams, and `network` is a descriptor of the network namespace.
pub(crate) fn restore_arguments(
    restore: &Restore,
    externals: &ExternalResources,
    (root, shim_folder): (&Path, &Path),
    streams: [RawFd; 3],
    network: Option<RawFd>,
) -> Vec<OsString> {
    let pid_file = shim_folder.join(PID_FILE);
    let mut arguments = Arguments::default();
    arguments
        .word("restore")
        .word("--restore-detached")
        .pair("--root", root)
        .pair("--pidfile", &pid_file);
    arguments.common(&restore.images, shim_folder, RESTORE_LOG);
    for (name, descriptor) in restore.streams.iter().zip(streams) {
        if name.starts_with("pipe:[") {
            arguments.pair("--inherit-fd", format!("fd[{descriptor}]:{name}"));
        }
    }
    if let Some(descriptor) = network {
        arguments.pair("--inherit-fd", format!("fd[{descriptor}]:{NETWORK}"));
    }
    for (at, source) in &externals.mounts {
        arguments.external_mount(at.as_os_str(), source.as_os_str());
    }
    arguments.0
}

/// Returns the process id of the restored init process.
pub(crate) fn restored(shim_folder: &Path) -> io::Result<u32> {
    let text = std::fs::read_to_string(shim_folder.join(PID_FILE))?;
    text.trim()
        .parse()
        .map_err(|_| io::Error::other(format!("invalid process id {text:?} in {PID_FILE}")))
}

/// Returns the first error in a CRIU log. Ignores errors about resource limits (`rlimit`), because
/// CRIU continues after them.
pub(crate) fn told(log: &Path) -> Option<String> {
    let log = std::fs::read(log).ok()?;
    let log = String::from_utf8_lossy(&log);
    let errors = log
        .lines()
        .filter_map(|line| line.split_once("Error (")?.1.split_once("): "));
    let mut serious = errors
        .map(|(_, text)| text.trim())
        .filter(|text| !text.starts_with("rlimit: "));
    serious.next().map(|text| format!("CRIU failed: {text}"))
}

/// Returns the path of CRIU's log in the shim's folder.
pub(crate) fn restore_log(shim_folder: &Path) -> PathBuf {
    shim_folder.join(RESTORE_LOG)
}

#[derive(Default)]
struct Arguments(Vec<OsString>);

impl Arguments {
    fn word(&mut self, word: &str) -> &mut Self {
        self.0.push(word.into());
        self
    }

    fn pair(&mut self, flag: &str, value: impl AsRef<OsStr>) -> &mut Self {
        self.0.push(flag.into());
        self.0.push(value.as_ref().to_owned());
        self
    }

    /// Adds the options that checkpoint and restore have in common. CRIU does not manage cgroups,
    /// because the shim creates them.
    fn common(&mut self, images: &Path, work: &Path, log: &str) -> &mut Self {
        self.pair("--images-dir", images)
            .pair("--work-dir", work)
            .pair("--log-file", log)
            .word("-v2");
        self.word("--manage-cgroups=ignore").word("--file-locks");
        self.word("--enable-external-sharing")
            .word("--enable-external-masters")
    }

    fn external_mount(&mut self, of: &OsStr, as_: &OsStr) -> &mut Self {
        let mut value = OsString::from("mnt[");
        value.push(of);
        value.push("]:");
        value.push(as_);
        self.pair("--external", value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(arguments: &[OsString]) -> Vec<&str> {
        arguments
            .iter()
            .map(|word| word.to_str().unwrap())
            .collect()
    }

    #[test]
    fn what_is_left_out_of_a_dump_is_given_to_the_restoration() {
        let externals = ExternalResources {
            mounts: vec![(PathBuf::from("/etc/hosts"), PathBuf::from("/data/c/hosts"))],
            network: Some(PathBuf::from("/run/net")),
            obstacle: None,
        };
        let dump = Dump {
            criu: Path::new("/sbin/criu"),
            images: Path::new("/images"),
            pid: 7,
            leave_running: true,
        };
        let dumped = dump.arguments(&externals, 42);
        let dumped = words(&dumped);
        let restore = Restore {
            criu: PathBuf::from("/sbin/criu"),
            images: PathBuf::from("/images"),
            streams: ["/dev/null".to_owned(), "pipe:[5]".to_owned(), String::new()],
        };
        let restored = restore_arguments(
            &restore,
            &externals,
            (Path::new("/root"), Path::new("/shim")),
            [3, 4, 5],
            Some(6),
        );
        let restored = words(&restored);
        let has = |list: &[&str], flag: &str, value: &str| {
            list.windows(2).any(|pair| pair == [flag, value])
        };
        assert!(
            has(&dumped, "--external", "net[42]:network")
                && has(&restored, "--inherit-fd", "fd[6]:network")
        );
        assert!(has(&dumped, "--external", "mnt[/etc/hosts]:/etc/hosts"));
        assert!(has(
            &restored,
            "--external",
            "mnt[/etc/hosts]:/data/c/hosts"
        ));
        assert!(has(&restored, "--inherit-fd", "fd[4]:pipe:[5]"));
        assert_eq!(
            restored
                .iter()
                .filter(|word| **word == "--inherit-fd")
                .count(),
            2,
            "only pipes are passed on: {restored:?}"
        );
        assert!(dumped.contains(&"--leave-running") && !restored.contains(&"--leave-running"));
    }

    #[test]
    fn the_first_serious_complaint_is_told() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("log");
        assert_eq!(told(&log), None);
        std::fs::write(
            &log,
            "(00.1) Error (criu/util.c:15): rlimit: Can't\n(00.2) Warn  (a.c:1): x\n",
        )
        .unwrap();
        assert_eq!(told(&log), None);
        std::fs::write(
            &log,
            "Error (u.c:1): rlimit: no\n\
             (00.2) Error (f.c:2): Can't dump: it\n\
             (00.3) Error (g.c:3): z\n",
        )
        .unwrap();
        assert_eq!(told(&log).as_deref(), Some("CRIU failed: Can't dump: it"));
    }
}
