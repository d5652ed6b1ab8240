//! Reads compressed files that consist of several members. Zeros may follow a member: bsdtar fills its
//! output up to whole blocks when it writes to a pipe.

use std::io::{self, BufRead, Read};

/// Uncompressed bytes of all members in a source `R`. `D` decodes one member.
pub(super) struct Members<R, D> {
    /// `None` after the last member.
    member: Option<D>,
    open: fn(R) -> D,
    close: fn(D) -> R,
}

impl<R, D> Members<R, D> {
    pub(super) fn new(source: R, open: fn(R) -> D, close: fn(D) -> R) -> Self {
        Self {
            member: Some(open(source)),
            open,
            close,
        }
    }
}

impl<R: BufRead, D: Read> Read for Members<R, D> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.member {
            let count = member.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }
            if let Some(mut source) = self.member.take().map(self.close)
                && skip_zeros(&mut source)?
            {
                self.member = Some((self.open)(source));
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
    use flate2::bufread::{GzDecoder, GzEncoder};

    use super::*;

    fn all(mut source: impl Read) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        source.read_to_end(&mut bytes).map(|_| bytes)
    }

    #[test]
    fn zeros_may_follow_a_member_and_other_bytes_may_not() {
        let packed = all(GzEncoder::new(&b"ab"[..], flate2::Compression::fast())).unwrap();
        let read = |parts: &[&[u8]]| {
            let source = io::BufReader::with_capacity(7, io::Cursor::new(parts.concat()));
            all(Members::new(source, GzDecoder::new, GzDecoder::into_inner))
        };
        assert_eq!(read(&[&packed, &packed, &[0; 1000]]).unwrap(), b"abab");
        assert!(read(&[&packed, &[0; 9], b"garbage after the end"]).is_err());
        assert!(read(&[&packed, &packed[..packed.len() - 1]]).is_err());
    }
}
