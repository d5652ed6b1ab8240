//! Ranks the images that kept revisions name, so that nodes know which ones they may remove.
//!
//! ## Design notes
//! Tasks are not read. The node of a task keeps its image, and sends it to the node of a replacement with the same spec.

use std::collections::BTreeMap;

use shoal_proto::object::Service;
use shoal_proto::object::image::{ImageNames, ImageNeed, ImageRank};
use shoal_proto::object::rollout::Outcome;
use shoal_proto::spec::{DigestSource, ServiceSpec};

use super::in_use;
use crate::store::Store;

/// Number of digits from which a name can be the beginning of an image's ID. Shorter ones, such as `db`, would fit
/// too many images.
const SHORTEST_ID: usize = 4;

/// The needed images of one version of the store.
#[derive(Debug, Default)]
pub struct Needs(BTreeMap<String, ImageNeed>);

impl Needs {
    pub fn of(store: &Store) -> Self {
        let mut needs = Self::default();
        for spec in in_use(store).into_values().flatten() {
            needs.add_spec(spec, ImageRank::Essential);
        }

        // Copies can outlive their service, and stand for a tag whose manager is lost.
        for kept in store.kept_images() {
            let need = ImageNeed {
                rank: ImageRank::Essential,
                is_own: true,
            };
            for name in kept.digest.iter().chain([&kept.image.id]) {
                needs.add(name, need);
            }
        }

        for service in store.services().filter(|service| !service.pending_delete) {
            for former in &service.history {
                needs.add_spec(&former.spec, ImageRank::Former(former.revision.created_at));
            }
            if let Some(spec) = last_good_with_other_image(service) {
                needs.add_spec(spec, ImageRank::Essential);
            }
        }

        for revision in store.stacks().flat_map(|stack| &stack.history) {
            for spec in revision.spec.service_specs() {
                needs.add_spec(spec, ImageRank::Former(revision.created_at));
            }
        }
        needs
    }

    /// Returns `None` if no kept revision names the image.
    pub fn find(&self, image: &ImageNames) -> Option<ImageNeed> {
        let id = key(&image.id);
        let short_ids = (SHORTEST_ID..=id.len().min(64)).filter_map(|length| id.get(..length));
        let keys = image.names.iter().map(|name| key(name)).chain(short_ids);
        keys.filter_map(|key| self.0.get(key).copied())
            .reduce(merged)
    }

    fn add_spec(&mut self, spec: &ServiceSpec, rank: ImageRank) {
        let is_own = spec.digest_source == DigestSource::ClusterTag;
        self.add(&spec.task.container.image, ImageNeed { rank, is_own });
    }

    fn add(&mut self, name: &str, need: ImageNeed) {
        match self.0.get_mut(key(name)) {
            Some(known) => *known = merged(*known, need),
            None => drop(self.0.insert(key(name).to_owned(), need)),
        }
    }
}

/// The last good revision may differ from the present one only in its settings. If their image turns out to crash, a
/// rollback leads past both.
fn last_good_with_other_image(service: &Service) -> Option<&ServiceSpec> {
    let history = service.history.iter();
    history
        .filter(|former| former.revision.outcome == Outcome::Good)
        .map(|former| &former.spec)
        .rfind(|spec| spec.task.container.image != service.spec.task.container.image)
}

fn merged(one: ImageNeed, other: ImageNeed) -> ImageNeed {
    ImageNeed {
        rank: one.rank.max(other.rank),
        is_own: one.is_own || other.is_own,
    }
}

/// Returns the part of a name that is equal in all of its spellings. A digest decides alone.
fn key(name: &str) -> &str {
    let mut key = name.rsplit('@').next().unwrap_or(name);
    for default in ["sha256:", "index.docker.io/", "docker.io/", "library/"] {
        key = key.strip_prefix(default).unwrap_or(key);
    }
    key.strip_suffix(":latest").unwrap_or(key)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::testing::{World, image, replicated};

    /// Returns the rank of an image that has only this name.
    pub(crate) fn rank(store: &Store, name: &str) -> Option<ImageRank> {
        let image = ImageNames {
            id: String::new(),
            names: [name.to_owned()].into(),
        };
        Needs::of(store).find(&image).map(|need| need.rank)
    }

    #[test]
    fn a_service_needs_an_image_under_each_spelling_and_under_no_other_name() {
        let on_node = ImageNames {
            id: "sha256:0123456789abcdef".to_owned(),
            names: ["docker.io/library/app:latest", "sha256:aaaa"]
                .map(str::to_owned)
                .into(),
        };
        for (name, is_needed) in [
            ("app", true),
            ("app:latest", true),
            ("index.docker.io/library/app", true),
            ("other:1@sha256:aaaa", true),
            ("0123456789ab", true),
            ("sha256:0123456789abcdef", true),
            ("app:latest@sha256:bbbb", false),
            ("app:1", false),
            ("example.test/app", false),
            ("01", false),
        ] {
            let mut spec = ServiceSpec::default();
            image(&mut spec, name);
            let mut needs = Needs::default();
            needs.add_spec(&spec, ImageRank::Essential);
            assert_eq!(needs.find(&on_node).is_some(), is_needed, "{name}");
        }
    }

    #[test]
    fn a_removed_service_needs_no_image() {
        let mut world = World::new(1);
        let mut spec = replicated("app", 0);
        image(&mut spec, "app:1");
        let id = world.create(spec);
        assert_eq!(rank(&world.store, "app:1"), Some(ImageRank::Essential));

        world
            .request(shoal_proto::control::ControlRequest::RemoveService(id))
            .unwrap();
        assert_eq!(rank(&world.store, "app:1"), None);
    }
}
