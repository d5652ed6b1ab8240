//! `ResolveImageConfig` and `ResolveSourceMeta`: what a source has now, without its files.

use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use prost::Message;
use shoal_buildkit::control::Vertex;
use shoal_buildkit::gateway::{
    ResolveImageConfigRequest, ResolveImageConfigResponse, ResolveSourceGitResponse,
    ResolveSourceHttpResponse, ResolveSourceImageResponse, ResolveSourceMetaRequest,
    ResolveSourceMetaResponse,
};
use shoal_buildkit::pb;
use shoal_image::Digest;
use shoal_image::digest::Hasher;

use super::Bridge;
use crate::BuildError;
use crate::operation::StepContext;
use crate::operation::source::git::GitSource;
use crate::operation::source::image::{self, FoundImage, ImageRequest, ResolveMode, platform_of};
use crate::operation::source::layout::{self, LayoutSource};
use crate::tree::blocking;

const IMAGE: &str = "docker-image://";

impl Bridge {
    pub(super) async fn resolve_image_config(
        &self,
        request: ResolveImageConfigRequest,
    ) -> Result<ResolveImageConfigResponse, BuildError> {
        let name = &request.r#ref;
        let mode = &request.resolve_mode;
        let found = self
            .find_image(name, request.platform.as_ref(), mode, &request.log_name)
            .await?;
        Ok(ResolveImageConfigResponse {
            digest: digest(&found),
            r#ref: found.reference.to_string(),
            config: found.config,
        })
    }

    pub(super) async fn resolve_source_meta(
        &self,
        request: ResolveSourceMetaRequest,
    ) -> Result<ResolveSourceMetaResponse, BuildError> {
        let source = request.source.unwrap_or_default();
        let source = self.job.policies.apply(&source)?.into_owned();
        let platform = request.platform.as_ref();
        let found = if let Some(name) = source.identifier.strip_prefix(IMAGE) {
            let mode = match source.attrs.get("image.resolvemode") {
                Some(mode) if request.resolve_mode.is_empty() => mode,
                _ => &request.resolve_mode,
            };
            self.find_image(name, platform, mode, &request.log_name)
                .await?
        } else if source.identifier.starts_with(layout::SCHEME) {
            let layout = LayoutSource::new(&source, platform)?;
            let services = self.services()?;
            layout::find(&services, &self.job, &layout.request).await?
        } else {
            return self.resolve_other(source).await;
        };
        let has_config = request.image.is_none_or(|image| !image.no_config);
        let image = ResolveSourceImageResponse {
            digest: digest(&found),
            config: if has_config {
                found.config
            } else {
                bytes::Bytes::new()
            },
            ..ResolveSourceImageResponse::default()
        };
        Ok(ResolveSourceMetaResponse {
            source: Some(source),
            image: Some(image),
            ..ResolveSourceMetaResponse::default()
        })
    }

    /// Describes a repository or a download.
    async fn resolve_other(
        &self,
        source: pb::SourceOp,
    ) -> Result<ResolveSourceMetaResponse, BuildError> {
        let mut response = ResolveSourceMetaResponse::default();
        match source.identifier.split_once("://") {
            Some(("git", _)) => {
                let context = StepContext {
                    services: self.services()?,
                    job: Arc::clone(&self.job),
                    vertex: Digest::of(source.identifier.as_bytes()),
                    cancel: self.job.cancel.clone(),
                    resources: None,
                };
                let commit = GitSource::new(&source)?.find(&context).await?;
                let reference = source
                    .identifier
                    .split_once('#')
                    .map_or("", |parts| parts.1);
                response.git = Some(ResolveSourceGitResponse {
                    checksum: commit,
                    r#ref: reference.split(':').next().unwrap_or_default().to_owned(),
                    ..ResolveSourceGitResponse::default()
                });
            }
            Some(("http" | "https", _)) => {
                response.http = Some(self.resolve_download(&source).await?);
            }
            _ => {
                return Err(BuildError::unsupported(format!(
                    "sources such as {:?} cannot be described without a build",
                    source.identifier
                )));
            }
        }
        response.source = Some(source);
        Ok(response)
    }

    /// Downloads a file, because only its content has a digest. The build finds it in the cache.
    async fn resolve_download(
        &self,
        source: &pb::SourceOp,
    ) -> Result<ResolveSourceHttpResponse, BuildError> {
        let services = self.services()?;
        let definition = graph_of(source.clone());
        let solution = services.solver.load(&services, &self.job, definition)?;
        let tree = solution.tree(&services, &self.job).await?;
        blocking(move || {
            let view = tree.open(&services.images)?;
            let root = view.directory();
            let entries = root.entries()?;
            let name = &entries
                .first()
                .ok_or_else(|| BuildError::invalid("no file"))?
                .name;
            let mut file = root.open_file(Path::new(name))?;
            let modified = file.metadata()?.modified()?;
            let mut hasher = Hasher::new();
            let mut buffer = vec![0; 64 << 10];
            loop {
                match file.read(&mut buffer)? {
                    0 => break,
                    length => hasher.update(&buffer[..length]),
                }
            }
            Ok(ResolveSourceHttpResponse {
                checksum: hasher.finish().to_string(),
                filename: name.to_string_lossy().into_owned(),
                last_modified: Some(modified.into()),
                ..ResolveSourceHttpResponse::default()
            })
        })
        .await
    }

    /// Finds an image. Clients see this as a step if it has a name.
    pub(super) async fn find_image(
        &self,
        name: &str,
        platform: Option<&pb::Platform>,
        mode: &str,
        log_name: &str,
    ) -> Result<FoundImage, BuildError> {
        let request = ImageRequest {
            name: name.trim_start_matches(IMAGE).to_owned(),
            platform: platform.map(platform_of).unwrap_or_default(),
            mode: ResolveMode::parse(mode)?,
        };
        let services = self.services()?;
        let found = image::find(&services, &self.job, &request);
        if log_name.is_empty() {
            return found.await;
        }
        let progress = &self.job.progress;
        let digest = Digest::of(format!("{} {log_name}", self.job.id).as_bytes());
        let vertex = Vertex {
            digest: digest.to_string(),
            name: log_name.to_owned(),
            started: Some(progress.now()),
            ..Vertex::default()
        };
        progress.vertex(vertex.clone());
        let found = found.await;
        let error = found.as_ref().err().map(BuildError::to_string);
        progress.vertex(Vertex {
            completed: Some(progress.now()),
            error: error.unwrap_or_default(),
            ..vertex
        });
        found.map_err(|error| error.at(digest))
    }
}

fn digest(image: &FoundImage) -> String {
    image
        .digest
        .map_or_else(String::new, |digest| digest.to_string())
}

/// Returns a graph with one source.
pub(super) fn graph_of(source: pb::SourceOp) -> pb::Definition {
    let step = pb::Op {
        op: Some(pb::op::Op::Source(source)),
        ..pb::Op::default()
    };
    let step = step.encode_to_vec();
    let output = pb::Op {
        inputs: vec![pb::Input {
            digest: Digest::of(&step).to_string(),
            index: 0,
        }],
        ..pb::Op::default()
    };
    pb::Definition {
        def: vec![step.into(), output.encode_to_vec().into()],
        ..pb::Definition::default()
    }
}
