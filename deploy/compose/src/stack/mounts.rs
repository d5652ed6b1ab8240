//! The keys `volumes` and `tmpfs` of a service. A stack has no volumes of its own: each node
//! creates a volume from the mount when a task needs it.

use shoal_model::{BindOptions, Mount, MountDriver, TmpfsOptions, VolumeOptions};
use shoal_proto::stack::NAMESPACE_LABEL;

use super::{Converter, text};
use crate::diagnostic::Result;
use crate::model::{self, MountType};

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
