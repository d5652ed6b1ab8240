//! Decides which digest a user means with the name of an image.

use shoal_engine::Engine;
use shoal_engine::image::Digest;
use shoal_engine::image::reference::Reference;
use shoal_engine::registry::Credentials;
use shoal_manager_core::cluster::tags::Question;
use shoal_node::control::NodeControl;
use shoal_proto::error::Failure;

use crate::tags::{Found, Scope, look_up, tag_name};

/// Returns the name with the digest that a service would get. Fails if the user could mean another image.
pub(super) async fn resolve(
    engine: &Engine,
    node: &dyn NodeControl,
    image: &str,
    login: Credentials,
) -> Result<Reference, Failure> {
    let name = super::parse(image)?;
    if name.digest().is_some() {
        return Ok(name);
    }

    let images = engine.images();
    let local = if images.id_of(&name.to_string()).is_ok() {
        Some(on_this_node(engine, &name).await?)
    } else if images.id_of(image).is_ok() {
        let text = format!("{image} is the ID of an image: use NAME:TAG or NAME@DIGEST");
        return Err(Failure::invalid(text));
    } else {
        on_a_manager(node, &name).await?
    };

    let found = match look_up(engine, node, image, login, Scope::Registry).await {
        Err(_) if local.is_some() => Found::WithoutDigest,
        found => found?,
    };
    let deployed = found.image().digest.parse::<Digest>().ok();
    if let Some((local, deployed)) = local.zip(deployed)
        && local != deployed
        // A node that has only one platform of an index pushes that platform's manifest.
        && !images.is_part_of(&deployed, &local)
    {
        return Err(ambiguity(&name, local, &found));
    }

    let missing = || Failure::not_found(format!("No such image: {image}"));
    Ok(name.with_digest(deployed.or(local).ok_or_else(missing)?))
}

async fn on_this_node(engine: &Engine, tag: &Reference) -> Result<Digest, Failure> {
    match engine.registry().describe_own(&tag.to_string()).await {
        Ok(packed) => Ok(packed.descriptor.digest),
        // The node may have dropped the packed layers of a pulled image.
        Err(failure) => engine.images().digest_of_tag(tag).ok_or(failure),
    }
}

/// Returns the digest of the image that another manager has built or loaded under a tag.
async fn on_a_manager(node: &dyn NodeControl, tag: &Reference) -> Result<Option<Digest>, Failure> {
    let Some(manager) = node.manager() else {
        return Ok(None);
    };
    let search = manager.find_tag(&tag.to_string()).await;
    if !search.has_own_image() {
        return Ok(None);
    }

    let question = Question::without_registry(tag_name(tag));
    let found = manager.resolve_tag(&question, Some(search), None).await?;
    Ok(found.and_then(|found| found.image.digest.parse().ok()))
}

fn ambiguity(tag: &Reference, local: Digest, other: &Found) -> Failure {
    let owner = match other {
        Found::Registry(_) => "registry",
        Found::Cluster(..) | Found::WithoutDigest => "cluster",
    };
    let name = tag.familiar_name();
    Failure::conflict(format!(
        "{} means two images, so name one by its digest: the local one is {name}@{local} and the \
         {owner}'s, which services get, is {name}@{}",
        tag.familiar(),
        other.image().digest
    ))
}
