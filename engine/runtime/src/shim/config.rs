//! Configuration that the daemon passes to a new shim: `bundle.json` for a container, `exec.json`
//! for an exec.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use shoal_proto::time::Timestamp;

use crate::logs::remote::Buffer;
use crate::logs::{fluentd, gelf, syslog};
use shoal_host::remap::IdMap;
use shoal_host::rootfs::RootfsMount;

/// Name of the file in the shim's directory that holds the [`ShimConfig`].
pub const BUNDLE_FILE: &str = "bundle.json";
/// Name of the file in the exec's directory that holds the [`ExecConfig`].
pub const EXEC_FILE: &str = "exec.json";
/// Name of the file in the shim's directory that holds the OCI runtime specification.
pub const SPEC_FILE: &str = "config.json";
/// Name of the file in the shim's directory that holds the compiled seccomp filter.
pub const SECCOMP_FILE: &str = "seccomp.bpf";
/// Name of the shim's control socket in its directory.
pub const SOCKET_FILE: &str = "shim.sock";
/// Name of the file that holds the [`ShimState`], written once the init process exists.
pub const STATE_FILE: &str = "state.json";
/// Name of the file that holds the [`ExitRecord`], written atomically after the init process has
/// exited.
pub const EXIT_FILE: &str = "exit.json";
/// Name of the shim's own log file. The file stays empty unless there are errors.
pub const SHIM_LOG_FILE: &str = "shim.log";

/// OCI runtime that creates a container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RuntimeKind {
    /// The built-in runtime, which runs inside the shim.
    #[default]
    #[serde(alias = "libcontainer")]
    Builtin,
    /// An OCI runtime binary that accepts the same command line as runc. The shim runs the binary.
    Binary {
        path: PathBuf,
        /// Arguments that precede the runtime's command.
        #[serde(default)]
        args: Vec<String>,
    },
}

/// Destination of a container's log.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogSink {
    /// The output is not logged.
    #[default]
    None,
    /// Docker's `json-file` format.
    JsonFile {
        #[serde(flatten)]
        file: LogFile,
        /// Attributes added to every line (`attrs`), as selected by dockerd's log options `labels`,
        /// `env` and `tag`.
        #[serde(default)]
        attributes: Vec<(String, String)>,
        /// Queue for messages that wait to be written.
        #[serde(default, skip_serializing_if = "Buffer::is_blocking")]
        buffer: Buffer,
    },
    /// Docker's `local` format.
    Local {
        file: LogFile,
        /// Queue for messages that wait to be written.
        #[serde(default, skip_serializing_if = "Buffer::is_blocking")]
        buffer: Buffer,
    },
    /// A syslog server.
    Syslog {
        settings: syslog::Settings,
        /// Queue for messages that wait to be sent.
        buffer: Buffer,
        /// File in the `local` format that keeps a copy of the log for `docker logs`.
        cache: Option<LogFile>,
    },
    /// A server for GELF, such as Graylog or Logstash.
    Gelf {
        settings: gelf::Settings,
        buffer: Buffer,
        cache: Option<LogFile>,
    },
    /// Fluentd or Fluent Bit.
    Fluentd {
        settings: fluentd::Settings,
        buffer: Buffer,
        cache: Option<LogFile>,
    },
    /// The systemd journal.
    Journald {
        /// Journal fields added to every message.
        fields: Vec<(String, String)>,
        /// Queue for messages that wait to be sent.
        buffer: Buffer,
        /// File in the `local` format that keeps a copy of the log for `docker logs`.
        cache: Option<LogFile>,
    },
}

/// Path and rotation settings of a log file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogFile {
    /// Path of the current log file. Rotated files have `.1`, `.2`, … appended to the name, and
    /// `.gz` if they are compressed.
    pub path: PathBuf,
    /// Size at which the log file is rotated. `None` disables rotation.
    pub max_size_bytes: Option<u64>,
    /// Maximum number of log files, including the current one.
    pub max_file: u32,
    /// Whether rotated files are compressed.
    #[serde(default)]
    pub compress: bool,
}

/// Width and height of a terminal in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowSize {
    pub columns: u16,
    pub rows: u16,
}

/// Configuration of a container's shim, in addition to the OCI specification.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShimConfig {
    pub id: String,
    /// OCI runtime that creates the container.
    #[serde(default)]
    pub runtime: RuntimeKind,
    /// Whether the container's standard streams are a terminal. Must equal `process.terminal` in
    /// the OCI specification.
    #[serde(default)]
    pub terminal: bool,
    /// Size of the terminal when the container starts.
    #[serde(default)]
    pub console_size: Option<WindowSize>,
    /// Whether stdin stays open for attached clients. If false, stdin is `/dev/null`.
    #[serde(default)]
    pub open_stdin: bool,
    /// Whether stdin is closed for good when the first client attached to it disconnects.
    #[serde(default)]
    pub stdin_once: bool,
    /// Destination of the container's log.
    #[serde(default)]
    pub log: LogSink,
    /// Layers and options of the container's root file system. The shim mounts them at the
    /// specification's `root.path`, visible only to the container. `None` if that path already
    /// holds a root file system.
    #[serde(default)]
    pub rootfs: Option<RootfsMount>,
    /// Subfolders for bind mounts that show only a subfolder of their source, by the mount's
    /// destination. The built-in runtime resolves the subfolder below an open handle of the source.
    /// A symbolic link in the source thus cannot lead the mount out of the source, not even if the
    /// link is created while the container starts.
    #[serde(default)]
    pub subpaths: BTreeMap<PathBuf, PathBuf>,
    /// Images to mount instead of the specification's bind mounts, by the mount's destination. Only
    /// the built-in runtime supports image mounts.
    #[serde(default)]
    pub images: BTreeMap<PathBuf, RootfsMount>,
    /// Path of the container's cgroup below the root of each cgroup hierarchy, for example
    /// `/shoal/<id>`.
    pub cgroup: String,
    /// Id mappings of the container's user namespace; `None` without a user namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id_map: Option<IdMap>,
    /// Checkpoint to restore the container's processes from; `None` to start the program of the
    /// specification.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<Restore>,
    /// Whether the container exists only for the daemon that has started it, as the steps of builds do. The
    /// shim then waits for clients that read the output slowly, and kills the container when no client is
    /// connected any more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub serves_client: bool,
}

/// Checkpoint that a container is restored from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// Path of the `criu` program.
    pub criu: PathBuf,
    /// Folder that holds the checkpoint.
    pub images: PathBuf,
    /// Link targets of stdin, stdout and stderr in `/proc/<pid>/fd`, such as `pipe:[1234]`, when
    /// the init process was checkpointed. A closed stream has an empty name.
    pub streams: [String; 3],
}

/// Configuration of an exec, which is an additional process in a running container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecConfig {
    pub id: String,
    /// Directory of the container's shim.
    pub container_dir: PathBuf,
    /// The process as an OCI `process` object: arguments, environment, working directory, user,
    /// capabilities, `noNewPrivileges` and terminal.
    pub process: oci_spec::runtime::Process,
    /// Execution domain of the container; see personality(2).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub personality: Option<oci_spec::runtime::LinuxPersonality>,
    /// Size of the terminal when the exec starts.
    #[serde(default)]
    pub console_size: Option<WindowSize>,
    /// Whether stdin stays open for attached clients. If false, stdin is `/dev/null`.
    #[serde(default)]
    pub open_stdin: bool,
}

/// Process ids of a shim and its init process, stored in `state.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShimState {
    pub shim_pid: u32,
    /// Start time of the shim process, in clock ticks since boot; 0 if unknown.
    #[serde(default)]
    pub shim_start_ticks: u64,
    /// Process id of the container's or exec's init process in the host's PID namespace.
    pub init_pid: u32,
    /// Start time of the init process, in clock ticks since boot (field 22 of `/proc/<pid>/stat`).
    /// It tells the init process apart from a later process with the same id.
    pub init_start_ticks: u64,
    /// Link targets of stdin, stdout and stderr in `/proc/<pid>/fd`, such as `pipe:[1234]`, when
    /// the init process started. A stream that is not a pipe has an empty name.
    #[serde(default)]
    pub streams: [String; 3],
}

/// Exit status of the init process of a container or exec, stored in `exit.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitRecord {
    /// Exit code; 128 plus the signal number if a signal killed the process.
    pub code: i32,
    /// Number of the signal that killed the process.
    #[serde(default)]
    pub signal: Option<i32>,
    /// Whether the kernel killed a process of the container for lack of memory.
    #[serde(default)]
    pub oom_killed: bool,
    /// Number of these processes. Older shims do not report it.
    #[serde(default)]
    pub oom_kills: u64,
    /// Whether the node lacked the memory, and not the container. Older shims do not report it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_shortage: bool,
    pub finished_at: Timestamp,
    /// Reason why the process could not be started; `None` if it ran.
    #[serde(default)]
    pub error: Option<String>,
}

impl ExitRecord {
    /// Reads `exit.json` in `dir`; `None` if the file does not exist.
    pub fn read(dir: &Path) -> std::io::Result<Option<Self>> {
        read_json(&dir.join(EXIT_FILE))
    }
}

impl ShimState {
    /// Reads `state.json` in `dir`; `None` if the file does not exist.
    pub fn read(dir: &Path) -> std::io::Result<Option<Self>> {
        read_json(&dir.join(STATE_FILE))
    }

    /// Returns whether the shim's process has exited.
    ///
    /// # Errors
    /// Fails if the process state cannot be read from `/proc`.
    pub fn is_gone(&self) -> std::io::Result<bool> {
        shoal_engine_sys::proc::is_running(self.shim_pid, self.shim_start_ticks)
            .map(|running| !running)
    }
}

fn read_json<T: serde::de::DeserializeOwned>(path: &Path) -> std::io::Result<Option<T>> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(Some(
            serde_json::from_slice(&bytes).map_err(std::io::Error::from)?,
        )),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bundles_of_older_versions_name_the_built_in_runtime_libcontainer() {
        let stored = r#"{"id":"c0ffee","runtime":"libcontainer","cgroup":"/shoal/c0ffee"}"#;
        let config: ShimConfig = serde_json::from_str(stored).unwrap();
        assert_eq!(config.runtime, RuntimeKind::Builtin);
    }
}
