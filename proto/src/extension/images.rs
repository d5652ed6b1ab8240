//! The settings of the cluster's image policy. An empty value removes a rule.

use super::row::{Allowed, Extension, Flag, Group};
use crate::spec::{ClusterSpec, Enforcement, ImagePolicy};

pub const POLICY: &str = "shoal.image-policy";
pub const REGISTRIES: &str = "shoal.image-registries";
pub const KEYS: &str = "shoal.image-keys";
pub const MAX_SEVERITY: &str = "shoal.image-max-severity";
pub const EXCEPTIONS: &str = "shoal.image-exceptions";

pub(super) const GROUP: Group<ClusterSpec> = Group {
    heading: "Image policy",
    rows: &[
        Extension {
            label: POLICY,
            help: "Consequence for an image that breaks a rule",
            flag: Flag::Choice("MODE", &["off", "warn", "refuse"]),
            values: "off, warn or refuse",
            default: "off",
            example: "refuse",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: set_enforcement,
            reset: |spec| spec.image_policy.enforcement = Enforcement::Off,
        },
        Extension {
            label: REGISTRIES,
            help: "Registries that images may come from; \"local\" allows built and loaded images",
            flag: Flag::Commas("HOST[/PATH],…"),
            values: "a list of HOST[:PORT][/PATH] or local",
            default: "all",
            example: "local",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: set_registries,
            reset: |spec| spec.image_policy.registries.clear(),
        },
        Extension {
            label: KEYS,
            help: "Public keys that must all have signed an image; of FILE:FILE, one is enough",
            flag: Flag::Commas("FILE,…"),
            values: "a list of KEY[:KEY], each a public key in base64",
            default: "none",
            example: "a2V5",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: set_keys,
            reset: |spec| spec.image_policy.keys.clear(),
        },
        Extension {
            label: MAX_SEVERITY,
            help: "Highest severity of vulnerabilities that an image may have (e.g., \"medium\")",
            flag: Flag::Text("SEVERITY"),
            values: "negligible, unknown, low, medium, high or critical",
            default: "no scan",
            example: "medium",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: set_max_severity,
            reset: |spec| spec.image_policy.max_severity = None,
        },
        Extension {
            label: EXCEPTIONS,
            help: "Vulnerabilities that the image policy accepts up to a day",
            flag: Flag::Commas("ID=YYYY-MM-DD,…"),
            values: "a list of ID=YYYY-MM-DD",
            default: "none",
            example: "CVE-2024-3094=2030-01-31",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: set_exceptions,
            reset: |spec| spec.image_policy.exceptions.clear(),
        },
    ],
};

/// Separates keys of which one is enough.
pub const OR: &str = ":";

fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
}

fn set_enforcement(spec: &mut ClusterSpec, text: &str) -> Option<()> {
    spec.image_policy.enforcement = text.to_ascii_lowercase().parse().ok()?;
    Some(())
}

fn set_registries(spec: &mut ClusterSpec, text: &str) -> Option<()> {
    spec.image_policy.registries = items(text).map(registry).collect::<Option<_>>()?;
    Some(())
}

/// A URL, a pattern or a name without a host would match no image, and so is refused.
fn registry(text: &str) -> Option<String> {
    let text = text.trim_end_matches('/').to_ascii_lowercase();
    let (host, path) = text.split_once('/').unwrap_or((&text, ""));
    let consists_of = |part: &str, signs: &str| {
        part.chars()
            .all(|sign| sign.is_ascii_alphanumeric() || signs.contains(sign))
    };

    let is_host = host.contains(['.', ':']) || host == "localhost";
    let is_valid = consists_of(host, ".-:[]") && consists_of(path, "._-/") && !text.contains("//");
    (text == ImagePolicy::LOCAL || (is_host && is_valid)).then_some(text)
}

/// The API checks the keys, because it verifies signatures with them.
fn set_keys(spec: &mut ClusterSpec, text: &str) -> Option<()> {
    let group = |keys: &str| keys.split(OR).map(|key| key.trim().to_owned()).collect();
    spec.image_policy.keys = items(text).map(group).collect();
    Some(())
}

fn set_max_severity(spec: &mut ClusterSpec, text: &str) -> Option<()> {
    spec.image_policy.max_severity = match text {
        "" => None,
        _ => Some(text.parse().ok()?),
    };
    Some(())
}

fn set_exceptions(spec: &mut ClusterSpec, text: &str) -> Option<()> {
    let exceptions = items(text).map(|item| item.parse().ok());
    spec.image_policy.exceptions = exceptions.collect::<Option<_>>()?;
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registry_that_can_match_no_image_is_refused() {
        for good in ["local", "docker.io/library", "[::1]:5000", "localhost/a_b"] {
            assert_eq!(registry(good).as_deref(), Some(good));
        }
        assert_eq!(registry("R.example/").as_deref(), Some("r.example"));

        for bad in ["https://r.example", "*.example", "team", "r.example/web:1"] {
            assert_eq!(registry(bad), None, "{bad}");
        }
    }
}
