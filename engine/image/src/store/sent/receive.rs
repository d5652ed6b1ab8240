//! Reads the archive of a sent image.
//!
//! `store/load.rs` trusts its client: the archive chooses the names, and may omit each layer that the store has.

use std::collections::BTreeMap;
use std::io::BufRead;

use serde_json::{Map, Value};
use shoal_proto::error::{Failure, chain};

use super::{LABEL, prefix};
use crate::digest::Digest;
use crate::failure::invalid;
use crate::layer::LayerPin;
use crate::oci::document::{Document, LONGEST_DOCUMENT};
use crate::reference::Reference;
use crate::store::ImageStore;
use crate::store::load::Content;
use crate::store::workspace::{BuiltImage, Packing};
use crate::tar::{EntryKind, NoTap, TarReader};

pub(super) fn receive(
    store: &ImageStore,
    stack: &str,
    name: &str,
    archive: impl BufRead + Send,
) -> Result<Reference, Failure> {
    let mut reader = TarReader::new(archive, NoTap);
    let (image, id) = labelled(&read_config(&mut reader)?, stack)?;
    let name = name_for(stack, name, &id)?;
    if image.layers.len() > store.layers().limits().layers {
        return Err(Failure::invalid("max depth exceeded"));
    }

    // These pins keep the layers of an earlier image that expires during the transfer.
    let known = store.layers_of_stack(stack);
    let shared = image.layers.iter().filter(|layer| known.contains(layer));
    let pinned = shared.filter_map(|layer| Some((*layer, store.layers().pin_intact(layer)?)));
    let mut pins = BTreeMap::from_iter(pinned);

    pins.extend(read_layers(store, &mut reader, &image.layers)?);
    if let Some(layer) = image.layers.iter().find(|one| !pins.contains_key(one)) {
        return Err(Failure::conflict(format!(
            "the archive lacks the layer {layer}, and no image of the stack {stack} on this node has it: send the \
             image again"
        )));
    }

    store.add_built(vec![image], vec![name.clone()], Some(&Packing::default()))?;
    Ok(name)
}

fn name_for(stack: &str, name: &str, id: &Digest) -> Result<Reference, Failure> {
    let refused = |reason: &str| Failure::invalid(format!("invalid image name {name:?}: {reason}"));
    let full = Reference::parse(&(prefix(stack) + name)).map_err(|why| refused(&chain(&why)))?;
    if full.digest().is_some() {
        return Err(refused("leave out the digest"));
    }

    let tag = format!("{}-{}", full.tag().unwrap_or("latest"), id.short());
    full.with_tag(&tag)
        .map_err(|_| refused("the tag is too long"))
}

fn read_config<R: BufRead>(reader: &mut TarReader<R, NoTap>) -> Result<Vec<u8>, Failure> {
    match reader.next_entry()? {
        Some(entry) if entry.path == b"config.json" => Ok(reader.read_content(LONGEST_DOCUMENT)?),
        _ => Err(Failure::invalid("the archive must begin with config.json")),
    }
}

/// Returns the image with the label of its stack, and its ID.
fn labelled(config: &[u8], stack: &str) -> Result<(BuiltImage, Digest), Failure> {
    let layers = Document::parse(config).map_err(invalid)?.layers().to_vec();
    let mut config: Map<String, Value> = serde_json::from_slice(config).map_err(invalid)?;
    let labels = member(&mut config, "config").and_then(|settings| member(settings, "Labels"));
    if let Some(labels) = labels {
        labels.insert(LABEL.to_owned(), stack.into());
    }

    let image = BuiltImage {
        config,
        layers,
        ..BuiltImage::default()
    };

    // Readers ignore the case of keys, so a second spelling could override the layers or the label.
    let complete = image.clone().finish()?;
    let labels = complete.document.config.labels.as_ref();
    let label = labels.and_then(|labels| labels.get(LABEL));
    if complete.document.layers() != image.layers || label.is_none_or(|label| label != stack) {
        return Err(Failure::invalid(
            "config.json spells the keys rootfs, config or Labels in another way",
        ));
    }
    Ok((image, complete.id))
}

/// Returns the object under a key, and creates it if it is missing. Returns `None` for another type.
fn member<'a>(object: &'a mut Map<String, Value>, key: &str) -> Option<&'a mut Map<String, Value>> {
    let value = object.entry(key).or_insert(Value::Null);
    if value.is_null() {
        *value = Map::new().into();
    }
    value.as_object_mut()
}

/// Unpacks and verifies each layer, also one that the store has.
fn read_layers<R: BufRead + Send>(
    store: &ImageStore,
    reader: &mut TarReader<R, NoTap>,
    wanted: &[Digest],
) -> Result<BTreeMap<Digest, LayerPin>, Failure> {
    let mut pins = BTreeMap::new();
    while let Some(entry) = reader.next_entry()? {
        let path = String::from_utf8_lossy(&entry.path);
        let is_file = entry.kind == EntryKind::File && entry.extents.is_none();
        let named = path.strip_prefix("layers/").and_then(Digest::from_hex);
        let Some(layer) =
            named.filter(|layer| is_file && wanted.contains(layer) && !pins.contains_key(layer))
        else {
            return Err(Failure::invalid(format!(
                "unexpected entry {path:?}: after config.json, each layer may come once, as the file layers/HEX"
            )));
        };

        let pin = store.layers().add(Content { reader }, Some(layer))?;
        pins.insert(layer, pin);
    }

    reader.drain()?;
    Ok(pins)
}
