//! Gets certificates from a root: with its key, or from its external CAs.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use shoal_kit::clock::Clock;
use shoal_kit::entropy::Entropy;
use shoal_kit::identity::{LastCertificate, Material, NodeIdentity, generate_request};
use shoal_kit::tls;
use shoal_kit::transport::Transport;
use shoal_proto::error::chain;
use shoal_proto::id::{ClusterId, NodeId};
use shoal_proto::object::{ExternalCa, Root};
use shoal_proto::spec::NodeRole;

use super::{Authority, CaError, Grant, Request, external};
use crate::inner::ManagerOptions;

/// Time limit for all external CAs together. Nodes and followers wait only a little longer.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Time after which the next external CA is asked, too.
const HEAD_START: Duration = Duration::from_millis(500);
/// More external CAs would get no turn within `TIMEOUT`.
pub(super) const EXTERNAL_LIMIT: usize = 5;

pub struct Signer {
    pub(crate) clock: Arc<dyn Clock>,
    pub(super) entropy: Entropy,
    transport: Transport,
    /// Shown to external CAs; `None` on a node that is in no cluster yet.
    identity: Option<Arc<NodeIdentity>>,
    /// The last root with a key, because parsing the key takes longer than signing.
    cached: Mutex<Option<(Root, Arc<Authority>)>>,
}

impl Signer {
    pub fn new(clock: Arc<dyn Clock>, entropy: Entropy, transport: Transport) -> Self {
        Self {
            clock,
            entropy,
            transport,
            identity: None,
            cached: Mutex::default(),
        }
    }

    pub(crate) fn of_manager(options: &ManagerOptions) -> Self {
        let transport = options.identity.transport().clone();
        Self {
            identity: Some(Arc::clone(&options.identity)),
            ..Self::new(
                Arc::clone(&options.clock),
                options.entropy.clone(),
                transport,
            )
        }
    }

    /// Returns a certificate in PEM format. As in Swarm, the key signs only if the root has no external CA.
    pub(super) async fn sign(
        &self,
        root: &Root,
        request: &Request,
        grant: &Grant,
    ) -> Result<String, CaError> {
        if root.external_cas.is_empty() {
            return self.sign_with_key(root, request, grant);
        }

        let mut attempts = FuturesUnordered::new();
        for (turn, ca) in (0_u32..).zip(&root.external_cas) {
            let delay = HEAD_START * turn;
            attempts.push(async move {
                tokio::time::sleep(delay).await;
                self.ask(ca, root, request, grant, TIMEOUT.saturating_sub(delay))
                    .await
            });
        }
        let mut reasons = Vec::new();
        while let Some(attempt) = attempts.next().await {
            match attempt {
                Ok(certificate) => return Ok(certificate),
                Err(reason) => reasons.push(reason),
            }
        }
        Err(CaError::External(reasons.join("; ")))
    }

    /// Creates a key and a certificate for the manager on this node. `node` is `None` for a new node. The root's key
    /// comes first here, so that a recovery needs no other server.
    pub(crate) async fn own_material(
        &self,
        root: &Root,
        cluster: ClusterId,
        node: Option<NodeId>,
        life: Duration,
    ) -> Result<Material, CaError> {
        let (key_pem, csr_pem) = generate_request()?;
        let request = Request::parse(&csr_pem)?;
        let grant = Grant {
            node: node.unwrap_or_else(|| request.node_id(cluster)),
            role: NodeRole::Manager,
            cluster,
            life,
        };
        let chain_pem = if root.key_pem.is_empty() {
            self.sign(root, &request, &grant).await?
        } else {
            self.sign_with_key(root, &request, &grant)?
        };
        Ok(Material {
            key_pem,
            chain_pem,
            trust_pem: root.certificate_pem.clone(),
        })
    }

    /// Fails unless the key and each external CA of a root sign a certificate that nodes accept.
    pub(super) async fn try_out(&self, root: &Root, cluster: ClusterId) -> Result<(), CaError> {
        let request = Request::parse(&generate_request()?.1)?;
        let grant = Grant {
            node: request.node_id(cluster),
            role: NodeRole::Manager,
            cluster,
            life: Duration::from_hours(1),
        };
        if !root.key_pem.is_empty() {
            let certificate = self.sign_with_key(root, &request, &grant)?;
            self.check(&certificate, root, &request, &grant)?;
        }
        for ca in &root.external_cas {
            self.ask(ca, root, &request, &grant, TIMEOUT)
                .await
                .map_err(CaError::External)?;
        }
        Ok(())
    }

    fn sign_with_key(
        &self,
        root: &Root,
        request: &Request,
        grant: &Grant,
    ) -> Result<String, CaError> {
        let mut cached = self.cached.lock();
        let authority = match &*cached {
            Some((known, authority)) if known == root => Arc::clone(authority),
            _ => Arc::clone(
                &cached
                    .insert((root.clone(), Arc::new(Authority::new(root)?)))
                    .1,
            ),
        };
        drop(cached);
        authority.issue(request, grant, self.clock.now(), &self.entropy)
    }

    /// Returns the checked certificate of one external CA, or its URL with the reason of the failure.
    async fn ask(
        &self,
        ca: &ExternalCa,
        root: &Root,
        request: &Request,
        grant: &Grant,
        timeout: Duration,
    ) -> Result<String, String> {
        let failed =
            |error: &(dyn std::error::Error + 'static)| format!("{}: {}", ca.url, chain(error));
        let tls = tls::external_config(
            &root.certificate_pem,
            self.identity.as_deref(),
            Arc::clone(&self.clock),
        );
        let tls = Arc::new(tls.map_err(|error| failed(&error))?);
        let signing = Box::pin(external::sign(ca, &self.transport, tls, request, grant));
        let certificate = tokio::time::timeout(timeout, signing)
            .await
            .map_err(|_| format!("{}: no answer within {timeout:?}", ca.url))?
            .map_err(|error| failed(&error))?;
        self.check(&certificate, root, request, grant)
            .map_err(|error| failed(&error))?;
        Ok(certificate)
    }

    /// Fails unless a certificate works and grants exactly the intended rights. An external CA may copy names from the
    /// request, which the node has written.
    fn check(
        &self,
        certificate: &str,
        root: &Root,
        request: &Request,
        grant: &Grant,
    ) -> Result<(), CaError> {
        let issued =
            LastCertificate::verify_new(certificate, &root.certificate_pem, self.clock.now());
        let issued = issued.map_err(CaError::Unusable)?;
        let subject = &issued.subject;
        let is_granted = (subject.node_id, subject.role, subject.cluster_id)
            == (grant.node, grant.role, grant.cluster);
        if is_granted && request.is_for(&issued) {
            Ok(())
        } else {
            Err(CaError::OtherSubject)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ca::create_root;
    use crate::ca::tests::{NOW, signer};

    #[test]
    fn a_certificate_for_another_role_key_or_root_is_refused() {
        let signer = signer();
        let [root, other_root] = [(); 2].map(|()| create_root(NOW, &signer.entropy).unwrap());
        let [request, other_request] =
            [(); 2].map(|()| Request::parse(&generate_request().unwrap().1).unwrap());
        let [worker, manager] = [NodeRole::Worker, NodeRole::Manager].map(|role| Grant {
            node: NodeId::from_bits(u128::MAX),
            role,
            cluster: ClusterId::from_bits(1),
            life: Duration::from_hours(1),
        });
        let check = |by, asked, grant| {
            let certificate = signer.sign_with_key(by, asked, grant).unwrap();
            signer.check(&certificate, &root, &request, &worker)
        };
        check(&root, &request, &worker).unwrap();
        assert!(matches!(
            check(&root, &request, &manager),
            Err(CaError::OtherSubject)
        ));
        assert!(matches!(
            check(&root, &other_request, &worker),
            Err(CaError::OtherSubject)
        ));
        assert!(matches!(
            check(&other_root, &request, &worker),
            Err(CaError::Unusable(_))
        ));
    }
}
