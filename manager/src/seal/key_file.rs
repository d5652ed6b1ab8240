//! The file `keys` of a raft directory, and the keys that open it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chacha20poly1305::{KeyInit, XChaCha20Poly1305};
use serde::{Deserialize, Serialize};
use shoal_kit::entropy::Entropy;
use shoal_kit::identity::{NodeIdentity, Storage, write_private};
use shoal_kit::unlock_key::UnlockKey;
use shoal_proto::codec;
use zeroize::Zeroizing;

use super::{KEY_FILE, SealError, open, seal};

/// Path in a cluster folder of the key-encryption key without autolock: 32 random bytes.
pub(crate) const PLAIN_KEY: &str = "certificates/raft-kek";
/// Path in a cluster folder of the old unlock key during a rotation. The new key encrypts the file.
pub(super) const FORMER_KEY: &str = "former-unlock-key";

/// The kinds of key-encryption keys, as the file names them.
const BY_FILE: &str = "file";
const BY_UNLOCK_KEY: &str = "unlock-key";

/// All files with keys of one manager. Their readers and writers hold the storage of the identity.
#[derive(Clone)]
pub(crate) struct KeyFiles {
    /// The node's cluster folder.
    pub(crate) folder: PathBuf,
    pub(crate) identity: Arc<NodeIdentity>,
    pub(crate) entropy: Entropy,
}

pub(super) struct DataKey {
    pub(super) id: u32,
    pub(super) bytes: Zeroizing<Vec<u8>>,
}

pub(super) struct StoredKeys {
    pub(super) keys: Vec<DataKey>,
    /// The key that opened the file; `None` for the plain key.
    pub(super) unlock_key: Option<UnlockKey>,
}

#[derive(Serialize, Deserialize)]
struct KeyFile {
    kek: String,
    keys: Vec<(u32, Vec<u8>)>,
}

impl KeyFiles {
    /// Returns the manager's unlock key, and the former one if a rotation is incomplete.
    pub(super) fn known_keys(&self, storage: &Storage<'_>) -> Result<Vec<UnlockKey>, SealError> {
        let Some(present) = storage.unlock_key() else {
            return Ok(Vec::new());
        };

        // If the present key does not open the file, the rotation ended before it changed any other file.
        let former = read_file(&self.folder.join(FORMER_KEY))?
            .and_then(|sealed| present.open(&sealed).ok())
            .and_then(|text| UnlockKey::new(std::str::from_utf8(&text).ok()?));
        Ok(std::iter::once(present).chain(former).collect())
    }
}

/// Returns the contents of a file; `None` if it is missing.
pub(super) fn read_file(path: &Path) -> Result<Option<Zeroizing<Vec<u8>>>, SealError> {
    match std::fs::read(path) {
        Ok(content) => Ok(Some(Zeroizing::new(content))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(SealError::Read {
            path: path.to_owned(),
            source,
        }),
    }
}

fn random_key(entropy: &Entropy) -> Zeroizing<Vec<u8>> {
    let mut key = Zeroizing::new(vec![0; 32]);
    entropy.fill(&mut key);
    key
}

pub(super) fn add_key(keys: &mut Vec<DataKey>, entropy: &Entropy) {
    let id = keys.last().map_or(1, |last| last.id + 1);
    keys.push(DataKey {
        id,
        bytes: random_key(entropy),
    });
}

fn place(id: u32) -> Vec<u8> {
    format!("dek {id}").into_bytes()
}

fn damaged(path: &Path) -> SealError {
    SealError::Damaged {
        files: path.display().to_string(),
    }
}

impl KeyFile {
    fn decrypt(
        &self,
        cipher: &XChaCha20Poly1305,
        unlock_key: Option<&UnlockKey>,
    ) -> Option<StoredKeys> {
        let mut keys = Vec::new();
        for (id, sealed) in &self.keys {
            let bytes = open(cipher, sealed, &place(*id), "the data key").ok()?;
            keys.push(DataKey {
                id: *id,
                bytes: Zeroizing::new(bytes),
            });
        }

        let unlock_key = unlock_key.cloned();
        (!keys.is_empty()).then_some(StoredKeys { keys, unlock_key })
    }
}

/// Reads the data keys of a raft directory with the plain key of its cluster folder, or with one of the
/// `known` keys. Returns `None` if the directory has no keys.
pub(super) fn read(directory: &Path, known: &[UnlockKey]) -> Result<Option<StoredKeys>, SealError> {
    let path = directory.join(KEY_FILE);
    let Some(content) = read_file(&path)? else {
        return Ok(None);
    };
    let file: KeyFile = codec::decode(&content).map_err(|_| damaged(&path))?;
    if file.kek == BY_UNLOCK_KEY {
        let stored = known
            .iter()
            .find_map(|key| file.decrypt(&key.cipher(KEY_FILE), Some(key)));
        return stored.map(Some).ok_or(SealError::Locked(path));
    }

    let plain = directory.with_file_name(PLAIN_KEY);
    let key = read_file(&plain)?.ok_or_else(|| SealError::Missing(plain.clone()))?;
    let cipher = XChaCha20Poly1305::new_from_slice(&key).map_err(|_| damaged(&plain))?;
    let stored = file
        .decrypt(&cipher, None)
        .ok_or_else(|| SealError::Damaged {
            files: format!("{} or {}", plain.display(), path.display()),
        });
    stored.map(Some)
}

/// Works like [`read`], but fails if the directory has no keys.
pub(super) fn read_existing(
    directory: &Path,
    known: &[UnlockKey],
) -> Result<StoredKeys, SealError> {
    read(directory, known)?.ok_or_else(|| SealError::Missing(directory.join(KEY_FILE)))
}

/// Stores the data keys of a raft directory. Without an unlock key, the plain key encrypts them.
pub(super) fn write(
    directory: &Path,
    keys: &[DataKey],
    unlock_key: Option<&UnlockKey>,
    entropy: &Entropy,
) -> Result<(), SealError> {
    let (kind, cipher) = match unlock_key {
        Some(key) => (BY_UNLOCK_KEY, key.cipher(KEY_FILE)),
        None => (
            BY_FILE,
            plain_cipher(&directory.with_file_name(PLAIN_KEY), entropy)?,
        ),
    };
    let mut file = KeyFile {
        kek: kind.to_owned(),
        keys: Vec::new(),
    };
    for key in keys {
        let sealed = seal(&cipher, 0, &key.bytes, &place(key.id), entropy)?;
        file.keys.push((key.id, sealed));
    }
    write_private(&directory.join(KEY_FILE), &codec::encode(&file)).map_err(SealError::Write)
}

/// Reads the plain key, or creates it.
fn plain_cipher(path: &Path, entropy: &Entropy) -> Result<XChaCha20Poly1305, SealError> {
    let key = match read_file(path)? {
        Some(key) => key,
        None => {
            let key = random_key(entropy);
            write_private(path, &key).map_err(SealError::Write)?;
            key
        }
    };
    XChaCha20Poly1305::new_from_slice(&key).map_err(|_| damaged(path))
}
