//! Checks the images of this node, and loads damaged parts again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::StreamExt;
use shoal_image::oci::platform::Platform;
use shoal_image::{Damage, Depth, Digest, ImageStore, ProgressStream};
use shoal_model::{ImageListOptions, ProgressMessage};
use shoal_proto::error::{ErrorKind, Failure};
use tokio::task::spawn_blocking;

use crate::credentials::{Credentials, registry_of};
use crate::progress::{Reporter, stream};
use crate::pull;
use crate::registry::{PullRequest, Shared};

/// Images to check.
#[derive(Debug, Clone, Default)]
pub struct VerifyRequest {
    /// Names or IDs; empty for all images.
    pub names: Vec<String>,
    /// Credentials for the registries that have the images, by the address of the registry.
    pub credentials: BTreeMap<String, Credentials>,
}

/// An image to check.
pub(crate) struct Target {
    id: Digest,
    /// Name for messages.
    pub(crate) name: String,
    /// References with a digest, under which registries and other nodes have the image.
    sources: Vec<String>,
    platform: Platform,
}

/// Starts to check images. The stream ends with an error if an image is still damaged.
pub(crate) fn verify(
    shared: Arc<Shared>,
    request: VerifyRequest,
) -> Result<ProgressStream, Failure> {
    let is_all = request.names.is_empty();
    let names = if is_all {
        all(&shared.images)?
    } else {
        request.names
    };
    let mut targets: Vec<Target> = Vec::new();
    for name in names {
        let mut target = describe(&shared.images, &name)?;
        if !is_all {
            target.name = name;
        }
        if targets.iter().all(|known| known.id != target.id) {
            targets.push(target);
        }
    }
    Ok(stream(move |reporter| async move {
        let mut lost = repair(
            &shared,
            targets,
            &request.credentials,
            Depth::Full,
            &reporter,
        )
        .await?;
        if is_all {
            lost.extend(check_others(&shared.images, &reporter).await?);
        }
        conclude(&lost)
    }))
}

/// Checks the layers of the build cache, and those of containers whose images are gone. Returns names for the
/// layers that are still damaged.
async fn check_others(images: &ImageStore, reporter: &Reporter) -> Result<Vec<String>, Failure> {
    let store = images.clone();
    let checked = spawn_blocking(move || store.check_other_layers()).await;
    let mut lost = Vec::new();
    for one in checked.map_err(|error| Failure::internal(&error))? {
        say(reporter, "outside of images", describe_damage(&one)).await;
        // The build cache has given up its damaged layers.
        if !one.restored && images.layers().record(&one.digest).is_some() {
            lost.push(format!(
                "a removed one with the layer {}",
                one.digest.short()
            ));
        }
    }
    Ok(lost)
}

/// Checks images and repairs them if necessary. The stream ends with an error if an image is still damaged.
pub(crate) fn check_all(
    shared: Arc<Shared>,
    targets: Vec<Target>,
    credentials: BTreeMap<String, Credentials>,
    depth: Depth,
) -> ProgressStream {
    stream(move |reporter| async move {
        conclude(&repair(&shared, targets, &credentials, depth, &reporter).await?)
    })
}

/// Checks images and repairs them if necessary. Returns the names of those that are still damaged.
async fn repair(
    shared: &Arc<Shared>,
    targets: Vec<Target>,
    credentials: &BTreeMap<String, Credentials>,
    depth: Depth,
    reporter: &Reporter,
) -> Result<Vec<String>, Failure> {
    let mut seen = BTreeSet::new();
    let mut damaged = Vec::new();
    for target in targets {
        if !check(shared, &target, depth, credentials, &mut seen, reporter).await? {
            damaged.push(target);
        }
    }
    // The repair of another image may have brought common parts back.
    let mut lost = Vec::new();
    for target in damaged {
        if is_repaired(shared, &target, &mut seen).await? {
            say(reporter, &target.name, "repaired".to_owned()).await;
        } else {
            lost.push(target.name);
        }
    }
    Ok(lost)
}

fn conclude(lost: &[String]) -> Result<(), Failure> {
    if lost.is_empty() {
        return Ok(());
    }
    let text = format!("damaged images: {}", lost.join(", "));
    Err(Failure::new(ErrorKind::Internal, text))
}

fn all(images: &ImageStore) -> Result<Vec<String>, Failure> {
    let options = ImageListOptions {
        all: true,
        ..ImageListOptions::default()
    };
    let list = images.list(&options)?;
    Ok(list.into_iter().map(|image| image.id).collect())
}

pub(crate) fn describe(images: &ImageStore, name: &str) -> Result<Target, Failure> {
    let id = images.id_of(name)?;
    let image = images.inspect(&id.to_string())?;
    let shown = image.repo_tags.first().or(image.repo_digests.first());
    Ok(Target {
        id,
        name: shown.cloned().unwrap_or_else(|| id.short()),
        sources: image.repo_digests,
        platform: Platform {
            os: image.os,
            architecture: image.architecture,
            variant: image.variant,
            ..Platform::default()
        },
    })
}

async fn say(reporter: &Reporter, name: &str, status: String) {
    let line = ProgressMessage {
        id: Some(name.to_owned()),
        ..ProgressMessage::status(status)
    };
    reporter.line(line).await;
}

/// Returns whether an image that was damaged is intact now. The check may itself restore the last parts.
async fn is_repaired(
    shared: &Shared,
    target: &Target,
    seen: &mut BTreeSet<Digest>,
) -> Result<bool, Failure> {
    // The first check has deleted or marked all damaged parts.
    let left = find_damage(shared, target.id, Depth::Quick, seen).await?;
    Ok(left.iter().all(|one| one.restored))
}

/// Checks one image and repairs it if necessary. Returns whether it is intact now.
async fn check(
    shared: &Arc<Shared>,
    target: &Target,
    depth: Depth,
    credentials: &BTreeMap<String, Credentials>,
    seen: &mut BTreeSet<Digest>,
    reporter: &Reporter,
) -> Result<bool, Failure> {
    let say = async |status: String| say(reporter, &target.name, status).await;
    let damage = find_damage(shared, target.id, depth, seen).await?;
    if damage.is_empty() {
        say("intact".to_owned()).await;
        return Ok(true);
    }
    for one in &damage {
        say(describe_damage(one)).await;
    }
    if damage.iter().all(|one| one.restored) {
        return Ok(true);
    }

    for source in &target.sources {
        say(format!("loading {source}")).await;
        match load(shared, source, &target.platform, credentials).await {
            Ok(()) => {
                if is_repaired(shared, target, seen).await? {
                    say("repaired".to_owned()).await;
                    return Ok(true);
                }
            }
            Err(failure) => say(format!("cannot load the image: {}", failure.message)).await,
        }
    }
    if target.sources.is_empty() {
        let text =
            "cannot repair the image, because it comes from no registry: build or load it again";
        say(text.to_owned()).await;
    }
    Ok(false)
}

/// Describes a damaged part for the user.
pub(crate) fn describe_damage(damage: &Damage) -> String {
    let end = if damage.restored {
        ", and has been restored"
    } else {
        ""
    };
    format!(
        "{} {} was damaged{end}",
        damage.part.into_str(),
        damage.digest.short()
    )
}

/// Checks an image on another thread.
pub(crate) async fn find_damage(
    shared: &Shared,
    image: Digest,
    depth: Depth,
    seen: &mut BTreeSet<Digest>,
) -> Result<Vec<Damage>, Failure> {
    let images = shared.images.clone();
    let mut known = std::mem::take(seen);
    let checked = spawn_blocking(move || {
        let damage = images.check(&image, depth, &mut known);
        (damage, known)
    });
    let (damage, known) = checked.await.map_err(|error| Failure::internal(&error))?;
    *seen = known;
    Ok(damage)
}

/// Loads the missing parts of an image from its registry, or else from other nodes of the cluster.
async fn load(
    shared: &Arc<Shared>,
    source: &str,
    platform: &Platform,
    credentials: &BTreeMap<String, Credentials>,
) -> Result<(), Failure> {
    let domain = shoal_image::reference::Reference::parse(source)
        .map_err(|error| Failure::invalid(error.to_string()))?
        .domain()
        .to_owned();
    let own = credentials
        .iter()
        .find(|(address, _)| registry_of(address) == domain);
    let request = PullRequest {
        name: source.to_owned(),
        platform: Some(platform.clone()),
        credentials: own.map(|(_, login)| login.clone()).unwrap_or_default(),
        ..PullRequest::default()
    };
    let Err(failure) = finish(shared, request.clone()).await else {
        return Ok(());
    };
    let peers = match shared.peers.load_full().and_then(|finder| finder.upgrade()) {
        Some(finder) => finder.find_peers(source).await,
        None => Vec::new(),
    };
    if peers.is_empty() {
        return Err(failure);
    }
    finish(shared, PullRequest { peers, ..request }).await
}

async fn finish(shared: &Arc<Shared>, request: PullRequest) -> Result<(), Failure> {
    let mut messages = pull::pull(Arc::clone(shared), request).await?;
    while let Some(message) = messages.next().await {
        if let Some(error) = message.error {
            return Err(Failure::unavailable(error));
        }
    }
    Ok(())
}
