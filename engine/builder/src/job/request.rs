//! The request for a build, and its result.

use std::collections::BTreeMap;

use bytes::Bytes;
use shoal_buildkit::{control, pb, sourcepolicy};

use crate::export::ExportRequest;

/// What a client asks for. Without a frontend and a definition, the client drives the build through the gateway.
#[derive(Debug, Clone, Default)]
pub struct BuildRequest {
    /// The client's name for the build.
    pub id: String,
    /// Sessions of the client, its own first.
    pub sessions: Vec<String>,
    pub frontend: String,
    /// Options of the frontend, such as `filename` and `build-arg:NAME`.
    pub options: BTreeMap<String, String>,
    pub definition: Option<pb::Definition>,
    /// Graphs that the frontend can use, by name.
    pub inputs: BTreeMap<String, pb::Definition>,
    pub exports: Vec<ExportRequest>,
    /// Whether the client names further exports when it knows the result.
    pub has_late_exports: bool,
    pub cache: control::CacheOptions,
    pub entitlements: Vec<String>,
    /// Network of the steps that choose none; `None` for the default network of containers.
    pub network: Option<String>,
    /// Rules for the sources of the build.
    pub policies: Vec<sourcepolicy::Policy>,
    /// Whether the build leaves no record in the history.
    pub is_internal: bool,
}

/// What a successful build has made.
#[derive(Debug, Clone, Default)]
pub struct Finished {
    /// What the exporters answer, such as `containerimage.digest`.
    pub response: BTreeMap<String, String>,
    /// Metadata of the result.
    pub metadata: BTreeMap<String, Bytes>,
    /// The graph for each platform.
    pub definitions: BTreeMap<String, pb::Definition>,
    /// Whether the client gets one result for each platform, even if there is only one.
    pub is_multi_platform: bool,
}
