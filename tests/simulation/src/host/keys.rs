//! The operator's list of unlock keys.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_manager_core::store::Store;
use shoal_node::Node;
use shoal_node::control::{LocalNodeState, NodeControl};

/// All keys that the cluster has had, also from requests whose answer was lost. Clones are the same list.
#[derive(Debug, Clone, Default)]
pub(crate) struct UnlockKeys(Arc<Mutex<Vec<String>>>);

impl UnlockKeys {
    pub(crate) fn note(&self, store: &Store) {
        let mut keys = self.0.lock();
        if let Some(cluster) = store.cluster()
            && cluster.spec.auto_lock_managers
            && !keys.contains(&cluster.unlock_key)
        {
            keys.push(cluster.unlock_key.clone());
        }
    }

    /// Tries the keys, newest first, while the node is locked. A node that no key opens never serves again,
    /// which fails the run.
    pub(super) async fn unlock(&self, node: &Node) {
        while node.status().state == LocalNodeState::Locked {
            tokio::time::sleep(Duration::from_millis(200)).await;
            let keys = self.0.lock().clone();
            for key in keys.into_iter().rev() {
                if node.unlock(key).await.is_ok() {
                    return;
                }
            }
        }
    }
}
