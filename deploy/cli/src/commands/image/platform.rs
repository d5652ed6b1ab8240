//! The flag `--platform` of commands for images.

use clap::Args;
use serde_json::{Value, json};
use shoal_cli_client::Client;
use shoal_proto::syntax::platform::{go_architecture, host_architecture};
use shoal_render::exit::fail;

/// The flag `--platform` of commands for images
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct PlatformOption {
    /// Select the image for one platform
    #[arg(long, value_name = "OS/ARCH")]
    platform: Option<String>,
}

impl PlatformOption {
    /// Returns the API's document for the selected platform. Fails if the daemon's API is older than
    /// 1.`since`, because it would ignore the platform.
    pub(crate) async fn document(
        &self,
        client: &Client,
        since: u32,
    ) -> anyhow::Result<Option<Value>> {
        let Some(text) = &self.platform else {
            return Ok(None);
        };
        let document = platform(text)?;
        require(client, "--platform", since).await?;
        Ok(Some(document))
    }
}

/// The flag `--platform` of commands that accept several platforms
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct PlatformsOption {
    /// Select only the images for these platforms
    #[arg(long, value_name = "OS/ARCH", value_delimiter = ',')]
    platform: Vec<String>,
}

impl PlatformsOption {
    /// Returns the API's documents for the selected platforms. Fails like [`PlatformOption::document`].
    pub(crate) async fn documents(
        &self,
        client: &Client,
        since: u32,
    ) -> anyhow::Result<Vec<Value>> {
        let documents = self.platform.iter().map(|text| platform(text));
        let documents = documents.collect::<anyhow::Result<Vec<_>>>()?;
        if !documents.is_empty() {
            require(client, "--platform", since).await?;
        }
        Ok(documents)
    }
}

/// Fails if the daemon's API is older than 1.`since`, which introduced the feature behind `flag`.
pub(super) async fn require(client: &Client, flag: &str, since: u32) -> anyhow::Result<()> {
    let version = client.version().await?;
    if is_since(version, since) {
        return Ok(());
    }
    let text = format!(
        "\"{flag}\" requires API version 1.{since}, but the daemon's API version is {version}"
    );
    Err(fail(1, text))
}

/// Returns whether an API version is 1.`minor` or newer.
fn is_since(version: &str, minor: u32) -> bool {
    let (major, own) = version.split_once('.').unwrap_or((version, "0"));
    major != "1" || own.parse().is_ok_and(|own: u32| own >= minor)
}

/// Returns the API's document for `os[/architecture[/variant]]`. An architecture alone means Linux.
fn platform(text: &str) -> anyhow::Result<Value> {
    let lower = text.to_lowercase();
    let parts: Vec<&str> = lower.split('/').collect();
    let (os, architecture, variant) = match *parts.as_slice() {
        [os @ ("linux" | "windows" | "darwin" | "freebsd")] => (os, host_architecture(), ""),
        [architecture] => ("linux", architecture, ""),
        [os, architecture] => (os, architecture, ""),
        [os, architecture, variant] => (os, architecture, variant),
        _ => ("", "", ""),
    };
    if os.is_empty() || architecture.is_empty() {
        return Err(fail(1, format!("Invalid platform {text}")));
    }

    let mut document = json!({"os": os, "architecture": go_architecture(architecture)});
    if !variant.is_empty() {
        shoal_cli_client::look::set(&mut document, "variant", variant);
    }
    Ok(document)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_daemons_do_not_know_platforms() {
        assert!(is_since("1.50", 50) && is_since("1.51", 50));
        assert!(!is_since("1.47", 50) && !is_since("1.5", 50));
    }

    #[test]
    fn platforms_are_completed() {
        for (text, expected) in [
            (
                "linux/arm64",
                json!({"os": "linux", "architecture": "arm64"}),
            ),
            ("x86_64", json!({"os": "linux", "architecture": "amd64"})),
            (
                "linux/arm/v7",
                json!({"os": "linux", "architecture": "arm", "variant": "v7"}),
            ),
        ] {
            assert_eq!(platform(text).unwrap(), expected, "{text}");
        }
        for text in ["", "/", "linux/", "a/b/c/d"] {
            assert!(platform(text).is_err(), "{text}");
        }
    }
}
