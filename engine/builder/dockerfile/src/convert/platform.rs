//! Platforms as Dockerfiles write them: `linux/arm64`, `arm/v7`, `x86_64`.

use shoal_buildkit::pb;
use shoal_image::oci::platform::Platform;
use shoal_proto::syntax::platform::host_architecture;

use crate::Error;

/// Parses the name of a platform. Spellings with the same meaning give equal values, as in containerd.
pub(super) fn parse(text: &str) -> Result<pb::Platform, Error> {
    let is_empty = text.trim().is_empty() || text.split('/').any(str::is_empty);
    if is_empty || text.split('/').count() > 3 {
        return Err(Error::new(format!(
            "failed to parse platform {text:?}: it must have the form os[/architecture[/variant]]"
        )));
    }
    let platform = Platform::parse_request(text)
        .map_err(|reason| Error::new(format!("failed to parse platform {reason}")))?;
    let or = |value: String, other: &str| match value.is_empty() {
        true => other.to_owned(),
        false => value,
    };
    Ok(normal(pb::Platform {
        architecture: or(platform.architecture, host_architecture()),
        os: or(platform.os, "linux"),
        variant: platform.variant,
        os_version: platform.os_version,
        os_features: Vec::new(),
    }))
}

/// Removes the variants that every processor of the architecture has, and adds that of 32-bit ARM.
pub(super) fn normal(mut platform: pb::Platform) -> pb::Platform {
    match (platform.architecture.as_str(), platform.variant.as_str()) {
        ("amd64", "v1") | ("arm64", "v8" | "8") => platform.variant.clear(),
        ("arm", "") => "v7".clone_into(&mut platform.variant),
        ("arm", variant @ ("5" | "6" | "7" | "8")) => platform.variant = format!("v{variant}"),
        _ => {}
    }
    platform
}

/// Returns the name of a platform, such as `linux/arm/v7`.
pub(crate) fn name(platform: &pb::Platform) -> String {
    let mut name = format!("{}/{}", platform.os, platform.architecture);
    if !platform.variant.is_empty() {
        name.push('/');
        name.push_str(&platform.variant);
    }
    name
}

/// Returns whether programs for both platforms are the same kind of file.
pub(super) fn is_same_machine(one: &pb::Platform, other: &pb::Platform) -> bool {
    one.os == other.os && one.architecture == other.architecture
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_one_platform_are_equal() {
        for (text, expected) in [
            ("linux/amd64", "linux/amd64"),
            ("linux/x86_64", "linux/amd64"),
            ("linux/amd64/v1", "linux/amd64"),
            ("linux/amd64/v3", "linux/amd64/v3"),
            ("linux/arm64/v8", "linux/arm64"),
            ("aarch64", "linux/arm64"),
            ("linux/arm", "linux/arm/v7"),
            ("linux/arm/6", "linux/arm/v6"),
            ("windows/amd64", "windows/amd64"),
        ] {
            assert_eq!(
                parse(text).map(|platform| name(&platform)),
                Ok(expected.to_owned())
            );
        }
        for text in ["", "linux/", "nonsense", "a/b/c/d"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
