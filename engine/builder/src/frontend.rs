//! Frontends, which turn sources such as a Dockerfile into build graphs.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use shoal_buildkit::{gateway, pb};
use shoal_image::oci::platform::Platform;
use shoal_image::reference::Reference;

use crate::{BuildError, Job, Services};

mod dockerfile;
mod host;
mod sbom;

/// What a frontend answers: build graphs, or only metadata such as the result of a check.
#[derive(Debug, Clone, Default)]
pub struct Answer {
    /// One graph for each platform.
    pub targets: Vec<AnswerTarget>,
    /// Metadata for all platforms, such as `refs.platforms` and `result.json`.
    pub metadata: BTreeMap<String, Bytes>,
}

/// The graph of one platform.
#[derive(Debug, Clone)]
pub struct AnswerTarget {
    /// Name of the platform in metadata, such as `linux/amd64`.
    pub id: String,
    pub platform: Platform,
    /// The graph; an empty one is an empty root directory.
    pub definition: pb::Definition,
    /// Configuration of the image, without its layers.
    pub config: Bytes,
    /// Metadata of this platform, such as `containerimage.base.config`.
    pub metadata: BTreeMap<String, Bytes>,
    pub attestations: Vec<AnswerAttestation>,
}

/// A statement about the result, which is made from the files of a graph.
#[derive(Debug, Clone)]
pub struct AnswerAttestation {
    /// Without the reference to the files.
    pub message: gateway::Attestation,
    pub definition: pb::Definition,
}

/// Runs the frontend in the named image with options and inputs. Such a frontend calls the gateway,
/// so the gateway provides this function.
pub type RunImage = for<'a> fn(
    &'a Arc<Services>,
    &'a Arc<Job>,
    &'a str,
    &'a BTreeMap<String, String>,
    &'a BTreeMap<String, pb::Definition>,
) -> BoxFuture<'a, Result<Answer, BuildError>>;

/// Runs a frontend: `dockerfile.v0`, or `gateway.v0` for the image in the option `source`.
///
/// # Errors
/// Fails if the source is invalid. The error names its lines.
pub async fn solve(
    services: &Arc<Services>,
    job: &Arc<Job>,
    frontend: &str,
    options: &BTreeMap<String, String>,
    inputs: &BTreeMap<String, pb::Definition>,
    run_image: RunImage,
) -> Result<Answer, BuildError> {
    match frontend {
        "dockerfile.v0" => dockerfile::solve(services, job, options, inputs, run_image).await,
        "gateway.v0" => {
            let source = options.get("source").map(String::as_str);
            let source = source.unwrap_or_default();
            if is_dockerfile_frontend(source) {
                return dockerfile::solve(services, job, options, inputs, run_image).await;
            }
            run_image(services, job, source, options, inputs).await
        }
        _ => Err(BuildError::unsupported(format!(
            "the frontend {frontend:?} is unknown: use dockerfile.v0 or gateway.v0"
        ))),
    }
}

/// Returns whether an image has the frontend for Dockerfiles, in any version. The builder has its own.
fn is_dockerfile_frontend(image: &str) -> bool {
    const NAMES: [&str; 2] = [
        "docker.io/docker/dockerfile",
        "docker.io/docker/dockerfile-upstream",
    ];
    Reference::parse(image).is_ok_and(|image| NAMES.contains(&image.name().as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_versions_of_the_dockerfile_frontend_are_built_in() {
        for image in [
            "docker/dockerfile:1",
            "docker/dockerfile:1.7-labs",
            "docker.io/docker/dockerfile-upstream:master",
            "docker/dockerfile@sha256:0000000000000000000000000000000000000000000000000000000000000000",
        ] {
            assert!(is_dockerfile_frontend(image), "{image}");
        }
        for image in [
            "tonistiigi/dockerfile",
            "example.com/docker/dockerfile:1",
            "",
        ] {
            assert!(!is_dockerfile_frontend(image), "{image}");
        }
    }
}
