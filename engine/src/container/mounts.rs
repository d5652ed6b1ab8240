//! Builds the list of a container's mounts from the options `-v`, `--mount` and `--volumes-from`
//! and from the image's volumes.

pub(crate) mod docker_paths;
pub(crate) mod fills;
pub(crate) mod image_mounts;
mod propagation;
mod typed;
pub(crate) mod unnamed;

pub(crate) use typed::check_source;
pub use unnamed::UnnamedVolumes;

use std::path::Path;

use shoal_engine_sys::fs::clean_path;
use shoal_proto::error::Failure;

use super::record::{MountKind, MountRecord};
use shoal_host::options::EngineOptions;
use shoal_model::{ContainerConfig, HostConfig};

const PROPAGATIONS: &[&str] = &[
    "private", "rprivate", "shared", "rshared", "slave", "rslave",
];

/// Returns all mounts of a container, sorted so that a parent directory comes before its
/// subdirectories.
///
/// [`CreateRequest`](shoal_model::CreateRequest) explains
/// `writable_below`. `inherited` are the mounts from `--volumes-from`. Anonymous volumes get their
/// names later: see [`MountRecord::anonymous`].
///
/// # Errors
/// A mount is invalid, or two mounts have the same destination.
pub fn plan(
    config: &ContainerConfig,
    host: &HostConfig,
    options: &EngineOptions,
    writable_below: bool,
    inherited: Vec<MountRecord>,
) -> Result<Vec<MountRecord>, Failure> {
    let mut mounts: Vec<MountRecord> = Vec::new();
    let mut asked: Vec<MountRecord> = Vec::new();
    for bind in host.binds.iter().flatten() {
        asked.push(parse_bind(bind, &host.volume_driver)?);
    }
    for mount in host.mounts.iter().flatten() {
        asked.push(typed::parse(mount)?);
    }
    for bind in asked
        .iter_mut()
        .filter(|mount| mount.kind == MountKind::Bind)
    {
        bind.writable_below |= writable_below && !bind.writable;
        docker_paths::map(options, bind)?;
        check_source(bind)?;
        propagation::settle(&options.data_root, bind)?;
    }
    let tmpfs = host.tmpfs.iter().flatten().map(|(path, _)| path);
    tmpfs
        .clone()
        .try_for_each(|path| absolute(path).map(drop))?;
    let is_tmpfs = |destination: &str| tmpfs.clone().any(|path| clean(path) == destination);
    let binds = host.binds.iter().flatten().count();
    for (index, mount) in asked.iter().enumerate() {
        let twice = asked[..index]
            .iter()
            .any(|other| other.destination == mount.destination)
            || index < binds && is_tmpfs(&mount.destination);
        if twice {
            return Err(Failure::invalid(format!(
                "Duplicate mount point: {}",
                mount.destination
            )));
        }
    }

    // For equal destinations, the order of precedence is: a tmpfs, the other mounts of the request, the last
    // inherited mount, the image's volume. Compose passes on the volumes of a former container beside a tmpfs. They
    // stay in the list, so that the next container gets them.
    for mount in inherited.into_iter().chain(asked) {
        mounts.retain(|old| old.destination != mount.destination);
        if mount.kind == MountKind::Volume || !is_tmpfs(&mount.destination) {
            mounts.push(mount);
        }
    }
    for path in config.volumes.iter().flatten().map(|(path, _)| path) {
        // As in dockerd, the path of an anonymous volume may be relative to the root.
        let destination = absolute(&format!("/{path}"))?;
        let taken =
            mounts.iter().any(|mount| mount.destination == destination) || is_tmpfs(&destination);
        if !taken {
            let mut mount = MountRecord::new(MountKind::Volume, "", destination);
            mount.anonymous = true;
            mount.driver.clone_from(&host.volume_driver);
            mounts.push(mount);
        }
    }

    let second = docker_paths::at_real_paths(&mounts);
    mounts.extend(second);
    mounts.sort_by_cached_key(|mount| {
        (
            mount.destination.matches('/').count(),
            mount.destination.clone(),
        )
    });

    Ok(mounts)
}

/// Returns the mounts that no `--tmpfs` covers.
pub(crate) fn uncovered<'a>(
    mounts: &'a [MountRecord],
    host: &'a HostConfig,
) -> impl Iterator<Item = &'a MountRecord> {
    mounts.iter().filter(|mount| !is_covered(mount, host))
}

pub(crate) fn is_covered(mount: &MountRecord, host: &HostConfig) -> bool {
    let mut tmpfs = host.tmpfs.iter().flatten();
    tmpfs.any(|(path, _)| clean(path) == mount.destination)
}

/// Parses an entry of `--volumes-from`, `container[:mode]`. Returns the container's name or id, and
/// whether its mounts are inherited read-only.
///
/// # Errors
/// The entry is empty or its mode is invalid.
pub fn parse_volumes_from(entry: &str) -> Result<(&str, bool), Failure> {
    if entry.is_empty() {
        return Err(Failure::invalid(
            "volumes-from specification cannot be an empty string",
        ));
    }

    let (container, mode) = entry.split_once(':').unwrap_or((entry, "rw"));
    let is_valid = |option| matches!(option, "ro" | "rw" | "z" | "Z");
    if !mode.is_empty() && (!mode.split(',').all(is_valid) || !agrees(mode)) {
        return Err(Failure::invalid(format!("invalid mode: {mode}")));
    }
    Ok((container, mode.split(',').any(|option| option == "ro")))
}

/// Returns the mounts that a container takes over from another container with `--volumes-from`.
pub fn inherit(from: &[MountRecord], read_only: bool) -> Vec<MountRecord> {
    let mut mounts: Vec<_> = from
        .iter()
        .filter(|mount| !matches!(mount.kind, MountKind::Tmpfs | MountKind::Image))
        .cloned()
        .collect();
    for mount in &mut mounts {
        mount.writable &= !read_only;
        // An anonymous volume is removed with the container that created it, not with a container
        // that inherits the mount.
        mount.anonymous = false;
        // The image of a helper, such as that of a backup, must not change the volume.
        mount.no_copy = true;
    }
    mounts
}

fn parse_bind(text: &str, volume_driver: &str) -> Result<MountRecord, Failure> {
    let invalid = || Failure::invalid(format!("invalid volume specification: '{text}'"));
    let parts: Vec<&str> = text.split(':').collect();
    let (source, destination, mode) = match parts[..] {
        // A path without a source is an anonymous volume.
        [destination] => ("", destination, ""),
        [source, destination] if is_mode(destination) && source.starts_with('/') => {
            return Err(Failure::invalid(format!(
                "invalid volume specification: '{text}': write '{source}:TARGET:{destination}'"
            )));
        }
        [source, destination] => (source, destination, ""),
        [source, destination, mode] => (source, destination, mode),
        _ => return Err(invalid()),
    };

    if destination.is_empty() || (source.is_empty() && parts.len() > 1) {
        return Err(invalid());
    }
    let destination = absolute(destination)?;
    let kind = if source.starts_with('/') {
        MountKind::Bind
    } else {
        MountKind::Volume
    };

    let mut mount = MountRecord::new(kind, "", destination);
    mode.clone_into(&mut mount.mode);
    for option in mode.split(',').filter(|option| !option.is_empty()) {
        match option {
            "ro" => mount.writable = false,
            "rw" | "z" | "Z" | "cached" | "delegated" | "consistent" => {}
            "nocopy" if kind == MountKind::Volume => mount.no_copy = true,
            other if kind == MountKind::Bind && PROPAGATIONS.contains(&other) => {
                other.clone_into(&mut mount.propagation)
            }
            _ => return Err(Failure::invalid(format!("invalid mode: {mode}"))),
        }
    }
    if !agrees(mode) {
        return Err(Failure::invalid(format!("invalid mode: {mode}")));
    }

    if kind == MountKind::Bind {
        mount.source = clean(source);
        mount.create_source = true;
        return Ok(mount);
    }

    if mount.mode.is_empty() {
        // dockerd shows `z` as the default mode of a volume.
        "z".clone_into(&mut mount.mode);
    }

    volume_driver.clone_into(&mut mount.driver);
    if source.is_empty() {
        mount.anonymous = true;
        mount.mode.clear();
        return Ok(mount);
    }

    crate::volume::name::check(source)?;
    source.clone_into(&mut mount.volume);
    Ok(mount)
}

/// Returns whether the options of a mode do not contradict or repeat each other, such as `rw,ro`.
fn agrees(mode: &str) -> bool {
    const GROUPS: [&[&str]; 5] = [
        &["ro", "rw"],
        &["z", "Z"],
        &["nocopy"],
        &["cached", "delegated", "consistent"],
        PROPAGATIONS,
    ];
    GROUPS.iter().all(|group| {
        let of_group = mode.split(',').filter(|option| group.contains(option));
        of_group.count() <= 1
    })
}

fn is_mode(text: &str) -> bool {
    text.split(',').all(|option| {
        matches!(
            option,
            "ro" | "rw" | "z" | "Z" | "nocopy" | "cached" | "delegated" | "consistent"
        ) || PROPAGATIONS.contains(&option)
    })
}

/// Cleans the destination of a mount. Fails if it is relative or the root.
fn absolute(path: &str) -> Result<String, Failure> {
    if !path.starts_with('/') {
        return Err(Failure::invalid(format!(
            "invalid mount path: '{path}' mount path must be absolute"
        )));
    }
    let cleaned = clean(path);
    if cleaned == "/" {
        return Err(Failure::invalid(
            "invalid specification: destination can't be '/'",
        ));
    }
    Ok(cleaned)
}

/// Makes a path absolute and removes `.`, `..`, double slashes and trailing slashes, as Go's
/// `path.Clean` does for an absolute path.
pub fn clean(path: &str) -> String {
    let cleaned = clean_path(Path::new(path));
    cleaned.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(
        config: &ContainerConfig,
        host: &HostConfig,
        writable_below: bool,
    ) -> Result<Vec<MountRecord>, Failure> {
        let options = EngineOptions::default();
        super::plan(config, host, &options, writable_below, Vec::new())
    }

    fn bind(text: &str) -> MountRecord {
        parse_bind(text, "").unwrap_or_else(|failure| panic!("{text}: {failure}"))
    }

    #[test]
    fn binds_are_parsed_like_docker() {
        let mount = bind("/host/../a:/b/:ro,rshared");
        assert_eq!(
            (mount.source.as_str(), mount.destination.as_str()),
            ("/a", "/b")
        );
        assert_eq!(
            (mount.writable, mount.propagation.as_str(), mount.kind),
            (false, "rshared", MountKind::Bind)
        );

        let mount = bind("data:/d:nocopy");
        assert_eq!(
            (mount.volume.as_str(), mount.no_copy, mount.kind),
            ("data", true, MountKind::Volume)
        );
        assert!(bind("/only").anonymous);
        assert_eq!(bind("vol:/data").mode, "z");
    }

    #[test]
    fn invalid_binds_are_refused() {
        for text in [
            "",
            "a:b:c:d",
            "x:/",
            "x:relative",
            ":/a:ro",
            ":/a",
            "/a:rw",
            "/a:/b:rw,what",
            "../a:/b",
            "v:/x:rshared",
        ] {
            assert!(parse_bind(text, "").is_err(), "{text:?} was accepted");
        }
    }

    #[test]
    fn duplicate_destinations_are_refused() {
        let config = ContainerConfig {
            volumes: Some([("/data".into(), Default::default())].into()),
            ..Default::default()
        };
        let host = |binds: &[&str]| HostConfig {
            binds: Some(binds.iter().map(|bind| (*bind).to_owned()).collect()),
            ..HostConfig::default()
        };
        let mounts = plan(&config, &host(&["v1:/data", "/tmp:/a/b/c", "w1:/a"]), false).unwrap();
        let order: Vec<_> = mounts
            .iter()
            .map(|mount| mount.destination.as_str())
            .collect();
        assert_eq!(order, ["/a", "/data", "/a/b/c"]);
        assert!(!mounts[1].anonymous);
        assert!(plan(&config, &host(&["v1:/x", "w1:/x"]), false).is_err());
        assert!(plan(&config, &host(&[]), false).unwrap()[0].anonymous);
    }

    #[test]
    fn read_only_binds_of_old_clients_are_not_recursive() {
        let binds = ["/tmp:/a:ro", "/tmp:/b", "v1:/c:ro"].map(str::to_owned);
        let host = HostConfig {
            binds: Some(binds.into()),
            ..HostConfig::default()
        };
        for (of_old, expected) in [(true, [true, false, false]), (false, [false; 3])] {
            let mounts = plan(&ContainerConfig::default(), &host, of_old).unwrap();
            assert_eq!(
                mounts
                    .iter()
                    .map(|mount| mount.writable_below)
                    .collect::<Vec<_>>(),
                expected
            );
        }
    }

    #[test]
    fn tmpfs_path_must_be_absolute_and_not_the_root() {
        for (path, expected) in [
            ("x", "invalid mount path: 'x' mount path must be absolute"),
            ("", "invalid mount path: '' mount path must be absolute"),
            ("/", "invalid specification: destination can't be '/'"),
        ] {
            let host = HostConfig {
                tmpfs: Some([(path.to_owned(), String::new())].into()),
                ..HostConfig::default()
            };
            let refused = plan(&ContainerConfig::default(), &host, false).unwrap_err();
            assert_eq!(refused.message, expected);
        }
    }

    #[test]
    fn inherited_mounts_may_be_read_only() {
        let from = vec![bind("v1:/data"), bind("/only")];
        let mounts = inherit(&from, true);
        assert!(
            mounts
                .iter()
                .all(|mount| !mount.writable && !mount.anonymous)
        );
    }

    #[test]
    fn volumes_from_is_parsed_like_dockerd() {
        for (entry, expected) in [
            ("a", ("a", false)),
            ("a:ro", ("a", true)),
            ("a:", ("a", false)),
            ("a:z,ro", ("a", true)),
        ] {
            assert_eq!(parse_volumes_from(entry).unwrap(), expected, "{entry}");
        }
        for (entry, expected) in [
            ("", "volumes-from specification cannot be an empty string"),
            ("a:x", "invalid mode: x"),
            ("a:rw,ro", "invalid mode: rw,ro"),
            ("a:b:c", "invalid mode: b:c"),
        ] {
            assert_eq!(
                parse_volumes_from(entry).unwrap_err().message,
                expected,
                "{entry}"
            );
        }
    }

    #[test]
    fn a_tmpfs_covers_the_volumes_of_other_containers() {
        let host = serde_json::json!({
            "Tmpfs": { "/a": "", "/b": "" },
            "Mounts": [{ "Type": "volume", "Source": "former", "Target": "/a" }],
        });
        let host: HostConfig = serde_json::from_value(host).unwrap();
        let inherited = inherit(&[bind("one:/b"), bind("two:/c"), bind("three:/c")], false);
        let config = ContainerConfig::default();
        let mounts =
            super::plan(&config, &host, &EngineOptions::default(), false, inherited).unwrap();
        assert_eq!(mounts[0].volume, "former");
        let left =
            Vec::from_iter(uncovered(&mounts, &host).map(|mount| (&*mount.volume, mount.no_copy)));
        assert_eq!(left, [("three", true)]);
    }
}
