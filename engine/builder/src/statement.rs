//! [`Statement`], an attestation on its way from a frontend or the builder to the exporters.

use serde_json::Value;
use serde_json::value::RawValue;
use shoal_buildkit::gateway;
use shoal_image::Attestation;
use shoal_proto::error::Failure;

use crate::{BuildError, Tree};

/// Type of a list of software.
pub(crate) const SPDX: &str = "https://spdx.dev/Document";

/// Metadata of an attestation whose files the builder itself is to read. The value names them.
pub(crate) const SCAN: &str = "shoal.scan";

/// A statement about the result for one platform.
#[derive(Debug, Clone)]
pub struct Statement {
    pub attestation: Attestation,
    /// Name of the file in outputs that are files, such as `provenance.json`.
    pub file_name: String,
    /// Whether only images get the statement.
    pub is_inline_only: bool,
}

impl Statement {
    pub(crate) fn new(
        predicate_type: &str,
        predicate: &Value,
        file_name: String,
    ) -> Result<Self, BuildError> {
        let text = RawValue::from_string(predicate.to_string());
        Ok(Self {
            attestation: Attestation {
                predicate_type: predicate_type.to_owned(),
                predicate: text.map_err(|error| Failure::internal(&error))?,
                layers: None,
            },
            file_name,
            is_inline_only: false,
        })
    }
}

/// Files from which a statement is made, as a frontend names them.
#[derive(Debug, Clone)]
pub struct AttestedFiles {
    pub message: gateway::Attestation,
    pub tree: Tree,
}

/// Returns the package URL of an image: `pkg:docker/alpine@3?platform=linux%2Famd64`.
pub(crate) fn package_url(name: &str, platform: &str) -> String {
    let platform = platform.replace('/', "%2F");
    format!(
        "pkg:docker/{}?platform={platform}",
        package(name).replace(':', "%3A")
    )
}

/// Returns the name of an image as package URLs have it: `alpine@3`.
fn package(name: &str) -> String {
    let name = name.strip_prefix("docker.io/").unwrap_or(name);
    let name = name.strip_prefix("library/").unwrap_or(name);
    match name.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => format!("{name}@{tag}"),
        _ => name.to_owned(),
    }
}
