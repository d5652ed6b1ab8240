//! The platform that an image was built for, such as `linux/amd64`.

use std::cmp::Reverse;
use std::fmt;

use serde::{Deserialize, Serialize};
use shoal_model::ImagePlatform;
use shoal_proto::syntax::platform::{go_architecture, host_architecture};

/// Operating system and processor architecture. An empty field in a request matches every value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Platform {
    /// Architecture as Go names it, such as `amd64`.
    #[serde(deserialize_with = "shoal_model::null_as_default")]
    pub architecture: String,
    #[serde(deserialize_with = "shoal_model::null_as_default")]
    pub os: String,
    /// Version of Windows that the image needs; empty for other systems. Requests cannot select it.
    #[serde(
        rename = "os.version",
        skip_serializing_if = "String::is_empty",
        deserialize_with = "shoal_model::null_as_default"
    )]
    pub os_version: String,
    /// Variant of the architecture, such as `v8`; empty if there is none.
    #[serde(
        skip_serializing_if = "String::is_empty",
        deserialize_with = "shoal_model::null_as_default"
    )]
    pub variant: String,
}

impl Platform {
    /// Parses `os[/architecture[/variant]]`, or an architecture alone. Accepts the same aliases of
    /// architectures as containerd.
    pub fn parse(text: &str) -> Self {
        let text = text.to_lowercase();
        let mut parts = text.split('/');
        let first = parts.next().unwrap_or_default();
        let second = parts.next();
        let variant = parts.next().unwrap_or_default().to_owned();
        let (os, architecture) = match (first, second) {
            (os, Some(name)) => (os, name),
            (os @ ("" | "linux" | "windows" | "darwin" | "freebsd"), None) => (os, ""),
            (name, None) => ("", name),
        };
        let implied = match architecture {
            "armhf" | "armv7l" => "v7",
            "armel" => "v6",
            _ => "",
        };
        Self {
            architecture: go_architecture(architecture).to_owned(),
            os: os.to_owned(),
            variant: if variant.is_empty() {
                implied.to_owned()
            } else {
                variant
            },
            ..Self::default()
        }
    }

    /// Parses the platform in a user's request, like [`Self::parse`].
    ///
    /// # Errors
    /// Fails if a single word is neither a system nor an architecture, as in containerd.
    pub fn parse_request(text: &str) -> Result<Self, String> {
        const ARCHITECTURES: [&str; 13] = [
            "386", "amd64", "arm", "arm64", "loong64", "mips", "mips64", "mips64le", "mipsle",
            "ppc64", "ppc64le", "riscv64", "s390x",
        ];
        let platform = Self::parse(text);
        let is_known = ARCHITECTURES.contains(&platform.architecture.as_str());
        if platform.os.is_empty() && !is_known {
            return Err(format!(
                "{text:?}: unknown operating system or architecture: invalid argument"
            ));
        }
        Ok(platform)
    }

    /// Returns the platform of this host.
    pub fn host() -> Self {
        Self {
            architecture: host_architecture().to_owned(),
            os: "linux".to_owned(),
            ..Self::default()
        }
    }

    /// Replaces missing fields by those of this host.
    #[must_use]
    pub fn or_host(self) -> Self {
        let host = Self::host();
        let or = |own: String, host| if own.is_empty() { host } else { own };
        Self {
            os: or(self.os, host.os),
            architecture: or(self.architecture, host.architecture),
            ..self
        }
    }

    /// Returns whether an image for `actual` fits this request. A field that is empty on either
    /// side fits. A processor also runs images for older variants of its architecture.
    pub fn fits(&self, actual: &Self) -> bool {
        let fits =
            |wanted: &str, actual: &str| wanted.is_empty() || actual.is_empty() || wanted == actual;
        fits(&self.os, &actual.os)
            && fits(self.go_architecture(), actual.go_architecture())
            && (self.variant.is_empty() || actual.generation() <= self.generation())
    }

    /// Returns Go's name of the architecture. Images that scripts have made may have that of `uname -m`.
    pub fn go_architecture(&self) -> &str {
        go_architecture(&self.architecture)
    }

    /// Returns whether a processor of this platform runs `actual`. Without a variant, it has the usual one.
    pub fn runs(&self, actual: &Self) -> bool {
        self.fits(actual)
            && (self.architecture.is_empty() || actual.generation() <= self.generation())
    }

    /// Returns how well `actual` suits this request; greater is better, and `None` does not fit. The exact variant
    /// comes first, then the older ones, and last those that the processor may not run.
    pub fn preference(&self, actual: &Self) -> Option<(bool, Reverse<u32>)> {
        let distance = self.generation().abs_diff(actual.generation());
        self.fits(actual)
            .then(|| (self.runs(actual), Reverse(distance)))
    }

    /// Returns the candidate that suits this request best. The first of equal ones counts, as in containerd.
    pub fn best<T>(
        &self,
        candidates: impl IntoIterator<Item = T>,
        platform_of: impl Fn(&T) -> Option<Self>,
    ) -> Option<T> {
        let ranked = candidates
            .into_iter()
            .filter_map(|one| Some((self.preference(&platform_of(&one)?)?, one)));
        ranked
            .min_by_key(|(rank, _)| Reverse(*rank))
            .map(|(_, one)| one)
    }

    /// Returns whether a word of an image's name is this architecture, alone or with a variant (`armv7`, `arm32v7`,
    /// `armhf`).
    pub(crate) fn is_named_in(&self, name: &str) -> bool {
        let is_variant = |rest: &str| {
            let number = rest.trim_start_matches("32").strip_prefix('v');
            ["", "32", "5", "6", "7", "hf", "el"].contains(&rest)
                || number.is_some_and(|number| number.starts_with(|c: char| c.is_ascii_digit()))
        };
        let words = name.split(['/', ':', '-', '.', '_']);
        let mut rests = words.filter_map(|word| word.strip_prefix(&self.architecture));
        !self.architecture.is_empty() && rests.any(is_variant)
    }

    /// Returns whether this request means exactly `actual`, and not only a platform that can run the same
    /// images.
    pub fn equals(&self, actual: &Self) -> bool {
        let is_same_variant = || self.generation() == actual.generation();
        self.fits(actual) && (self.architecture.is_empty() || is_same_variant())
    }

    /// Returns the number in the variant, such as 7 for `v7`. Without a variant, `arm` means `v7`,
    /// `arm64` means `v8`, and `amd64` means `v1`, as in containerd.
    pub fn generation(&self) -> u32 {
        let number = self.variant.trim_start_matches('v');
        let number = number
            .split('.')
            .next()
            .and_then(|number| number.parse().ok());
        number.unwrap_or(match self.go_architecture() {
            "arm" => 7,
            "arm64" => 8,
            _ => 1,
        })
    }
}

impl From<&Platform> for ImagePlatform {
    fn from(platform: &Platform) -> Self {
        Self {
            architecture: platform.architecture.clone(),
            os: platform.os.clone(),
            os_version: platform.os_version.clone(),
            variant: platform.variant.clone(),
        }
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        if self.variant.is_empty() {
            return Ok(());
        }
        write!(f, "/{}", self.variant)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn platforms_are_read_as_containerd_reads_them() {
        for (text, expected) in [
            ("linux/amd64", "linux/amd64"),
            ("Linux/x86_64", "linux/amd64"),
            ("linux/arm/v6", "linux/arm/v6"),
            ("linux/armhf", "linux/arm/v7"),
            ("aarch64", "/arm64"),
            ("linux", "linux/"),
        ] {
            assert_eq!(Platform::parse(text).to_string(), expected, "{text}");
        }
    }

    #[test]
    fn a_request_must_name_a_platform() {
        for text in ["linux/amd64", "aarch64", "linux", "s390x", "plan9/mips"] {
            assert_eq!(Platform::parse_request(text), Ok(Platform::parse(text)));
        }
        assert!(Platform::parse_request("nonsense").is_err());
    }

    #[test]
    fn the_nearest_variant_that_runs_is_best() {
        for (wanted, offered, expected) in [
            ("amd64", "amd64/v3 amd64 amd64/v2", Some("amd64")),
            ("amd64", "amd64/v4 amd64/v2", Some("amd64/v2")),
            ("amd64/v3", "amd64 amd64/v4 amd64/v2", Some("amd64/v2")),
            ("arm", "arm/v6 arm/v8 arm/v7", Some("arm/v7")),
            ("arm/v6", "arm/v7 amd64", None),
        ] {
            let parse = |text: &str| Platform::parse(&format!("linux/{text}"));
            let best = parse(wanted).best(offered.split(' '), |one| Some(parse(one)));
            assert_eq!(best, expected, "{wanted} of {offered}");
        }
    }

    #[test]
    fn a_name_has_an_architecture_only_as_a_word() {
        let arm = Platform::parse("linux/arm/v7");
        for name in ["app:1-arm", "app:armv7l", "arm32v7/app:1", "app_armhf:1"] {
            assert!(arm.is_named_in(name), "{name}");
        }
        for name in ["armory/app:1", "app:warm", "app:1-arm64", "armv:1"] {
            assert!(!arm.is_named_in(name), "{name}");
        }
    }

    #[test]
    fn an_image_may_name_its_architecture_as_uname_does() {
        let actual = Platform {
            architecture: "aarch64".to_owned(),
            ..Platform::default()
        };
        assert!(Platform::parse("linux/arm64/v8").equals(&actual));
        assert!(!Platform::parse("linux/amd64").fits(&actual));
    }

    #[test]
    fn an_empty_field_fits_every_value() {
        let arm = Platform::parse("linux/arm64/v8");
        assert!(Platform::parse("linux").fits(&arm));
        assert!(Platform::parse("arm64").fits(&arm));
        assert!(Platform::parse("linux/arm64/v8").fits(&Platform::parse("linux/arm64")));
        assert!(!Platform::parse("linux/amd64").fits(&arm));
        assert!(!Platform::parse("linux/arm/v6").fits(&Platform::parse("linux/arm/v7")));
        assert!(Platform::parse("linux/arm/v7").fits(&Platform::parse("linux/arm/v6")));
        assert!(Platform::default().fits(&arm));
        assert!(Platform::parse("linux").equals(&arm));
        assert!(Platform::parse("linux/arm64").equals(&arm));
        assert!(!Platform::parse("linux/arm/v7").equals(&Platform::parse("linux/arm/v6")));
    }
}
