//! Renews the certificate of this manager from its own store, after the certificate ran out while no
//! manager was there to renew it.
//!
//! ## Design notes
//! All managers can use the CA, so a manager that issues its own certificate gains no right
//! that it does not have already. It does so only outside of the validity period of the old one: all
//! other certificates come from the leader, which knows the newest roles. A manager that was removed
//! in the meantime does not know this, but the others refuse it by its node id.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::error::chain;
use shoal_proto::flaw::Flaw;
use shoal_proto::spec::NodeRole;

use super::service::due_role;
use super::{CaError, root_of};
use crate::inner::Inner;

/// Interval of the checks. The machine may have slept, so no timer can wait for the end of the validity
/// period.
const CHECK: Duration = Duration::from_secs(5);

impl Inner {
    /// Keeps the certificate of this manager within its validity period.
    pub(crate) async fn run_own_certificate(self: Arc<Self>) {
        let mut states = self.raft.cell().subscribe();
        let mut problem = String::new();
        while !self.stop.is_cancelled() {
            states.borrow_and_update();
            let is_valid = self.identity().is_valid();
            if !is_valid && !Flaw::ExpiredManager.is_planted() {
                let renewed = self.renew_own_certificate().await;
                let error = renewed.err().map(|error| chain(&error));
                if let Some(error) = error.filter(|error| *error != problem) {
                    tracing::error!(error, "cannot renew the certificate of this manager");
                    problem = error;
                }
            }

            tokio::select! {
                () = self.stop.cancelled() => return,
                // The store may still be incomplete after the start.
                _ = states.changed(), if !is_valid => {}
                () = tokio::time::sleep_until(self.raft.pace.next(CHECK)) => {}
            }
        }
    }

    /// Issues a new certificate if the store knows this node as a manager.
    async fn renew_own_certificate(&self) -> Result<(), CaError> {
        let store = self.store();
        let node = store.node(self.node_id());
        let is_manager = node.is_some_and(|node| due_role(node) == NodeRole::Manager);
        let Some(cluster) = store.cluster().filter(|_| is_manager) else {
            return Ok(());
        };

        // This store may be behind, and its signing root may have been dropped. The root of the last certificate is
        // still trusted, because a rotation waits for this node.
        let root = root_of(self.identity(), &cluster.root_ca).ok_or(CaError::UnknownRoot)?;
        let life = cluster.spec.node_cert_expiry;
        let material = self
            .signer
            .own_material(&root, cluster.id, Some(self.node_id()), life)
            .await?;
        self.identity().replace(material)?;
        tracing::info!("renewed the certificate of this manager, which had run out");
        Ok(())
    }
}
