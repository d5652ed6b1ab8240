//! Dockerfiles: the checks, and the conversion to BuildKit's build graph (LLB).
//!
//! The crate only computes. What it needs to know of images, it asks through the trait [`Host`].
//!
//! - `shoal-syntax` reads the file.
//! - `convert` makes the graph. `llb` builds its steps.
//! - `lint` holds the build checks.

mod answer;
mod config;
mod convert;
pub mod lint;
mod llb;
mod load;

pub use convert::convert;
pub use convert::options::CLASSIC;
pub use load::load;
pub use shoal_syntax::Error;
pub(crate) use shoal_syntax::{ast, expand, ignore, range};
pub use shoal_syntax::{parse, text};

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use shoal_buildkit::pb;

/// Answers the questions that come up while a Dockerfile is converted.
pub trait Host: Send + Sync {
    /// Finds an image, and reads its configuration. Does not load its layers.
    fn image<'a>(&'a self, request: ImageRequest) -> BoxFuture<'a, Result<ImageInfo, Error>>;

    /// Builds a graph, and reads files of its result, of each at most `limit` bytes. The answer has `None` for a
    /// file that does not exist.
    fn files<'a>(
        &'a self,
        definition: pb::Definition,
        paths: &'a [String],
        limit: u64,
    ) -> BoxFuture<'a, Result<Vec<Option<Vec<u8>>>, Error>>;

    /// Shows a finding of the build checks. The conversion can still fail afterwards.
    fn warn(&self, warning: Warning);
}

/// An image that a Dockerfile or the client names.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ImageRequest {
    /// Full name, such as `docker.io/library/alpine:3`.
    pub name: String,
    /// Store of the client that has the image (`oci-layout`); empty for registries and the engine.
    pub store: String,
    pub platform: pb::Platform,
    /// Title of the step that clients see, such as `[internal] load metadata for docker.io/library/alpine:3`.
    pub log_name: String,
}

#[derive(Debug, Clone, Default)]
pub struct ImageInfo {
    /// The full name with the digest, to put into the graph.
    pub reference: String,
    pub digest: String,
    /// The image's configuration, as JSON.
    pub config: Vec<u8>,
}

/// A Dockerfile to convert.
#[derive(Debug, Clone, Default)]
pub struct Request {
    /// Name of the file, for messages.
    pub file_name: String,
    pub text: Vec<u8>,
    /// `.dockerignore` or `NAME.dockerignore`, with its name.
    pub ignore: Option<(String, Vec<u8>)>,
    /// BuildKit's options: `target`, `build-arg:X`, `label:X`, `platform`, `no-cache`, `context:NAME`, …
    pub options: BTreeMap<String, String>,
    /// Results of other builds that stand for contexts, by name.
    pub inputs: BTreeMap<String, pb::Definition>,
    pub host_platform: pb::Platform,
    /// Session of the client, which has the build context.
    pub session: String,
    /// Graph that gave the file, so that clients can show the lines of errors.
    pub origin: Option<pb::Definition>,
}

/// What a Dockerfile becomes.
#[derive(Debug, Clone)]
pub enum Outcome {
    /// Graphs, one for each platform.
    Build(Vec<Target>),
    /// Answer to a question about the file (`requestid`): metadata such as `result.json` and `result.txt`.
    Answer(BTreeMap<String, Vec<u8>>),
}

#[derive(Debug, Clone)]
pub struct Target {
    pub platform: pb::Platform,
    pub definition: pb::Definition,
    /// Configuration of the image, as JSON. Its list of layers is that of the base image, which the exporter
    /// replaces. `created` is `SOURCE_DATE_EPOCH`, or missing.
    pub config: Vec<u8>,
    /// Configuration of the base image, as JSON; empty for `FROM scratch`.
    pub base_config: Vec<u8>,
    /// How to list the software in the image, if the client wants the list (`attest:sbom`).
    pub sbom: Option<Sbom>,
}

/// Where the list of the software in an image (SBOM) comes from.
#[derive(Debug, Clone)]
pub enum Sbom {
    /// The builder reads these files, starting with those of the image.
    Files(Vec<ScannedFiles>),
    /// An image writes statements into a folder, which is the result of this graph.
    Generated(pb::Definition),
}

/// Files whose software gets a list.
#[derive(Debug, Clone)]
pub struct ScannedFiles {
    /// `sbom` for the image, or the name of a stage or context.
    pub name: String,
    pub definition: pb::Definition,
}

/// Finding of a build check.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Warning {
    /// Name of the check, such as `FromAsCasing`. Empty if the warning is not about the file.
    pub rule: String,
    pub description: String,
    pub url: String,
    pub detail: String,
    pub ranges: Vec<pb::Range>,
}
