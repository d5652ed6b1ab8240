//! Digests of images that were built or loaded on this node and are in no registry. All nodes pack layers
//! in the same way, so an image usually has the same digest everywhere. It has another one where a layer
//! came from a registry, because then the registry's form counts.

use shoal_image::oci::platform::Platform;
use shoal_image::oci::{Descriptor, Node};
use shoal_image::reference::Reference;
use shoal_kit::blocking;
use shoal_proto::error::Failure;

use crate::peers::offers::Answer;
use crate::registry::{Distribution, Shared};

pub(crate) async fn describe(shared: &Shared, name: &str) -> Result<Distribution, Failure> {
    let reference = Reference::parse(name).map_err(|error| Failure::invalid(error.to_string()))?;
    let reference = reference.for_lookup();
    let image = shared.images.inspect(name)?;
    shared.offers.add(reference.clone(), name);
    let contents = loop {
        match shared.offers.contents(&shared.images, &reference).await {
            Answer::Known(contents) => break contents,
            // Packing a large image takes long.
            Answer::Later => {}
            Answer::Failed(failure) => return Err(failure),
            Answer::NotOffered => return Err(Failure::not_found("the image has no manifest")),
        }
    };
    let manifest = contents
        .documents
        .last()
        .ok_or_else(|| Failure::not_found("the image has no manifest"))?;
    let (images, digest) = (shared.images.clone(), manifest.digest);
    // Other nodes can get the other platforms of a pulled index, at the latest when its registry is back.
    let is_pulled = !images.is_own(&reference) && images.pulled_index(&reference) == Some(digest);
    blocking::try_run(move || images.pin_digest(&reference, digest)).await?;
    let size = manifest.bytes.len() as u64;
    let mut platforms = vec![Platform {
        os: image.os,
        architecture: image.architecture,
        variant: image.variant,
        ..Platform::default()
    }];
    if let Ok(Node::Index(children)) = Node::parse(&manifest.bytes, &manifest.media_type) {
        let is_here = |child: &Descriptor| {
            contents
                .documents
                .iter()
                .any(|one| one.digest == child.digest)
        };
        let images = children
            .into_iter()
            .filter(|child| !child.is_attestation() && (is_pulled || is_here(child)));
        for platform in images.filter_map(|child| child.platform) {
            if !platforms.iter().any(|known| known.equals(&platform)) {
                platforms.push(platform);
            }
        }
    }
    Ok(Distribution {
        manifest: manifest.bytes.clone(),
        descriptor: Descriptor::new(&manifest.media_type, manifest.digest, size),
        platforms,
    })
}

/// Points a digest of an index back to the image for this node, after a pull for another platform has moved
/// it. Returns whether this node has that image.
async fn point_home(shared: &Shared, reference: &Reference) -> bool {
    if reference.digest().is_none() {
        return false;
    }
    let (images, reference) = (shared.images.clone(), reference.clone().for_lookup());
    let point = move || {
        let name = reference.to_string();
        let own = images.resolve_for(&name, &Platform::host())?.id;
        if images.resolve(&name)?.id == own {
            return Ok(false);
        }
        images.add_reference(&reference, &own).map(|()| true)
    };
    matches!(tokio::task::spawn_blocking(point).await, Ok(Ok(true)))
}

/// Returns whether this node has the image that the digest in `name` means, although the digest has not
/// led to it so far.
pub(crate) async fn recognise(shared: &Shared, name: &str) -> bool {
    let Ok(reference) = Reference::parse(name) else {
        return false;
    };
    if point_home(shared, &reference).await {
        return true;
    }
    let Some(Ok(tagged)) = reference
        .tag()
        .filter(|_| reference.digest().is_some())
        .map(|tag| reference.clone().repository().with_tag(tag))
    else {
        return false;
    };
    if !shared.images.is_own(&tagged) {
        return false;
    }
    // Packing the image gives it its digest. An image that has one is not packed in vain.
    let has_digest =
        shared.images.has_manifest(&tagged) || describe(shared, &tagged.to_string()).await.is_ok();
    has_digest && shared.images.resolve(name).is_ok()
}
