//! Reads mounts that have a type, as `docker run --mount` sends them.

use std::path::{Component, Path};

use shoal_model::Mount;
use shoal_proto::error::Failure;

use super::{PROPAGATIONS, absolute, clean};
use crate::container::record::{MountKind, MountRecord};

/// Checks a mount, and returns the record for it.
pub(super) fn parse(mount: &Mount) -> Result<MountRecord, Failure> {
    let wrong = |what: &str| {
        Failure::invalid(format!(
            "invalid mount config for type \"{}\": {what}",
            mount.kind
        ))
    };

    if mount.target.is_empty() {
        return Err(wrong("field Target must not be empty"));
    }
    let destination = absolute(&mount.target)?;
    let strange = [
        (
            "BindOptions",
            mount.kind != "bind" && mount.bind_options.is_some(),
        ),
        (
            "VolumeOptions",
            mount.kind != "volume" && mount.volume_options.is_some(),
        ),
        (
            "TmpfsOptions",
            mount.kind != "tmpfs" && mount.tmpfs_options.is_some(),
        ),
        (
            "ImageOptions",
            mount.kind != "image" && mount.image_options.is_some(),
        ),
    ];

    if let Some((name, _)) = strange.iter().find(|(_, given)| *given) {
        return Err(wrong(&format!("field {name} must not be specified")));
    }
    let mut record = match mount.kind.as_str() {
        "bind" => from_bind(mount, destination, &wrong)?,
        "volume" => from_volume(mount, destination, &wrong)?,
        "tmpfs" => from_tmpfs(mount, destination, &wrong)?,
        "image" => from_image(mount, destination, &wrong)?,
        _ => return Err(wrong("mount type unknown")),
    };

    record.writable = !mount.read_only;
    Ok(record)
}

fn from_bind(
    mount: &Mount,
    destination: String,
    wrong: &dyn Fn(&str) -> Failure,
) -> Result<MountRecord, Failure> {
    if mount.source.is_empty() {
        return Err(wrong("field Source must not be empty"));
    }
    if !mount.source.starts_with('/') {
        return Err(wrong(&format!(
            "invalid mount path: '{}' mount path must be absolute",
            mount.source
        )));
    }

    let mut record = MountRecord::new(MountKind::Bind, clean(&mount.source), destination);
    let options = mount.bind_options.clone().unwrap_or_default();
    record.propagation = options.propagation;
    if !record.propagation.is_empty() && !PROPAGATIONS.contains(&record.propagation.as_str()) {
        return Err(wrong(&format!(
            "invalid propagation mode: {}",
            record.propagation
        )));
    }

    record.non_recursive = options.non_recursive;
    record.create_source = options.create_mountpoint;
    let conflicts = [
        (
            !mount.read_only && options.read_only_non_recursive,
            "!ReadOnly && BindOptions.ReadOnlyNonRecursive",
        ),
        (
            !mount.read_only && options.read_only_force_recursive,
            "!ReadOnly && BindOptions.ReadOnlyForceRecursive",
        ),
        (
            options.read_only_non_recursive && options.read_only_force_recursive,
            "ReadOnlyNonRecursive && BindOptions.ReadOnlyForceRecursive",
        ),
    ];
    if let Some((_, what)) = conflicts.iter().find(|(conflict, _)| *conflict) {
        return Err(Failure::invalid(format!("mount options conflict: {what}")));
    }

    // By default the mounts that are below a read-only bind mount at its start are read-only as well.
    // Every kernel that Shoal supports can do this. As with dockerd, mounts that arrive later by
    // propagation keep their own flags.
    record.writable_below = options.read_only_non_recursive;
    Ok(record)
}

/// Fails if the source of a bind mount is missing and will not be created.
pub(crate) fn check_source(bind: &MountRecord) -> Result<(), Failure> {
    if bind.create_source || Path::new(&bind.source).exists() {
        return Ok(());
    }
    Err(Failure::invalid(format!(
        "invalid mount config for type \"bind\": bind source path does not exist: {}",
        bind.source
    )))
}

fn from_volume(
    mount: &Mount,
    destination: String,
    wrong: &dyn Fn(&str) -> Failure,
) -> Result<MountRecord, Failure> {
    let mut record = MountRecord::new(MountKind::Volume, "", destination);
    let options = mount.volume_options.clone().unwrap_or_default();
    "z".clone_into(&mut record.mode);
    record.no_copy = options.no_copy;
    record.subpath = options.subpath;
    record.volume_labels = options.labels;
    let driver = options.driver_config.unwrap_or_default();
    record.driver = driver.name;
    record.volume_options = driver.options;
    if leads_out(&record.subpath) {
        return Err(wrong("subpath must be a relative path within the volume"));
    }
    if mount.source.is_empty() {
        if !record.subpath.is_empty() {
            return Err(wrong("must not set Subpath when using anonymous volumes"));
        }
        record.anonymous = true;
    } else {
        crate::volume::name::check(&mount.source)?;
        record.volume.clone_from(&mount.source);
    }

    Ok(record)
}

/// Returns whether a subpath is absolute or contains `..`. Symbolic links are not checked here: the
/// runtime does not follow a link that leads out of the volume or image.
fn leads_out(subpath: &str) -> bool {
    Path::new(subpath)
        .components()
        .any(|part| !matches!(part, Component::Normal(_) | Component::CurDir))
}

fn from_image(
    mount: &Mount,
    destination: String,
    wrong: &dyn Fn(&str) -> Failure,
) -> Result<MountRecord, Failure> {
    if mount.source.is_empty() {
        return Err(wrong("field Source must not be empty"));
    }
    let mut record = MountRecord::new(MountKind::Image, mount.source.clone(), destination);
    record.subpath = mount.image_options.clone().unwrap_or_default().subpath;
    if leads_out(&record.subpath) {
        return Err(wrong("subpath must be a relative path within the image"));
    }
    Ok(record)
}

fn from_tmpfs(
    mount: &Mount,
    destination: String,
    wrong: &dyn Fn(&str) -> Failure,
) -> Result<MountRecord, Failure> {
    if !mount.source.is_empty() {
        return Err(wrong("field Source must not be specified"));
    }
    let mut record = MountRecord::new(MountKind::Tmpfs, "", destination);
    let options = mount.tmpfs_options.clone().unwrap_or_default();
    if options.size_bytes < 0 {
        return Err(wrong("field SizeBytes must not be negative"));
    }
    if options.size_bytes > 0 {
        record
            .tmpfs_options
            .push(format!("size={}", options.size_bytes));
    }

    if options.mode != 0 {
        record
            .tmpfs_options
            .push(format!("mode={:o}", options.mode));
    }

    for option in options.options.iter().flatten() {
        match &option[..] {
            [name] => record.tmpfs_options.push(name.clone()),
            [name, value] => record.tmpfs_options.push(format!("{name}={value}")),
            _ => return Err(wrong("invalid option array length")),
        }
    }

    Ok(record)
}

#[cfg(test)]
mod tests {
    use shoal_model::{BindOptions, TmpfsOptions, VolumeOptions};

    use super::*;

    #[test]
    fn mounts_are_checked_like_docker() {
        let mount = |kind: &str, source: &str, target: &str| Mount {
            kind: kind.to_owned(),
            source: source.to_owned(),
            target: target.to_owned(),
            ..Mount::default()
        };
        for (mount, text) in [
            (
                mount("bind", "/does/not/exist", "/x"),
                "invalid mount config for type \"bind\": bind source path does not exist: \
                 /does/not/exist",
            ),
            (
                mount("volume", "v", ""),
                "invalid mount config for type \"volume\": field Target must not be empty",
            ),
            (
                mount("tmpfs", "x", "/x"),
                "invalid mount config for type \"tmpfs\": field Source must not be specified",
            ),
            (
                mount("npipe", "", "/x"),
                "invalid mount config for type \"npipe\": mount type unknown",
            ),
        ] {
            let checked = parse(&mount).and_then(|record| check_source(&record));
            assert_eq!(checked.unwrap_err().message, text);
        }
        let mut tmpfs = mount("tmpfs", "", "/x");
        tmpfs.tmpfs_options = Some(TmpfsOptions {
            size_bytes: 64,
            mode: 0o700,
            options: None,
        });
        assert_eq!(
            parse(&tmpfs).unwrap().tmpfs_options,
            ["size=64", "mode=700"]
        );

        tmpfs.tmpfs_options = Some(TmpfsOptions {
            size_bytes: -1,
            ..TmpfsOptions::default()
        });
        assert!(parse(&tmpfs).unwrap_err().message.contains("SizeBytes"));

        let mut volume = mount("volume", "v", "/x");
        volume.volume_options = Some(VolumeOptions {
            subpath: "../up".to_owned(),
            ..VolumeOptions::default()
        });
        assert!(parse(&volume).is_err());
    }

    #[test]
    fn options_for_read_only_mounts_are_checked() {
        let check = |read_only: bool, options: BindOptions| {
            let mount = Mount {
                kind: "bind".to_owned(),
                source: "/tmp".to_owned(),
                target: "/x".to_owned(),
                read_only,
                bind_options: Some(options),
                ..Mount::default()
            };
            parse(&mount).map(|record| (record.writable_below, record.non_recursive))
        };
        let not_below = BindOptions {
            read_only_non_recursive: true,
            ..BindOptions::default()
        };
        let all_below = BindOptions {
            read_only_force_recursive: true,
            ..BindOptions::default()
        };
        let alone = BindOptions {
            non_recursive: true,
            ..all_below.clone()
        };
        assert_eq!(check(true, not_below.clone()), Ok((true, false)));
        assert_eq!(check(true, all_below.clone()), Ok((false, false)));
        assert_eq!(check(true, alone), Ok((false, true)));

        let both = BindOptions {
            read_only_force_recursive: true,
            ..not_below.clone()
        };
        for (read_only, options, text) in [
            (
                false,
                not_below,
                "!ReadOnly && BindOptions.ReadOnlyNonRecursive",
            ),
            (
                false,
                all_below,
                "!ReadOnly && BindOptions.ReadOnlyForceRecursive",
            ),
            (
                true,
                both,
                "ReadOnlyNonRecursive && BindOptions.ReadOnlyForceRecursive",
            ),
        ] {
            let refused = check(read_only, options).unwrap_err();
            assert_eq!(refused.message, format!("mount options conflict: {text}"));
        }
    }
}
