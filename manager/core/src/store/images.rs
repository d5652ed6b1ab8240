//! The tags and kept images of the store.

use std::sync::Arc;

use shoal_proto::id::ImageNameId;
use shoal_proto::image::{KeptImage, Tag};
use shoal_proto::time::Timestamp;

use super::Store;
use crate::store::change::Object;

impl Store {
    /// Returns a tag by its full name.
    pub fn tag(&self, name: &str) -> Option<&Arc<Tag>> {
        let found = self.tags.get(&ImageNameId::of(name));
        found.filter(|tag| tag.name == name)
    }

    pub fn tags(&self) -> impl Iterator<Item = &Arc<Tag>> {
        self.tags.values()
    }

    /// Returns a kept image by the reference that services have.
    pub fn kept_image(&self, name: &str) -> Option<&Arc<KeptImage>> {
        let found = self.kept_images.get(&ImageNameId::of(name));
        found.filter(|kept| kept.image.name == name)
    }

    pub fn kept_images(&self) -> impl Iterator<Item = &Arc<KeptImage>> {
        self.kept_images.values()
    }

    /// Returns whether the tag existed.
    pub(super) fn delete_tag(&mut self, id: ImageNameId) -> bool {
        let before = self.tags.remove(&id);
        before
            .map(|old| self.record(Some(old.into()), None))
            .is_some()
    }

    /// Returns whether the kept image existed.
    pub(super) fn delete_kept_image(&mut self, id: ImageNameId) -> bool {
        let before = self.kept_images.remove(&id);
        before
            .map(|old| self.record(Some(old.into()), None))
            .is_some()
    }

    pub(super) fn put_tag(&mut self, now: Timestamp, mut tag: Tag) {
        let id = ImageNameId::of(&tag.name);
        tag.meta = self.meta(now, self.tags.get(&id).map(|old| &old.meta));
        let after = Arc::new(tag);
        let before = self.tags.insert(id, Arc::clone(&after));
        self.record(before.map(Object::Tag), Some(after.into()));
    }

    pub(super) fn put_kept_image(&mut self, now: Timestamp, mut kept: KeptImage) {
        let id = ImageNameId::of(&kept.image.name);
        kept.meta = self.meta(now, self.kept_images.get(&id).map(|old| &old.meta));
        let after = Arc::new(kept);
        let before = self.kept_images.insert(id, Arc::clone(&after));
        self.record(before.map(Object::KeptImage), Some(after.into()));
    }
}
