//! Errors of steps for clients that drive a build. They can enter the failed step, because the details name its
//! files.

use prost::Message;
use serde_json::{Value, json};
use shoal_buildkit::pb;
use tonic::{Code, Status};

use super::{Bridge, Reference};
use crate::error::{detail, to_rpc};
use crate::{BuildError, Tree};

const SOLVE: &str = "github.com/moby/buildkit/errdefs.Solve+json";

impl Bridge {
    /// Returns an error for the client. Keeps the files of the failed step until the build ends.
    pub(super) fn explain(&self, error: &BuildError) -> Status {
        let mut status = to_rpc(error);
        if let Some(step) = &error.failed_step {
            let keep = |tree: &Tree| self.keep(Reference::Tree(tree.clone()));
            // Clients expect one entry for each mount, also for those without an input.
            let input = |mount: &pb::Mount| step.inputs.get(usize::try_from(mount.input).ok()?);
            let inputs: Vec<_> = match &step.op.op {
                Some(pb::op::Op::Exec(exec)) => {
                    let inputs = exec.mounts.iter().map(input);
                    inputs
                        .map(|tree| tree.map(keep).unwrap_or_default())
                        .collect()
                }
                _ => step.inputs.iter().map(keep).collect(),
            };
            let mounts = step.mounts.iter();
            let mounts: Vec<_> = mounts
                .map(|tree| tree.as_ref().map(keep).unwrap_or_default())
                .collect();
            let value = json!({ "inputIDs": inputs, "mountIDs": mounts, "op": op(&step.op) });
            status.details.push(detail(SOLVE, &value));
        }
        let bytes = status.encode_to_vec();
        Status::with_details(Code::from(status.code), status.message, bytes.into())
    }
}

/// Returns a step as BuildKit's clients read it, with all fields, because debuggers find the step in the graph by
/// the digest of its bytes. Clients can only enter steps with processes, so the others are empty.
fn op(op: &pb::Op) -> Value {
    let exec = match &op.op {
        Some(pb::op::Op::Exec(exec)) => exec,
        _ => return json!({}),
    };
    let inputs = op.inputs.iter();
    let inputs: Vec<_> = inputs
        .map(|input| json!({ "digest": input.digest, "index": input.index }))
        .collect();
    let mounts: Vec<_> = exec.mounts.iter().map(mount).collect();
    let constraints = op.constraints.as_ref();
    let devices = exec.cdi_devices.iter();
    let devices: Vec<_> = devices
        .map(|device| json!({ "name": device.name, "optional": device.optional }))
        .collect();
    let secrets = exec.secretenv.iter();
    let secrets: Vec<_> = secrets
        .map(|secret| json!({ "ID": secret.id, "name": secret.name, "optional": secret.optional }))
        .collect();
    let mut value = json!({
        "inputs": inputs,
        "exec": {
            "meta": exec.meta.as_ref().map(meta),
            "mounts": mounts,
            "network": exec.network,
            "security": exec.security,
            "secretenv": secrets,
            "cdiDevices": devices,
        },
        "constraints": constraints.map(|constraints| json!({ "filter": constraints.filter })),
    });
    if let Some(platform) = &op.platform {
        value["platform"] = json!({
            "Architecture": platform.architecture,
            "OS": platform.os,
            "Variant": platform.variant,
            "OSVersion": platform.os_version,
            "OSFeatures": platform.os_features,
        });
    }
    value
}

fn meta(meta: &pb::Meta) -> Value {
    let proxy = meta.proxy_env.as_ref();
    let proxy = proxy.map(|proxy| {
        json!({
            "http_proxy": proxy.http_proxy,
            "https_proxy": proxy.https_proxy,
            "ftp_proxy": proxy.ftp_proxy,
            "no_proxy": proxy.no_proxy,
            "all_proxy": proxy.all_proxy,
        })
    });
    let hosts = meta.extra_hosts.iter();
    let hosts: Vec<_> = hosts
        .map(|host| json!({ "Host": host.host, "IP": host.ip }))
        .collect();
    let limits = meta.ulimit.iter();
    let limits: Vec<_> = limits
        .map(|limit| json!({ "Name": limit.name, "Soft": limit.soft, "Hard": limit.hard }))
        .collect();
    json!({
        "args": meta.args,
        "env": meta.env,
        "cwd": meta.cwd,
        "user": meta.user,
        "proxy_env": proxy,
        "extraHosts": hosts,
        "hostname": meta.hostname,
        "ulimit": limits,
        "cgroupParent": meta.cgroup_parent,
        "removeMountStubsRecursive": meta.remove_mount_stubs_recursive,
        "validExitCodes": meta.valid_exit_codes,
    })
}

fn mount(mount: &pb::Mount) -> Value {
    let mut value = json!({
        "input": mount.input,
        "selector": mount.selector,
        "dest": mount.dest,
        "output": mount.output,
        "readonly": mount.readonly,
        "mountType": mount.mount_type,
        "contentCache": mount.content_cache,
    });
    if let Some(options) = &mount.tmpfs_opt {
        value["TmpfsOpt"] = json!({ "size": options.size });
    }
    if let Some(options) = &mount.cache_opt {
        value["cacheOpt"] = json!({ "ID": options.id, "sharing": options.sharing });
    }
    if let Some(options) = &mount.secret_opt {
        value["secretOpt"] = json!({
            "ID": options.id,
            "uid": options.uid,
            "gid": options.gid,
            "mode": options.mode,
            "optional": options.optional,
        });
    }
    if let Some(options) = &mount.ssh_opt {
        value["SSHOpt"] = json!({
            "ID": options.id,
            "uid": options.uid,
            "gid": options.gid,
            "mode": options.mode,
            "optional": options.optional,
        });
    }
    value
}
