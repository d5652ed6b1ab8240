//! The mounts of a container, and the volumes that it takes over from its predecessor.

use std::path::Path;

use serde_json::{Value, json};

use super::json::{compact, extend, items, push, text};
use super::{Container, label};
use crate::Project;
use crate::diagnostic::Result;
use crate::model::{BindOptions, Mount, MountType};

/// Adds the keys `volumes` and `tmpfs` of a service to the API's `HostConfig`.
pub(super) fn add(host: &mut Value, project: &Project, name: &str) -> Result<()> {
    let service = project.service(name)?;
    for entry in &service.tmpfs {
        let (path, options) = entry.split_once(':').unwrap_or((entry, ""));
        host["Tmpfs"][path] = options.into();
    }

    for (index, mount) in service.volumes.iter().enumerate() {
        if let Some(bind) = short_bind(mount) {
            push(&mut host["Binds"], bind.into());
            continue;
        }
        let index = index.to_string();
        let refuse = |why| project.diagnostic(&["services", name, "volumes", &index], why);
        push(&mut host["Mounts"], typed(project, mount).map_err(refuse)?);
    }
    Ok(())
}

/// Returns a bind in the form of `run -v`, if that form can express it. Only that form has the
/// options for SELinux, and it creates a missing source with every version of the API.
fn short_bind(mount: &Mount) -> Option<String> {
    let bind = &mount.bind;
    let paths = format!("{}:{}", mount.source.as_ref()?, mount.target);
    let fits = mount.r#type == MountType::Bind
        && (bind.create_host_path || bind.selinux.is_some())
        && bind.recursive.is_none()
        && paths.matches(':').count() == 1;

    let mut options = vec![if mount.read_only { "ro" } else { "rw" }];
    options.extend(bind.selinux.as_deref());
    options.extend(bind.propagation.as_deref());
    fits.then(|| format!("{paths}:{}", options.join(",")))
}

fn typed(project: &Project, mount: &Mount) -> Result<Value, &'static str> {
    let mut source = mount.source.as_ref();
    let mut typed = match mount.r#type {
        MountType::Bind => json!({"Type": "bind", "BindOptions": bind_options(&mount.bind)}),
        MountType::Volume => {
            if let Some(key) = source {
                let volume = project
                    .volumes
                    .get(key)
                    .ok_or("the volume is not defined")?;
                source = Some(&volume.name);
            }
            let options = json!({
                "Labels": mount.volume.labels,
                "NoCopy": mount.volume.nocopy,
                "Subpath": mount.volume.subpath,
            });
            json!({"Type": "volume", "VolumeOptions": compact(options)})
        }
        MountType::Tmpfs => {
            let options = json!({"SizeBytes": mount.tmpfs.size, "Mode": mount.tmpfs.mode});
            json!({"Type": "tmpfs", "TmpfsOptions": compact(options)})
        }
        MountType::Image => {
            let options = json!({"Subpath": mount.image.subpath});
            json!({"Type": "image", "ImageOptions": compact(options)})
        }
        MountType::Cluster | MountType::NamedPipe => {
            return Err("one machine supports the types volume, bind, tmpfs and image");
        }
    };

    let common = json!({"Source": source, "Target": mount.target, "ReadOnly": mount.read_only});
    extend(&mut typed, common);
    Ok(compact(typed))
}

fn bind_options(bind: &BindOptions) -> Value {
    let recursive = bind.recursive.as_deref();
    compact(json!({
        "Propagation": bind.propagation,
        "CreateMountpoint": bind.create_host_path,
        "NonRecursive": recursive == Some("disabled"),
        "ReadOnlyNonRecursive": recursive == Some("writable"),
        "ReadOnlyForceRecursive": recursive == Some("readonly"),
    }))
}

/// Changes the request for a container so that it mounts the volumes of `old` wherever it would get
/// a new anonymous volume, from the file or from a `VOLUME` of its image. `image` and `sources` are
/// the API's descriptions of the new image and of the containers in `volumes_from`.
pub fn inherit_volumes(request: &mut Value, old: &Container, image: &Value, sources: &[Value]) {
    let host = &mut request["HostConfig"];
    let mut inherited = Vec::new();
    for mount in items(&old.summary["Mounts"]) {
        if mount["Type"] == "volume" && inherit(host, mount, image, sources) {
            inherited.push(text(&mount["Name"]));
        }
    }
    if !inherited.is_empty() {
        request["Labels"][label::INHERITED_VOLUMES] = inherited.join(",").into();
    }
}

/// Returns whether the new container takes over the volume of the mount `old`.
fn inherit(host: &mut Value, old: &Value, image: &Value, sources: &[Value]) -> bool {
    let target = text(&old["Destination"]);
    // Images and files also write `data` and `/data/` for `/data`.
    let root = Path::new("/");
    let is_target = |path: &str| root.join(path) == root.join(target);

    let mounts = host.get_mut("Mounts").and_then(Value::as_array_mut);
    let mut mounts = mounts.into_iter().flatten();
    if let Some(mount) = mounts.find(|mount| is_target(text(&mount["Target"]))) {
        let is_anonymous = mount["Type"] == "volume" && mount.get("Source").is_none();
        if is_anonymous {
            mount["Source"] = old["Name"].clone();
        }
        return is_anonymous;
    }

    let binds = items(&host["Binds"]).iter();
    let is_bound = binds
        .filter_map(|bind| text(bind).split(':').nth(1))
        .any(is_target);
    let mut of_image = image["Config"]["Volumes"].as_object().into_iter().flatten();
    let mut shared = sources.iter().flat_map(|source| items(&source["Mounts"]));
    let is_shared = shared.any(|mount| mount["Destination"] == target);
    if is_bound || is_shared || !of_image.any(|(path, _)| is_target(path)) {
        return false;
    }

    let mount = json!({"Type": "volume", "Source": old["Name"], "Target": target});
    push(&mut host["Mounts"], mount);
    true
}
