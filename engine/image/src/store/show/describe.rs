//! Describes the manifests of an image, for `docker images --tree`. As in dockerd with the containerd
//! image store, an index also lists the manifests that this node does not have.

use std::collections::BTreeSet;

use shoal_model::{
    AttestationData, ImageData, ImageDataSize, ManifestKind, ManifestSize, ManifestSummary,
};

use crate::catalog::{Catalog, ImageEntry};
use crate::digest::Digest;
use crate::oci::{Descriptor, NewManifest, Node, REFERENCE_DIGEST, is_image};
use crate::store::inner::Inner;
use crate::store::packed::{Scope, is_complete};
use crate::store::show;

/// Returns the descriptor of an image. `target` is the image's manifest or index. An image that was
/// built or imported here has none until it is pushed, so its descriptor refers to the manifest that
/// `docker save` writes.
pub(crate) fn descriptor(
    inner: &Inner,
    catalog: &Catalog,
    image: &ImageEntry,
    target: Option<&Digest>,
) -> Option<Descriptor> {
    if let Some(stored) = target.and_then(|target| catalog.manifests.descriptor(target)) {
        return Some(stored.clone());
    }
    let layers = image.record.layers.iter().map(|layer| {
        let record = inner.layers.record(layer);
        (*layer, record.map_or(0, |record| record.tar_bytes))
    });
    let config = inner.content.size(&image.id())?;
    let manifest = NewManifest::uncompressed(image.id(), config, layers);
    let (descriptor, _) = manifest.encode().ok()?;
    Some(descriptor)
}

/// Returns the descriptor of the manifest for the image `config`, as the index `whole` lists it.
/// Returns `whole` if it is not an index.
pub(crate) fn part(catalog: &Catalog, whole: Descriptor, config: &Digest) -> Descriptor {
    let is_own = |descriptor: &&&Descriptor| {
        catalog
            .manifests
            .config_in(&descriptor.digest, &descriptor.digest)
            == Some(*config)
    };
    let listed = catalog.manifests.listed(&whole);
    let own = listed.iter().find(is_own).map(|own| Descriptor::clone(own));
    own.unwrap_or(whole)
}

/// Describes the manifests of an image with the given descriptor.
pub(crate) fn manifests(
    inner: &Inner,
    catalog: &Catalog,
    image: &ImageEntry,
    descriptor: &Descriptor,
) -> Vec<ManifestSummary> {
    if catalog.manifests.get(&descriptor.digest).is_none() {
        let content = inner.content.size(&image.id()).unwrap_or_default();
        let data = image_data(inner, catalog, descriptor, Some(&image.id()));
        return vec![summary(descriptor, true, content, Some(data))];
    }
    let listed = catalog.manifests.listed(descriptor);
    let manifests = listed.into_iter();
    manifests
        .map(|descriptor| stored(inner, catalog, descriptor))
        .collect()
}

/// Describes a manifest that an index lists or that is an image's only one.
fn stored(inner: &Inner, catalog: &Catalog, descriptor: &Descriptor) -> ManifestSummary {
    let Some(Node::Manifest { config, layers }) = catalog.manifests.get(&descriptor.digest) else {
        let data = image_data(inner, catalog, descriptor, None);
        let data = (!descriptor.is_attestation()).then_some(data);
        return summary(descriptor, false, 0, data);
    };
    let mut blobs: BTreeSet<_> = layers.iter().map(|layer| layer.digest).collect();
    blobs.extend([descriptor.digest, config.digest]);
    let sizes = blobs.iter().filter_map(|blob| inner.content.size(blob));
    let is_image = is_image(config, layers) && !descriptor.is_attestation();
    let data = is_image.then(|| image_data(inner, catalog, descriptor, Some(&config.digest)));
    let available = is_complete(
        inner,
        catalog,
        Scope::Loadable,
        &(descriptor.digest, config, layers),
    );
    summary(descriptor, available, sizes.sum(), data)
}

/// Describes the image with the configuration `config`, which is `None` if this node does not have
/// the manifest.
fn image_data(
    inner: &Inner,
    catalog: &Catalog,
    descriptor: &Descriptor,
    config: Option<&Digest>,
) -> ImageData {
    let image = config.and_then(|config| catalog.images.get(config));
    let platform = descriptor.platform.clone();
    let platform = platform.or_else(|| Some(image?.document.platform()));
    let unpacked = image.map_or(0, |image| show::bytes(&inner.layers, image));
    let users = config.map(|config| inner.users(config)).unwrap_or_default();
    let containers: Vec<_> = users.into_iter().map(|user| user.container_id).collect();
    ImageData {
        platform: (&platform.unwrap_or_default()).into(),
        size: ImageDataSize { unpacked },
        containers: (!containers.is_empty()).then_some(containers),
    }
}

/// Summarizes a manifest. `content` is the size of its packed content, and `image_data` is `None` if
/// the manifest is not an image.
fn summary(
    descriptor: &Descriptor,
    available: bool,
    content: u64,
    image_data: Option<ImageData>,
) -> ManifestSummary {
    let subject = descriptor.annotation(REFERENCE_DIGEST);
    let attestation_data = subject
        .filter(|_| descriptor.is_attestation())
        .map(|subject| AttestationData {
            subject: subject.to_owned(),
        });
    let unpacked = image_data.as_ref().map_or(0, |data| data.size.unpacked);
    ManifestSummary {
        id: descriptor.digest.to_string(),
        descriptor: descriptor.into(),
        available,
        size: ManifestSize {
            content,
            total: content + unpacked,
        },
        kind: if image_data.is_some() {
            ManifestKind::Image
        } else if attestation_data.is_some() {
            ManifestKind::Attestation
        } else {
            ManifestKind::Unknown
        },
        image_data,
        attestation_data,
    }
}
