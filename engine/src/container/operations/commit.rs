//! Creates an image from the current state of a container (`docker commit`).

use std::sync::Arc;

use shoal_kit::blocking;
use shoal_proto::error::Failure;

use super::stop;
use crate::container::config::merge;
use crate::container::instance::Container;
use crate::container::lifecycle::Phase;
use crate::container::tell;
use crate::engine::Inner;
use shoal_image::Digest;
use shoal_image::store::commit::NewImageRequest;
use shoal_model::{ContainerConfig, ImageConfig};

/// Parameters of a commit.
#[derive(Debug, Clone, Default)]
pub struct CommitRequest {
    /// Repository of the new image; an empty string creates an image without a name.
    pub repository: String,
    /// Tag of the new image; an empty string selects `latest`.
    pub tag: String,
    /// Author of the new image.
    pub author: String,
    pub comment: String,
    /// Whether to pause a running container during the commit.
    pub pause: bool,
    /// Dockerfile instructions that change the image's configuration.
    pub changes: Vec<String>,
    /// Configuration of the new image. Each empty field is filled in from the container's
    /// configuration. `None` selects the container's whole configuration.
    pub config: Option<ContainerConfig>,
}

/// Creates an image from the container. Runs in a separate async task, which continues even if the
/// caller stops waiting. Otherwise the container could stay paused.
pub(crate) async fn commit(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    request: CommitRequest,
) -> Result<Digest, Failure> {
    let inner = Arc::clone(inner);
    let container = Arc::clone(container);
    let work = tokio::spawn(async move { carry_out(&inner, &container, request).await });
    work.await.map_err(|error| Failure::internal(&error))?
}

async fn carry_out(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    request: CommitRequest,
) -> Result<Digest, Failure> {
    let new = plan(inner, container, &request)?;
    // As in dockerd, the commit goes on if the container cannot be paused because it is not running
    // or is already paused.
    let paused = request.pause
        && stop::pause(inner, container, stop::Pause::ForCommit)
            .await
            .is_ok();
    let made = store(inner, container, new).await;
    let told = made.map(|(id, name)| {
        let id_text = id.to_string();
        let more = [
            ("comment", request.comment.as_str()),
            ("imageID", &id_text),
            ("imageRef", &name),
        ];
        tell(inner, container, "commit", &more);
        id
    });

    if paused && let Err(failure) = stop::unpause(inner, container).await {
        tracing::warn!(
            container = %container.id,
            error = failure.message,
            "cannot unpause the container after a commit"
        );
    }

    told
}

/// Packs the container's changes into the new image. A removal of the container waits for this.
async fn store(
    inner: &Inner,
    container: &Container,
    new: NewImageRequest,
) -> Result<(Digest, String), Failure> {
    let _reading = container.file_users.read().await;
    check_phase(container)?;
    let images = inner.images.clone();
    blocking::try_run(move || images.commit(&new)).await
}

fn check_phase(container: &Container) -> Result<(), Failure> {
    let state = match container.phase() {
        Phase::Dead => "Dead",
        Phase::Removing => "being removed",
        _ => return Ok(()),
    };
    Err(Failure::conflict(format!(
        "You cannot commit container {} which is {state}",
        container.id
    )))
}

fn plan(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    request: &CommitRequest,
) -> Result<NewImageRequest, Failure> {
    check_phase(container)?;
    let record = container.record().clone();
    let mut config = ImageConfig::from(request.config.as_ref().unwrap_or(&record.config));
    inner.images.check_commit(
        &request.repository,
        &request.tag,
        &mut config,
        &request.changes,
    )?;

    let merged = merge::fill(
        ContainerConfig::from(config),
        &ImageConfig::from(&record.config),
    );

    Ok(NewImageRequest {
        repository: request.repository.clone(),
        tag: request.tag.clone(),
        author: request.author.clone(),
        comment: request.comment.clone(),
        created_by: record
            .config
            .cmd
            .iter()
            .flatten()
            .cloned()
            .collect::<Vec<_>>()
            .join(" "),
        config: ImageConfig::from(&merged),
        container: record.id,
        container_config: record.config,
        image: record.image,
        layers: record.layers,
    })
}
