//! Encryption of all files that the manager writes. A data key encrypts the records, and a
//! key-encryption key encrypts the data key.
//!
//! ## Design notes
//! The data keys are stored in the file `keys`, encrypted with the key-encryption key ([`key_file`]).
//! That key is the content of another file or, with autolock, comes from the cluster's unlock key. So a
//! change of the unlock key rewrites only a few small files ([`relock`]).
//!
//! An old unlock key and an old copy of `keys` reveal the data keys of that time. So the manager adds a
//! data key before it writes the first record that contains a new unlock key. Older records keep their keys.
//!
//! A record has the form `key id (4) | nonce (24) | ciphertext and tag`. Its location (table,
//! index, term) is part of the associated data, so a record cannot be moved to another location.

pub(crate) mod autolock;
mod key_file;
mod relock;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use chacha20poly1305::aead::{Aead, Payload};
use chacha20poly1305::{KeyInit, XChaCha20Poly1305, XNonce};
use parking_lot::{Mutex, RwLock};
use shoal_kit::entropy::Entropy;
use shoal_kit::identity::IdentityError;
use shoal_kit::unlock_key::UnlockKey;

use key_file::{DataKey, add_key};
pub(crate) use key_file::{KeyFiles, PLAIN_KEY};
pub use relock::KEPT;

/// Name of the file with the encrypted data keys.
pub(crate) const KEY_FILE: &str = "keys";
/// What to do if a file of a manager is missing or damaged.
pub(crate) const LOST_FILE: &str = "put it back from a copy of the folder. If other managers run, you can also \
    run `swarm leave --force` here and join again. The other files of this manager are unchanged";
const HEADER: usize = 4 + 24;

#[derive(Debug, thiserror::Error)]
pub enum SealError {
    /// The record was modified, moved, or encrypted with another key.
    #[error("cannot decrypt {what}: it is damaged or encrypted with another key")]
    Forged {
        /// Description of the record.
        what: &'static str,
    },
    /// None of the manager's unlock keys opens the file.
    #[error("{} is damaged or needs another unlock key: {LOST_FILE}", .0.display())]
    Locked(PathBuf),
    #[error("cannot read {}", path.display())]
    Read {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{} is missing: {LOST_FILE}", .0.display())]
    Missing(PathBuf),
    #[error("cannot remove {}", path.display())]
    Remove {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("cannot write a key file")]
    Write(#[source] IdentityError),
    /// The key file, or the file with the key that encrypts it, has been changed.
    #[error("{files} is damaged: {LOST_FILE}")]
    Damaged { files: String },
}

/// The data keys of this manager.
pub struct Keyring {
    /// Keys by ascending id. The last one encrypts new records.
    keys: RwLock<Vec<DataKey>>,
    /// The manager's key files, and the directory of this keyring; `None` if the keys are not stored.
    home: Option<(KeyFiles, PathBuf)>,
    /// The unlock key for which the last data key was added.
    prepared_for: Mutex<Option<UnlockKey>>,
    entropy: Entropy,
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keyring")
            .field("current", &self.current_id())
            .finish_non_exhaustive()
    }
}

impl Keyring {
    /// Creates a keyring with one new key that is not stored. For tests.
    pub fn ephemeral(entropy: Entropy) -> Self {
        let mut keys = Vec::new();
        add_key(&mut keys, &entropy);
        Self {
            keys: RwLock::new(keys),
            home: None,
            prepared_for: Mutex::default(),
            entropy,
        }
    }

    /// Reads the data keys in `directory`, or creates the first one. Fails if the keys are
    /// encrypted with another key-encryption key.
    pub(crate) fn open(directory: &Path, files: &KeyFiles) -> Result<Self, SealError> {
        let storage = files.identity.storage();
        let unlock_key = storage.unlock_key();
        let keys = match key_file::read(directory, &files.known_keys(&storage)?)? {
            Some(stored) => stored.keys,
            None => {
                let mut keys = Vec::new();
                add_key(&mut keys, &files.entropy);
                key_file::write(directory, &keys, unlock_key.as_ref(), &files.entropy)?;
                keys
            }
        };
        Ok(Self {
            keys: RwLock::new(keys),
            home: Some((files.clone(), directory.to_owned())),
            prepared_for: Mutex::new(unlock_key),
            entropy: files.entropy.clone(),
        })
    }

    /// Adds a data key if the next record contains an unlock key that is new to this manager.
    pub(crate) fn prepare_for(&self, unlock_key: &str) -> Result<(), SealError> {
        let Some((files, directory)) = &self.home else {
            return Ok(());
        };
        let next = UnlockKey::new(unlock_key);
        let mut prepared_for = self.prepared_for.lock();
        if next.is_none() || next == *prepared_for {
            return Ok(());
        }

        let storage = files.identity.storage();
        let mut keys = key_file::read_existing(directory, &files.known_keys(&storage)?)?.keys;
        add_key(&mut keys, &self.entropy);
        key_file::write(
            directory,
            &keys,
            storage.unlock_key().as_ref(),
            &self.entropy,
        )?;
        *self.keys.write() = keys;
        *prepared_for = next;
        Ok(())
    }

    fn cipher(&self, id: u32) -> Option<XChaCha20Poly1305> {
        let keys = self.keys.read();
        let key = keys.iter().rfind(|key| key.id == id)?;
        XChaCha20Poly1305::new_from_slice(&key.bytes).ok()
    }

    /// Encrypts a record for the location `place`. Fails if the record is longer than the cipher
    /// allows (256 GiB).
    pub fn seal(&self, plaintext: &[u8], place: &[u8]) -> Result<Vec<u8>, SealError> {
        let id = self.current_id();
        let cipher = self.cipher(id).ok_or(SealError::Forged {
            what: "the key ring",
        })?;
        seal(&cipher, id, plaintext, place, &self.entropy)
    }

    /// Decrypts a record from the location `place`. `what` describes the record in errors.
    pub fn open_record(
        &self,
        sealed: &[u8],
        place: &[u8],
        what: &'static str,
    ) -> Result<Vec<u8>, SealError> {
        let id = sealed
            .first_chunk::<4>()
            .map(|bytes| u32::from_be_bytes(*bytes))
            .ok_or(SealError::Forged { what })?;
        let cipher = self.cipher(id).ok_or(SealError::Forged { what })?;
        open(&cipher, sealed, place, what)
    }

    /// Returns the id of the key for new records.
    pub(crate) fn current_id(&self) -> u32 {
        self.keys.read().last().map_or(0, |key| key.id)
    }

    /// Encrypts one chunk of a stream with the given nonce; see `raft/storage/snapshot_file.rs`.
    pub(crate) fn seal_chunk(
        &self,
        id: u32,
        nonce: &[u8; 24],
        plaintext: &[u8],
        place: &[u8],
    ) -> Result<Vec<u8>, SealError> {
        let forged = SealError::Forged { what: "a snapshot" };
        let Some(cipher) = self.cipher(id) else {
            return Err(forged);
        };
        let nonce: &XNonce = nonce.into();
        cipher
            .encrypt(
                nonce,
                Payload {
                    msg: plaintext,
                    aad: place,
                },
            )
            .map_err(|_| forged)
    }

    /// Decrypts one chunk of a stream.
    pub(crate) fn open_chunk(
        &self,
        id: u32,
        nonce: &[u8; 24],
        sealed: &[u8],
        place: &[u8],
    ) -> Result<Vec<u8>, SealError> {
        let forged = SealError::Forged { what: "a snapshot" };
        let Some(cipher) = self.cipher(id) else {
            return Err(forged);
        };
        let nonce: &XNonce = nonce.into();
        cipher
            .decrypt(
                nonce,
                Payload {
                    msg: sealed,
                    aad: place,
                },
            )
            .map_err(|_| forged)
    }

    /// Returns random bytes for the nonces of a stream.
    pub(crate) fn nonce_prefix(&self) -> [u8; 19] {
        let mut prefix = [0; 19];
        self.entropy.fill(&mut prefix);
        prefix
    }
}

fn seal(
    cipher: &XChaCha20Poly1305,
    id: u32,
    plaintext: &[u8],
    place: &[u8],
    entropy: &Entropy,
) -> Result<Vec<u8>, SealError> {
    let mut nonce = [0u8; 24];
    entropy.fill(&mut nonce);
    let ciphertext = cipher
        .encrypt(
            (&nonce).into(),
            Payload {
                msg: plaintext,
                aad: place,
            },
        )
        .map_err(|_| SealError::Forged { what: "a record" })?;
    let mut record = Vec::with_capacity(HEADER + ciphertext.len());
    record.extend_from_slice(&id.to_be_bytes());
    record.extend_from_slice(&nonce);
    record.extend_from_slice(&ciphertext);
    Ok(record)
}

fn open(
    cipher: &XChaCha20Poly1305,
    sealed: &[u8],
    place: &[u8],
    what: &'static str,
) -> Result<Vec<u8>, SealError> {
    let (header, ciphertext) = sealed
        .split_at_checked(HEADER)
        .ok_or(SealError::Forged { what })?;
    let (_id, nonce) = header.split_at(4);
    let nonce: &[u8; 24] = nonce.try_into().map_err(|_| SealError::Forged { what })?;
    cipher
        .decrypt(
            nonce.into(),
            Payload {
                msg: ciphertext,
                aad: place,
            },
        )
        .map_err(|_| SealError::Forged { what })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ring() -> Keyring {
        Keyring::ephemeral(Entropy::from_seed(1))
    }

    #[test]
    fn a_record_opens_only_in_its_place() {
        let ring = ring();
        let sealed = ring.seal(b"payload", b"log 7").unwrap();
        assert_eq!(
            ring.open_record(&sealed, b"log 7", "an entry").unwrap(),
            b"payload"
        );
        assert!(ring.open_record(&sealed, b"log 8", "an entry").is_err());
    }

    #[test]
    fn every_flipped_bit_is_noticed() {
        let ring = ring();
        let sealed = ring.seal(b"payload", b"x").unwrap();
        for byte in 0..sealed.len() {
            let mut forged = sealed.clone();
            forged[byte] ^= 1;
            assert!(
                ring.open_record(&forged, b"x", "an entry").is_err(),
                "byte {byte}"
            );
        }

        for length in 0..sealed.len() {
            assert!(
                ring.open_record(&sealed[..length], b"x", "an entry")
                    .is_err(),
                "length {length}"
            );
        }
    }
}
