//! Lets the leader take a rotation of the root from step to step.
//!
//! ## Design notes
//! 1. A request stores the next root. The nodes trust it besides the present one.
//! 2. When all nodes have reported this, the next root signs, and all join tokens are replaced. Each node asks for a
//!    new certificate.
//! 3. When all nodes have reported such a certificate, the former root is dropped.
//!
//! No node is more than one step behind, so any two nodes accept each other, however long one of them was away. Swarm
//! skips the first step by letting the old root sign the new one. That needs the old root's consent, which a lost or
//! strict external CA does not give.
//!
//! A node takes its roots from its session, never from a renewal.

use std::sync::Arc;
use std::time::Duration;

use shoal_kit::entropy::Entropy;
use shoal_kit::identity::Issuer;
use shoal_manager_core::store::Store;
use shoal_manager_core::store::change::Change;
use shoal_proto::error::chain;
use shoal_proto::object::{Cluster, Node, RootCa};

use super::{CaError, with_tokens};
use crate::inner::Inner;
use crate::raft::types::Outcome;

/// Shortest time between two looks at the nodes during a rotation.
const PAUSE: Duration = Duration::from_millis(200);

/// Returns the nodes that have not confirmed the present step. After a rotation, these are the responsive nodes that
/// still trust a former root.
pub fn awaited_nodes<'a>(store: &'a Store, ca: &RootCa) -> Result<Vec<&'a Arc<Node>>, CaError> {
    let trust_pem = ca.trust_pem();
    let signer = Issuer::of(&ca.certificate_pem)?;
    let is_awaited = |node: &&Arc<Node>| {
        let description = node.description.as_ref();
        let trusting = description.filter(|known| known.trust_root_pem == trust_pem);
        if ca.rotation.is_none() {
            return trusting.is_none() && node.status.is_responsive();
        }

        let Some(known) = trusting else {
            return true;
        };
        let is_renewed =
            known.issuer_subject == signer.subject && known.issuer_public_key == signer.public_key;
        ca.next_root().is_none() && !is_renewed
    };
    Ok(store.nodes().filter(is_awaited).collect())
}

/// Returns the cluster after the next step; `None` if no step is due.
fn next_step(store: &Store, entropy: &Entropy) -> Result<Option<Cluster>, CaError> {
    let Some(cluster) = store.cluster() else {
        return Ok(None);
    };
    if !awaited_nodes(store, &cluster.root_ca)?.is_empty() {
        return Ok(None);
    }

    let mut cluster = Cluster::clone(cluster);
    let Some(mut rotation) = cluster.root_ca.rotation.take() else {
        return Ok(None);
    };
    if let Some(next) = rotation.next.take() {
        rotation.former.push(cluster.root_ca.signer());
        cluster.root_ca = with_tokens(next, entropy)?;
        cluster.root_ca.rotation = Some(rotation);
        cluster.limited_tokens.clear();
    }
    Ok(Some(cluster))
}

/// Runs while this manager leads.
pub(crate) async fn run(inner: Arc<Inner>, term: u64) {
    let mut states = inner.raft.cell().subscribe();
    let rotation = |cluster: &Cluster| cluster.root_ca.rotation.as_ref().map(|one| one.number);
    while inner.until_cluster(rotation).await.is_some() {
        states.borrow_and_update();
        let step = next_step(&inner.store(), &inner.options.entropy);
        match step {
            Ok(Some(cluster)) => store_step(&inner, cluster, term).await,
            Ok(None) => {
                let _ = states.changed().await;
            }
            Err(error) => return tracing::error!(error = chain(&error), "cannot rotate the root"),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn store_step(inner: &Inner, cluster: Cluster, term: u64) {
    let is_last = cluster.root_ca.rotation.is_none();
    match inner.write_as_ca(vec![Change::update(cluster)], term).await {
        Ok(Outcome::Applied { .. }) if is_last => {
            tracing::info!("the rotation of the root is complete")
        }
        Ok(Outcome::Applied { .. }) => {
            tracing::info!("all nodes trust the new root, which signs from now on")
        }
        outcome => tracing::debug!(
            ?outcome,
            "a step of the root's rotation has to be planned again"
        ),
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::object::{LimitedToken, NodeDescription, Root, RootRotation};
    use shoal_proto::time::Timestamp;

    use super::*;
    use crate::ca::create_root;

    const NOW: Timestamp = Timestamp::from_seconds(1_800_000_000);

    /// Returns the next step of a cluster whose only node has reported these facts.
    fn step(cluster: &Cluster, trusted: &RootCa, issuer: &Root) -> Option<Cluster> {
        let issuer = Issuer::of(&issuer.certificate_pem).unwrap();
        let node = Node {
            description: Some(NodeDescription {
                trust_root_pem: trusted.trust_pem(),
                issuer_subject: issuer.subject,
                issuer_public_key: issuer.public_key,
                ..NodeDescription::default()
            }),
            ..Node::default()
        };
        let mut store = Store::new();
        store
            .apply(1, NOW, &[Change::put(cluster.clone()), Change::put(node)])
            .unwrap();
        next_step(&store, &Entropy::from_seed(2)).unwrap()
    }

    #[test]
    fn each_step_waits_for_its_own_confirmation() {
        let entropy = Entropy::from_seed(1);
        let [old, new] = [(); 2].map(|()| create_root(NOW, &entropy).unwrap());
        let before = with_tokens(old.clone(), &entropy).unwrap();
        let rotating = |number| RootCa {
            rotation: Some(RootRotation {
                number,
                next: Some(new.clone()),
                former: Vec::new(),
            }),
            ..before.clone()
        };
        let first = Cluster {
            root_ca: rotating(2),
            limited_tokens: vec![LimitedToken::default()],
            ..Cluster::default()
        };
        assert_eq!(step(&first, &before, &old), None);
        assert_eq!(step(&first, &rotating(1), &old), None);

        let second = step(&first, &first.root_ca, &old).unwrap();
        assert_eq!(second.root_ca.roots(), [new.clone(), old.clone()]);
        assert_ne!(second.root_ca.worker_token, before.worker_token);
        assert!(second.limited_tokens.is_empty());
        assert_eq!(step(&second, &second.root_ca, &old), None);
        assert_eq!(step(&second, &first.root_ca, &new), None);

        let last = step(&second, &second.root_ca, &new).unwrap();
        assert_eq!(last.root_ca.trust_pem(), new.certificate_pem);
        assert_eq!(step(&last, &last.root_ca, &new), None);
    }
}
