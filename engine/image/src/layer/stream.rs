//! Decompression of archives. A second thread decompresses and hashes the archive while the reader
//! already unpacks the files.

use std::io::{self, BufRead, Cursor, Read};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::thread;

use super::members;
use crate::digest::{Digest, Hasher};
use crate::tar::bridge::copy_out;

/// Size in bytes of the chunks that the threads exchange.
const CHUNK: usize = 256 * 1024;

/// Maximum number of chunks that wait for the reader.
const IN_FLIGHT: usize = 8;

/// Base-2 logarithm of the largest window that a zstd frame may use. dockerd has the same limit of 512 MiB.
const ZSTD_WINDOW_LOG: u32 = 29;

/// Memory in bytes that the decompression of an xz archive may use.
const XZ_MEMORY: u64 = 256 << 20;

/// Limits for archives from untrusted sources. They protect the node from decompression bombs.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Maximum size of an uncompressed layer in bytes, including the holes of sparse files.
    pub layer_bytes: u64,
    /// Maximum number of entries in a layer.
    pub entries: u64,
    /// Maximum ratio of uncompressed to compressed size. The ratio is checked only for layers
    /// larger than `ratio_from`.
    pub ratio: u64,
    /// Uncompressed size in bytes up to which `ratio` is not checked.
    pub ratio_from: u64,
    /// Disk space in bytes that must stay free. On small disks, less is enough: see
    /// [`Limits::reserve_of`].
    pub reserve: u64,
    /// Divisor that limits `reserve` on small disks to `1 / reserve_share` of the disk. Zero
    /// disables this limit.
    pub reserve_share: u64,
    /// Maximum number of layers in an image. Overlayfs supports 500.
    pub layers: usize,
    /// Maximum number of images in an archive.
    pub images: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            layer_bytes: 128 << 30,
            entries: 4_000_000,
            ratio: 300,
            ratio_from: 1 << 30,
            reserve: 256 << 20,
            reserve_share: 64,
            layers: 490,
            images: 4096,
        }
    }
}

impl Limits {
    /// Returns the space in bytes that must stay free on a disk of the given size.
    pub fn reserve_of(&self, disk_bytes: u64) -> u64 {
        disk_bytes
            .checked_div(self.reserve_share)
            .map_or(self.reserve, |part| part.min(self.reserve))
    }
}

/// The limit that an archive exceeds.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LimitExceeded {
    #[error("the layer has more than {0} bytes")]
    LayerBytes(u64),
    #[error("the compressed data grows more than {0} times: refused as a decompression bomb")]
    Ratio(u64),
    #[error("the layer has more than {0} entries")]
    Entries(u64),
    /// Unpacking the next file would leave too little free disk space.
    #[error(
        "no space left in the image store: the next file has {wanted} bytes, \
         and {free} bytes are free, of which {reserve} must stay free"
    )]
    Space {
        /// Free disk space in bytes.
        free: u64,
        /// Size of the next file in bytes.
        wanted: u64,
        /// Disk space in bytes that must stay free.
        reserve: u64,
    },
}

/// Compression format of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compression {
    None,
    Gzip,
    Zstd,
    Xz,
    Bzip2,
}

impl Compression {
    /// Detects the compression format from the first bytes of a stream.
    pub fn of(start: &[u8]) -> Self {
        match start {
            [0x1f, 0x8b, ..] => Self::Gzip,
            [0x28, 0xb5, 0x2f, 0xfd, ..] => Self::Zstd,
            // A zstd stream may begin with a skippable frame.
            [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Self::Zstd,
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Self::Xz,
            [b'B', b'Z', b'h', b'1'..=b'9', ..] => Self::Bzip2,
            _ => Self::None,
        }
    }
}

/// A source whose first bytes have been inspected. The reader returns these bytes again, followed
/// by the rest.
pub type Peeked<R> = io::Chain<Cursor<Vec<u8>>, R>;

/// Reads the first `length` bytes of a source. Returns these bytes, and a reader that begins with
/// the same bytes again.
///
/// # Errors
/// Fails if reading the source fails.
pub fn peek<R: BufRead>(mut source: R, length: usize) -> io::Result<(Vec<u8>, Peeked<R>)> {
    let mut start = Vec::with_capacity(length);
    source
        .by_ref()
        .take(length as u64)
        .read_to_end(&mut start)?;
    Ok((start.clone(), Cursor::new(start).chain(source)))
}

/// Counts the bytes that are read from a source.
struct Counted<'a, R> {
    source: R,
    count: &'a std::sync::atomic::AtomicU64,
}

impl<R: BufRead> Read for Counted<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.source.read(buffer)?;
        self.add(length);
        Ok(length)
    }
}

impl<R: BufRead> BufRead for Counted<'_, R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.source.fill_buf()
    }

    fn consume(&mut self, length: usize) {
        self.add(length);
        self.source.consume(length);
    }
}

impl<R> Counted<'_, R> {
    fn add(&self, length: usize) {
        self.count
            .fetch_add(length as u64, std::sync::atomic::Ordering::Relaxed);
    }
}

/// Digest and size of an uncompressed stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Measured {
    /// Digest of the uncompressed bytes.
    pub digest: Digest,
    /// Number of uncompressed bytes.
    pub bytes: u64,
}

/// Decompresses and hashes `source` on a second thread while `work` reads the uncompressed bytes.
/// `work` must read to the end of the stream.
///
/// # Errors
/// Returns the error of `work`. Errors of the source and the decompressor reach `work` as read
/// errors.
pub fn decoded<R, T, E>(
    source: R,
    limits: &Limits,
    work: impl FnOnce(&mut Chunks) -> Result<T, E>,
) -> Result<(T, Measured), E>
where
    R: BufRead + Send,
    E: From<io::Error>,
{
    let (send, receive) = sync_channel(IN_FLIGHT);
    // The reader returns used buffers to the decompressing thread, which therefore allocates only a
    // few.
    let (send_used, receive_used) = channel();

    thread::scope(|scope| {
        let producer = scope.spawn(move || produce(source, limits, &send, &receive_used));
        let mut chunks = Chunks {
            receive,
            send_used,
            current: Vec::new(),
            position: 0,
        };
        let result = work(&mut chunks);
        // Dropping the receiver stops the producing thread if `work` did not read everything.
        drop(chunks);
        let measured = producer
            .join()
            .unwrap_or_else(|_| Err(io::Error::other("the decompressing thread failed")));
        let result = result?;
        let measured =
            measured?.ok_or_else(|| io::Error::other("the archive was not read to its end"))?;
        Ok((result, measured))
    })
}

fn produce<R: BufRead + Send>(
    source: R,
    limits: &Limits,
    send: &SyncSender<io::Result<Vec<u8>>>,
    receive_used: &Receiver<Vec<u8>>,
) -> io::Result<Option<Measured>> {
    let compressed = std::sync::atomic::AtomicU64::new(0);
    let counted = Counted {
        source,
        count: &compressed,
    };
    let decoder = peek(counted, 6).and_then(|(start, source)| {
        let compression = Compression::of(&start);
        decoder(compression, source).map(|decoder| (compression, decoder))
    });

    let (compression, mut decoder) = match decoder {
        Ok(both) => both,
        Err(error) => {
            let _ = send.send(Err(error));
            return Ok(None);
        }
    };

    let mut hasher = Hasher::new();
    let mut bytes = 0_u64;
    // Files of zeros, such as empty disk images, shrink a thousandfold. They occupy no disk space.
    let mut zeros = 0_u64;
    loop {
        let mut chunk = receive_used.try_recv().unwrap_or_default();
        chunk.clear();
        let length = match decoder.by_ref().take(CHUNK as u64).read_to_end(&mut chunk) {
            Ok(length) => length,
            Err(error) => {
                let _ = send.send(Err(error));
                return Ok(None);
            }
        };
        if length == 0 {
            return Ok(Some(Measured {
                digest: hasher.finish(),
                bytes,
            }));
        }
        bytes += length as u64;
        let taken = compressed.load(std::sync::atomic::Ordering::Relaxed);
        if is_zero(&chunk) {
            zeros += length as u64;
        }
        if let Some(error) = over(limits, compression, (bytes, zeros), taken) {
            let _ = send.send(Err(io::Error::other(error)));
            return Ok(None);
        }
        hasher.update(&chunk);
        if send.send(Ok(chunk)).is_err() {
            return Ok(None);
        }
    }
}

/// Returns whether all bytes are zero.
pub(super) fn is_zero(bytes: &[u8]) -> bool {
    let (wide, rest) = bytes.as_chunks::<64>();
    wide.iter().all(|part| *part == [0; 64]) && rest.iter().all(|byte| *byte == 0)
}

fn over(
    limits: &Limits,
    compression: Compression,
    (bytes, zeros): (u64, u64),
    compressed: u64,
) -> Option<LimitExceeded> {
    if bytes > limits.layer_bytes {
        return Some(LimitExceeded::LayerBytes(limits.layer_bytes));
    }
    let filled = bytes - zeros;
    let too_much = filled > limits.ratio_from && filled / limits.ratio > compressed;
    (too_much && compression != Compression::None).then_some(LimitExceeded::Ratio(limits.ratio))
}

/// Returns a reader of the uncompressed bytes of `source`.
///
/// # Errors
/// Fails if the decompressor cannot be created.
pub fn decoder<'a, R: BufRead + Send + 'a>(
    compression: Compression,
    source: R,
) -> io::Result<Box<dyn Read + Send + 'a>> {
    Ok(match compression {
        Compression::None => Box::new(source),
        Compression::Gzip => Box::new(members::gzip(source)),
        Compression::Zstd => {
            let mut decoder = zstd::stream::read::Decoder::with_buffer(source)?;
            decoder.window_log_max(ZSTD_WINDOW_LOG)?;
            Box::new(decoder)
        }
        Compression::Xz => {
            let stream = liblzma::stream::Stream::new_stream_decoder(
                XZ_MEMORY,
                liblzma::stream::CONCATENATED,
            )?;
            Box::new(liblzma::bufread::XzDecoder::new_stream(source, stream))
        }
        Compression::Bzip2 => Box::new(members::bzip2(source)),
    })
}

/// Detects the compression format of `source` and returns a reader of the uncompressed bytes.
///
/// # Errors
/// Fails if reading the source fails or its compression format is not supported.
pub fn uncompressed<'a, R: BufRead + Send + 'a>(
    source: R,
) -> io::Result<io::BufReader<Box<dyn Read + Send + 'a>>> {
    let (start, source) = peek(source, 6)?;
    let compression = Compression::of(&start);
    Ok(io::BufReader::with_capacity(
        CHUNK,
        decoder(compression, source)?,
    ))
}

/// Reader of the uncompressed bytes that the second thread produces.
#[derive(Debug)]
pub struct Chunks {
    receive: Receiver<io::Result<Vec<u8>>>,
    send_used: Sender<Vec<u8>>,
    current: Vec<u8>,
    position: usize,
}

impl BufRead for Chunks {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.position >= self.current.len() {
            // A closed channel marks the end of the stream. Errors arrive as messages.
            let next = self.receive.recv().unwrap_or_else(|_| Ok(Vec::new()))?;
            let used = std::mem::replace(&mut self.current, next);
            self.position = 0;
            if used.capacity() > 0 {
                let _ = self.send_used.send(used);
            }
        }
        Ok(&self.current[self.position..])
    }

    fn consume(&mut self, length: usize) {
        self.position += length;
    }
}

impl Read for Chunks {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        copy_out(self, buffer)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn read(source: &[u8], limits: &Limits) -> Result<(Vec<u8>, Measured), io::Error> {
        decoded(source, limits, |chunks| {
            let mut bytes = Vec::new();
            chunks.read_to_end(&mut bytes).map(|_| bytes)
        })
    }

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn the_digest_is_of_the_uncompressed_bytes() {
        let bytes: Vec<u8> = (0..1_000_000_u32).flat_map(u32::to_le_bytes).collect();
        let expected = Measured {
            digest: Digest::of(&bytes),
            bytes: bytes.len() as u64,
        };
        let mut two_members = gzip(&bytes[..1000]);
        two_members.extend(gzip(&bytes[1000..]));
        let frames = zstd::encode_all(&bytes[..], 1).unwrap();
        let mut long = zstd::Encoder::new(Vec::new(), 1).unwrap();
        long.window_log(29).unwrap();
        long.write_all(&bytes).unwrap();
        let long = long.finish().unwrap();
        for source in [bytes.clone(), gzip(&bytes), two_members, frames, long] {
            let (read, measured) = read(&source, &Limits::default()).unwrap();
            assert_eq!(measured, expected);
            assert!(read == bytes);
        }
    }

    #[test]
    fn bombs_are_refused_early() {
        let limits = Limits {
            layer_bytes: 1 << 40,
            ratio: 100,
            ratio_from: 1 << 20,
            ..Limits::default()
        };
        let bomb = gzip(&vec![1; 64 << 20]);
        let error = read(&bomb, &limits).unwrap_err();
        assert!(error.to_string().contains("decompression bomb"), "{error}");
        let limits = Limits {
            layer_bytes: 1 << 20,
            ..Limits::default()
        };
        assert!(
            read(&bomb, &limits)
                .unwrap_err()
                .to_string()
                .contains("more than 1048576 bytes")
        );
    }

    #[test]
    fn half_a_stream_is_an_error() {
        let bytes: Vec<u8> = (0..100_000_u32).flat_map(u32::to_le_bytes).collect();
        for whole in [gzip(&bytes), zstd::encode_all(&bytes[..], 1).unwrap()] {
            assert!(read(&whole[..whole.len() / 2], &Limits::default()).is_err());
        }
    }

    #[test]
    fn other_compressions_are_read() {
        let bytes = b"some text".repeat(10_000);
        let mut xz = Vec::new();
        let mut encoder = liblzma::write::XzEncoder::new(&mut xz, 6);
        encoder.write_all(&bytes).unwrap();
        encoder.finish().unwrap();
        let mut bzip2 = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
        bzip2.write_all(&bytes).unwrap();
        for packed in [xz, bzip2.finish().unwrap()] {
            assert_eq!(read(&packed, &Limits::default()).unwrap().0, bytes);
            assert!(read(&packed[..packed.len() / 2], &Limits::default()).is_err());
        }
    }

    #[test]
    fn zeros_are_no_bomb() {
        let limits = Limits {
            ratio: 100,
            ratio_from: 1 << 20,
            ..Limits::default()
        };
        assert!(read(&gzip(&vec![0; 8 << 20]), &limits).is_ok());
        assert!(read(&gzip(&vec![1; 8 << 20]), &limits).is_err());
    }
}
