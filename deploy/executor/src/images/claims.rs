//! The images that this node's tasks need, and the logins with which they came.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use shoal_engine::image::reference::Reference;
use shoal_proto::spec::{ContainerSpec, RegistryAuth};
use tokio::sync::Notify;

/// Number of repositories whose last login the daemon remembers.
const LOGINS: usize = 256;

/// Keeps a task's image on a full disk, also before the task has a container.
pub(crate) type Claim = Arc<()>;

#[derive(Debug, Clone)]
pub(crate) struct Login {
    repository: String,
    /// The image of the task that has brought the login. Managers renew logins by this name.
    pub(crate) image: String,
    pub(crate) auth: RegistryAuth,
}

#[derive(Debug, Default)]
pub(crate) struct ImageClaims {
    by_image: Mutex<BTreeMap<String, Weak<()>>>,
    /// The newest comes first. A private registry confirms the image of a past task only with a login.
    logins: Mutex<VecDeque<Login>>,
    /// Notified when a task brings a login, and when a pull ends.
    pub(super) news: Notify,
}

impl ImageClaims {
    pub(crate) fn add(&self, container: &ContainerSpec) -> Claim {
        // The lock keeps the woken reader waiting until the claim exists.
        let mut by_image = self.by_image.lock();
        self.remember_login(container);

        if let Some(claim) = by_image.get(&container.image).and_then(Weak::upgrade) {
            return claim;
        }

        let claim = Claim::default();
        by_image.retain(|_, claim| claim.strong_count() > 0);
        by_image.insert(container.image.clone(), Arc::downgrade(&claim));
        claim
    }

    /// Returns the names of the claimed images, in alphabetical order.
    pub(crate) fn names(&self) -> Vec<String> {
        let by_image = self.by_image.lock();
        let held = by_image
            .iter()
            .filter(|(_, claim)| claim.strong_count() > 0);
        held.map(|(name, _)| name.clone()).collect()
    }

    pub(crate) fn login_for(&self, image: &Reference) -> Option<Login> {
        let repository = image.name();
        self.logins
            .lock()
            .iter()
            .find(|login| login.repository == repository)
            .cloned()
    }

    fn remember_login(&self, container: &ContainerSpec) {
        if container.registry_auth.is_empty() {
            return;
        }
        let Ok(repository) = Reference::parse(&container.image).map(|image| image.name()) else {
            return;
        };

        let mut logins = self.logins.lock();
        logins.retain(|login| login.repository != repository);
        logins.push_front(Login {
            repository,
            image: container.image.clone(),
            auth: container.registry_auth.clone(),
        });
        logins.truncate(LOGINS);
        self.news.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_ends_with_the_last_task_and_the_login_stays_with_its_repository() {
        let claims = ImageClaims::default();
        let container = ContainerSpec {
            image: "shop/web:2".into(),
            registry_auth: RegistryAuth::new("e30="),
            ..ContainerSpec::default()
        };
        let first = claims.add(&container);
        let second = claims.add(&container);

        drop(first);
        assert_eq!(claims.names(), ["shop/web:2"]);
        drop(second);
        assert!(claims.names().is_empty());

        let has_login = |name| claims.login_for(&Reference::parse(name).unwrap()).is_some();
        assert!(has_login("shop/web:1"));
        assert!(!has_login("other.example/shop/web:1"));
    }
}
