//! The tags and kept images of the store, and the images of new tasks.

use std::sync::Arc;

use shoal_proto::id::ImageNameId;
use shoal_proto::object::image::{KeptImage, Tag};
use shoal_proto::object::{Service, UpdateState};

use super::Store;
use super::change::NewTask;
use super::migrate::since;

impl Store {
    /// Returns a tag by its full name.
    pub fn tag(&self, name: &str) -> Option<&Arc<Tag>> {
        let found = self.find::<Tag>(ImageNameId::of(name));
        found.filter(|tag| tag.name == name)
    }

    pub fn tags(&self) -> impl Iterator<Item = &Arc<Tag>> {
        self.all()
    }

    /// Returns a kept image by the reference that services have.
    pub fn kept_image(&self, name: &str) -> Option<&Arc<KeptImage>> {
        let found = self.find::<KeptImage>(ImageNameId::of(name));
        found.filter(|kept| kept.image.name == name)
    }

    /// Returns whether a node has reported that it has built or loaded an image of a service.
    pub fn is_own_image(&self, name: &str) -> bool {
        let kept = self.kept_image(name);
        kept.is_some_and(|kept| !kept.image.needs_login)
    }

    pub fn kept_images(&self) -> impl Iterator<Item = &Arc<KeptImage>> {
        self.all()
    }

    /// Returns whether an update tries an image with a task. An image that has worked may name a wrong platform, so
    /// only a new one is judged by that.
    pub(super) fn has_new_image(&self, service: &Service, task: &NewTask) -> bool {
        let image = &service.spec.task.container.image;
        let state = service.update_status.as_ref().map(|status| status.state);
        let proven = service.proven.as_ref();
        task.by_update
            && task.spec_of.is_none()
            && !task.has_proven_spec
            && state != Some(UpdateState::RollbackStarted)
            && proven.is_some_and(|proven| proven.spec.task.container.image != *image)
            && self.level() >= since::NEW_IMAGES
    }
}
