//! In a settled cluster, each manager needs exactly the cluster's unlock key, and no worker needs a key.

use std::sync::Arc;

use shoal_kit::entropy::Entropy;
use shoal_kit::identity::NodeIdentity;
use shoal_kit::unlock_key::UnlockKey;
use shoal_manager_core::store::Store;

use crate::host::Host;

pub(crate) fn check_lock(host: &Host, store: &Store) -> Result<(), String> {
    let name = host.name();
    let cluster = store.cluster().filter(|_| host.manager().is_some());
    let key = cluster.and_then(|cluster| UnlockKey::new(&cluster.unlock_key));

    let directory = NodeIdentity::directory(&host.data_dir());
    let clock = Arc::new(host.clock().clone());
    let identity = NodeIdentity::unlock(&directory, clock, key.as_ref(), &Entropy::from_seed(0));
    let identity = identity.map_err(|error| format!("{name} could not start: {error}"))?;
    if identity.and_then(|identity| identity.storage().unlock_key()) != key {
        return Err(format!("{name} would start without the unlock key"));
    }

    for file in ["certificates/raft-kek", "former-unlock-key"] {
        if key.is_some() && host.data_dir().join(file).exists() {
            return Err(format!("{name} is locked, but still has {file}"));
        }
    }
    Ok(())
}
