//! Conversions of a task's mounts.

use shoal_engine::model::{
    BindOptions, Mount as MountJson, MountDriver, TmpfsOptions, VolumeOptions,
};
use shoal_proto::spec::{Mount, MountKind, ReadOnlyDepth};

use super::{invalid_word, replaced};
use crate::error::ApiError;

pub(super) fn mount(given: MountJson) -> Result<Mount, ApiError> {
    let kind = match given.kind.to_ascii_lowercase().as_str() {
        "" | "bind" => MountKind::Bind,
        "volume" => MountKind::Volume,
        "tmpfs" => MountKind::Tmpfs,
        other @ ("cluster" | "image" | "npipe") => {
            let instead = "use the type volume, bind or tmpfs";
            return Err(replaced(&format!("a mount of type {other}"), instead));
        }
        other => return Err(invalid_word("MountType", other)),
    };
    // Some clients send the options of all kinds, and fill in one.
    fn is_set<T: Default + PartialEq>(options: Option<&T>) -> bool {
        options.is_some_and(|options| *options != T::default())
    }
    let misplaced = [
        (
            kind != MountKind::Bind && is_set(given.bind_options.as_ref()),
            "BindOptions",
        ),
        (
            kind != MountKind::Volume && is_set(given.volume_options.as_ref()),
            "VolumeOptions",
        ),
        (
            kind != MountKind::Tmpfs && is_set(given.tmpfs_options.as_ref()),
            "TmpfsOptions",
        ),
        (given.image_options.is_some(), "ImageOptions"),
    ];
    if let Some((_, member)) = misplaced.iter().find(|(wrong, _)| *wrong) {
        let kind = given.kind;
        return Err(ApiError::invalid(format!(
            "invalid mount config for type {kind:?}: field {member} must not be specified"
        )));
    }
    let bind = given.bind_options.unwrap_or_default();
    let volume = given.volume_options.unwrap_or_default();
    let driver = volume.driver_config.unwrap_or_default();
    let tmpfs = given.tmpfs_options.unwrap_or_default();
    Ok(Mount {
        kind,
        source: given.source,
        target: given.target,
        read_only: given.read_only,
        propagation: bind.propagation.to_ascii_lowercase(),
        non_recursive: bind.non_recursive,
        no_copy: volume.no_copy,
        subpath: volume.subpath,
        volume_labels: volume.labels.unwrap_or_default(),
        volume_driver: driver.name,
        volume_options: driver.options.unwrap_or_default(),
        tmpfs_size_bytes: u64::try_from(tmpfs.size_bytes)
            .map_err(|_| ApiError::invalid("Mounts.TmpfsOptions.SizeBytes cannot be negative"))?,
        tmpfs_mode: tmpfs.mode,
        tmpfs_options: tmpfs
            .options
            .iter()
            .flatten()
            .map(|parts| parts.join("="))
            .collect(),
        create_source: bind.create_mountpoint,
        read_only_depth: read_only_depth(&bind)?,
    })
}

fn read_only_depth(bind: &BindOptions) -> Result<Option<ReadOnlyDepth>, ApiError> {
    match (bind.read_only_non_recursive, bind.read_only_force_recursive) {
        (false, false) => Ok(None),
        (true, false) => Ok(Some(ReadOnlyDepth::Top)),
        (false, true) => Ok(Some(ReadOnlyDepth::All)),
        (true, true) => Err(ApiError::invalid(
            "mount options conflict: ReadOnlyNonRecursive && BindOptions.ReadOnlyForceRecursive",
        )),
    }
}

pub(super) fn mount_json(mount: &Mount) -> MountJson {
    let kind = mount.kind.into_str();
    let bind = BindOptions::from(mount);
    let volume = VolumeOptions {
        no_copy: mount.no_copy,
        labels: Some(mount.volume_labels.clone()).filter(|labels| !labels.is_empty()),
        subpath: mount.subpath.clone(),
        driver_config: (!mount.volume_driver.is_empty() || !mount.volume_options.is_empty()).then(
            || MountDriver {
                name: mount.volume_driver.clone(),
                options: Some(mount.volume_options.clone()).filter(|options| !options.is_empty()),
            },
        ),
    };
    let tmpfs = TmpfsOptions::from(mount);
    MountJson {
        kind: kind.to_owned(),
        source: mount.source.clone(),
        target: mount.target.clone(),
        read_only: mount.read_only,
        consistency: String::new(),
        bind_options: Some(bind).filter(|bind| *bind != BindOptions::default()),
        volume_options: Some(volume).filter(|volume| *volume != VolumeOptions::default()),
        tmpfs_options: Some(tmpfs).filter(|tmpfs| *tmpfs != TmpfsOptions::default()),
        image_options: None,
    }
}
