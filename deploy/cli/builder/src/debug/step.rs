//! Reads a failed step from the details of an error. The names of the fields are those of BuildKit's JSON.

use serde::Deserialize;
use shoal_buildkit::gateway::{InitMessage, NewContainerRequest};
use shoal_buildkit::pb;

use super::{FailedStep, NAME};

/// Streams of the process: input, output and error output.
const STREAMS: [u32; 3] = [0, 1, 2];

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Solve {
    /// Names of the results with the files of each mount; empty for mounts without files.
    #[serde(rename = "mountIDs", default)]
    results: Vec<String>,
    op: Op,
}

#[derive(Debug, Deserialize)]
struct Op {
    /// `None` for steps without a process.
    exec: Option<Exec>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Exec {
    meta: Meta,
    mounts: Vec<Mount>,
    network: i32,
    security: i32,
    secretenv: Vec<Secret>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Meta {
    args: Vec<String>,
    env: Vec<String>,
    cwd: String,
    user: String,
    extra_hosts: Vec<Host>,
    hostname: String,
    ulimit: Vec<Ulimit>,
    cgroup_parent: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Host {
    host: String,
    #[serde(rename = "IP")]
    ip: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Ulimit {
    name: String,
    soft: i64,
    hard: i64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Mount {
    selector: String,
    dest: String,
    readonly: bool,
    mount_type: i32,
    #[serde(rename = "TmpfsOpt")]
    memory: Option<Memory>,
    #[serde(rename = "cacheOpt")]
    cache: Option<Cache>,
    #[serde(rename = "secretOpt")]
    secret: Option<Secret>,
    #[serde(rename = "SSHOpt")]
    agent: Option<Secret>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Memory {
    size: i64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Cache {
    #[serde(rename = "ID")]
    id: String,
    sharing: i32,
}

/// A secret, or an SSH agent.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Secret {
    #[serde(rename = "ID")]
    id: String,
    /// Name of the variable.
    name: String,
    uid: u32,
    gid: u32,
    mode: u32,
    optional: bool,
}

/// Returns the step that a detail describes. Returns `None` if the step runs no process.
pub(super) fn parse(detail: &[u8]) -> Option<FailedStep> {
    let solve: Solve = serde_json::from_slice(detail).ok()?;
    let exec = solve.op.exec?;
    let results = solve
        .results
        .into_iter()
        .chain(std::iter::repeat(String::new()));
    let mounts = exec.mounts.into_iter().zip(results);
    let hosts = exec.meta.extra_hosts.iter();
    Some(FailedStep {
        container: NewContainerRequest {
            container_id: NAME.to_owned(),
            mounts: mounts
                .map(|(mount, result)| mount.to_request(result))
                .collect(),
            network: exec.network,
            extra_hosts: hosts.map(Host::to_request).collect(),
            hostname: exec.meta.hostname.clone(),
            ..NewContainerRequest::default()
        },
        process: InitMessage {
            container_id: NAME.to_owned(),
            meta: Some(exec.meta.into_request()),
            fds: STREAMS.to_vec(),
            security: exec.security,
            secretenv: exec
                .secretenv
                .into_iter()
                .map(Secret::into_variable)
                .collect(),
            ..InitMessage::default()
        },
    })
}

impl Host {
    fn to_request(&self) -> pb::HostIp {
        pb::HostIp {
            host: self.host.clone(),
            ip: self.ip.clone(),
        }
    }
}

impl Meta {
    fn into_request(self) -> pb::Meta {
        let limits = self.ulimit.into_iter();
        pb::Meta {
            args: self.args,
            env: self.env,
            cwd: self.cwd,
            user: self.user,
            extra_hosts: self.extra_hosts.iter().map(Host::to_request).collect(),
            hostname: self.hostname,
            ulimit: limits
                .map(|limit| pb::Ulimit {
                    name: limit.name,
                    soft: limit.soft,
                    hard: limit.hard,
                })
                .collect(),
            cgroup_parent: self.cgroup_parent,
            ..pb::Meta::default()
        }
    }
}

impl Mount {
    fn to_request(&self, result_id: String) -> pb::Mount {
        let cache = self.cache.as_ref();
        let secret = self.secret.as_ref();
        let agent = self.agent.as_ref();
        pb::Mount {
            selector: self.selector.clone(),
            dest: self.dest.clone(),
            readonly: self.readonly,
            mount_type: self.mount_type,
            result_id,
            tmpfs_opt: self
                .memory
                .as_ref()
                .map(|memory| pb::TmpfsOpt { size: memory.size }),
            cache_opt: cache.map(|cache| pb::CacheOpt {
                id: cache.id.clone(),
                sharing: cache.sharing,
            }),
            secret_opt: secret.map(|secret| pb::SecretOpt {
                id: secret.id.clone(),
                uid: secret.uid,
                gid: secret.gid,
                mode: secret.mode,
                optional: secret.optional,
            }),
            ssh_opt: agent.map(|agent| pb::SshOpt {
                id: agent.id.clone(),
                uid: agent.uid,
                gid: agent.gid,
                mode: agent.mode,
                optional: agent.optional,
            }),
            ..pb::Mount::default()
        }
    }
}

impl Secret {
    fn into_variable(self) -> pb::SecretEnv {
        pb::SecretEnv {
            id: self.id,
            name: self.name,
            optional: self.optional,
        }
    }
}
