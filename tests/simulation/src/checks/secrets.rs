//! In a settled cluster, a node stores assignments and secrets only as far as the settings allow.

use shoal_kit::unlock_key::UnlockKey;
use shoal_manager_core::store::Store;
use shoal_proto::spec::SecretStorage;

use crate::host::Host;
use crate::workload::site::SECRET;

pub(crate) fn may_store_secrets(host: &Host, store: &Store) -> bool {
    store.cluster().is_some_and(|cluster| {
        let node = store
            .nodes()
            .find(|node| store.node_name(node.id) == host.name());
        let is_manager = node.is_some_and(|node| node.manager.is_some());
        match cluster.spec.secret_storage {
            Some(SecretStorage::None) => false,
            Some(SecretStorage::All) => true,
            Some(SecretStorage::Managers) | None => is_manager && !cluster.spec.auto_lock_managers,
        }
    })
}

pub(crate) fn check_stored(host: &Host, store: &Store) -> Result<(), String> {
    let name = host.name();
    let path = host.data_dir().join(shoal_agent::alone::FOLDER).join("set");
    let boots_alone = store.cluster().is_some_and(|cluster| cluster.boots_alone());
    let sealed = match (std::fs::read(path), boots_alone) {
        (Ok(sealed), true) => sealed,
        (Err(_), false) => return Ok(()),
        (Ok(_), false) => return Err(format!("{name} must not store its assignments")),
        (Err(error), true) => return Err(format!("{name} has stored no assignments: {error}")),
    };

    let credentials = host.credentials();
    let key = credentials.and_then(|own| UnlockKey::new(own.material.key_pem.trim()));
    let content = key.and_then(|key| key.open(&sealed).ok());
    let content = content.ok_or_else(|| format!("{name} cannot open its stored assignments"))?;
    if !may_store_secrets(host, store) && content.windows(SECRET.len()).any(|part| part == SECRET) {
        return Err(format!("{name} has a secret on its disk"));
    }
    Ok(())
}
