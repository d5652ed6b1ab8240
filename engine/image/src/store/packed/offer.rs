//! Images as this node sends them to other nodes of its cluster.

use std::io::{self, Write};
use std::sync::Arc;

use shoal_proto::error::Failure;

use super::{PackedImage, Scope};
use crate::catalog::no_such_image;
use crate::content::ContentError;
use crate::digest::Digest;
use crate::reference::Reference;
use crate::store::inner::Inner;
use crate::store::packed;
use crate::tar::bridge;
use crate::types::ByteStream;

/// Returns whether this node can send the image that `name` means without the help of a registry. The
/// images for other platforms do not matter.
pub(crate) fn is_possible(inner: &Inner, name: &str) -> bool {
    let catalog = inner.catalog.load();
    let Some(image) = catalog.find(name).ok().filter(|image| !image.is_stand_in()) else {
        return false;
    };
    let target = catalog.target_of(name, &image.id());
    let has_image = |scope| {
        target.is_some_and(|target| {
            let mut complete = packed::complete_images(inner, &catalog, scope, &target).into_iter();
            complete.any(|(_, config, _)| config.digest == image.id())
        })
    };
    // An image that is in no registry is packed when another node asks for it.
    has_image(Scope::Stored) || !has_image(Scope::Loadable)
}

/// Returns an image with all platforms that this node has. The last manifest is the one that the
/// reference points to; of an index, some images may be missing.
pub(crate) fn offer(inner: &Arc<Inner>, reference: &Reference) -> Result<PackedImage, Failure> {
    let catalog = inner.catalog.load_full();
    let missing = || no_such_image(&reference.familiar());
    let image = catalog.get(reference).ok_or_else(missing)?;
    crate::store::stand_in::refuse(image, &reference.familiar())?;
    let target = catalog.target_of(&reference.to_string(), &image.id());
    if let Some(target) = target.filter(|_| !catalog.is_platform_tag(reference)) {
        // The manifest may belong to another name of the image. Tasks ask for it under this name.
        if reference.is_tag() && !catalog.targets.contains_key(reference) {
            inner.change_soon(|catalog| {
                let is_same = catalog.references.get(reference) == Some(&image.id());
                if is_same && catalog.manifests.get(&target).is_some() {
                    catalog.name(reference.clone(), image.id(), Some(target));
                }
                Ok(())
            })?;
        }
        let stored = packed::complete_images(inner, &catalog, Scope::Stored, &target);
        if !stored.is_empty() {
            let mut documents: Vec<_> = stored.iter().map(|(digest, ..)| *digest).collect();
            let mut image = packed::collect(inner, &catalog, &image.id(), &documents)?;
            documents = catalog.manifests.indexes(&target);
            for index in documents.iter().rev() {
                image.push(inner, index)?;
            }
            return Ok(image);
        }
        if !packed::complete_images(inner, &catalog, Scope::Loadable, &target).is_empty() {
            let text = "the packed layers are not on this node, but in a registry";
            return Err(Failure::not_found(text));
        }
    }
    packed::packed(inner, reference, None, Scope::Stored, &|_, _| {})
}

/// Returns the size of a content and its bytes from `offset` on, unverified. A content that is still
/// arriving is read as it arrives. Returns `None` if this node does not have the content.
pub(crate) fn read(
    inner: &Arc<Inner>,
    digest: &Digest,
    offset: u64,
) -> Result<Option<(u64, ByteStream)>, Failure> {
    match inner.content.stream(digest, offset..u64::MAX) {
        Err(ContentError::Missing(_)) => {}
        found => return Ok(Some(found?)),
    }
    if let Some((follower, size)) = inner.content.follow(digest, offset) {
        return Ok(Some((
            size,
            bridge::stream(move |output| bridge::copy(follower, output)),
        )));
    }
    // An uncompressed layer is kept only unpacked.
    let Some(pin) = inner.layers.pin_intact(digest) else {
        return Ok(None);
    };
    let size = pin.record().tar_bytes;
    let inner = Arc::clone(inner);
    let bytes = bridge::stream(move |output| {
        let mut rest = Skip {
            left: offset,
            output,
        };
        let written = inner.layers.write_tar(&pin.record().digest, &mut rest);
        written.map_err(io::Error::other)
    });
    Ok(Some((size, bytes)))
}

/// Writer that drops the first bytes.
struct Skip<'a> {
    /// Number of bytes that are still to be dropped.
    left: u64,
    output: &'a mut bridge::Sink,
}

impl Write for Skip<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let dropped = usize::try_from(self.left).map_or(bytes.len(), |left| left.min(bytes.len()));
        self.left -= dropped as u64;
        if dropped == bytes.len() {
            return Ok(dropped);
        }
        Ok(dropped + self.output.write(&bytes[dropped..])?)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}
