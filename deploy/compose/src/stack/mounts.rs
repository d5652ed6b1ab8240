//! The keys `volumes` and `tmpfs` of a service. A stack has no volumes of its own: each node
//! creates a volume from the mount when a task needs it.

use std::path::Path;

use shoal_model::{BindOptions, Mount, MountDriver, TmpfsOptions, VolumeOptions};
use shoal_proto::object::stack::NAMESPACE_LABEL;

use super::{Converter, text};
use crate::Project;
use crate::diagnostic::{Diagnostic, Result};
use crate::model::{self, MountType};

/// Returns a warning for each bind whose source is in the project's folder.
pub(super) fn local_binds(project: &Project) -> Vec<Diagnostic> {
    // A project in `/` has all paths of the nodes below it.
    let folder = &project.directory;
    let is_local = |path: &str| folder.parent().is_some() && Path::new(path).starts_with(folder);

    let mut warnings = Vec::new();
    for (key, service) in &project.services {
        for (index, mount) in service.volumes.iter().enumerate() {
            if let Some(path) = host_path(project, mount).filter(|path| is_local(path)) {
                let message = format!(
                    "{path} is in the project's folder on this machine, and is not sent to the \
                     nodes: put the files into a config, a volume or the image, or bind a path \
                     that the nodes have"
                );
                let index = index.to_string();
                warnings.push(project.diagnostic(&["services", key, "volumes", &index], message));
            }
        }
    }
    warnings
}

/// Returns the path on the host that a mount binds, directly or through the options of its volume.
fn host_path<'a>(project: &'a Project, mount: &'a model::Mount) -> Option<&'a str> {
    let source = mount.source.as_deref()?;
    if mount.r#type == MountType::Bind {
        return Some(source);
    }
    let options = &project.volumes.get(source)?.driver_opts;
    let is_bind = options.get("o")?.split(',').any(|word| word == "bind");
    options
        .get("device")
        .filter(|_| is_bind)
        .map(String::as_str)
}

impl Converter<'_> {
    pub(super) fn mounts(&self) -> Result<Vec<Mount>> {
        let mut mounts = Vec::new();
        for (index, given) in self.service.volumes.iter().enumerate() {
            let index = index.to_string();
            let mount = match given.r#type {
                MountType::Volume => self.volume(given)?,
                MountType::Bind => self.bind(given, &index),
                MountType::Tmpfs => long_tmpfs(given),
                MountType::Image | MountType::Cluster | MountType::NamedPipe => {
                    let message = "a stack supports the types volume, bind and tmpfs";
                    return Err(self.diagnostic(&["volumes", &index, "type"], message));
                }
            };
            mounts.push(mount);
        }
        mounts.extend(self.service.tmpfs.iter().map(|entry| short_tmpfs(entry)));
        Ok(mounts)
    }

    fn volume(&self, given: &model::Mount) -> Result<Mount> {
        let mut mount = mount("volume", given);
        let mut labels = given.volume.labels.clone();
        let mut driver = MountDriver::default();
        if let Some(key) = &given.source {
            let volume = self.object("volumes", &self.project.volumes, key)?;
            mount.source.clone_from(&volume.name);
            if !volume.external {
                labels.extend(volume.labels.clone());
                labels.insert(NAMESPACE_LABEL.to_owned(), self.project.name.clone());
                driver.name = text(&volume.driver);
                driver.options = unless_default(volume.driver_opts.clone());
            }
        }

        mount.volume_options = unless_default(VolumeOptions {
            no_copy: given.volume.nocopy,
            labels: unless_default(labels),
            subpath: text(&given.volume.subpath),
            driver_config: unless_default(driver),
        });
        Ok(mount)
    }

    fn bind(&self, given: &model::Mount, index: &str) -> Mount {
        // On one machine, the short form creates a missing source. In a cluster, the task would
        // then start with an empty folder on each node that lacks the data.
        let is_explicit = self.is_written(&["volumes", index, "bind", "create_host_path"]);
        let recursive = given.bind.recursive.as_deref();
        Mount {
            bind_options: unless_default(BindOptions {
                propagation: text(&given.bind.propagation),
                non_recursive: recursive == Some("disabled"),
                create_mountpoint: given.bind.create_host_path && is_explicit,
                read_only_non_recursive: recursive == Some("writable"),
                read_only_force_recursive: recursive == Some("readonly"),
            }),
            ..mount("bind", given)
        }
    }
}

fn mount(kind: &str, given: &model::Mount) -> Mount {
    Mount {
        kind: kind.to_owned(),
        source: text(&given.source),
        target: given.target.clone(),
        read_only: given.read_only,
        ..Mount::default()
    }
}

fn long_tmpfs(given: &model::Mount) -> Mount {
    Mount {
        tmpfs_options: unless_default(TmpfsOptions {
            size_bytes: given.tmpfs.size.unwrap_or(0),
            mode: given.tmpfs.mode.unwrap_or(0),
            options: None,
        }),
        ..mount("tmpfs", given)
    }
}

/// Converts `PATH[:OPTION,...]`.
fn short_tmpfs(entry: &str) -> Mount {
    let (target, options) = entry.split_once(':').unwrap_or((entry, ""));
    let parts = |option: &str| Vec::from_iter(option.splitn(2, '=').map(str::to_owned));
    Mount {
        kind: "tmpfs".to_owned(),
        target: target.to_owned(),
        tmpfs_options: unless_default(TmpfsOptions {
            options: unless_default(options.split_terminator(',').map(parts).collect()),
            ..TmpfsOptions::default()
        }),
        ..Mount::default()
    }
}

fn unless_default<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}
