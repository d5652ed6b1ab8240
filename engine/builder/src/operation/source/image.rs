//! Images of registries and of this node.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use shoal_buildkit::control::VertexStatus;
use shoal_buildkit::pb;
use shoal_image::oci::platform::Platform;
use shoal_image::reference::Reference;
use shoal_image::{Digest, ImageRecord};
use shoal_proto::error::{ErrorKind, Failure};
use shoal_registry::remote::LayerProgress;
use shoal_registry::{Credentials, FindRequest, Located, PullRequest, RemoteImage};

use super::layout::LayoutImage;
use crate::cache::Description;
use crate::operation::{Fetch, Resolved, Source, StepContext};
use crate::{BuildError, Job, Services, Tree};

const SCHEME: &str = "docker-image://";

/// Where to look for an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ResolveMode {
    /// On this node, and then in the registry.
    #[default]
    PreferLocal,
    /// In the registry, as `--pull` wants it.
    Pull,
}

impl ResolveMode {
    /// Parses the names that clients use: `default`, `local` and `pull`.
    ///
    /// # Errors
    /// Fails if the name is unknown.
    pub fn parse(name: &str) -> Result<Self, BuildError> {
        match name {
            "" | "default" | "local" => Ok(Self::PreferLocal),
            "pull" => Ok(Self::Pull),
            _ => {
                let text = format!(
                    "invalid mode {name:?} of resolving images: use default, pull or local"
                );
                Err(BuildError::invalid(text))
            }
        }
    }
}

/// An image to find.
#[derive(Debug, Clone)]
pub struct ImageRequest {
    /// Name of the image, with or without a tag or digest.
    pub name: String,
    /// Missing fields are those of this host.
    pub platform: Platform,
    pub mode: ResolveMode,
}

/// An image whose layers need not be on this node yet.
#[derive(Debug, Clone)]
pub struct FoundImage {
    /// Complete name of the image, with the digest that the registry has for it.
    pub reference: Reference,
    /// Digest of the manifest or index in the registry. `None` for an image of this node, which may be in no
    /// registry.
    pub digest: Option<Digest>,
    /// Configuration of the image, as JSON.
    pub config: Bytes,
    location: Location,
}

#[derive(Debug, Clone)]
enum Location {
    Here(Arc<ImageRecord>),
    Remote(Arc<RemoteImage>),
    Client(Arc<LayoutImage>),
}

impl FoundImage {
    /// Returns the digests of the unpacked layers, starting with the lowest.
    pub fn layers(&self) -> Vec<Digest> {
        match &self.location {
            Location::Here(image) => image.layers.clone(),
            Location::Remote(image) => image.layers(),
            Location::Client(image) => image.layers(),
        }
    }

    /// Pulls an image of a registry, so that this node has it under its name.
    pub(crate) async fn keep(
        &self,
        services: &Services,
        job: &Job,
        platform: Platform,
    ) -> Result<(), Failure> {
        if !matches!(self.location, Location::Remote(_)) {
            return Ok(());
        }
        let request = PullRequest {
            name: self.reference.to_string(),
            platform: Some(platform.or_host()),
            credentials: credentials(services, job, self.reference.domain()).await,
            ..PullRequest::default()
        };
        services.registry.pull_quietly(request).await
    }

    /// Describes an image in a layout of the client.
    pub(super) fn of_client(reference: Reference, config: Bytes, image: LayoutImage) -> Self {
        Self {
            digest: reference.digest().copied(),
            reference,
            config,
            location: Location::Client(Arc::new(image)),
        }
    }
}

/// The images that running builds have found. A name means the same image until the end of a build.
#[derive(Debug, Default)]
pub(crate) struct FoundImages(Mutex<Vec<KnownImage>>);

#[derive(Debug)]
struct KnownImage {
    job: Weak<Job>,
    name: Reference,
    platform: Platform,
    image: FoundImage,
}

impl KnownImage {
    /// Frontends add the digest to the name that they have asked for.
    fn is_named(&self, name: &Reference) -> bool {
        let has_digest = name.digest().is_some() && self.image.digest == name.digest().copied();
        self.name == *name || has_digest && self.name.name() == name.name()
    }
}

impl FoundImages {
    fn get(&self, job: &Arc<Job>, name: &Reference, platform: &Platform) -> Option<FoundImage> {
        let mut known = self.0.lock();
        known.retain(|known| known.job.strong_count() > 0);
        let found = known.iter().find(|known| {
            known.job.as_ptr() == Arc::as_ptr(job)
                && known.platform == *platform
                && known.is_named(name)
        });
        found.map(|known| known.image.clone())
    }

    fn add(&self, job: &Arc<Job>, name: Reference, platform: Platform, image: FoundImage) {
        let mut known = self.0.lock();
        known.push(KnownImage {
            job: Arc::downgrade(job),
            name,
            platform,
            image,
        });
    }
}

/// Finds an image and reads its configuration, without its layers. The policies of the build can replace the
/// image by another one.
///
/// # Errors
/// Fails if the name is invalid, a policy denies the image, or neither this node nor the registry has it.
pub async fn find(
    services: &Services,
    job: &Arc<Job>,
    request: &ImageRequest,
) -> Result<FoundImage, BuildError> {
    let name = match Reference::parse(&request.name) {
        Ok(reference) => reference.or_latest().to_string(),
        Err(_) => request.name.clone(),
    };
    let source = pb::SourceOp {
        identifier: format!("{SCHEME}{name}"),
        ..pb::SourceOp::default()
    };
    let source = job.policies.apply(&source)?;
    let name = source.identifier.strip_prefix(SCHEME).ok_or_else(|| {
        BuildError::invalid(format!(
            "a policy of the build replaces the image {name} by {}, which is no image",
            source.identifier
        ))
    })?;
    let request = ImageRequest {
        name: name.to_owned(),
        ..request.clone()
    };
    locate(services, job, &request).await
}

async fn locate(
    services: &Services,
    job: &Arc<Job>,
    request: &ImageRequest,
) -> Result<FoundImage, BuildError> {
    let reference = Reference::parse(&request.name).map_err(|error| {
        BuildError::invalid(format!("invalid image {:?}: {error}", request.name))
    })?;
    let reference = reference.or_latest();
    let platform = request.platform.clone().or_host();
    let known = &services.solver.images;
    if let Some(image) = known.get(job, &reference, &platform) {
        return Ok(image);
    }
    let found = look_for(services, job, request.mode, reference.clone(), &platform).await;
    let image = found.map_err(|mut error| {
        let (name, message) = (reference.familiar(), &mut error.failure.message);
        if !error.is_cancelled && !message.contains(&name) {
            *message = format!("{name}: {message}");
        }
        error
    })?;
    known.add(job, reference, platform, image.clone());
    Ok(image)
}

async fn look_for(
    services: &Services,
    job: &Job,
    mode: ResolveMode,
    reference: Reference,
    platform: &Platform,
) -> Result<FoundImage, BuildError> {
    if let Some(id) = image_id(&reference) {
        // Digits alone may also be the name of a repository.
        let found = find_here(services, reference.clone(), None);
        if found.is_ok() || id.starts_with("sha256:") {
            return Ok(found?);
        }
    }
    if mode == ResolveMode::PreferLocal {
        if let Ok(image) = find_here(services, reference.clone(), Some(platform)) {
            return Ok(image);
        }
        // All platforms must have the same version, although the tag may have moved in the registry.
        if let Some(index) = services.images.pulled_index(&reference) {
            let version = reference.clone().with_digest(index);
            match ask_registry(services, job, version, platform).await {
                Err(failure) if failure.kind == ErrorKind::NotFound => {}
                found => return Ok(found?),
            }
        }
    }
    Ok(ask_registry(services, job, reference, platform).await?)
}

async fn ask_registry(
    services: &Services,
    job: &Job,
    reference: Reference,
    platform: &Platform,
) -> Result<FoundImage, Failure> {
    let located = services.registry.find(FindRequest {
        name: reference.to_string(),
        credentials: credentials(services, job, reference.domain()).await,
        platform: platform.clone(),
    });
    Ok(match located.await? {
        Located::Current => {
            // An image for a single platform serves for all, as it does if the build loads it from the registry.
            let fits = services
                .images
                .resolve_for(&reference.to_string(), platform)
                .is_ok();
            find_here(services, reference, fits.then_some(platform))?
        }
        Located::Remote(image) => FoundImage {
            digest: Some(image.digest()),
            config: Bytes::copy_from_slice(image.config()),
            reference,
            location: Location::Remote(image),
        },
    })
}

/// Returns the ID of an image that a Dockerfile has given in place of a name: `sha256:…`, or at least the twelve
/// digits that `docker images` shows.
fn image_id(reference: &Reference) -> Option<String> {
    let text = reference.familiar();
    let text = text.strip_suffix(":latest").unwrap_or(&text);
    let digits = text.strip_prefix("sha256:").unwrap_or(text);
    let is_id = digits.len() >= 12 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    is_id.then(|| text.to_owned())
}

/// Finds an image that this node has with all its layers. Without `platform`, any platform fits.
fn find_here(
    services: &Services,
    reference: Reference,
    platform: Option<&Platform>,
) -> Result<FoundImage, Failure> {
    let images = &services.images;
    let name = image_id(&reference).unwrap_or_else(|| reference.to_string());
    let image = match platform {
        Some(platform) => images.resolve_for(&name, platform)?,
        None => images.resolve(&name)?,
    };
    let mut layers = image.layers.iter();
    if let Some(layer) = layers.find(|layer| !images.layers().is_intact(layer)) {
        let text = format!(
            "the layer {} of {} is damaged: pull the image again",
            layer.short(),
            reference.familiar()
        );
        return Err(Failure::unavailable(text));
    }
    Ok(FoundImage {
        digest: reference.digest().copied(),
        config: images.content().read(&image.id)?.into(),
        reference,
        location: Location::Here(image),
    })
}

/// Returns the credentials of the build's client for a registry.
pub(crate) async fn credentials(services: &Services, job: &Job, domain: &str) -> Credentials {
    if let Some(login) = services.sessions.given_login(&job.id, domain) {
        return login;
    }
    for session in &job.sessions {
        let Ok(session) = services.sessions.get(session).await else {
            continue;
        };
        match session.login(domain).await {
            Ok(Some(login)) => return login,
            Ok(None) => {
                if let Some(login) = session.fixed_token(domain).await {
                    return login;
                }
            }
            Err(error) => {
                tracing::info!(registry = domain, %error, "the build client gives no credentials");
            }
        }
    }
    Credentials::default()
}

/// `docker-image://NAME`.
#[derive(Debug)]
pub(crate) struct ImageSource {
    request: ImageRequest,
    /// Number of layers to use; `None` for all.
    limit: Option<usize>,
}

impl ImageSource {
    pub(crate) fn new(
        source: &pb::SourceOp,
        platform: Option<&pb::Platform>,
    ) -> Result<Self, BuildError> {
        let name = source.identifier.trim_start_matches(SCHEME);
        let attribute = |name: &str| source.attrs.get(name).map_or("", String::as_str);
        let limit = match attribute("image.layerlimit") {
            "" => None,
            text => Some(text.parse().map_err(|_| {
                BuildError::invalid(format!("invalid number of layers {text:?} for {name}"))
            })?),
        };
        let name = match attribute("image.checksum") {
            "" => name.to_owned(),
            checksum => with_checksum(name, checksum)?,
        };
        Ok(Self {
            request: ImageRequest {
                name,
                platform: platform.map(platform_of).unwrap_or_default(),
                mode: ResolveMode::parse(attribute("image.resolvemode"))?,
            },
            limit,
        })
    }
}

/// Adds the digest that an image must have to its name.
fn with_checksum(name: &str, checksum: &str) -> Result<String, BuildError> {
    let invalid = |error: &dyn std::fmt::Display| {
        BuildError::invalid(format!("invalid image {name:?} with {checksum}: {error}"))
    };
    let digest = checksum.parse().map_err(|error| invalid(&error))?;
    let reference = Reference::parse(name).map_err(|error| invalid(&error))?;
    if reference.digest().is_some_and(|known| *known != digest) {
        return Err(invalid(&"the name has another digest"));
    }
    Ok(reference.with_digest(digest).to_string())
}

/// Converts the platform of a build step.
pub fn platform_of(platform: &pb::Platform) -> Platform {
    Platform {
        architecture: platform.architecture.clone(),
        os: platform.os.clone(),
        os_version: platform.os_version.clone(),
        variant: platform.variant.clone(),
    }
}

impl Source for ImageSource {
    fn resolve<'a>(
        &'a self,
        context: &'a StepContext,
    ) -> BoxFuture<'a, Result<Resolved, BuildError>> {
        Box::pin(async move {
            let image = locate(&context.services, &context.job, &self.request).await?;
            Ok(resolved(image, self.limit))
        })
    }
}

/// Describes the files of an image, of which only the lowest `limit` layers count.
pub(super) fn resolved(image: FoundImage, limit: Option<usize>) -> Resolved {
    let mut layers = image.layers();
    layers.truncate(limit.unwrap_or(usize::MAX));
    // Images with other configurations can have the same files.
    let key = layers.iter().map(Digest::to_string).collect::<String>();
    Resolved {
        key: [b"image ", key.as_bytes()].concat(),
        content: Box::new(ImageContent { image, layers }),
    }
}

#[derive(Debug)]
struct ImageContent {
    image: FoundImage,
    /// Layers to use, starting with the lowest.
    layers: Vec<Digest>,
}

impl Fetch for ImageContent {
    fn fetch<'a>(&'a self, context: &'a StepContext) -> BoxFuture<'a, Result<Tree, BuildError>> {
        Box::pin(async move {
            let name = self.image.reference.familiar();
            let pins = match &self.image.location {
                Location::Here(image) => {
                    let layers = context.services.images.layers();
                    let pins = image.layers.iter().map(|layer| layers.pin_intact(layer));
                    pins.collect::<Option<Vec<_>>>().ok_or_else(|| {
                        Failure::unavailable(format!("{name} was removed while the build used it"))
                    })?
                }
                Location::Remote(image) => {
                    let report = |progress| report(context, &progress);
                    let fetched = image.fetch(&report).await;
                    fetched.map_err(|error| BuildError::from(error).context(&name))?
                }
                Location::Client(image) => {
                    let report = |progress| report(context, &progress);
                    let fetched = image.fetch(&context.services.images, &report).await;
                    return fetched.map_err(|error| error.context(&name));
                }
            };
            Ok(pins
                .into_iter()
                .take(self.layers.len())
                .map(Arc::new)
                .collect())
        })
    }

    fn description(&self) -> Option<Description> {
        let text = match &self.image.location {
            // The list of images keeps the layers.
            Location::Here(_) => return None,
            Location::Remote(_) => format!("pulled from {}", self.image.reference),
            Location::Client(_) => format!("loaded from the client as {}", self.image.reference),
        };
        Some(Description {
            kind: "regular".to_owned(),
            text,
        })
    }
}

/// Shows the progress of a layer that a step loads.
pub(crate) fn report(context: &StepContext, progress: &LayerProgress) {
    let now = context.job.progress.now();
    let id = progress.layer.to_string();
    context.job.progress.status(VertexStatus {
        id: if progress.is_unpacking {
            format!("extracting {id}")
        } else {
            id
        },
        vertex: context.vertex.to_string(),
        current: i64::try_from(progress.current).unwrap_or(i64::MAX),
        total: i64::try_from(progress.total).unwrap_or(i64::MAX),
        timestamp: Some(now),
        started: Some(now),
        completed: progress.is_done.then_some(now),
        ..VertexStatus::default()
    });
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use shoal_image::{BuiltImage, Workspace};

    use super::*;
    use crate::solver::tests::world::World;

    fn source(name: &str, attributes: &[(&str, &str)]) -> Result<ImageSource, BuildError> {
        let attributes = attributes.iter();
        let source = pb::SourceOp {
            identifier: format!("{SCHEME}{name}"),
            attrs: attributes
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                .collect(),
        };
        ImageSource::new(&source, None)
    }

    /// Adds an image with two layers, and returns the layers.
    fn add_image(world: &World, name: &str) -> Vec<Digest> {
        let images = &world.services.images;
        let pins: Vec<_> = ["one", "two"]
            .into_iter()
            .map(|file| {
                let mut workspace = Workspace::new(images, &[]).unwrap();
                let root = workspace.root().unwrap();
                root.create_file(file.as_ref(), 0o644).unwrap();
                workspace.adopt().unwrap().unwrap()
            })
            .collect();
        let layers: Vec<_> = pins.iter().map(|pin| pin.record().digest).collect();
        let config = json!({ "os": "linux", "architecture": Platform::host().architecture });
        let image = BuiltImage {
            config: config.as_object().unwrap().clone(),
            layers: layers.clone(),
            ..BuiltImage::default()
        };
        let name = Reference::parse(name).unwrap().or_latest();
        images.add_built(vec![image], vec![name], None).unwrap();
        layers
    }

    #[tokio::test]
    async fn images_of_this_node_are_found_with_their_layers() {
        let world = World::new();
        let layers = add_image(&world, "base");
        let context = world.context();
        let request = ImageRequest {
            name: "base".to_owned(),
            platform: Platform::default(),
            mode: ResolveMode::PreferLocal,
        };
        let found = find(&context.services, &context.job, &request)
            .await
            .unwrap();
        assert_eq!(found.layers(), layers);
        assert_eq!(found.reference.to_string(), "docker.io/library/base:latest");
        assert!(String::from_utf8_lossy(&found.config).contains("diff_ids"));

        for (attributes, expected) in [
            (&[][..], &layers[..]),
            (&[("image.layerlimit", "1")], &layers[..1]),
        ] {
            let source = source("docker.io/library/base:latest", attributes).unwrap();
            let resolved = source.resolve(&context).await.unwrap();
            let tree = resolved.content.fetch(&context).await.unwrap();
            assert_eq!(tree.layers().unwrap(), expected);
        }
    }

    #[tokio::test]
    async fn a_name_means_the_same_image_until_the_build_ends() {
        let world = World::new();
        let first = add_image(&world, "base");
        let context = world.context();
        let source = source("docker.io/library/base:latest", &[]).unwrap();
        let key = source.resolve(&context).await.unwrap().key;
        let record = world.services.images.resolve("base").unwrap();
        let one_layer = BuiltImage {
            config: json!({ "os": "linux" }).as_object().unwrap().clone(),
            layers: first[..1].to_vec(),
            ..BuiltImage::default()
        };
        let images = &world.services.images;
        let name = Reference::parse("base:latest").unwrap();
        images.add_built(vec![one_layer], vec![name], None).unwrap();
        assert_ne!(images.resolve("base").unwrap().id, record.id);
        assert_eq!(source.resolve(&context).await.unwrap().key, key);
        assert_ne!(source.resolve(&world.context()).await.unwrap().key, key);
    }

    #[test]
    fn wrong_attributes_are_refused() {
        let digest = Digest::of(b"manifest").to_string();
        let pinned = source("base:1", &[("image.checksum", &digest)]).unwrap();
        assert_eq!(
            pinned.request.name,
            format!("docker.io/library/base@{digest}")
        );
        for (name, value) in [
            ("image.layerlimit", "many"),
            ("image.resolvemode", "sometimes"),
            ("image.checksum", "md5:0"),
        ] {
            assert!(source("base", &[(name, value)]).is_err(), "{name}");
        }
    }
}
