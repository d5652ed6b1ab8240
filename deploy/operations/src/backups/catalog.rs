//! Lists the backups in the targets.

use futures::future::try_join_all;
use shoal_api_types::Backup;
use shoal_manager::ManagerHandle;
use shoal_manager::duty::backups::{Reporter, snapshots, target_in};
use shoal_manager_core::data::backups::retention::Snapshot;
use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;
use shoal_proto::object::saved_name;

use super::Backups;
use crate::rights::Caller;
use crate::rights::ownership::deploys;

/// Empty texts select all.
#[derive(Debug, Default)]
pub struct Selection {
    pub target: String,
    /// A service or a volume.
    pub name: String,
}

/// A stack of the same name in another cluster is not the deployer's.
pub(super) fn is_visible(caller: &Caller, store: &Store, snapshot: &Snapshot) -> bool {
    let is_own = || {
        store
            .cluster()
            .is_some_and(|cluster| cluster.id.to_string() == snapshot.cluster)
    };
    caller
        .personal_limits()
        .is_none_or(|user| deploys(user, &snapshot.stack) && is_own())
}

impl Backups {
    /// Returns the backups that the caller may see, the oldest first.
    pub async fn list(
        &self,
        manager: &ManagerHandle,
        caller: &Caller,
        selection: &Selection,
    ) -> Result<Vec<Backup>, Failure> {
        let store = &manager.local();
        let nodes = &self.nodes(manager);
        let names = match selection.target.as_str() {
            "" => ready_targets(store),
            name => vec![name.to_owned()],
        };
        let list = async |name: String| {
            let all = snapshots(nodes, target_in(store, &name)?, &Reporter::default()).await;
            let all = all.map_err(|failure| Failure {
                message: format!("cannot list {name}; --target selects another target: {failure}"),
                ..failure
            })?;
            Ok::<_, Failure>(Vec::from_iter(
                all.into_iter().map(|one| (name.clone(), one)),
            ))
        };

        let mut all = try_join_all(names.into_iter().map(list)).await?.concat();
        let name = &selection.name;
        all.retain(|(_, one)| {
            name.is_empty() || one.service == *name || one.volumes.contains_key(&saved_name(name))
        });
        all.retain(|(_, one)| is_visible(caller, store, one));
        // Only the backups of one cluster have an order that needs no clock.
        let own = store.cluster().map(|cluster| cluster.id.to_string());
        let now = manager.now();
        all.sort_by_key(|(_, one)| {
            let is_own = Some(&one.cluster) == own.as_ref();
            (is_own.then(|| one.rank(now)), one.at)
        });
        Ok(all
            .into_iter()
            .map(|(target, one)| shown(store, target, one))
            .collect())
    }
}

pub(super) fn ready_targets(store: &Store) -> Vec<String> {
    let ready = store
        .backup_targets()
        .filter(|(_, target)| target.node_key.is_some());
    ready.map(|(name, _)| name.clone()).collect()
}

fn shown(store: &Store, target: String, snapshot: Snapshot) -> Backup {
    let record = store.protection(&snapshot.service);
    let tried_at = record.and_then(|record| record.trials.get(&snapshot.id));
    let is_state = snapshot.service.is_empty();
    Backup {
        id: snapshot.id,
        target,
        created_at: snapshot.at.to_string(),
        service: snapshot.service,
        slot: if is_state {
            String::new()
        } else {
            // The part of a bind also has its name.
            snapshot
                .part
                .split('.')
                .next()
                .unwrap_or_default()
                .to_owned()
        },
        volumes: snapshot.volumes.into_keys().filter(|_| !is_state).collect(),
        size_bytes: snapshot.bytes,
        tried_at: tried_at.map(ToString::to_string).unwrap_or_default(),
        is_repaired: snapshot.is_repaired,
    }
}
