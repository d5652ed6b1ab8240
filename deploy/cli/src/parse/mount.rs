//! Parses `--mount type=volume,source=data,target=/data,readonly` into the API's `Mount` object.

use shoal_api_types::{BindOptions, Mount, VolumeOptions};
use shoal_proto::syntax::boolean;

use super::{csv, pair, size};

/// Parses the value of one `--mount` flag.
pub(crate) fn mount(text: &str) -> Result<Mount, String> {
    let mut mount = Mount {
        kind: "volume".to_owned(),
        ..Mount::default()
    };
    for (key, value) in csv::pairs(text)? {
        let is_on = || truth(&key, value.as_deref());
        match key.as_str() {
            "readonly" | "ro" => mount.read_only |= is_on()?,
            // A switch that is off adds no options, so it fits every type of mount.
            "volume-nocopy" | "bind-nonrecursive" | "bind-create-src" if !is_on()? => {}
            "volume-nocopy" => volume(&mut mount).no_copy = true,
            "bind-nonrecursive" => bind(&mut mount).non_recursive = true,
            "bind-create-src" => bind(&mut mount).create_mountpoint = true,
            _ => {
                let value = value
                    .ok_or_else(|| format!("invalid field '{key}' must be a key=value pair"))?;
                field(&mut mount, &key, value)?;
            }
        }
    }

    check(&mount, text)?;
    Ok(mount)
}

fn bind(mount: &mut Mount) -> &mut BindOptions {
    mount.bind_options.get_or_insert_default()
}

fn volume(mount: &mut Mount) -> &mut VolumeOptions {
    mount.volume_options.get_or_insert_default()
}

fn truth(key: &str, value: Option<&str>) -> Result<bool, String> {
    let value = value.unwrap_or("true");
    boolean::parse(value).ok_or_else(|| format!("invalid value for {key}: {value} (true or false)"))
}

fn field(mount: &mut Mount, key: &str, value: String) -> Result<(), String> {
    match key {
        "type" => mount.kind = value.to_ascii_lowercase(),
        "source" | "src" => mount.source = absolute(&value),
        "target" | "dst" | "destination" => mount.target = value,
        "consistency" => mount.consistency = value.to_ascii_lowercase(),
        "bind-propagation" => bind(mount).propagation = value.to_ascii_lowercase(),
        "bind-recursive" => bind_recursive(mount, &value)?,
        "volume-subpath" => volume(mount).subpath = value,
        "volume-driver" => volume(mount).driver_config.get_or_insert_default().name = value,
        "volume-label" => {
            let labels = volume(mount).labels.get_or_insert_default();
            labels.extend([pair::split(&value)]);
        }
        "volume-opt" => {
            let driver = volume(mount).driver_config.get_or_insert_default();
            let options = driver.options.get_or_insert_default();
            options.extend([pair::split(&value)]);
        }
        "image-subpath" => mount.image_options.get_or_insert_default().subpath = value,
        "tmpfs-size" => {
            mount.tmpfs_options.get_or_insert_default().size_bytes = size::bytes(&value)?;
        }
        "tmpfs-opt" => {
            let options = mount
                .tmpfs_options
                .get_or_insert_default()
                .options
                .get_or_insert_default();
            options.push(value.splitn(2, '=').map(str::to_owned).collect());
        }
        "tmpfs-mode" => {
            let mode = u32::from_str_radix(&value, 8)
                .map_err(|_| format!("invalid value for tmpfs-mode: {value} (octal)"))?;
            mount.tmpfs_options.get_or_insert_default().mode = mode;
        }
        _ => {
            return Err(format!(
                "unexpected key '{key}' in mount (type, source, target, readonly, bind-*, \
                 volume-*, tmpfs-*)"
            ));
        }
    }

    Ok(())
}

/// Resolves a relative source, such as `./data`, against the working directory. Returns other
/// sources unchanged.
pub(super) fn absolute(source: &str) -> String {
    if source.starts_with('.') {
        let folder = std::env::current_dir().unwrap_or_default();
        return normal(&folder.join(source)).to_string_lossy().into_owned();
    }
    source.to_owned()
}

/// Removes `.` and `..` components from a path.
pub(crate) fn normal(path: &std::path::Path) -> std::path::PathBuf {
    let mut result = std::path::PathBuf::new();
    for component in path.components() {
        match component {
            std::path::Component::ParentDir => drop(result.pop()),
            std::path::Component::CurDir => {}
            other => result.push(other),
        }
    }
    result
}

fn bind_recursive(mount: &mut Mount, value: &str) -> Result<(), String> {
    match value {
        "enabled" => {}
        "disabled" => bind(mount).non_recursive = true,
        "writable" => bind(mount).read_only_non_recursive = true,
        "readonly" => bind(mount).read_only_force_recursive = true,
        _ => {
            return Err(format!(
                "invalid value for bind-recursive: {value} (enabled, disabled, writable, readonly)"
            ));
        }
    }
    Ok(())
}

fn check(mount: &Mount, text: &str) -> Result<(), String> {
    let kind = mount.kind.as_str();
    if !["bind", "volume", "tmpfs", "npipe", "cluster", "image"].contains(&kind) {
        return Err(format!("invalid mount type '{kind}' (bind, volume, tmpfs)"));
    }

    if mount.target.is_empty() {
        return Err(format!("target is required in mount '{text}'"));
    }

    for (is_given, owner) in [
        (mount.bind_options.is_some(), "bind"),
        (mount.volume_options.is_some(), "volume"),
        (mount.tmpfs_options.is_some(), "tmpfs"),
    ] {
        if is_given && kind != owner {
            return Err(format!(
                "cannot mix '{owner}-*' options with mount type '{kind}'"
            ));
        }
    }

    if kind == "tmpfs" && !mount.source.is_empty() {
        return Err("source must not be given for a tmpfs mount".to_owned());
    }

    if kind == "bind" && mount.source.is_empty() {
        return Err(format!("source is required in bind mount '{text}'"));
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_three_kinds() {
        let mount = |text: &str| mount(text).map(|mount| json!(mount));
        assert_eq!(
            mount("source=data,target=/data").unwrap(),
            json!({"Type": "volume", "Source": "data", "Target": "/data"})
        );
        assert_eq!(
            mount("type=bind,src=/a,dst=/b,readonly,bind-propagation=rshared").unwrap(),
            json!({"Type": "bind", "Source": "/a", "Target": "/b", "ReadOnly": true, "BindOptions": {"Propagation": "rshared"}})
        );
        assert_eq!(
            mount("type=tmpfs,target=/t,tmpfs-size=64m,tmpfs-mode=1777").unwrap(),
            json!({"Type": "tmpfs", "Target": "/t", "TmpfsOptions": {"SizeBytes": 64 << 20, "Mode": 0o1777}})
        );
        assert_eq!(
            mount("target=/d,volume-driver=local,volume-opt=type=nfs,\"volume-opt=o=addr=1,rw\",volume-label=a=b,volume-nocopy").unwrap(),
            json!({"Type": "volume", "Target": "/d", "VolumeOptions": {"NoCopy": true, "Labels": {"a": "b"},
                "DriverConfig": {"Name": "local", "Options": {"type": "nfs", "o": "addr=1,rw"}}}})
        );
        assert_eq!(
            mount("type=volume,target=/d,readonly=false").unwrap(),
            json!({"Type": "volume", "Target": "/d"})
        );
    }

    #[test]
    fn what_is_wrong_is_said() {
        for text in [
            "",
            "type=volume",
            "type=bind,target=/b",
            "type=weird,target=/b",
            "target",
            "type=tmpfs,source=x,target=/t",
            "type=bind,source=/a,target=/b,volume-nocopy",
            "target=/a,readonly=perhaps",
            "target=/a,what=1",
            "type=tmpfs,target=/t,tmpfs-mode=9",
        ] {
            assert!(mount(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn no_text_panics(text in "[a-z=,/\".-]{0,40}") {
            let _ = mount(&text);
        }
    }
}
