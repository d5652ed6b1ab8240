//! Packs the layers of images that were built, committed, imported or loaded here, as registries store
//! them.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::num::NonZero;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use libdeflater::{CompressionLvl, Compressor};
use parking_lot::Mutex;
use shoal_proto::error::Failure;
use zstd::stream::write::Encoder;

use super::{PackedBlob, has};
use crate::catalog::{Catalog, ImageEntry};
use crate::content::{ContentError, ContentPin};
use crate::digest::Digest;
use crate::failure::unreadable;
use crate::oci::{CONFIG, Descriptor, LAYER, LAYER_GZIP, LAYER_ZSTD, MANIFEST, NewManifest};
use crate::store::inner::Inner;

/// Level of the compression. Level 2 takes almost twice the time and saves 4 % of the space. dockerd's layers
/// are 3 % smaller.
const GZIP_LEVEL: i32 = 1;

/// zstd's own default level.
const ZSTD_LEVEL: i32 = 3;

/// Size of the parts that are compressed at once, in bytes.
const PART: usize = 1 << 20;

/// Receives a layer as soon as it is packed, while others are still being packed. The pin protects the
/// packed layer.
pub type OnLayer<'a> = &'a (dyn Fn(PackedBlob, ContentPin) + Sync);

/// Form of packed layers, with the level of the compression. Without a level, speed counts more than size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compression {
    None,
    /// Levels from 0 to 9.
    Gzip(Option<i32>),
    /// Levels from 1 to 22.
    Zstd(Option<i32>),
}

impl Compression {
    fn media_type(self) -> &'static str {
        match self {
            Self::None => LAYER,
            Self::Gzip(_) => LAYER_GZIP,
            Self::Zstd(_) => LAYER_ZSTD,
        }
    }
}

/// Chooses the form of the layers of an image.
#[derive(Debug, Clone, Copy, Default)]
pub struct LayerForm {
    /// `None` accepts every form that a layer already has, and packs the others with gzip.
    pub compression: Option<Compression>,
    /// Whether layers of base images get this form, too, if they already have another one.
    pub is_forced: bool,
}

impl LayerForm {
    /// Returns whether a layer can stay as it is. Layers of base images have no time.
    fn accepts(&self, media_type: &str, is_base: bool) -> bool {
        let wanted = self.compression.map(Compression::media_type);
        wanted.is_none_or(|wanted| wanted == media_type || is_base && !self.is_forced)
    }
}

/// Packs the layers of an image and creates its manifest. The returned pins protect the new content.
pub(crate) fn pack(
    inner: &Arc<Inner>,
    catalog: &Catalog,
    image: &ImageEntry,
    on_layer: OnLayer<'_>,
) -> Result<(Digest, Vec<ContentPin>), Failure> {
    let references = catalog.references_of(&image.id());
    let name = references.first().map(|reference| reference.familiar());
    let name = name.unwrap_or_else(|| image.id().short());
    let layers = &image.record.layers;
    let (layers, mut pins) = pack_layers(
        inner,
        catalog,
        &name,
        layers,
        LayerForm::default(),
        on_layer,
    )?;
    let config = inner.content.size(&image.id()).unwrap_or_default();
    let manifest = NewManifest {
        schema_version: 2,
        media_type: MANIFEST,
        config: Descriptor::new(CONFIG, image.id(), config),
        layers,
        annotations: BTreeMap::new(),
    };
    let encoded = manifest.encode();
    let (descriptor, bytes) = encoded.map_err(|error| Failure::internal(&error))?;
    pins.push(inner.content.put(&bytes)?);
    Ok((descriptor.digest, pins))
}

/// Packs the layers of the image `name`. Layers that another image already has in a suitable form are used
/// again. Returns them in the same order, with pins that protect their content.
pub(crate) fn pack_layers(
    inner: &Arc<Inner>,
    catalog: &Catalog,
    name: &str,
    layers: &[Digest],
    form: LayerForm,
    on_layer: OnLayer<'_>,
) -> Result<(Vec<Descriptor>, Vec<ContentPin>), Failure> {
    let layers_of = |id: &Digest| {
        let image = catalog.images.get(id)?;
        Some(image.record.layers.as_slice())
    };
    let is_usable = |layer: &Digest, packed: &Descriptor| {
        let record = inner.layers.record(layer);
        let is_base = record.is_some_and(|record| record.created.is_none());
        layers.contains(layer)
            && form.accepts(&oci_type(packed), is_base)
            && has(inner, &packed.digest)
    };
    let known = catalog.manifests.packed_layers(layers_of, is_usable);
    let mut pins = Vec::new();
    let mut packed: BTreeMap<Digest, Descriptor> = BTreeMap::new();
    let mut missing = Vec::new();
    for layer in layers {
        if let Some(descriptor) = known.get(layer) {
            let reused = Descriptor::new(&oci_type(descriptor), descriptor.digest, descriptor.size);
            if let Some(pin) = inner.content.pin(&descriptor.digest) {
                on_layer(PackedBlob::layer(reused.clone(), layer), pin);
            }
            pins.extend(inner.content.pin(&descriptor.digest));
            packed.insert(*layer, reused);
        } else if form.compression == Some(Compression::None) {
            let record = inner.layers.record(layer);
            let size = record.map_or(0, |record| record.tar_bytes);
            packed.insert(*layer, Descriptor::new(LAYER, *layer, size));
        } else if !missing.contains(layer) {
            missing.push(*layer);
        }
    }
    let method = form.compression.unwrap_or(Compression::Gzip(None));
    let compressed = compress_all(inner, name, &missing, method, on_layer)?;
    for (layer, (descriptor, pin)) in missing.iter().zip(compressed) {
        pins.push(pin);
        packed.insert(*layer, descriptor);
    }
    let layers = layers.iter();
    Ok((
        layers
            .filter_map(|layer| packed.get(layer).cloned())
            .collect(),
        pins,
    ))
}

/// Returns the media type of the OCI specification for a layer. A manifest must not mix the types of
/// Docker and OCI.
fn oci_type(layer: &Descriptor) -> String {
    match layer.media_type.as_str() {
        "application/vnd.docker.image.rootfs.diff.tar.gzip" => LAYER_GZIP.to_owned(),
        "application/vnd.docker.image.rootfs.diff.tar" => LAYER.to_owned(),
        "application/vnd.docker.image.rootfs.diff.tar.zstd" => LAYER_ZSTD.to_owned(),
        other => other.to_owned(),
    }
}

/// Compresses layers of the image `name` on all processors. Returns the packed layers in the same order.
fn compress_all(
    inner: &Arc<Inner>,
    name: &str,
    layers: &[Digest],
    method: Compression,
    on_layer: OnLayer<'_>,
) -> Result<Vec<(Descriptor, ContentPin)>, Failure> {
    let threads = std::thread::available_parallelism().map_or(1, NonZero::get);
    let next = AtomicUsize::new(0);
    let results: Vec<_> = layers.iter().map(|_| Mutex::new(None)).collect();
    std::thread::scope(|scope| {
        for _ in 0..threads.min(layers.len()) {
            scope.spawn(|| {
                loop {
                    let index = next.fetch_add(1, Ordering::Relaxed);
                    let (Some(layer), Some(result)) = (layers.get(index), results.get(index))
                    else {
                        return;
                    };
                    let packed = compress(inner, name, layer, method, on_layer);
                    if packed.is_err() {
                        // Nobody needs the other layers any more.
                        next.store(layers.len(), Ordering::Relaxed);
                    }
                    *result.lock() = Some(packed);
                }
            });
        }
    });

    let mut pins = Vec::new();
    let mut failure = None;
    for result in results {
        // Layers that no thread has begun have no result; another one has failed then.
        match result.into_inner() {
            Some(Ok(pin)) => pins.push(pin),
            Some(Err(error)) => failure = Some(error),
            None => {}
        }
    }
    failure.map_or(Ok(pins), Err)
}

fn compress(
    inner: &Arc<Inner>,
    name: &str,
    layer: &Digest,
    method: Compression,
    on_layer: OnLayer<'_>,
) -> Result<(Descriptor, ContentPin), Failure> {
    let output = inner.content.create()?;
    let write = |output: &mut dyn Write| {
        let written = inner.layers.write_tar(layer, output);
        written.map_err(|error| unreadable(name, layer, error))
    };
    let content = match method {
        Compression::Zstd(level) => {
            let level = level.unwrap_or(ZSTD_LEVEL);
            let mut encoder = Encoder::new(output, level).map_err(ContentError::Io)?;
            write(&mut encoder)?;
            encoder.finish().map_err(ContentError::Io)?
        }
        Compression::Gzip(level) => {
            let mut parts = Parts::new(output, level.unwrap_or(GZIP_LEVEL))?;
            write(&mut parts)?;
            parts.finish()?
        }
        Compression::None => {
            let mut output = output;
            write(&mut output)?;
            output
        }
    };
    let size = content.written();
    let pin = content.finish()?;
    let descriptor = Descriptor::new(method.media_type(), pin.digest(), size);
    if let Some(pin) = inner.content.pin(&pin.digest()) {
        on_layer(PackedBlob::layer(descriptor.clone(), layer), pin);
    }
    Ok((descriptor, pin))
}

/// Writer that compresses each part of its input as a gzip file of its own. Such files can follow each
/// other, and the library for whole buffers is much faster than those for streams.
struct Parts<T> {
    compressor: Compressor,
    part: Vec<u8>,
    packed: Vec<u8>,
    output: T,
}

impl<T: Write> Parts<T> {
    fn new(output: T, level: i32) -> Result<Self, ContentError> {
        let level = CompressionLvl::new(level);
        let level = level.map_err(|_| io::Error::other("invalid level of compression"))?;
        let mut compressor = Compressor::new(level);
        Ok(Self {
            packed: vec![0; compressor.gzip_compress_bound(PART)],
            part: Vec::with_capacity(PART),
            compressor,
            output,
        })
    }

    fn pack(&mut self) -> io::Result<()> {
        let packed = self.compressor.gzip_compress(&self.part, &mut self.packed);
        let length = packed.map_err(io::Error::other)?;
        self.output.write_all(&self.packed[..length])?;
        self.part.clear();
        Ok(())
    }

    fn finish(mut self) -> Result<T, ContentError> {
        self.pack()?;
        Ok(self.output)
    }
}

impl<T: Write> Write for Parts<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() == PART {
            self.pack()?;
        }
        let length = bytes.len().min(PART - self.part.len());
        self.part.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn the_parts_are_one_archive() {
        for length in [0, 1, PART, PART + 1, 3 * PART] {
            let bytes: Vec<u8> = (0..length).map(|index| (index / 7 % 251) as u8).collect();
            let mut parts = Parts::new(Vec::new(), GZIP_LEVEL).expect("compressor");
            parts.write_all(&bytes).expect("write");
            let packed = parts.finish().expect("finish");
            let mut unpacked = Vec::new();
            let mut decoder = flate2::read::MultiGzDecoder::new(packed.as_slice());
            decoder.read_to_end(&mut unpacked).expect("read");
            assert!(unpacked == bytes, "{length}");
        }
    }
}
