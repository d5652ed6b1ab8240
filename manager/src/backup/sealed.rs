//! The file format of backups.
//!
//! ## Design notes
//! | bytes | contents |
//! |---|---|
//! | 8 | `SHOALBK` and the number of the format, `1` |
//! | 16 | salt for the key, which Argon2id derives from the passphrase |
//! | 19 | nonce of the STREAM construction |
//! | … | blocks, each with its length (4 bytes, big endian) in front. The highest bit marks the last one |
//! | 32 | SHA-256 of everything before |
//!
//! The blocks are encrypted with XChaCha20-Poly1305, with everything before them as associated data of
//! each. Decrypted, they contain records, each with its length in front.
//!
//! The encryption detects every change. The digest only tells a damaged file from a wrong passphrase.

use std::io::{self, BufWriter, Read, Write};

use aead_stream::{DecryptorBE32, EncryptorBE32};
use argon2::{Algorithm, Argon2, Params, Version};
use chacha20poly1305::aead::Payload;
use chacha20poly1305::{KeyInit, XChaCha20Poly1305};
use sha2::{Digest, Sha256};
use shoal_kit::entropy::Entropy;
use shoal_kit::unlock_key::UnlockKey;
use zeroize::Zeroizing;

use super::{BackupError, Passphrase};

const MAGIC: &[u8; 7] = b"SHOALBK";
const FORMAT: u8 = b'1';
const SALT: usize = 16;
const NONCE: usize = 19;
const HEADER: usize = MAGIC.len() + 1 + SALT + NONCE;
const TAG: usize = 16;
/// Size of a decrypted block in bytes. Only the last one is smaller.
const BLOCK: usize = 256 << 10;
/// Marks the length of the last block.
const LAST: u32 = 1 << 31;
/// Memory in KiB and passes of Argon2id. A guess takes about a tenth of a second.
const MEMORY: u32 = 64 << 10;
const PASSES: u32 = 3;

fn cipher(passphrase: &str, salt: &[u8]) -> io::Result<XChaCha20Poly1305> {
    let params = Params::new(MEMORY, PASSES, 1, Some(32)).map_err(io::Error::other)?;
    let derivation = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
    let mut key = Zeroizing::new([0; 32]);
    derivation
        .hash_password_into(passphrase.as_bytes(), salt, key.as_mut())
        .map_err(io::Error::other)?;
    Ok(XChaCha20Poly1305::new(&(*key).into()))
}

/// Computes the digest of everything that passes through.
struct Hashing<T> {
    inner: T,
    hash: Sha256,
}

impl<T: Write> Hashing<T> {
    fn put(&mut self, data: &[u8]) -> io::Result<()> {
        self.hash.update(data);
        self.inner.write_all(data)
    }

    fn put_block(&mut self, sealed: &[u8], mark: u32) -> io::Result<()> {
        let length = u32::try_from(sealed.len()).map_err(io::Error::other)?;
        self.put(&(length | mark).to_be_bytes())?;
        self.put(sealed)
    }
}

impl<T: Read> Hashing<T> {
    fn take(&mut self, out: &mut [u8]) -> io::Result<()> {
        self.inner.read_exact(out)?;
        self.hash.update(out);
        Ok(())
    }
}

/// Writes an encrypted file.
pub(super) struct Sealing<W: Write> {
    sink: Hashing<BufWriter<W>>,
    encryptor: EncryptorBE32<XChaCha20Poly1305>,
    header: [u8; HEADER],
    pending: Vec<u8>,
}

impl<W: Write> Sealing<W> {
    pub(super) fn begin(sink: W, passphrase: &Passphrase, entropy: &Entropy) -> io::Result<Self> {
        let mut header = [0; HEADER];
        let (magic, random) = header.split_at_mut(MAGIC.len() + 1);
        magic[..MAGIC.len()].copy_from_slice(MAGIC);
        magic[MAGIC.len()] = FORMAT;
        entropy.fill(random);
        let (salt, nonce) = random.split_at(SALT);
        let cipher = cipher(passphrase, salt)?;
        let nonce: [u8; NONCE] = nonce.try_into().map_err(io::Error::other)?;
        let mut sink = Hashing {
            inner: BufWriter::with_capacity(BLOCK + TAG + 4, sink),
            hash: Sha256::new(),
        };
        sink.put(&header)?;
        Ok(Self {
            sink,
            encryptor: EncryptorBE32::from_aead(cipher, &nonce.into()),
            header,
            pending: Vec::with_capacity(BLOCK),
        })
    }

    pub(super) fn record(&mut self, record: &[u8]) -> io::Result<()> {
        let length = u32::try_from(record.len()).map_err(io::Error::other)?;
        self.append(&length.to_be_bytes())?;
        self.append(record)
    }

    fn append(&mut self, mut data: &[u8]) -> io::Result<()> {
        while !data.is_empty() {
            if self.pending.len() == BLOCK {
                let payload = Payload {
                    msg: &self.pending,
                    aad: &self.header,
                };
                let sealed = self.encryptor.encrypt_next(payload);
                let sealed = sealed.map_err(|_| io::Error::other("the backup is too large"))?;
                self.sink.put_block(&sealed, 0)?;
                self.pending.clear();
            }

            let (now, later) = data.split_at(data.len().min(BLOCK - self.pending.len()));
            self.pending.extend_from_slice(now);
            data = later;
        }

        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<()> {
        let pending = std::mem::take(&mut self.pending);
        let payload = Payload {
            msg: &pending,
            aad: &self.header,
        };
        let encryptor = self.encryptor;
        let sealed = encryptor
            .encrypt_last(payload)
            .map_err(|_| io::Error::other("the backup is too large"))?;
        self.sink.put_block(&sealed, LAST)?;
        let digest: [u8; 32] = self.sink.hash.finalize().into();
        self.sink.inner.write_all(&digest)?;
        self.sink.inner.flush()
    }
}

/// Reads an encrypted file.
pub(super) struct Opening<R: Read> {
    source: Hashing<R>,
    /// One for each form of the passphrase, until the first block selects one. Empty after the last block.
    decryptors: Vec<DecryptorBE32<XChaCha20Poly1305>>,
    header: [u8; HEADER],
    /// The present block, and the position up to which it was read.
    block: Vec<u8>,
    position: usize,
    is_first: bool,
}

/// A block as it stands in the file.
struct Block {
    sealed: Vec<u8>,
    is_last: bool,
}

fn incomplete(error: io::Error) -> BackupError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => BackupError::Damaged,
        _ => BackupError::Read(error),
    }
}

impl<R: Read> Opening<R> {
    pub(super) fn begin(source: R, passphrase: &Passphrase) -> Result<Self, BackupError> {
        let mut source = Hashing {
            inner: source,
            hash: Sha256::new(),
        };
        let mut header = [0; HEADER];
        let (magic, random) = header.split_at_mut(MAGIC.len() + 1);
        match source.take(magic) {
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => {
                return Err(BackupError::Read(error));
            }
            Ok(()) if magic.starts_with(MAGIC) => {}
            _ => return Err(BackupError::Foreign),
        }
        let format = magic[MAGIC.len()];
        if format != FORMAT {
            return Err(BackupError::Newer {
                found: format.into(),
                known: FORMAT.into(),
            });
        }

        source.take(random).map_err(incomplete)?;
        let (salt, nonce) = random.split_at(SALT);
        let nonce: [u8; NONCE] = nonce.try_into().map_err(|_| BackupError::Damaged)?;

        // The spaces around a pasted unlock key count only if the backup was written with them.
        let key = UnlockKey::pasted(passphrase).filter(|key| key.as_str() != passphrase.as_str());
        let mut decryptors = Vec::new();
        for form in key
            .iter()
            .map(UnlockKey::as_str)
            .chain([passphrase.as_str()])
        {
            let cipher = cipher(form, salt).map_err(BackupError::Read)?;
            decryptors.push(DecryptorBE32::from_aead(cipher, &nonce.into()));
        }
        Ok(Self {
            source,
            decryptors,
            header,
            block: Vec::new(),
            position: 0,
            is_first: true,
        })
    }

    /// Returns the next record; `None` after the last one.
    pub(super) fn record(&mut self) -> Result<Option<Vec<u8>>, BackupError> {
        let mut length = [0; 4];
        match self.read(&mut length)? {
            0 => return Ok(None),
            4 => {}
            _ => return Err(BackupError::Damaged),
        }

        let length = u32::from_be_bytes(length) as usize;
        let mut record = Vec::new();
        while record.len() < length {
            if !self.fill()? {
                return Err(BackupError::Damaged);
            }

            let rest = &self.block[self.position..];
            let taken = rest.len().min(length - record.len());
            record.extend_from_slice(&rest[..taken]);
            self.position += taken;
        }

        Ok(Some(record))
    }

    /// Reads until `out` is full or the data end. Returns the number of bytes.
    fn read(&mut self, out: &mut [u8]) -> Result<usize, BackupError> {
        let mut filled = 0;
        while filled < out.len() && self.fill()? {
            let rest = &self.block[self.position..];
            let taken = rest.len().min(out.len() - filled);
            out[filled..filled + taken].copy_from_slice(&rest[..taken]);
            filled += taken;
            self.position += taken;
        }

        Ok(filled)
    }

    /// Decrypts the next block if the present one was read. Returns whether there are more data.
    fn fill(&mut self) -> Result<bool, BackupError> {
        while self.position == self.block.len() {
            if self.decryptors.is_empty() {
                return Ok(false);
            }
            let block = self.next_block()?;
            let mut decryptors = std::mem::take(&mut self.decryptors).into_iter();
            let opened = decryptors.find_map(|decryptor| self.decrypt(decryptor, &block));
            self.block = opened.ok_or_else(|| self.explain(block.is_last))?;
            self.position = 0;
            self.is_first = false;
            if block.is_last {
                self.check_digest()?;
            }
        }

        Ok(true)
    }

    /// Decrypts a block, and keeps a decryptor that fits for the next one.
    fn decrypt(
        &mut self,
        mut decryptor: DecryptorBE32<XChaCha20Poly1305>,
        block: &Block,
    ) -> Option<Vec<u8>> {
        let payload = Payload {
            msg: &block.sealed,
            aad: &self.header,
        };
        if block.is_last {
            return decryptor.decrypt_last(payload).ok();
        }

        let opened = decryptor.decrypt_next(payload).ok()?;
        self.decryptors.push(decryptor);
        Some(opened)
    }

    fn next_block(&mut self) -> Result<Block, BackupError> {
        let mut length = [0; 4];
        self.source.take(&mut length).map_err(incomplete)?;
        let length = u32::from_be_bytes(length);
        let size = (length & !LAST) as usize;
        if size > BLOCK + TAG {
            return Err(BackupError::Damaged);
        }

        let mut sealed = vec![0; size];
        self.source.take(&mut sealed).map_err(incomplete)?;
        let is_last = length & LAST != 0;
        Ok(Block { sealed, is_last })
    }

    fn check_digest(&mut self) -> Result<(), BackupError> {
        let mut stored = [0; 32];
        self.source
            .inner
            .read_exact(&mut stored)
            .map_err(incomplete)?;
        let digest: [u8; 32] = self.source.hash.clone().finalize().into();
        if digest == stored {
            Ok(())
        } else {
            Err(BackupError::Damaged)
        }
    }

    /// Returns the reason why a block cannot be decrypted. Reads the rest of the file for it.
    fn explain(&mut self, was_last: bool) -> BackupError {
        if !self.is_first {
            return BackupError::Damaged;
        }

        let mut is_last = was_last;
        while !is_last {
            match self.next_block() {
                Ok(block) => is_last = block.is_last,
                Err(error) => return error,
            }
        }

        match self.check_digest() {
            Ok(()) => BackupError::Passphrase,
            Err(error) => error,
        }
    }
}
