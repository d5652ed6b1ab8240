//! Options of the `local` volume driver (`type`, `device`, `o`), which mount a file system as the
//! volume.

use std::collections::BTreeMap;
use std::path::Path;

use shoal_proto::error::Failure;

/// Names of all options that dockerd's `local` driver accepts.
const KNOWN: [&str; 4] = ["type", "o", "device", "size"];

/// File system that is mounted as the volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct MountSource {
    /// Type of the file system.
    pub(super) kind: String,
    /// Device to mount. With the mount option `bind`, this is a directory.
    pub(super) device: String,
    /// Mount options, in the form of `mount -o`.
    pub(super) options: String,
}

/// Checks the options as dockerd does. Returns `None` if the volume is a plain directory.
///
/// # Errors
/// An option is unknown, or a required option is missing.
pub(super) fn parse(options: &BTreeMap<String, String>) -> Result<Option<MountSource>, Failure> {
    if let Some(unknown) = options.keys().find(|name| !KNOWN.contains(&name.as_str())) {
        return Err(Failure::invalid(format!("invalid option: {unknown:?}")));
    }
    if options.contains_key("size") {
        return Err(Failure::invalid(
            "quota size requested but no quota support: use type=tmpfs with o=size=…, or a device of that size",
        ));
    }
    for (option, needed) in [
        ("device", &["type"][..]),
        ("type", &["device"]),
        ("o", &["device", "type"]),
    ] {
        if options.contains_key(option)
            && let Some(missing) = needed.iter().find(|name| !options.contains_key(**name))
        {
            return Err(Failure::invalid(format!(
                "missing required option: {missing:?}"
            )));
        }
    }
    let value = |name: &str| options.get(name).cloned().unwrap_or_default();
    let source = MountSource {
        kind: value("type"),
        device: value("device"),
        options: value("o"),
    };
    Ok(options.contains_key("device").then_some(source))
}

/// Returns the options in a volume's folder that was copied from dockerd. Without them, containers would write to the
/// local disk instead of a share.
pub(super) fn of_dockerd(folder: &Path) -> Option<BTreeMap<String, String>> {
    let stored: serde_json::Value =
        serde_json::from_slice(&std::fs::read(folder.join("opts.json")).ok()?).ok()?;
    let names = [
        ("type", "MountType"),
        ("o", "MountOpts"),
        ("device", "MountDevice"),
    ];
    let option = |(name, field): (&str, &str)| {
        let value = stored
            .get(field)?
            .as_str()
            .filter(|value| !value.is_empty())?;
        Some((name.to_owned(), value.to_owned()))
    };
    Some(names.into_iter().filter_map(option).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(options: &[(&str, &str)]) -> Result<Option<MountSource>, String> {
        let options = options
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        parse(&options).map_err(|failure| failure.message)
    }

    #[test]
    fn options_are_checked_as_dockerd_does() {
        assert_eq!(with(&[]), Ok(None));
        let source = with(&[("type", "tmpfs"), ("device", "tmpfs"), ("o", "size=1m")])
            .unwrap()
            .unwrap();
        assert_eq!(
            (source.kind.as_str(), source.options.as_str()),
            ("tmpfs", "size=1m")
        );
        assert_eq!(
            with(&[("colour", "red")]).unwrap_err(),
            "invalid option: \"colour\""
        );
        assert_eq!(
            with(&[("type", "tmpfs")]).unwrap_err(),
            "missing required option: \"device\""
        );
        assert_eq!(
            with(&[("o", "bind")]).unwrap_err(),
            "missing required option: \"device\""
        );
        assert_eq!(
            with(&[("size", "1g")]).unwrap_err(),
            "quota size requested but no quota support: use type=tmpfs with o=size=…, or a device of that size"
        );
    }
}
