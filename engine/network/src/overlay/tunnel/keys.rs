//! The private keys of this node. They are stored in the exec root, so they outlast a daemon, but not a
//! restart of the machine. For that, the agent seals a copy together with its assignments.

use serde::{Deserialize, Serialize};
use shoal_proto::codec;
use shoal_proto::error::Failure;
use shoal_proto::network::encryption::PrivateKeys;
use shoal_wireguard::{PrivateKey, PublicKey};

use crate::error::{NetworkError, Result};
use crate::state::disk::Disk;

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Key {
    generation: u64,
    public: PublicKey,
    private: PrivateKey,
    /// Whether the managers have announced this key.
    is_announced: bool,
}

/// The announced key and the newest key.
#[derive(Debug, Default)]
pub(super) struct Keys {
    /// The keys on disk, the newest last; `None` until they have been read.
    stored: Option<Vec<Key>>,
}

impl Keys {
    fn stored(&mut self, disk: &Disk) -> &[Key] {
        self.stored.get_or_insert_with(|| disk.load_tunnel_keys())
    }

    /// A key is used only after it has been stored, because the next daemon could not find it otherwise.
    fn store(&mut self, disk: &Disk, keys: Vec<Key>) -> Result<()> {
        disk.save_tunnel_keys(&keys)?;
        self.stored = Some(keys);
        Ok(())
    }

    fn create(&mut self, disk: &Disk, generation: u64) -> Result<Key> {
        let private = PrivateKey::generate().map_err(NetworkError::io("create a key"))?;
        let key = Key {
            generation,
            public: private.public(),
            private,
            is_announced: false,
        };

        let mut keys = self.stored(disk).to_vec();
        keys.retain(|key| key.is_announced);
        keys.push(key.clone());
        self.store(disk, keys).map(|()| key)
    }

    /// Returns the public key of a generation, and creates the key if it is missing.
    pub(super) fn of(&mut self, disk: &Disk, generation: u64) -> Result<PublicKey> {
        let mut keys = self.stored(disk).iter();
        match keys.find(|key| key.generation == generation) {
            Some(key) => Ok(key.public),
            None => Ok(self.create(disk, generation)?.public),
        }
    }

    /// Returns the key for the device, and deletes older keys. After a restart of the machine, the
    /// announced key is lost. This then returns the newest key, which the managers will announce next.
    pub(super) fn select(
        &mut self,
        disk: &Disk,
        announced: &PublicKey,
    ) -> Result<(PublicKey, PrivateKey)> {
        let keys = self.stored(disk);
        let position = keys.iter().position(|key| key.public == *announced);
        let key = match position.map(|at| &keys[at]).or(keys.last()) {
            Some(key) => key.clone(),
            None => self.create(disk, 0)?,
        };

        if let Some(at) = position.filter(|_| !key.is_announced) {
            let mut kept = self.stored(disk)[at..].to_vec();
            kept[0].is_announced = true;
            self.store(disk, kept)?;
        }
        Ok((key.public, key.private))
    }

    pub(super) fn export(&mut self, disk: &Disk) -> PrivateKeys {
        match self.stored(disk) {
            [] => PrivateKeys::default(),
            keys => PrivateKeys(codec::encode(&keys)),
        }
    }

    /// Takes over exported keys, unless there are keys already, which are at least as new.
    pub(super) fn import(&mut self, disk: &Disk, exported: &PrivateKeys) -> Result<()> {
        if exported.0.is_empty() || !self.stored(disk).is_empty() {
            return Ok(());
        }

        let keys = codec::decode::<Vec<Key>>(&exported.0);
        let keys = keys.map_err(|error| Failure::invalid(error.to_string()))?;
        self.store(disk, keys)
    }

    pub(super) fn forget(&mut self, disk: &Disk) -> Result<()> {
        match self.stored(disk) {
            [] => Ok(()),
            _ => self.store(disk, Vec::new()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn disk() -> (tempfile::TempDir, Disk) {
        let root = tempfile::tempdir().unwrap();
        let disk = Disk::open(&root.path().join("data"), &root.path().join("run")).unwrap();
        (root, disk)
    }

    #[test]
    fn the_old_key_serves_until_the_new_one_is_announced() {
        let (root, disk) = disk();
        // Each step is that of another daemon.
        let of = |generation| Keys::default().of(&disk, generation).unwrap();
        let used = |announced| Keys::default().select(&disk, &announced).unwrap().0;

        let first = of(1);
        assert_eq!((of(1), used(first)), (first, first));
        let skipped = of(2);
        let third = of(3);
        assert_eq!(used(first), first);
        assert_eq!(used(skipped), third);
        assert_eq!(used(third), third);
        assert_eq!(used(first), third, "the first key must be gone");

        let file = std::fs::metadata(root.path().join("run/network/tunnel.keys")).unwrap();
        assert_eq!(file.permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn exported_keys_outlast_a_reboot_and_replace_no_newer_ones() {
        let (_root, before) = disk();
        let (_root, after) = disk();
        let mut keys = Keys::default();
        let announced = keys.of(&before, 1).unwrap();
        let exported = keys.export(&before);

        let mut booted = Keys::default();
        booted.import(&after, &exported).unwrap();
        assert_eq!(booted.select(&after, &announced).unwrap().0, announced);

        let newer = booted.of(&after, 2).unwrap();
        booted.import(&after, &exported).unwrap();
        assert_eq!(booted.of(&after, 2).unwrap(), newer);
    }

    #[test]
    fn a_lost_key_is_replaced() {
        let (_root, disk) = disk();
        let mut keys = Keys::default();
        let lost = keys.of(&disk, 1).unwrap();
        keys.forget(&disk).unwrap();

        let (public, private) = Keys::default().select(&disk, &lost).unwrap();
        assert_ne!(public, lost);
        assert_eq!(private.public(), public);
    }
}
