//! Starts a node from its files, which may need the cluster's unlock key.
//!
//! A locked manager has no identity, so it runs neither its manager nor its agent. Its containers keep running.

use std::sync::Arc;

use shoal_kit::identity::{IdentityError, NodeIdentity};
use shoal_kit::unlock_key::{UnlockError, UnlockKey};
use shoal_proto::error::Failure;

use super::folder::damaged_identity;
use super::{Membership, Node};

/// The result of reading the node's identity.
pub(super) enum StoredIdentity {
    Missing,
    /// The identity needs another unlock key.
    Locked,
    Open(Arc<NodeIdentity>),
}

impl Node {
    pub(super) fn read_identity(&self, key: Option<&UnlockKey>) -> Result<StoredIdentity, Failure> {
        let options = &self.shared.options;
        let directory = NodeIdentity::directory(&options.data_dir);
        match NodeIdentity::unlock(
            &directory,
            Arc::clone(&options.clock),
            key,
            &options.entropy,
        ) {
            Ok(Some(identity)) => Ok(StoredIdentity::Open(Arc::new(identity))),
            Ok(None) => Ok(StoredIdentity::Missing),
            Err(IdentityError::Locked(UnlockError::WrongKey)) => Ok(StoredIdentity::Locked),
            Err(error) => Err(damaged_identity(&error, &directory, &options.data_dir)),
        }
    }

    /// Returns the identity without asking the operator for the key again.
    pub(super) fn present_identity(&self) -> Result<StoredIdentity, Failure> {
        match self.membership() {
            Membership::Member(member) => {
                let identity = member.identity();
                let storage = identity.storage();
                // The key and the certificate may change until the member stops, so a copy would be outdated.
                Ok(match self.read_identity(storage.unlock_key().as_ref())? {
                    StoredIdentity::Open(_) => StoredIdentity::Open(Arc::clone(identity)),
                    other => other,
                })
            }
            Membership::Broken(_, key) => self.read_identity(key.as_ref()),
            Membership::None | Membership::Pending | Membership::Locked => self.read_identity(None),
        }
    }

    /// Starts the member, or records why it cannot start.
    pub(super) async fn start(&self, key: Option<UnlockKey>) -> Result<(), Failure> {
        let started = self.restore(key.as_ref()).await;
        if let Err(failure) = &started {
            self.shared.options.machine.stay_outside();
            self.set(Membership::Broken(failure.message.clone(), key));
        }
        started
    }

    pub(super) async fn do_unlock(self, key: String) -> Result<(), Failure> {
        let _operation = self.begin()?;
        if !matches!(self.membership(), Membership::Locked) {
            return Err(Failure::conflict("swarm is not locked"));
        }

        // Both messages begin as those of dockerd.
        let key = UnlockKey::pasted(&key);
        if key.is_none() {
            return Err(Failure::invalid(
                "invalid key string: an unlock key begins with SWMKEY-1-",
            ));
        }
        self.start(key).await?;
        if matches!(self.membership(), Membership::Locked) {
            return Err(Failure::invalid(
                "swarm could not be unlocked: invalid key provided. A manager that has missed a rotation \
                 needs the earlier key",
            ));
        }

        tracing::info!("this manager is unlocked");
        Ok(())
    }
}
