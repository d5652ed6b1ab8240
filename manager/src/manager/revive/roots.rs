//! Keeps a recovery from going back to a root that the nodes no longer trust.

use std::sync::Arc;

use shoal_kit::identity::NodeIdentity;
use shoal_manager_core::store::Store;
use shoal_manager_core::store::change::{Change, Object};
use shoal_proto::error::Failure;

use crate::ca::root_of;

/// Gives a restored cluster the roots of the `present` one, if there is one. Drops the limited join tokens, which may
/// have been used since the backup.
pub(super) fn adapt_backup(changes: &mut [Change], present: &Store) {
    for change in changes {
        let Change::Put {
            object: Object::Cluster(cluster),
            ..
        } = change
        else {
            continue;
        };
        let cluster = Arc::make_mut(cluster);
        cluster.limited_tokens.clear();
        if let Some(present) = present.cluster()
            && present.root_ca.roots() != cluster.root_ca.roots()
        {
            cluster.root_ca = present.root_ca.clone();
        }
    }
}

/// Fails if the recovered cluster would refuse the certificate of its only manager.
pub(super) fn check(identity: &NodeIdentity, recovered: &Store) -> Result<(), Failure> {
    let root = recovered
        .cluster()
        .and_then(|cluster| root_of(identity, &cluster.root_ca));
    root.map(drop).ok_or_else(|| {
        Failure::conflict(
            "the root certificate was rotated after this state of the cluster: use another manager or a newer backup. \
             Or leave the swarm with `swarm leave --force`, restore the backup, and join all nodes again",
        )
    })
}
