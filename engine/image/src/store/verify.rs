//! Finds damaged parts of images, and restores them from the other copies that this node has.

pub(crate) mod scrub;

use std::collections::BTreeSet;
use std::io;

use shoal_proto::error::{Failure, chain};
use strum::IntoStaticStr;

use super::inner::Inner;
use super::stand_in;
use crate::catalog::Catalog;
use crate::digest::Digest;
use crate::failure::damaged;

/// Extent of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// Compares sizes and times, and reads only small documents. Notices changed and missing files.
    Quick,
    /// Reads all contents. Also notices errors of the disk.
    Full,
}

/// Kind of a damaged part.
#[derive(Debug, Clone, Copy, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Part {
    Configuration,
    Manifest,
    #[strum(serialize = "packed layer")]
    PackedLayer,
    Layer,
}

/// A damaged part of an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    pub part: Part,
    pub digest: Digest,
    /// Whether this node has restored the part.
    pub restored: bool,
}

/// Checks an image. `seen` has the parts that other images have in common with it and that were found
/// intact. Returns nothing if the image does not exist.
pub(crate) fn check(
    inner: &Inner,
    id: &Digest,
    depth: Depth,
    seen: &mut BTreeSet<Digest>,
) -> Vec<Damage> {
    let is_stand_in = |catalog: &Catalog| {
        catalog
            .images
            .get(id)
            .is_some_and(|image| image.is_stand_in())
    };
    let is_back = is_stand_in(&inner.catalog.load()) && stand_in::replace(inner, id).is_ok();
    let catalog = inner.catalog.load_full();
    let Some(image) = catalog.images.get(id) else {
        return Vec::new();
    };
    let mut damage = Vec::new();
    let mut lost = |part, digest, restored| {
        damage.push(Damage {
            part,
            digest,
            restored,
        });
    };
    let packed = catalog.packed_of(id);
    // The packed form of an image that comes from no registry can be created again at any time.
    let references = catalog.references_of(id);
    let is_own = !references.iter().any(|reference| reference.is_digest());
    let is_gone = |digest: &Digest| {
        inner.content.size(digest).is_none() && (is_own || catalog.dropped.contains(digest))
    };
    let has_configuration = inner.content.check(id) && !is_stand_in(&catalog);
    if is_back || !has_configuration {
        lost(Part::Configuration, *id, has_configuration);
    }
    for digest in packed.documents.iter().filter(|digest| !is_gone(digest)) {
        if !inner.content.check(digest) {
            lost(Part::Manifest, *digest, is_own);
        }
    }
    for (digest, unpacked) in &packed.layers {
        // An uncompressed layer is stored only in its unpacked form.
        if digest == unpacked || seen.contains(digest) || is_gone(digest) {
            continue;
        }
        let is_intact = match depth {
            Depth::Quick => inner.content.check_size(digest),
            Depth::Full => inner.content.check(digest),
        };
        if is_intact {
            seen.insert(*digest);
        } else {
            lost(Part::PackedLayer, *digest, is_own);
        }
    }

    for layer in &image.record.layers {
        if seen.contains(layer) {
            continue;
        }
        let copies = packed
            .layers
            .iter()
            .filter(|(_, unpacked)| unpacked == layer);
        let state = check_layer(inner, layer, depth, copies.map(|(packed, _)| packed));
        if state != State::Damaged {
            seen.insert(*layer);
        }
        if state != State::Intact {
            damage.push(Damage {
                part: Part::Layer,
                digest: *layer,
                restored: state == State::Restored,
            });
        }
    }
    // The image may have been removed meanwhile.
    if !inner.catalog.load().images.contains_key(id) {
        damage.clear();
    }
    damage
}

/// Checks all layers except for those in `used`.
pub(crate) fn check_others(inner: &Inner, used: &BTreeSet<Digest>) -> Vec<Damage> {
    let layers = inner.layers.all().into_iter().map(|layer| layer.digest);
    let check = |digest: Digest| {
        let _pin = inner.layers.pin(&digest)?;
        let state = check_layer(inner, &digest, Depth::Full, std::iter::empty());
        (state != State::Intact).then_some(Damage {
            part: Part::Layer,
            digest,
            restored: state == State::Restored,
        })
    };
    layers
        .filter(|layer| !used.contains(layer))
        .filter_map(check)
        .collect()
}

/// Looks for changed and missing files of an image before it is sent, and restores them from the other copies
/// of this node. `name` is the name of the image for messages.
///
/// # Errors
/// Names the damaged part and the remedy if this node has no other copy.
pub(crate) fn ensure_readable(inner: &Inner, id: &Digest, name: &str) -> Result<(), Failure> {
    let damage = check(inner, id, Depth::Quick, &mut BTreeSet::new());
    // Packed layers and manifests can be created again from the layers.
    let is_needed = |part| matches!(part, Part::Configuration | Part::Layer);
    let lost = damage
        .iter()
        .find(|one| is_needed(one.part) && !one.restored);
    lost.map_or(Ok(()), |one| {
        Err(damaged(name, one.part.into_str(), &one.digest, ""))
    })
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Intact,
    Restored,
    Damaged,
}

/// Checks an unpacked layer. Restores it from its own files if their contents are right, or else from a
/// packed copy.
fn check_layer<'a>(
    inner: &Inner,
    layer: &Digest,
    depth: Depth,
    copies: impl Iterator<Item = &'a Digest>,
) -> State {
    let layers = &inner.layers;
    if layers.is_intact(layer) {
        // The store may have moved to a file system that allows whiteouts. Times show that only by chance.
        let may_convert = depth == Depth::Full
            && layers
                .record(layer)
                .is_some_and(|record| record.needs_copies());
        if !may_convert
            && !layers.is_touched(layer)
            && (depth == Depth::Quick || layers.write_tar(layer, &mut io::sink()).is_ok())
        {
            return State::Intact;
        }
        // A copy of the whole store also changes the times of all files.
        let state = match layers.renew(layer) {
            Ok(false) => return State::Intact,
            Ok(true) => State::Restored,
            Err(error) => {
                tracing::warn!(%layer, "the layer is damaged: {}", chain(&error));
                layers.mark_damaged(layer);
                State::Damaged
            }
        };
        layers.tell_damage();
        if state == State::Restored {
            return state;
        }
    }
    if layers.lacks_record(layer) && layers.renew(layer).is_ok() {
        return State::Restored;
    }
    for copy in copies {
        let Ok(file) = inner.content.open_content(copy) else {
            continue;
        };
        let source = io::BufReader::with_capacity(256 << 10, file);
        match layers.add(source, Some(*layer)) {
            Ok(_) => return State::Restored,
            Err(error) => {
                tracing::warn!(%layer, "cannot restore the layer: {}", chain(&error));
                inner.content.check(copy);
            }
        }
    }
    State::Damaged
}
