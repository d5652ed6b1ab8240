//! The `Ca` service, which accepts callers without a certificate. The leader issues all
//! certificates; followers forward the requests.
//!
//! ## Design notes
//! A worker whose certificate has run out proves its identity with the key of this certificate, in a
//! connection without a client certificate. So TLS never accepts an expired certificate, and the proof
//! counts for nothing but a renewal. It is accepted only from a node that the cluster still has, that is
//! no manager, and that has no session. A copy of an old key is therefore useless while the node itself is
//! at work, and `node rm` blocks it for good.

use std::sync::Arc;
use std::time::Duration;

use shoal_kit::ca_client::NODE_REMOVED;
use shoal_kit::identity::LastCertificate;
use shoal_kit::reason::describe;
use shoal_kit::tls::PeerInfo;
use shoal_manager_core::store::Store;
use shoal_proto::id::NodeId;
use shoal_proto::object::{Node, NodeState};
use shoal_proto::spec::NodeRole;
use shoal_proto::wire::ca_server::Ca;
use shoal_proto::wire::{
    IssueCertificateRequest, IssueCertificateResponse, PeerIssueRequest, RootCertificateRequest,
    RootCertificateResponse,
};
use tokio::time::Instant;
use tonic::{Code, Request, Response, Status};

use crate::ca::Request as CertificateRequest;
use crate::inner::{Inner, unavailable};
use crate::raft::peers::Lane;

/// Time that a request waits for a leader.
const DEADLINE: Duration = Duration::from_secs(4);
/// Largest certificate request in bytes. Requests for a P-256 key are much smaller.
const REQUEST_LIMIT: usize = 16 << 10;

#[derive(Clone)]
pub(crate) struct CaService(pub(crate) Arc<Inner>);

#[tonic::async_trait]
impl Ca for CaService {
    async fn root_certificate(
        &self,
        _request: Request<RootCertificateRequest>,
    ) -> Result<Response<RootCertificateResponse>, Status> {
        let certificate_pem = self.0.identity().current().material.trust_pem.clone();
        Ok(Response::new(RootCertificateResponse { certificate_pem }))
    }

    async fn issue_certificate(
        &self,
        request: Request<IssueCertificateRequest>,
    ) -> Result<Response<IssueCertificateResponse>, Status> {
        // A request with a token is a join, even if the caller also has a certificate.
        let asked = request.get_ref();
        if asked.csr_pem.len().max(asked.last_certificate_pem.len()) > REQUEST_LIMIT {
            return Err(Status::invalid_argument(
                "the certificate request is too long",
            ));
        }

        let renewing = if !asked.token.is_empty() {
            None
        } else if !asked.last_certificate_pem.is_empty() {
            let node = self.0.returning_node(asked)?;
            // An old state could give the node a role that it has lost.
            let current = self.0.is_current().await;
            current.map_err(|failure| unavailable(&failure))?;
            role_of_returning(&self.0.store(), node)?;
            Some(node)
        } else {
            Some(self.0.caller(&request).map(|(_, node, _)| node)?)
        };
        let caller = request.extensions().get::<PeerInfo>();
        let seen = caller.map(|caller| caller.addr.ip());
        let call_back = asked.call_back.clone().zip(seen);
        let mut issued = self
            .0
            .issue_somewhere(request.into_inner(), renewing)
            .await?;

        // Only now, so that a caller without a valid token causes no connection.
        if let Some((call_back, seen)) = call_back {
            self.0.call_back(&call_back, seen, &mut issued).await;
        }
        Ok(Response::new(issued))
    }
}

/// Returns a refusal that the caller recognises by its details.
pub(super) fn denied(message: &str, details: &'static [u8]) -> Status {
    Status::with_details(Code::PermissionDenied, message, details.into())
}

/// Returns the role for the node's next certificate. A demoted manager keeps its role until it has
/// left the raft group.
pub(crate) fn due_role(node: &Node) -> NodeRole {
    match (node.spec.role, &node.manager) {
        (NodeRole::Worker, Some(_)) => NodeRole::Manager,
        (role, _) => role,
    }
}

/// Returns the role for a node whose certificate has run out. It is always a worker at first; a node
/// that was promoted in the meantime then renews the new certificate.
pub(super) fn role_of_returning(store: &Store, id: NodeId) -> Result<NodeRole, Status> {
    let node = store.node(id).ok_or_else(removed)?;
    if node.manager.is_some() {
        return Err(Status::permission_denied(
            "a manager renews its certificate from its own files: if they are lost, the node has to \
             leave the cluster and join again",
        ));
    }
    if node.status.state == NodeState::Ready {
        return Err(Status::aborted(
            "the certificate has run out, but the node still has a session with another one",
        ));
    }

    Ok(NodeRole::Worker)
}

impl Inner {
    /// Returns the node that proves its identity with the key of its last certificate.
    pub(super) fn returning_node(
        &self,
        request: &IssueCertificateRequest,
    ) -> Result<NodeId, Status> {
        let store = self.store();
        let cluster = store
            .cluster()
            .ok_or_else(|| Status::unavailable("the cluster is not initialized yet"))?;
        let invalid = |error: &(dyn std::error::Error + 'static)| {
            Status::unauthenticated(shoal_proto::error::chain(error))
        };
        let last =
            LastCertificate::verify(&request.last_certificate_pem, &cluster.root_ca.trust_pem())
                .map_err(|error| invalid(&error))?;
        let csr = CertificateRequest::parse(&request.csr_pem).map_err(|error| invalid(&error))?;
        if last.subject.cluster_id != cluster.id || !csr.is_for(&last) {
            return Err(Status::unauthenticated(
                "the request does not prove the identity of a node of this cluster",
            ));
        }
        if cluster.has_removed(last.subject.node_id) {
            return Err(removed());
        }

        Ok(last.subject.node_id)
    }

    /// Issues the certificate on this manager if it is the leader, otherwise forwards the request
    /// to the leader. During an election, waits for the new leader.
    async fn issue_somewhere(
        &self,
        request: IssueCertificateRequest,
        renewing: Option<NodeId>,
    ) -> Result<IssueCertificateResponse, Status> {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let result = if self.raft.leading().is_some() {
                self.issue(&request, renewing).await
            } else if let Some(mut leader) = self.leader_client(Lane::Requests) {
                let node_id = renewing.map(|node| node.to_string()).unwrap_or_default();
                let message = PeerIssueRequest {
                    request: Some(request.clone()),
                    node_id,
                };
                match tokio::time::timeout(DEADLINE, leader.issue_certificate(message)).await {
                    Ok(answer) => answer.map(Response::into_inner),
                    Err(_) => Err(Status::unavailable("the leader does not answer")),
                }
            } else {
                let reason = self
                    .raft
                    .view()
                    .failure
                    .unwrap_or_else(|| "no leader is elected".to_owned());
                Err(Status::unavailable(reason))
            };
            match result {
                Err(status) if status.code() == Code::Unavailable && Instant::now() < deadline => {
                    self.wait_for_leader_change(Duration::from_millis(50)).await;
                }
                Err(status) if status.code() == Code::Unavailable => {
                    return Err(Status::unavailable(describe(&status)));
                }
                other => return other,
            }
        }
    }
}

/// Returns the error for a caller whose node was removed from the cluster.
pub(crate) fn removed() -> Status {
    denied("this node was removed from the cluster", NODE_REMOVED)
}
