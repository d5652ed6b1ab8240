//! Keeps a recovery from going back to roots, tokens and users that the cluster no longer trusts.

use std::sync::Arc;

use shoal_kit::identity::NodeIdentity;
use shoal_manager_core::store::Store;
use shoal_manager_core::store::change::{Change, Object};
use shoal_proto::error::Failure;
use shoal_proto::object::{Cluster, Recovery, User};

use crate::ca::root_of;

/// Ends the sessions of a restored cluster, and drops the limited join tokens, which may have been used since the backup.
/// `present` is empty unless the manager has had a state, and `version` is that of the backup.
pub(super) fn adapt_backup(changes: &mut [Change], version: u64, present: &Store) {
    for change in changes {
        let Change::Put {
            object: Object::Cluster(cluster),
            ..
        } = change
        else {
            continue;
        };
        let cluster = Arc::make_mut(cluster);
        if let Some(known) = present.cluster() {
            if known.root_ca.roots() != cluster.root_ca.roots() {
                cluster.root_ca = known.root_ca.clone();
            }
            // The present state may itself come from an older backup, and then has never seen this one.
            let is_unseen = |last: &Recovery| {
                (1..version).contains(&last.base_version) && version < last.version
            };
            if present.version() > version && !known.recovery.as_ref().is_some_and(is_unseen) {
                keep_revocations(cluster, known);
            }
        }
        cluster.limited_tokens.clear();
        for user in &mut cluster.users {
            user.sessions.clear();
        }
    }
}

/// Leaves a restored cluster no access that a later state has taken away.
fn keep_revocations(restored: &mut Cluster, later: &Cluster) {
    let was_known = |user: &&User| {
        let mut known = restored.users.iter();
        known.any(|one| one.certificate_digest == user.certificate_digest)
    };
    restored.users = later.users.iter().filter(was_known).cloned().collect();

    let (root, later_root) = (&mut restored.root_ca, &later.root_ca);
    root.worker_token.clone_from(&later_root.worker_token);
    root.manager_token.clone_from(&later_root.manager_token);
    root.retired_tokens.clone_from(&later_root.retired_tokens);
    restored.removed_nodes.extend(&later.removed_nodes);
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

#[cfg(test)]
mod tests {
    use shoal_proto::id::NodeId;
    use shoal_proto::spec::dashboard::Session;
    use shoal_proto::time::Timestamp;

    use super::*;

    fn cluster(users: &[&str], token: &str) -> Cluster {
        let user = |name: &&str| User {
            certificate_digest: (*name).to_owned(),
            sessions: vec![Session::default()],
            ..User::default()
        };
        let mut cluster = Cluster {
            users: users.iter().map(user).collect(),
            ..Cluster::default()
        };
        token.clone_into(&mut cluster.root_ca.manager_token);
        cluster
    }

    #[test]
    fn a_restore_ends_all_sessions_and_brings_back_no_access_that_a_later_state_lacks() {
        let removed = NodeId::from_bits(1);
        let mut later = cluster(&["bo", "cy"], "new");
        later.removed_nodes.insert(removed, Timestamp::MAX);
        later.recovery = Some(Recovery {
            version: 5,
            base_version: 3,
            ..Recovery::default()
        });
        let mut present = Store::new();
        present
            .apply(5, Timestamp(1), &[Change::create(later)])
            .unwrap();

        for (version, users, token) in [
            (3, &["bo"][..], "new"),
            (4, &["ann", "bo"], "old"),
            (6, &["ann", "bo"], "old"),
        ] {
            let mut changes = [Change::put(cluster(&["ann", "bo"], "old"))];
            adapt_backup(&mut changes, version, &present);
            let mut store = Store::new();
            store.apply(7, Timestamp(1), &changes).unwrap();

            let restored = store.cluster().unwrap();
            let names = restored.users.iter().map(|user| &*user.certificate_digest);
            assert_eq!(Vec::from_iter(names), users);
            assert!(restored.users.iter().all(|user| user.sessions.is_empty()));
            assert_eq!(restored.root_ca.manager_token, token);
            assert_eq!(restored.has_removed(removed), token == "new");
        }
    }
}
