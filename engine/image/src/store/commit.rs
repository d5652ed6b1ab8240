//! Creates images from the changes of containers, for `docker commit`.

pub(crate) mod changes;

use std::io::{self, BufReader};
use std::sync::Arc;

use shoal_proto::error::Failure;

use self::changes::apply_changes;
use super::import::new_name;
use super::inner::{Inner, NewImage};
use crate::digest::Digest;
use crate::failure::invalid;
use crate::layer::{LayerError, LayerPin};
use crate::oci::document::{Document, NewDocument};
use shoal_model::{ContainerConfig, ImageConfig};
use shoal_proto::syntax::platform::host_architecture;

/// Request to create an image from the changes of a container.
#[derive(Debug, Clone)]
pub struct NewImageRequest {
    /// Repository of the new image; empty for an image without a name.
    pub repository: String,
    /// Tag of the new image. An empty value selects `latest`.
    pub tag: String,
    pub author: String,
    pub comment: String,
    /// Command that made the changes, for the history of the image.
    pub created_by: String,
    /// Defaults for containers of the new image.
    pub config: ImageConfig,
    /// ID of the container.
    pub container: String,
    /// Configuration of the container, which the new image records.
    pub container_config: ContainerConfig,
    /// ID of the container's image.
    pub image: Digest,
    /// Layers of the container's image, starting with the lowest layer.
    pub layers: Vec<Digest>,
}

/// Checks the name of the new image and applies the `--change` instructions, so that an invalid
/// request fails before the container's files are read.
pub(crate) fn check(
    repository: &str,
    tag: &str,
    config: &mut ImageConfig,
    changes: &[String],
) -> Result<(), Failure> {
    new_name(
        repository,
        tag,
        "refusing to create a tag with a digest reference",
    )?;
    apply_changes(config, changes)
}

/// Creates the image. Returns its ID and its name; the name is empty if the image has none.
pub(crate) fn commit(
    inner: &Arc<Inner>,
    request: &NewImageRequest,
) -> Result<(Digest, String), Failure> {
    let name = new_name(
        &request.repository,
        &request.tag,
        "refusing to create a tag with a digest reference",
    )?;

    let mut pins = Vec::with_capacity(request.layers.len() + 1);
    for layer in &request.layers {
        pins.push(inner.layers.pin(layer).ok_or(LayerError::Missing(*layer))?);
    }

    let pack = |output: &mut _| inner.snapshots.write_layer(&request.container, output);
    pins.extend(store_changes(inner, pack)?);
    let layers: Vec<_> = pins.iter().map(|pin| pin.record().digest).collect();

    let base = inner
        .catalog
        .load()
        .images
        .get(&request.image)
        .filter(|image| !image.is_stand_in())
        .map(|image| image.document.clone());
    let created = inner.options.clock.now();
    let json = NewDocument {
        config: &request.config,
        architecture: base
            .as_ref()
            .map_or(host_architecture(), |base| &base.architecture),
        variant: base.as_ref().map_or("", |base| &base.variant),
        os: "linux",
        created,
        comment: &request.comment,
        author: &request.author,
        created_by: &request.created_by,
        layers: &layers,
        base: base.as_ref(),
        container: Some((&request.container, &request.container_config)),
    }
    .to_json()
    .map_err(|error| Failure::internal(&error))?;

    let id = Digest::of(&json);
    let document = Document::parse(&json).map_err(invalid)?;
    let names = name.clone().into_iter().collect();
    let parent = base.is_some().then_some(request.image);
    let new = NewImage {
        parent,
        names,
        ..NewImage::new(json, document, pins)
    };
    let added = inner.add(vec![new], created)?;

    let name = name.map(|name| name.familiar()).unwrap_or_default();
    let image = added.first().map(AsRef::as_ref);
    inner.event("create", image, &id.to_string());
    if !name.is_empty() {
        inner.event("tag", image, &name);
    }

    Ok((id, name))
}

/// Stores the archive that `pack` writes as a layer. Returns `None` if `pack` returns that no file has changed.
pub(crate) fn store_changes(
    inner: &Inner,
    pack: impl FnOnce(&mut io::PipeWriter) -> Result<bool, Failure> + Send,
) -> Result<Option<LayerPin>, Failure> {
    let (reader, mut writer) = io::pipe().map_err(|error| Failure::internal(&error))?;
    std::thread::scope(|scope| {
        let packing = scope.spawn(move || pack(&mut writer));
        let added = inner.layers.add(BufReader::new(reader), None);
        // The store may accept a truncated archive. The layer is therefore valid only if the
        // packing thread has succeeded as well.
        let packed = packing
            .join()
            .unwrap_or_else(|_| Err(Failure::internal(&io::Error::other("packing failed"))));
        match (packed, added) {
            (Ok(false), _) => Ok(None),
            (Ok(true), added) => Ok(Some(added?)),
            // If both threads fail, return the error of the store. The store failed first and
            // stopped reading, so the packing thread only reports a broken pipe.
            (Err(_), Err(error)) => Err(error.into()),
            (Err(failure), Ok(_)) => Err(failure),
        }
    })
}
