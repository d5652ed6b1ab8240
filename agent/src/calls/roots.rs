//! Takes a node through a rotation of the cluster's root.
//!
//! The node trusts the roots that its session names, and keeps a certificate from the first of them. Its description
//! shows both to the leader, which then takes the next step.

use std::sync::Arc;
use std::time::Duration;

use shoal_kit::backoff::Backoff;
use shoal_kit::ca_client::{self, CaError};
use shoal_kit::entropy::Entropy;
use shoal_kit::identity::{Issuer, NodeIdentity};
use shoal_proto::error::chain;
use shoal_proto::spec::NodeRole;

use crate::agent::AgentHandle;
use crate::session_info::SessionInfo;

/// Time limit for the answer of each manager.
const TIMEOUT: Duration = Duration::from_secs(5);
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(15);

pub struct RootFollower {
    pub identity: Arc<NodeIdentity>,
    pub agent: AgentHandle,
    /// Returns the addresses at which this node reaches the managers.
    pub remotes: Box<dyn Fn() -> Vec<String> + Send + Sync>,
    pub entropy: Entropy,
}

impl RootFollower {
    /// Runs until the agent has stopped. The caller may drop the future.
    pub async fn run(self) {
        let mut session = self.agent.session();
        let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE, self.entropy.clone());
        let mut problem = String::new();
        loop {
            let info = session.borrow_and_update().clone();
            match self.follow(&info).await {
                Ok(()) => {
                    backoff.reset();
                    problem.clear();
                    if session.changed().await.is_err() {
                        return;
                    }
                }
                Err(error) => {
                    let error = chain(&error);
                    if error != problem {
                        tracing::warn!(
                            error,
                            "cannot follow the rotation of the root; trying again"
                        );
                        problem = error;
                    }
                    tokio::time::sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    async fn follow(&self, session: &SessionInfo) -> Result<(), CaError> {
        // The roots of an ended session may be older than the certificate.
        let trust_pem = &session.root_pem;
        if !session.connected || trust_pem.is_empty() {
            return Ok(());
        }

        self.identity
            .set_trust(trust_pem)
            .await
            .map_err(CaError::Identity)?;
        let signer = Issuer::of(trust_pem).map_err(CaError::Answer)?;
        if self.identity.current().issuer == signer {
            return Ok(());
        }

        // Managers do not wait, because the new join tokens accept only a manager with the new root.
        if self.identity.role() == NodeRole::Worker {
            tokio::time::sleep(session.renewal_spread.mul_f64(self.entropy.fraction())).await;
        }
        // The future of a renewal is large, and an agent seldom needs it.
        Box::pin(ca_client::renew(&self.identity, &(self.remotes)(), TIMEOUT)).await?;
        tracing::info!("this node has a certificate from the new root");

        // The managers would cut all sessions with old certificates at the same moment.
        self.agent.reconnect();
        Ok(())
    }
}
