//! The digest and the platforms that a tag stands for. `docker service create` and `docker stack deploy` add the
//! digest to the image of a service, so that all nodes run the same image.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json as value};
use shoal_engine::image::platform::Platform;
use shoal_engine::image::reference::Reference;
use shoal_engine::registry::{Credentials, Distribution};
use shoal_manager_core::tags::{Question, TagName, TagSearch, exchanges_images, is_denied};
use shoal_proto::error::Failure;
use shoal_proto::image::ImageDescriptor;
use shoal_proto::object::Service;

use super::images::credentials;
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Response, json};
use crate::tags::{Answer, tag_and_digest, tag_name};

/// Time that a registry and its mirrors have for an answer. A deployment waits so long for each service.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of stored logins that are tried. Registries lock accounts after many wrong passwords.
const MAX_LOGINS: usize = 4;

pub(super) async fn inspect(context: Arc<Context>, request: Request) -> Result<Response, ApiError> {
    let name = request.id();
    let registry = context.engine.registry();
    // `shoal manifest inspect` wants to know what the registry has in any case.
    if request.query.flag("registry-only") {
        let found = registry
            .distribution_at_origin(name, credentials(&request))
            .await?;
        return json(&value!({
            "Descriptor": found.descriptor,
            "Platforms": found.platforms,
            "Manifest": String::from_utf8_lossy(&found.manifest),
        }));
    }

    // The command lines ask for a service. Other programs want to know whether an image has been pushed.
    if !request.is_of_cli() {
        return json(&described(
            &ask(&context, name, credentials(&request)).await?,
        ));
    }
    resolve(&context, name, credentials(&request)).await
}

/// Answers with the image that a service gets for a name: that of its registry, or else that of the cluster.
async fn resolve(context: &Context, name: &str, login: Credentials) -> Result<Response, ApiError> {
    let reference = Reference::parse(name).ok().map(Reference::for_lookup);
    if let Some((tag, digest)) = tag_and_digest(name) {
        note_fixed(context, tag, digest.to_owned());
    }
    let images = context.engine.images();
    let own = reference.as_ref().filter(|name| images.is_own(name));
    let no_login = Credentials {
        serveraddress: login.serveraddress.clone(),
        ..Credentials::default()
    };
    let mut is_anonymous = login == no_login;
    // Nobody pushes a name without a registry and an owner, so Docker Hub need not be asked for it.
    let is_plain = |name: &Reference| tag_name(name).is_plain();
    let plain = reference.as_ref().filter(|name| is_plain(name));
    let exchanging = context
        .node
        .manager()
        .filter(|manager| exchanges_images(&manager.local()));
    let search = match (plain, exchanging) {
        (Some(name), Some(manager)) => Some(manager.find_tag(&name.to_string()).await),
        _ => None,
    };
    let is_hidden =
        own.is_some_and(is_plain) || search.as_ref().is_some_and(TagSearch::has_own_image);
    let refusal = if is_hidden {
        None
    } else {
        let mut found = ask(context, name, login).await;
        let needs_login = is_anonymous && found.as_ref().is_err_and(is_denied);
        let without_login = reference.iter().filter(|_| needs_login);
        for login in Vec::from_iter(without_login.flat_map(|name| stored_logins(context, name))) {
            if !found.as_ref().is_err_and(is_denied) {
                break;
            }
            is_anonymous = false;
            found = ask(context, name, login).await;
        }
        match found {
            Ok(found) => {
                if let Some(name) = &reference {
                    note_fixed(context, tag_name(name), found.descriptor.digest.to_string());
                }
                return json(&described(&found));
            }
            Err(failure) => Some(failure),
        }
    };

    // An image that was built or loaded on a manager is in no registry, but the other nodes can load it
    // from there.
    if let Some(reference) = &reference
        && let Some(manager) = context.node.manager()
    {
        let question = Question {
            tag: tag_name(reference),
            refusal: refusal.clone(),
            is_anonymous,
        };
        if let Some(found) = manager.resolve_tag(&question, search, None).await? {
            let body = answer(&found.image);
            context
                .tag_answers
                .note(Answer::Cluster(question, Box::new(found)), manager.now());
            return json(&body);
        }
    }
    match refusal.filter(|_| own.is_none()) {
        Some(failure) => Err(failure.into()),
        // Without a digest in the answer, the CLI leaves the reference unchanged and does not warn.
        None => json(&answer(&ImageDescriptor::default())),
    }
}

fn note_fixed(context: &Context, tag: TagName, digest: String) {
    if let Some(manager) = context.node.manager() {
        context
            .tag_answers
            .note(Answer::Fixed { tag, digest }, manager.now());
    }
}

fn described(found: &Distribution) -> Value {
    value!({ "Descriptor": found.descriptor, "Platforms": found.platforms })
}

async fn ask(context: &Context, name: &str, login: Credentials) -> Result<Distribution, Failure> {
    let registry = context.engine.registry();
    let answer = tokio::time::timeout(REGISTRY_TIMEOUT, registry.distribution(name, login)).await;
    answer.unwrap_or_else(|_| {
        let message =
            format!("the registry of {name} has not answered within {REGISTRY_TIMEOUT:?}");
        Err(Failure::unavailable(message))
    })
}

/// Returns the different logins of the services with an image of this repository, the newest first. An update without
/// `--with-registry-auth` keeps its service's login, so it must also find the new image. The client names no service.
fn stored_logins(context: &Context, name: &Reference) -> Vec<Credentials> {
    let Some(store) = context.node.manager().map(|manager| manager.local()) else {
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

fn answer(image: &ImageDescriptor) -> Value {
    let platforms = image.platforms.iter().cloned().map(|platform| Platform {
        os: platform.os,
        architecture: platform.architecture,
        variant: platform.variant,
        ..Platform::default()
    });
    let descriptor =
        value!({ "mediaType": image.media_type, "digest": image.digest, "size": image.size });
    value!({ "Descriptor": descriptor, "Platforms": Vec::from_iter(platforms) })
}
