//! Looks up the image that a service gets for a name.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use shoal_engine::Engine;
use shoal_engine::image::reference::Reference;
use shoal_engine::registry::{Credentials, Distribution};
use shoal_manager_core::cluster::tags::{
    Question, Resolution, TagSearch, exchanges_images, is_denied,
};
use shoal_node::control::NodeControl;
use shoal_proto::error::Failure;
use shoal_proto::object::Service;
use shoal_proto::object::image::{ImageDescriptor, ImagePlatform};

use super::{Answer, tag_name};

/// Time that a registry and its mirrors have for an answer. A deployment waits so long for each service.
pub(crate) const REGISTRY_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of stored logins that are tried. Registries lock accounts after many wrong passwords.
const MAX_LOGINS: usize = 4;

/// The places in which an image is sought.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// The name's registry, and then the cluster.
    Registry,
    /// The image is built for a service. If this node has built it, the registry's image of that name does not count.
    Build,
    /// The image is built for a service, and no registry may be asked.
    Cluster,
}

pub enum Found {
    Registry(Box<Distribution>),
    Cluster(Question, Box<Resolution>),
    /// The image is in no registry, and the nodes run it by its tag.
    WithoutDigest,
}

impl Found {
    pub fn image(&self) -> ImageDescriptor {
        match self {
            Self::Registry(found) => descriptor(found),
            Self::Cluster(_, found) => found.image.clone(),
            Self::WithoutDigest => ImageDescriptor::default(),
        }
    }

    /// Returns the answer with which a service settles the digest of the image `name`.
    pub fn answer(&self, name: &str) -> Option<Answer> {
        match self {
            Self::Registry(found) => Some(Answer::Fixed {
                tag: tag_name(&Reference::parse(name).ok()?.for_lookup()),
                digest: found.descriptor.digest.to_string(),
            }),
            Self::Cluster(question, found) => {
                Some(Answer::Cluster(question.clone(), found.clone()))
            }
            Self::WithoutDigest => None,
        }
    }
}

fn descriptor(found: &Distribution) -> ImageDescriptor {
    let platforms = found.platforms.iter().map(|platform| ImagePlatform {
        os: platform.os.clone(),
        architecture: platform.architecture.clone(),
        variant: platform.variant.clone(),
    });
    ImageDescriptor {
        digest: found.descriptor.digest.to_string(),
        media_type: found.descriptor.media_type.clone(),
        size: found.descriptor.size,
        platforms: platforms.collect(),
    }
}

/// Returns the image of the name's registry, or else that of the cluster.
pub async fn look_up(
    engine: &Engine,
    node: &dyn NodeControl,
    name: &str,
    login: Credentials,
    scope: Scope,
) -> Result<Found, Failure> {
    let is_built = scope != Scope::Registry;
    let reference = Reference::parse(name).ok().map(Reference::for_lookup);
    let images = engine.images();
    let own = reference.as_ref().filter(|name| images.is_own(name));
    let no_login = Credentials {
        serveraddress: login.serveraddress.clone(),
        ..Credentials::default()
    };
    let mut is_anonymous = login == no_login;
    // Nobody pushes a name without a registry and an owner, so Docker Hub need not be asked for it.
    let is_plain = |name: &Reference| tag_name(name).is_plain();
    let plain = reference.as_ref().filter(|name| is_plain(name));
    let exchanging = node
        .manager()
        .filter(|manager| exchanges_images(&manager.local()));
    let search = match (plain, exchanging) {
        (Some(name), Some(manager)) => Some(manager.find_tag(&name.to_string()).await),
        _ => None,
    };
    let is_hidden = scope == Scope::Cluster
        || own.is_some_and(|name| is_built || is_plain(name))
        || search.as_ref().is_some_and(TagSearch::has_own_image);
    let refusal = if is_hidden {
        None
    } else {
        let mut found = ask(engine, name, login).await;
        let needs_login = is_anonymous && found.as_ref().is_err_and(is_denied);
        let without_login = reference.iter().filter(|_| needs_login);
        for login in Vec::from_iter(without_login.flat_map(|name| stored_logins(node, name))) {
            if !found.as_ref().is_err_and(is_denied) {
                break;
            }
            is_anonymous = false;
            found = ask(engine, name, login).await;
        }
        match found {
            Ok(found) => return Ok(Found::Registry(Box::new(found))),
            Err(failure) => Some(failure),
        }
    };

    // An image that was built or loaded on a manager is in no registry, but the other nodes can load it
    // from there.
    if let Some(reference) = &reference
        && let Some(manager) = node.manager()
    {
        let question = Question {
            tag: tag_name(reference),
            refusal: refusal.clone(),
            is_anonymous,
            needs_digest: is_built,
        };
        if let Some(found) = manager.resolve_tag(&question, search, None).await? {
            return Ok(Found::Cluster(question, Box::new(found)));
        }
    }
    match refusal.filter(|_| own.is_none()) {
        Some(failure) => Err(failure),
        None => Ok(Found::WithoutDigest),
    }
}

pub async fn ask(engine: &Engine, name: &str, login: Credentials) -> Result<Distribution, Failure> {
    let registry = engine.registry();
    let answer = tokio::time::timeout(REGISTRY_TIMEOUT, registry.distribution(name, login)).await;
    answer.unwrap_or_else(|_| {
        let message =
            format!("the registry of {name} has not answered within {REGISTRY_TIMEOUT:?}");
        Err(Failure::unavailable(message))
    })
}

/// Returns the different logins of the services with an image of this repository, the newest first. An update without
/// `--with-registry-auth` keeps its service's login, so it must also find the new image. The client names no service.
fn stored_logins(node: &dyn NodeControl, name: &Reference) -> Vec<Credentials> {
    let Some(store) = node.manager().map(|manager| manager.local()) else {
        return Vec::new();
    };
    let has_login = |service: &&Arc<Service>| {
        let container = &service.spec.task.container;
        !container.registry_auth.is_empty()
            && Reference::parse(&container.image).is_ok_and(|image| image.name() == name.name())
    };
    let mut services = Vec::from_iter(store.services().filter(has_login));
    services.sort_by_key(|service| Reverse(service.meta.updated_at));
    let mut seen = BTreeSet::new();
    services
        .iter()
        .map(|service| service.spec.task.container.registry_auth.header())
        .filter(|header| seen.insert(*header))
        .take(MAX_LOGINS)
        .map(Credentials::from_header)
        .collect()
}
