//! The digest and the platforms that a tag stands for. `docker service create` and `docker stack deploy` add the
//! digest to the image of a service, so that all nodes run the same image.

use std::sync::Arc;

use serde_json::{Value, json as value};
use shoal_engine::image::oci::platform::Platform;
use shoal_engine::registry::Distribution;
use shoal_operations::tags::{Answer, Found, Scope, ask, look_up, tag_and_digest};
use shoal_proto::object::image::ImageDescriptor;

use super::images::credentials;
use crate::client::Adaptation;
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Response, json};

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
    if !request.wants(Adaptation::ClusterTags) {
        return json(&described(
            &ask(&context.engine, name, credentials(&request)).await?,
        ));
    }

    if let Some((tag, digest)) = tag_and_digest(name) {
        let digest = digest.to_owned();
        note(&context, Answer::Fixed { tag, digest });
    }
    let login = credentials(&request);
    let found = look_up(
        &context.engine,
        &*context.node,
        name,
        login,
        Scope::Registry,
    )
    .await?;
    if let Some(given) = found.answer(name) {
        note(&context, given);
    }
    match &found {
        Found::Registry(image) => json(&described(image)),
        // Without a digest in the answer, the CLI leaves the reference unchanged and does not warn.
        Found::Cluster(..) | Found::WithoutDigest => json(&answer(&found.image())),
    }
}

fn note(context: &Context, answer: Answer) {
    if let Some(manager) = context.node.manager() {
        let answers = &context.operations.admission.answers;
        answers.note(answer, manager.now());
    }
}

fn described(found: &Distribution) -> Value {
    value!({ "Descriptor": found.descriptor, "Platforms": found.platforms })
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
