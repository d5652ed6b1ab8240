//! Loads images from archives, for `docker load`.
//!
//! ## Design notes
//! The archive is a stream and is read only once. The documents that list its images may come last,
//! so layers are unpacked as soon as they arrive, and layers that belong to no image are deleted
//! afterwards. JSON documents are kept in memory up to a limit. All images of an archive are added
//! to the catalog in one change.

use std::cell::Cell;
use std::collections::{HashMap, HashSet};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::sync::Arc;

use shoal_proto::error::{Failure, chain};
use tokio::sync::mpsc::Sender;

use super::inner::{Inner, NewImage};
use crate::content::{ContentError, ContentPin, NewContent};
use crate::digest::Digest;
use crate::failure::invalid;
use crate::layer::LayerPin;
use crate::layer::path::clean;
use crate::layer::stream::{Compression, decoder, peek};
use crate::oci::document::LONGEST_DOCUMENT;
use crate::oci::platform::Platform;
use crate::reference::Reference;
use crate::tar::bridge::copy_out;
use crate::tar::{EntryKind, NoTap, TarEntry, TarError, TarReader, looks_like_tar};
use shoal_model::{ProgressDetail, ProgressMessage};

mod plan;

/// Maximum total size in bytes of all JSON documents in an archive.
const MAX_TOTAL_DOCUMENT_BYTES: u64 = 64 << 20;

/// Maximum number of entries in an archive.
const MAX_ENTRIES: usize = 200_000;

/// Number of bytes of a layer after which the next progress message is sent.
const PROGRESS_STEP: u64 = 1 << 20;

/// Sends progress messages to the client of `docker load`.
pub(crate) struct Reporter {
    sender: Sender<ProgressMessage>,
    quiet: bool,
}

impl Reporter {
    pub(crate) fn new(sender: Sender<ProgressMessage>, quiet: bool) -> Self {
        Self { sender, quiet }
    }

    /// Sends a message that the client must receive. Loading continues if the client has
    /// disconnected, because the archive has already arrived.
    pub(crate) fn line(&self, message: ProgressMessage) {
        drop(self.sender.blocking_send(message));
    }

    /// Sends the progress of a layer. The message is dropped if the channel is full: some clients
    /// read no replies until they have sent the whole archive.
    fn bar(&self, id: &str, current: u64, total: u64) {
        if !self.quiet {
            let message = ProgressMessage {
                status: Some("Loading layer".to_owned()),
                progress_detail: Some(ProgressDetail { current, total }),
                id: Some(id.to_owned()),
                ..ProgressMessage::default()
            };
            drop(self.sender.try_send(message));
        }
    }
}

/// Implements `docker load`. With a platform, loads only the images for this platform.
pub(crate) fn load(
    inner: &Arc<Inner>,
    source: impl BufRead + Send,
    platform: Option<Platform>,
    reporter: &Reporter,
) -> Result<(), Failure> {
    let read =
        |error: io::Error| Failure::invalid(format!("cannot read the archive: {}", chain(&error)));
    let (start, source) = peek(source, 6).map_err(read)?;
    let compression = Compression::of(&start);
    let mut archive = Archive {
        platform,
        ..Archive::default()
    };
    if compression == Compression::None {
        archive.read(inner, source, reporter)?;
    } else {
        let decoder = decoder(compression, source).map_err(read)?;
        archive.read(
            inner,
            BufReader::with_capacity(256 * 1024, decoder),
            reporter,
        )?;
    }

    let mut new = Vec::new();
    let mut loaded = Vec::new();
    // Clients expect one line for an image with several platforms.
    let mut named = HashSet::new();
    for image in archive.plan(&inner.layers, &inner.content)? {
        loaded.push((Digest::of(&image.config), image.names.clone()));
        named.extend(image.target.filter(|_| !image.names.is_empty()));
        new.push(image);
    }

    announce_renames(inner, &loaded, reporter);
    let is_part = |image: &NewImage| {
        image.names.is_empty() && image.target.is_some_and(|target| named.contains(&target))
    };
    let parts: Vec<_> = new.iter().map(is_part).collect();
    let added = inner.add(new, inner.options.clock.now())?;
    for ((entry, (id, names)), is_part) in added.iter().zip(&loaded).zip(parts) {
        // Scripts read one line for each tag. A name with a digest only accompanies the tags of its repository.
        let tags = names.iter().filter(|name| !name.is_digest());
        let tagged: HashSet<_> = tags.map(|name| name.name()).collect();
        let shown = names
            .iter()
            .filter(|name| !name.is_digest() || !tagged.contains(&name.name()));
        for name in shown {
            reporter.line(ProgressMessage::text(format!(
                "Loaded image: {}\n",
                name.familiar()
            )));
        }
        if names.is_empty() && !is_part {
            reporter.line(ProgressMessage::text(format!("Loaded image ID: {id}\n")));
        }
        inner.event("load", Some(entry), &id.to_string());
    }

    Ok(())
}

fn announce_renames(inner: &Inner, loaded: &[(Digest, Vec<Reference>)], reporter: &Reporter) {
    let catalog = inner.catalog.load();
    for (id, names) in loaded {
        for name in names {
            if let Some(previous) = catalog
                .references
                .get(name)
                .filter(|previous| *previous != id)
            {
                reporter.line(ProgressMessage::text(format!(
                    "The image {} already exists, \
                     renaming the old one with ID {previous} to empty string\n",
                    name.familiar()
                )));
            }
        }
    }
}

/// An entry of the archive after it has been read.
enum Item {
    Document(Vec<u8>),
    /// An unpacked layer, and the packed layer if the archive names it by its digest.
    Layer(LayerPin, Option<ContentPin>),
    /// The entry is neither a layer nor a document. The text is the reason.
    Unusable(String),
    /// A link to the entry with this path.
    Link(Vec<u8>),
}

/// The entries of an archive by their path.
#[derive(Default)]
struct Archive {
    items: HashMap<Vec<u8>, Item>,
    /// Platform of the images to load; `None` for all images.
    platform: Option<Platform>,
    document_bytes: u64,
    /// Number of bytes of manifests and indexes that have been parsed, each time counted.
    parsed: Cell<u64>,
}

fn unreadable(error: &TarError) -> Failure {
    Failure::invalid(match error {
        TarError::Read(_) => chain(error),
        _ => format!("cannot read the archive: {}", chain(error)),
    })
}

impl Archive {
    fn read(
        &mut self,
        inner: &Inner,
        source: impl BufRead + Send,
        reporter: &Reporter,
    ) -> Result<(), Failure> {
        let mut reader = TarReader::new(source, NoTap);
        let mut layers = 0;
        loop {
            let entry = reader.next_entry().map_err(|error| match &error {
                TarError::Read(_) => unreadable(&error),
                _ if self.items.is_empty() => Failure::invalid(
                    "this is not an archive of images, as 'docker save' writes it. For an archive with a \
                     root file system, use 'docker import'",
                ),
                _ => unreadable(&error),
            })?;
            let Some(entry) = entry else {
                break;
            };
            let parts = clean(&entry.path).map_err(invalid)?;
            let path = parts.join(&b'/');
            let item = match entry.kind {
                EntryKind::File => self.file(inner, &mut reader, &entry, &path, reporter)?,
                EntryKind::HardLink => Item::Link(clean(&entry.link).map_err(invalid)?.join(&b'/')),
                EntryKind::Link => {
                    let above = &parts[..parts.len().saturating_sub(1)];
                    let target = [above, &[&entry.link[..]]].concat().join(&b'/');
                    Item::Link(clean(&target).map_err(invalid)?.join(&b'/'))
                }
                _ => continue,
            };
            layers += usize::from(matches!(item, Item::Layer(..)));
            let limits = inner.layers.limits();
            if layers > limits.layers.saturating_mul(limits.images.min(16))
                || self.items.len() >= MAX_ENTRIES
            {
                return Err(Failure::invalid("the archive has too many entries"));
            }
            self.items.insert(path, item);
        }

        reader.drain().map_err(|error| unreadable(&error))
    }

    fn file<R: BufRead + Send>(
        &mut self,
        inner: &Inner,
        reader: &mut TarReader<R, NoTap>,
        entry: &TarEntry,
        path: &[u8],
        reporter: &Reporter,
    ) -> Result<Item, Failure> {
        if entry.extents.is_some() {
            return Err(Failure::invalid(
                "cannot read the archive: sparse files are not supported",
            ));
        }

        let blob = blob_digest(path);
        let content = Content { reader };
        let (start, content) = peek(content, 512).map_err(|error| unreadable(&error.into()))?;
        let compression = Compression::of(&start);
        // Some tools write a layer without files as a file of 0 bytes.
        let is_empty_layer = start.is_empty() && (blob.is_some() || path.ends_with(b".tar"));
        if compression != Compression::None || looks_like_tar(&start) || is_empty_layer {
            let content = Counted {
                source: content,
                count: 0,
                reported: 0,
                total: entry.size,
                id: short(path, blob),
                reporter,
            };

            let (pin, packed) =
                layer(inner, content, compression, blob).map_err(|failure| Failure {
                    message: format!("{}: {}", String::from_utf8_lossy(path), failure.message),
                    ..failure
                })?;
            return Ok(Item::Layer(pin, packed));
        }

        if !matches!(
            start.iter().find(|byte| !byte.is_ascii_whitespace()),
            Some(b'{' | b'[')
        ) {
            return Ok(Item::Unusable(
                "the file is neither a tar archive nor a JSON document".to_owned(),
            ));
        }

        self.document_bytes += entry.size;
        if entry.size > LONGEST_DOCUMENT || self.document_bytes > MAX_TOTAL_DOCUMENT_BYTES {
            return Err(Failure::invalid(format!(
                "the JSON document {} in the archive is too large",
                String::from_utf8_lossy(path)
            )));
        }

        let mut bytes = Vec::new();
        let mut content = content;
        content
            .read_to_end(&mut bytes)
            .map_err(|error| unreadable(&error.into()))?;
        match blob {
            Some(expected) if Digest::of(&bytes) != expected => {
                Err(wrong_digest(expected, Digest::of(&bytes)))
            }
            _ => Ok(Item::Document(bytes)),
        }
    }

    /// Returns the entry at a path. Follows up to 16 links.
    fn item(&self, path: &[u8]) -> Option<&Item> {
        let mut path = path;
        for _ in 0..16 {
            match self.items.get(path)? {
                Item::Link(target) => path = target,
                item => return Some(item),
            }
        }
        None
    }
}

fn wrong_digest(expected: Digest, actual: Digest) -> Failure {
    Failure::invalid(format!(
        "blob verification failed: expected {expected}, got {actual}"
    ))
}

/// Returns the digest in the path of a blob of an OCI layout.
fn blob_digest(path: &[u8]) -> Option<Digest> {
    let hex = path.strip_prefix(b"blobs/sha256/")?;
    str::from_utf8(hex).ok().and_then(Digest::from_hex)
}

fn short(path: &[u8], blob: Option<Digest>) -> String {
    blob.map_or_else(
        || String::from_utf8_lossy(path).chars().take(12).collect(),
        |digest| digest.short(),
    )
}

fn layer(
    inner: &Inner,
    content: impl BufRead + Send,
    compression: Compression,
    blob: Option<Digest>,
) -> Result<(LayerPin, Option<ContentPin>), Failure> {
    let Some(expected) = blob else {
        return Ok((inner.layers.add(content, None)?, None));
    };
    if compression == Compression::None {
        // If the store already has the layer, the archive's copy need not be unpacked.
        let pin = inner.layers.pin_intact(&expected);
        let pin = match pin.filter(|_| !inner.layers.is_touched(&expected)) {
            Some(pin) => pin,
            None => inner.layers.add(content, Some(expected))?,
        };
        return Ok((pin, None));
    }

    let mut copied = Copied {
        source: content,
        copy: inner.content.create()?,
        failed: None,
    };

    let pin = inner.layers.add(&mut copied, None)?;
    io::copy(&mut copied, &mut io::sink()).map_err(|error| unreadable(&error.into()))?;
    if let Some(error) = copied.failed {
        return Err(ContentError::from(error).into());
    }
    let packed = copied.copy.finish()?;
    if packed.digest() == expected {
        Ok((pin, Some(packed)))
    } else {
        Err(wrong_digest(expected, packed.digest()))
    }
}

/// Reader of the current entry's content.
pub(crate) struct Content<'a, R> {
    pub(crate) reader: &'a mut TarReader<R, NoTap>,
}

impl<R: BufRead> BufRead for Content<'_, R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.reader.fill_content().map_err(io::Error::other)
    }

    fn consume(&mut self, length: usize) {
        self.reader.consume(length);
    }
}

impl<R: BufRead> Read for Content<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        copy_out(self, buffer)
    }
}

/// Stores the bytes that are read from a compressed source.
struct Copied<R> {
    source: R,
    copy: NewContent,
    /// Error of the first write that has failed.
    failed: Option<io::Error>,
}

impl<R: BufRead> BufRead for Copied<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.source.fill_buf()
    }

    fn consume(&mut self, length: usize) {
        // Copy the bytes that are about to be consumed. `fill_buf` returns them again, because they
        // have not been consumed yet.
        if self.failed.is_none()
            && let Ok(bytes) = self.source.fill_buf()
        {
            let bytes = &bytes[..length.min(bytes.len())];
            self.failed = self.copy.write_all(bytes).err();
        }
        self.source.consume(length);
    }
}

impl<R: BufRead> Read for Copied<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        copy_out(self, buffer)
    }
}

/// Reports the progress of a layer while its bytes are read.
struct Counted<'a, R> {
    source: R,
    count: u64,
    reported: u64,
    total: u64,
    id: String,
    reporter: &'a Reporter,
}

impl<R: BufRead> BufRead for Counted<'_, R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.source.fill_buf()
    }

    fn consume(&mut self, length: usize) {
        self.source.consume(length);
        self.count += length as u64;
        if self.count - self.reported >= PROGRESS_STEP
            || (self.count == self.total && self.reported < self.total)
        {
            self.reported = self.count;
            self.reporter.bar(&self.id, self.count, self.total);
        }
    }
}

impl<R: BufRead> Read for Counted<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        copy_out(self, buffer)
    }
}
