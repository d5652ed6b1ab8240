//! Reads and hashes files in blocks at fixed offsets, because databases write in place.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use aws_lc_rs::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use rustix::fs::SeekFrom;
use rustix::io::Errno;

use crate::control::Control;
use crate::error::{Context, Error};
use crate::message::Request;

pub(crate) const BLOCK_BYTES: usize = 64 << 10;
/// Each piece of a block has its own hash. A busy database soon changes a page in most blocks, but few pages in all.
pub(crate) const PIECE_BYTES: usize = 8 << 10;
pub(crate) const HASH_BYTES: usize = 16;
/// Size of the smallest hole.
pub(crate) const PAGE_BYTES: usize = 4 << 10;
pub(crate) static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    *bytes == ZEROS[..bytes.len()]
}

/// GMAC as a universal hash. Tasks are down while the last pass hashes, and SHA-256 takes up to ten times as long.
///
/// Each pass has a random key, and the writers of the files see neither the key nor a hash. Two different pieces
/// therefore collide with a chance below 2^-115. Nothing is encrypted or authenticated, so the nonce may repeat.
pub(crate) struct BlockHash(LessSafeKey);

impl BlockHash {
    pub(crate) fn random_key() -> Result<Vec<u8>, Error> {
        let mut key = vec![0; AES_128_GCM.key_len()];
        aws_lc_rs::rand::fill(&mut key)?;
        Ok(key)
    }

    pub(crate) fn new(key: &[u8]) -> Result<Self, Error> {
        Ok(Self(LessSafeKey::new(UnboundKey::new(&AES_128_GCM, key)?)))
    }

    /// Returns the hashes of the block's pieces, one after the other.
    pub(crate) fn of(&self, block: &[u8]) -> Result<Vec<u8>, Error> {
        let mut hashes = Vec::with_capacity(BLOCK_BYTES / PIECE_BYTES * HASH_BYTES);
        for piece in block.chunks(PIECE_BYTES) {
            let nonce = Nonce::assume_unique_for_key([0; 12]);
            let hash = self
                .0
                .seal_in_place_separate_tag(nonce, Aad::from(piece), &mut [])?;
            hashes.extend_from_slice(hash.as_ref());
        }
        Ok(hashes)
    }
}

/// Visits each block of the requested file that has more than zeros, with its offset.
pub(crate) fn read_blocks(
    file: &File,
    Request { path, size, .. }: &Request,
    control: &Control,
    mut visit: impl FnMut(u64, &[u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let step = BLOCK_BYTES as u64;
    let mut buffer = vec![0; step.min(*size) as usize];
    let mut offset = 0;
    while offset < *size {
        control.check()?;
        let block = &mut buffer[..step.min(size - offset) as usize];
        fill(file, block, offset).cannot("read", path)?;
        if !is_zero(block) {
            visit(offset, block)?;
            offset += step;
            continue;
        }

        offset = match rustix::fs::seek(file, SeekFrom::Data(offset + block.len() as u64)) {
            Err(Errno::NXIO) => break,
            data => (data.cannot("read", path)? / step * step).max(offset + step),
        };
    }
    Ok(())
}

/// Reads a block. Bytes beyond the end of the file count as zeros.
pub(crate) fn fill(file: &File, block: &mut [u8], offset: u64) -> io::Result<()> {
    let mut length = 0;
    while length < block.len() {
        match file.read_at(&mut block[length..], offset + length as u64) {
            Ok(0) => break,
            Ok(read) => length += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    block[length..].fill(0);
    Ok(())
}
