//! Reads and writes the files of an identity.
//!
//! With autolock, the unlock key encrypts the whole `node.pem` of a manager. A worker has to start without an
//! operator, so the write that stores a worker's certificate also removes the encryption.

use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use parking_lot::MutexGuard;
use shoal_proto::spec::NodeRole;
use zeroize::Zeroizing;

use super::{
    Credentials, IdentityError, Material, NODE_FILE, NodeIdentity, ROOT_FILE, write_private,
};
use crate::entropy::Entropy;
use crate::unlock_key::{UnlockError, UnlockKey, is_sealed};

/// An unlock key, and the source of its nonces.
pub(super) type Sealing = (UnlockKey, Entropy);

/// Exclusive access to the files of an identity. Neither the credentials nor the unlock key change meanwhile.
pub struct Storage<'a> {
    identity: &'a NodeIdentity,
    sealing: MutexGuard<'a, Option<Sealing>>,
}

impl NodeIdentity {
    /// Blocks while another thread has the storage.
    pub fn storage(&self) -> Storage<'_> {
        Storage {
            identity: self,
            sealing: self.sealing.lock(),
        }
    }
}

impl Storage<'_> {
    /// Returns the key that this node needs after a restart while it is a manager; `None` if it needs none.
    pub fn unlock_key(&self) -> Option<UnlockKey> {
        self.sealing.as_ref().map(|(key, _)| key.clone())
    }

    /// Stores the identity under another key, or without one. A single rename makes the change.
    pub fn set_unlock_key(
        &mut self,
        key: Option<&UnlockKey>,
        entropy: &Entropy,
    ) -> Result<(), IdentityError> {
        if self.unlock_key().as_ref() == key {
            return Ok(());
        }

        let sealing = key.map(|key| (key.clone(), entropy.clone()));
        if let Some(directory) = &self.identity.directory {
            write_node(directory, &self.identity.current(), sealing.as_ref())?;
        }
        *self.sealing = sealing;
        Ok(())
    }

    /// Writes the credentials, unless the identity exists only in memory.
    pub(super) fn write(&self, credentials: &Credentials) -> Result<(), IdentityError> {
        let Some(directory) = &self.identity.directory else {
            return Ok(());
        };
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)
            .map_err(|source| io_error("create", directory, source))?;

        // The roots are written first: the new roots still accept the old certificate, but the old
        // roots may not accept the new one.
        write_private(
            &directory.join(ROOT_FILE),
            credentials.material.trust_pem.as_bytes(),
        )?;
        write_node(directory, credentials, self.sealing.as_ref())
    }
}

fn io_error(operation: &'static str, path: &Path, source: io::Error) -> IdentityError {
    IdentityError::Io {
        operation,
        path: path.to_owned(),
        source,
    }
}

fn write_node(
    directory: &Path,
    credentials: &Credentials,
    sealing: Option<&Sealing>,
) -> Result<(), IdentityError> {
    let material = &credentials.material;
    let mut text =
        Zeroizing::new([material.key_pem.trim_end(), material.chain_pem.as_str()].join("\n"));
    if let Some((key, entropy)) = sealing
        && credentials.subject.role == NodeRole::Manager
    {
        text = Zeroizing::new(key.seal(text.as_bytes(), entropy)?);
    }
    write_private(&directory.join(NODE_FILE), text.as_bytes())
}

/// Returns the stored material, and whether it needed the key; `None` if the directory has no identity.
pub(super) fn read(
    directory: &Path,
    key: Option<&UnlockKey>,
) -> Result<Option<(Material, bool)>, IdentityError> {
    let path = directory.join(NODE_FILE);
    let mut content = match std::fs::read(&path) {
        Ok(content) => Zeroizing::new(content),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(io_error("read", &path, source)),
    };
    let needs_key = is_sealed(&content);
    if needs_key {
        content = key.ok_or(UnlockError::WrongKey)?.open(&content)?;
    }

    let text = std::str::from_utf8(&content)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
        .map_err(|source| io_error("read", &path, source))?;
    let split = text
        .find("-----BEGIN CERTIFICATE-----")
        .ok_or(IdentityError::Empty { what: NODE_FILE })?;
    let (key_pem, chain_pem) = text.split_at(split);

    let path = directory.join(ROOT_FILE);
    let trust_pem = std::fs::read_to_string(&path);
    let material = Material {
        key_pem: Zeroizing::new(key_pem.to_owned()),
        chain_pem: chain_pem.to_owned(),
        trust_pem: trust_pem.map_err(|source| io_error("read", &path, source))?,
    };
    Ok(Some((material, needs_key)))
}
