//! Reads compressed files that consist of several members. Zeros may follow a member: bsdtar fills its
//! output up to whole blocks when it writes to a pipe. After the end of a tar archive, anything may follow,
//! such as a signature.

use std::io::{self, BufRead, Read};

use bzip2::bufread::BzDecoder;
use flate2::bufread::GzDecoder;

/// Number of zeros that end a tar archive.
const END_BYTES: usize = 1024;

pub(super) fn gzip<R: BufRead>(source: R) -> impl Read {
    Members::new(source, b"\x1f\x8b", GzDecoder::new, GzDecoder::into_inner)
}

pub(super) fn bzip2<R: BufRead>(source: R) -> impl Read {
    Members::new(source, b"BZh", BzDecoder::new, BzDecoder::into_inner)
}

/// Uncompressed bytes of all members in a source `R`. `D` decodes one member.
struct Members<R, D> {
    /// `None` after the last member.
    member: Option<D>,
    /// First bytes of each member.
    magic: &'static [u8],
    open: fn(R) -> D,
    close: fn(D) -> R,
    /// Number of zeros at the end of the uncompressed bytes, up to [`END_BYTES`].
    zeros: usize,
}

impl<R: BufRead, D> Members<R, D> {
    fn new(source: R, magic: &'static [u8], open: fn(R) -> D, close: fn(D) -> R) -> Self {
        Self {
            member: Some(open(source)),
            magic,
            open,
            close,
            zeros: 0,
        }
    }

    fn count_zeros(&mut self, bytes: &[u8]) {
        let end = bytes.iter().rev().take(END_BYTES);
        let zeros = end.take_while(|byte| **byte == 0).count();
        let before = if zeros == bytes.len() { self.zeros } else { 0 };
        self.zeros = (before + zeros).min(END_BYTES);
    }

    /// Returns the next member. Before the end of the archive, other bytes count as a damaged member.
    fn next(&self, mut source: R) -> io::Result<Option<D>> {
        if !skip_zeros(&mut source)? {
            return Ok(None);
        }
        let mut begin = source.fill_buf()?.iter().zip(self.magic);
        if self.zeros < END_BYTES || begin.all(|(byte, expected)| byte == expected) {
            return Ok(Some((self.open)(source)));
        }
        // The caller may compute a digest of the source.
        io::copy(&mut source, &mut io::sink())?;
        Ok(None)
    }
}

impl<R: BufRead, D: Read> Read for Members<R, D> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.member {
            let count = member.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                self.count_zeros(&buffer[..count]);
                return Ok(count);
            }
            if let Some(source) = self.member.take().map(self.close) {
                self.member = self.next(source)?;
            }
        }
        Ok(0)
    }
}

/// Returns whether other bytes follow.
fn skip_zeros(source: &mut impl BufRead) -> io::Result<bool> {
    loop {
        let bytes = match source.fill_buf() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            bytes => bytes?,
        };
        let zeros = bytes.iter().take_while(|byte| **byte == 0).count();
        if zeros == 0 {
            return Ok(!bytes.is_empty());
        }
        source.consume(zeros);
    }
}

#[cfg(test)]
mod tests {
    use flate2::bufread::GzEncoder;

    use super::*;

    fn all(mut source: impl Read) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        source.read_to_end(&mut bytes).map(|_| bytes)
    }

    #[test]
    fn zeros_may_follow_a_member_and_other_bytes_only_the_end_of_an_archive() {
        let packed = all(GzEncoder::new(&b"ab"[..], flate2::Compression::fast())).unwrap();
        let read = |parts: &[&[u8]]| {
            let source = io::BufReader::with_capacity(7, io::Cursor::new(parts.concat()));
            all(gzip(source))
        };
        assert_eq!(read(&[&packed, &packed, &[0; 1000]]).unwrap(), b"abab");
        assert!(read(&[&packed, &[0; 9], b"garbage after the end"]).is_err());
        assert!(read(&[&packed, &packed[..packed.len() - 1]]).is_err());

        let end = GzEncoder::new(&[0; END_BYTES][..], flate2::Compression::fast());
        let end = all(end).unwrap();
        assert_eq!(read(&[&packed, &end, b"\n"]).unwrap().len(), 1026);
        assert_eq!(read(&[&end, &packed]).unwrap().len(), 1026);
    }
}
