//! Connects the image and volume stores to the rest of the engine: the stores ask which containers
//! use an image or a volume, and image events are published.

use std::sync::{Arc, Weak};

use super::Inner;
use crate::container::instance::Container;
use crate::container::record::registry::Registry;
use crate::events::Events;
use crate::volume::VolumeUsers;
use shoal_image::{Digest, ImageEvent, ImageObserver, ImageUser, ImageUsers};

/// Gives the image and volume stores access to the containers and the events.
pub(super) fn install(inner: &Arc<Inner>) {
    let users = Arc::new(Users(Arc::downgrade(&inner.containers)));
    inner
        .images
        .set_users(Arc::clone(&users) as Arc<dyn ImageUsers>);
    inner
        .images
        .set_observer(Arc::new(Observer(inner.events.clone())));
    inner.volumes.set_users(users);
}

/// Implements [`ImageUsers`] and [`VolumeUsers`]. The reference to the containers is weak, so that
/// the stores do not keep the containers in memory.
struct Users(Weak<Registry<Container>>);

impl Users {
    fn all(&self) -> Vec<Arc<Container>> {
        self.0
            .upgrade()
            .map(|registry| registry.all())
            .unwrap_or_default()
    }

    fn of_volume(&self, volume: &str) -> impl Iterator<Item = Arc<Container>> {
        self.all().into_iter().filter(move |container| {
            let record = container.record();
            record.mounts.iter().any(|mount| mount.volume == volume)
        })
    }
}

impl ImageUsers for Users {
    fn users(&self, image: &Digest) -> Vec<ImageUser> {
        let mut users = Vec::new();
        for container in self.all() {
            let record = container.record();
            let mounted = record
                .mounts
                .iter()
                .any(|mount| mount.image == Some(*image));
            if record.image == *image || mounted {
                let running = record.state.phase.is_running();
                users.push(ImageUser {
                    container_id: record.id.clone(),
                    running,
                });
            }
        }
        users
    }
}

impl VolumeUsers for Users {
    fn users(&self, volume: &str) -> Vec<String> {
        Vec::from_iter(self.of_volume(volume).map(|user| user.id.clone()))
    }

    fn plain_user(&self, volume: &str) -> Option<String> {
        self.of_volume(volume)
            .find(|user| user.record().internal.task.is_none())
            .map(|user| user.record().name.trim_start_matches('/').to_owned())
    }
}

struct Observer(Events);

impl ImageObserver for Observer {
    fn image_event(&self, event: ImageEvent) {
        self.0
            .publish("image", event.action, &event.id, event.attributes);
    }
}
