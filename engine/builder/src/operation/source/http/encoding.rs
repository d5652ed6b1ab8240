//! The header `Content-Encoding`. Object stores send some files with gzip, although nobody has asked for it.

use std::io::{self, Write};

use flate2::write::MultiGzDecoder;
use http::header::{CONTENT_ENCODING, HeaderMap};

/// Number of encoded bytes that are decoded at once. They can grow a thousandfold.
const PIECE_BYTES: usize = 4096;

/// Decoder of a body; `None` if the body is the file itself.
pub(super) struct Encoding(Option<MultiGzDecoder<Vec<u8>>>);

impl Encoding {
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let name = headers.get(CONTENT_ENCODING);
        let is_gzip = name.is_some_and(|name| name.as_bytes().eq_ignore_ascii_case(b"gzip"));
        Self(is_gzip.then(|| MultiGzDecoder::new(Vec::new())))
    }

    /// Returns the largest size of a piece for [`Self::decode`].
    pub(super) fn piece_bytes(&self) -> usize {
        self.0.as_ref().map_or(usize::MAX, |_| PIECE_BYTES)
    }

    /// Returns the bytes of the file that the next piece of the body contains.
    pub(super) fn decode<'a>(&'a mut self, piece: &'a [u8]) -> io::Result<&'a [u8]> {
        let Some(decoder) = &mut self.0 else {
            return Ok(piece);
        };
        decoder.get_mut().clear();
        decoder.write_all(piece)?;
        decoder.flush()?;
        Ok(decoder.get_ref())
    }

    /// Fails if the encoded body was incomplete.
    pub(super) fn finish(self) -> io::Result<()> {
        self.0.map_or(Ok(()), |mut decoder| decoder.try_finish())
    }
}
