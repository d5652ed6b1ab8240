//! [`BuildHost`], which answers the questions of frontends with the images and results of this builder.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use shoal_buildkit::control::Vertex;
use shoal_buildkit::pb;
use shoal_dockerfile::{Error, Host, ImageInfo, ImageRequest, Warning};
use shoal_engine_sys::fs::{Directory, is_missing};
use shoal_image::Digest;
use shoal_proto::error::Failure;
use tokio::sync::OnceCell;

use super::dockerfile::location;
use crate::operation::source::image::{self, FoundImage, ResolveMode, platform_of};
use crate::operation::source::layout::{self, LayoutRequest};
use crate::{BuildError, Job, Services, Tree};

const IMAGE: &str = "docker-image://";

pub(super) struct BuildHost {
    services: Arc<Services>,
    job: Arc<Job>,
    mode: ResolveMode,
    /// Whether base images get their names on this node, as with the classic builder.
    keeps_bases: bool,
    /// Images that the frontend has asked for, by platform and title. Stages often have the same one.
    images: Mutex<BTreeMap<String, Arc<OnceCell<ImageLookup>>>>,
    /// The first failure, with more details than the frontend can carry.
    failure: Mutex<Option<BuildError>>,
    warnings: Mutex<Vec<Warning>>,
}

type ImageLookup = Result<ImageInfo, BuildError>;

impl BuildHost {
    pub(super) fn new(
        services: &Arc<Services>,
        job: &Arc<Job>,
        options: &BTreeMap<String, String>,
    ) -> Result<Self, BuildError> {
        let mode = options.get("image-resolve-mode").map(String::as_str);
        Ok(Self {
            services: Arc::clone(services),
            job: Arc::clone(job),
            mode: ResolveMode::parse(mode.unwrap_or_default())?,
            keeps_bases: options.contains_key(shoal_dockerfile::CLASSIC),
            images: Mutex::default(),
            failure: Mutex::default(),
            warnings: Mutex::default(),
        })
    }

    /// Turns an error of the frontend into that of the build.
    pub(super) fn explain(&self, error: Error, file: Option<&pb::SourceInfo>) -> BuildError {
        let mut failure = self.failure.lock();
        let place = file.and_then(|file| location(&error, file));
        let mut error = match failure.take() {
            Some(failure) => failure,
            None => BuildError::invalid(error.message),
        };
        error.locations.extend(place);
        error
    }

    /// Returns the findings of the build checks.
    pub(super) fn warnings(&self) -> MutexGuard<'_, Vec<Warning>> {
        self.warnings.lock()
    }

    fn remember(&self, error: BuildError) -> Error {
        let message = error.failure.message.clone();
        let mut failure = self.failure.lock();
        failure.get_or_insert(error);
        Error::new(message)
    }

    /// Finds an image. Clients see this as a step.
    async fn find(&self, request: ImageRequest) -> Result<ImageInfo, BuildError> {
        let progress = &self.job.progress;
        let digest = Digest::of(format!("{} {}", self.job.id, request.log_name).as_bytes());
        let mut vertex = Vertex {
            digest: digest.to_string(),
            name: request.log_name.clone(),
            started: Some(progress.now()),
            ..Vertex::default()
        };
        progress.vertex(vertex.clone());

        let found = self.look_up(&request.name, &request.store, &request.platform);
        let found = found.await;

        vertex.completed = Some(progress.now());
        if let Err(error) = &found {
            vertex.error.clone_from(&error.failure.message);
        }
        progress.vertex(vertex);
        let found = found.map_err(|error| error.at(digest))?;
        let reference = match (&found.digest, found.reference.digest()) {
            (Some(digest), None) => format!("{}@{digest}", found.reference),
            _ => found.reference.to_string(),
        };
        Ok(ImageInfo {
            reference,
            digest: found
                .digest
                .map_or_else(String::new, |digest| digest.to_string()),
            config: found.config.to_vec(),
        })
    }

    async fn look_up(
        &self,
        name: &str,
        store: &str,
        platform: &pb::Platform,
    ) -> Result<FoundImage, BuildError> {
        if !store.is_empty() {
            let request = LayoutRequest {
                name: name.to_owned(),
                store: store.to_owned(),
                session: String::new(),
                platform: platform_of(platform),
            };
            return layout::find(&self.services, &self.job, &request).await;
        }
        // A policy of the client can choose another image, or refuse this one.
        let source = pb::SourceOp {
            identifier: format!("{IMAGE}{name}"),
            ..pb::SourceOp::default()
        };
        let source = self.job.policies.apply(&source)?;
        let name = source.identifier.strip_prefix(IMAGE).ok_or_else(|| {
            let place = &source.identifier;
            BuildError::unsupported(format!(
                "{place:?}, which a policy chooses for {name}, is not supported as a base image"
            ))
        })?;
        let request = image::ImageRequest {
            name: name.to_owned(),
            platform: platform_of(platform),
            mode: self.mode,
        };
        let found = image::find(&self.services, &self.job, &request).await?;
        if self.keeps_bases {
            found
                .keep(&self.services, &self.job, request.platform)
                .await?;
        }
        Ok(found)
    }

    async fn read(
        &self,
        definition: pb::Definition,
        paths: &[String],
        limit: u64,
    ) -> Result<Vec<Option<Vec<u8>>>, BuildError> {
        let solver = &self.services.solver;
        let solution = solver.load(&self.services, &self.job, definition)?;
        let tree = solution.tree(&self.services, &self.job).await?;
        let services = Arc::clone(&self.services);
        let paths = paths.to_vec();
        let read = tokio::task::spawn_blocking(move || read_files(&services, &tree, &paths, limit));
        read.await.map_err(|error| Failure::internal(&error))?
    }
}

impl Host for BuildHost {
    fn image<'a>(&'a self, request: ImageRequest) -> BoxFuture<'a, Result<ImageInfo, Error>> {
        let key = format!("{} {}", platform_of(&request.platform), request.log_name);
        let image = {
            let mut images = self.images.lock();
            Arc::clone(images.entry(key).or_default())
        };
        async move {
            let found = image.get_or_init(|| self.find(request)).await;
            found.clone().map_err(|error| self.remember(error))
        }
        .boxed()
    }

    fn files<'a>(
        &'a self,
        definition: pb::Definition,
        paths: &'a [String],
        limit: u64,
    ) -> BoxFuture<'a, Result<Vec<Option<Vec<u8>>>, Error>> {
        let files = self.read(definition, paths, limit);
        async move { files.await.map_err(|error| self.remember(error)) }.boxed()
    }

    fn warn(&self, warning: Warning) {
        self.warnings().push(warning);
    }
}

/// Reads the beginnings of files. Links stay below the root directory.
fn read_files(
    services: &Services,
    tree: &Tree,
    paths: &[String],
    limit: u64,
) -> Result<Vec<Option<Vec<u8>>>, BuildError> {
    match tree {
        Tree::Folder(folder) => read_all(&Directory::open(&folder.path)?, paths, limit),
        Tree::Layers(_) => {
            let layers = tree.layers().unwrap_or_default();
            let root = services.images.open_tree(&layers)?;
            read_all(root.directory(), paths, limit)
        }
    }
}

fn read_all(
    root: &Directory,
    paths: &[String],
    limit: u64,
) -> Result<Vec<Option<Vec<u8>>>, BuildError> {
    let mut files = Vec::with_capacity(paths.len());
    for path in paths {
        let file = match root.open_file(Path::new(path.trim_start_matches('/'))) {
            Ok(file) => file,
            Err(error) if is_missing(&error) => {
                files.push(None);
                continue;
            }
            Err(error) => return Err(failure(path, &error)),
        };
        let mut text = Vec::new();
        let read = file.take(limit).read_to_end(&mut text);
        read.map_err(|error| failure(path, &error))?;
        files.push(Some(text));
    }
    Ok(files)
}

fn failure(path: &str, error: &std::io::Error) -> BuildError {
    BuildError::invalid(format!("cannot read {path}: {error}"))
}
