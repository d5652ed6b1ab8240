//! Turns the result of a build into an image, an archive, or files of the client.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use serde_json::{Map, Value};
use shoal_image::oci::platform::Platform;
use shoal_proto::syntax::boolean;

use crate::statement::{AttestedFiles, Statement};
use crate::{BuildError, Job, Services, Tree};

pub(crate) use config::epoch;
pub(crate) use options::compression;
pub(crate) use steps::Steps;

mod archive;
mod config;
mod epoch;
mod files;
mod image;
mod layout;
mod options;
mod statements;
mod steps;

/// Option of an output with the value of `SOURCE_DATE_EPOCH`.
pub(crate) const EPOCH: &str = "source-date-epoch";

/// Result of a build: the files for each platform, and what describes them.
#[derive(Debug, Clone, Default)]
pub struct BuildResult {
    pub targets: Vec<Target>,
    /// Metadata for all platforms.
    pub metadata: BTreeMap<String, Bytes>,
}

/// Result for one platform.
#[derive(Debug, Clone)]
pub struct Target {
    /// Name of the platform in metadata, such as `linux/amd64`.
    pub id: String,
    pub platform: Platform,
    pub tree: Tree,
    /// Configuration of the image, as the frontend wrote it; empty if it wrote none. The exporter adds the
    /// layers.
    pub config: Bytes,
    /// Further fields of the image's configuration, such as `moby.buildkit.cache.v0`.
    pub config_fields: Map<String, Value>,
    pub metadata: BTreeMap<String, Bytes>,
    /// Files that the frontend wants statements about.
    pub attested: Vec<AttestedFiles>,
    /// Statements about the result, which go with the image.
    pub statements: Vec<Statement>,
}

/// One output that the client asks for.
#[derive(Debug, Clone, Default)]
pub struct ExportRequest {
    /// Position in the request, with which [`crate::session::Session::send_stream`] names the output.
    pub number: usize,
    /// `moby`, `image`, `local`, `tar`, `oci`, `docker` or `cacheonly`.
    pub kind: String,
    pub attributes: BTreeMap<String, String>,
}

/// Checks what can be checked of an output before the build runs.
///
/// # Errors
/// Fails if the name of an image is invalid.
pub(crate) fn check(request: &ExportRequest) -> Result<(), BuildError> {
    options::names(request).map(drop)
}

/// Performs one export. Returns what the client gets as `ExporterResponse`.
///
/// # Errors
/// Fails if an attribute is invalid, or the target cannot be written.
pub async fn export(
    services: &Arc<Services>,
    job: &Arc<Job>,
    request: &ExportRequest,
    result: &BuildResult,
) -> Result<BTreeMap<String, String>, BuildError> {
    let result = &dated(request, result)?;
    let exporting: BoxFuture<'_, _> = match request.kind.as_str() {
        "moby" | "image" => Box::pin(image::export(services, job, request, result)),
        "local" | "tar" => Box::pin(files::export(services, job, request, result)),
        "docker" | "oci" => Box::pin(archive::export(services, job, request, result)),
        "cacheonly" => return Ok(BTreeMap::new()),
        kind => {
            let text = format!("outputs of the type {kind:?} are not supported");
            return Err(BuildError::unsupported(text));
        }
    };
    exporting.await
}

/// Returns the result with the time that the output or the frontend demands.
fn dated(request: &ExportRequest, result: &BuildResult) -> Result<BuildResult, BuildError> {
    let mut dated = result.clone();
    let text = match (
        request.attributes.get(EPOCH),
        result.metadata.get("source.date.epoch"),
    ) {
        (Some(text), _) => text.clone(),
        (None, Some(bytes)) => String::from_utf8_lossy(bytes).into_owned(),
        (None, None) => String::new(),
    };
    if text.is_empty() {
        return Ok(dated);
    }

    let seconds = text.parse::<u32>().map(i64::from).map_err(|_| {
        BuildError::invalid(format!(
            "invalid {EPOCH} {text:?}: it must be the seconds since 1970"
        ))
    })?;
    for target in &mut dated.targets {
        if epoch(target) != Some(seconds) {
            config::set_epoch(target, seconds)?;
        }
    }
    Ok(dated)
}

/// Reads an attribute that is true or false. Without a value, it is true.
fn flag(request: &ExportRequest, name: &str, default: bool) -> Result<bool, BuildError> {
    match request.attributes.get(name).map(String::as_str) {
        None => Ok(default),
        Some("") => Ok(true),
        Some(other) => boolean::parse(other).ok_or_else(|| {
            BuildError::invalid(format!(
                "invalid value {other:?} of the output's option {name}: it must be true or false"
            ))
        }),
    }
}
