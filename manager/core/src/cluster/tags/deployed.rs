//! [`Deployed`], the image that a service runs under a tag.

use std::sync::Arc;

use shoal_proto::object::image::ImagePlatform;
use shoal_proto::object::{NodeState, Service, Task, TaskState};
use shoal_proto::spec::DigestSource;
use shoal_proto::time::Timestamp;

use super::TagName;
use crate::store::Store;

/// The image that a service runs under a tag.
#[derive(Debug, Clone, Default)]
pub struct Deployed {
    pub digest: String,
    pub source: DigestSource,
    pub platforms: Vec<ImagePlatform>,
    /// When the service got this image.
    pub since: Timestamp,
    /// Whether no task has the image, and the last node that tried could not get it.
    pub is_missing: bool,
    /// Whether the image is missing, and the service has no task with another one either.
    pub is_lost: bool,
}

impl Deployed {
    /// Returns the image of the service that got the tag last. A lost image counts only if all are lost.
    pub fn latest(store: &Store, tag: &TagName) -> Option<Self> {
        let all = store.services().filter_map(|one| Self::of(store, one, tag));
        all.max_by_key(|deployed| (!deployed.is_lost, deployed.since))
    }

    /// Returns the image of the spec, or else that of tasks which a failed update has left running.
    pub fn of(store: &Store, service: &Service, tag: &TagName) -> Option<Self> {
        let tasks = || store.tasks_of_service(service.id);
        let current = &service.spec.task;
        let (spec, digest) = match tag.digest_in(&current.container.image) {
            Some(digest) => (current, digest),
            None => {
                let others =
                    tasks().filter(|one| one.spec.container.image != current.container.image);
                let running = others.filter(|one| one.is_runnable() && has_image(store, one));
                let tagged = running
                    .filter_map(|one| Some((one, tag.digest_in(&one.spec.container.image)?)));
                let (task, digest) = tagged.max_by_key(|(one, _)| one.meta.created_at)?;
                (&task.spec, digest)
            }
        };
        let platforms = spec
            .placement
            .platforms
            .iter()
            .map(|platform| ImagePlatform {
                os: platform.os.clone(),
                architecture: platform.architecture.clone(),
                ..ImagePlatform::default()
            });
        let same = tasks().filter(|one| one.spec.container.image == spec.container.image);
        let same: Vec<&Arc<Task>> = same.collect();
        // Without a stored time, the oldest task tells.
        let created = same.iter().map(|one| one.meta.created_at);
        let since = match Arc::ptr_eq(spec, current) && !service.image_since.is_zero() {
            true => service.image_since,
            false => created.fold(service.meta.updated_at, Timestamp::min),
        };
        let tried = same
            .iter()
            .filter(|one| one.status.lacks_image() || one.running_since != Timestamp::ZERO);
        let last = tried.max_by_key(|one| one.meta.created_at);
        let has_failed = last.is_some_and(|one| one.status.lacks_image());
        let is_missing = has_failed && !same.iter().any(|one| has_image(store, one));
        Some(Self {
            digest: digest.to_owned(),
            source: super::source_in(service, &spec.container.image).unwrap_or_default(),
            platforms: platforms.collect(),
            since,
            is_missing,
            is_lost: is_missing && !tasks().any(|one| has_image(store, one)),
        })
    }
}

/// Returns whether a task has a container on a node that is not down.
fn has_image(store: &Store, task: &Task) -> bool {
    let node = store.node_of(task);
    let is_there = node.is_some_and(|node| node.status.state != NodeState::Down);
    is_there && (TaskState::Ready..=TaskState::Running).contains(&task.status.state)
}
