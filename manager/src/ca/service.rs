//! The `Ca` service, which accepts callers without a certificate. The leader issues all
//! certificates; followers forward the requests.
//!
//! ## Design notes
//! A worker whose certificate has run out proves its identity with the key of this certificate, in a
//! connection without a client certificate. So TLS never accepts an expired certificate, and the proof
//! counts for nothing but a renewal. It is accepted only from a node that the cluster still has, that is
//! no manager, and that has no session. A copy of an old key is therefore useless while the node itself is
//! at work, and `node rm` blocks it for good.

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use sha2::{Digest, Sha256};
use shoal_kit::ca_client::{NODE_REMOVED, TOKEN_ROTATED, TOKEN_UNKNOWN};
use shoal_kit::identity::LastCertificate;
use shoal_kit::join_token::JoinToken;
use shoal_kit::reason::describe;
use shoal_kit::tls::PeerInfo;
use shoal_manager_core::change::{ApplyError, Change, Expect, NodePatch};
use shoal_manager_core::store::Store;
use shoal_proto::id::NodeId;
use shoal_proto::object::{Cluster, Node, NodeState};
use shoal_proto::spec::{Availability, NodeRole, NodeSpec};
use shoal_proto::wire::ca_server::Ca;
use shoal_proto::wire::{
    IssueCertificateRequest, IssueCertificateResponse, PeerIssueRequest, RootCertificateRequest,
    RootCertificateResponse,
};
use subtle::ConstantTimeEq;
use tokio::time::Instant;
use tonic::{Code, Request, Response, Status};

use crate::ca::{Grant, Request as CertificateRequest};
use crate::inner::{Inner, unavailable};
use crate::peers::Lane;
use crate::raft::node::ProposeError;
use crate::raft::types::{BatchBody, Outcome};

/// Time that a request waits for a leader.
const DEADLINE: Duration = Duration::from_secs(4);
/// Time limit for the raft entry of a new node.
const WRITE: Duration = Duration::from_secs(3);
/// Largest certificate request in bytes. Requests for a P-256 key are much smaller.
const REQUEST_LIMIT: usize = 16 << 10;

/// Returns the hash under which a rotated token is stored.
pub(crate) fn token_digest(token: &str) -> String {
    Sha256::digest(token.as_bytes())
        .iter()
        .fold(String::new(), |mut text, byte| {
            let _ = write!(text, "{byte:02x}");
            text
        })
}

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
            // Leaders of older versions do not check the role.
            let current = self.0.is_current().await;
            current.map_err(|failure| unavailable(&failure))?;
            role_of_returning(&self.0.store(), node)?;
            Some(node)
        } else {
            Some(self.0.caller(&request).map(|(_, node, _)| node)?)
        };
        let caller = request.extensions().get::<PeerInfo>();
        let seen = caller.map(|caller| caller.addr.ip().to_canonical());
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

fn with_details(code: Code, message: &str, details: &'static [u8]) -> Status {
    Status::with_details(code, message, prost::bytes::Bytes::from_static(details))
}

/// Returns the role that a join token grants.
fn role_of_token(cluster: &Cluster, token: &str) -> Result<NodeRole, Status> {
    token
        .parse::<JoinToken>()
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    let is = |known: &str| bool::from(known.as_bytes().ct_eq(token.as_bytes()));

    // Both tokens are always compared, so that the response time does not tell which one matched.
    match (
        is(&cluster.root_ca.worker_token),
        is(&cluster.root_ca.manager_token),
    ) {
        (_, true) => Ok(NodeRole::Manager),
        (true, false) => Ok(NodeRole::Worker),
        (false, false) => {
            if cluster
                .root_ca
                .retired_tokens
                .contains(&token_digest(token))
            {
                return Err(with_details(
                    Code::PermissionDenied,
                    "the join token was rotated",
                    TOKEN_ROTATED,
                ));
            }

            Err(with_details(
                Code::PermissionDenied,
                "the join token is wrong",
                TOKEN_UNKNOWN,
            ))
        }
    }
}

fn availability_of(text: &str) -> Result<Availability, Status> {
    match text {
        "" | "active" => Ok(Availability::Active),
        "pause" => Ok(Availability::Pause),
        "drain" => Ok(Availability::Drain),
        other => Err(Status::invalid_argument(format!(
            "invalid availability {other:?}"
        ))),
    }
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
fn role_of_returning(store: &Store, id: NodeId) -> Result<NodeRole, Status> {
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
    fn returning_node(&self, request: &IssueCertificateRequest) -> Result<NodeId, Status> {
        let store = self.store();
        let cluster = store
            .cluster()
            .ok_or_else(|| Status::unavailable("the cluster is not initialized yet"))?;
        let invalid = |error: &(dyn std::error::Error + 'static)| {
            Status::unauthenticated(shoal_proto::error::chain(error))
        };
        let last = LastCertificate::verify(
            &request.last_certificate_pem,
            &cluster.root_ca.certificate_pem,
        )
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

    /// Issues a certificate. Only the leader may do this, because it needs the current tokens and
    /// nodes.
    pub(crate) async fn issue(
        &self,
        request: &IssueCertificateRequest,
        renewing: Option<NodeId>,
    ) -> Result<IssueCertificateResponse, Status> {
        let not_leader = || Status::unavailable("the leader changed");
        let term = self.raft.leading().ok_or_else(not_leader)?;

        // A certificate grants rights, so the current state has to be checked. Another leader may
        // have been elected without the knowledge of this manager.
        let index = self
            .raft
            .read_index(WRITE)
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        self.raft.cell().wait_for(index).await;
        let store = self.store();
        let cluster = store
            .cluster()
            .ok_or_else(|| Status::unavailable("the cluster is not initialized yet"))?;
        let csr = CertificateRequest::parse(&request.csr_pem)
            .map_err(|error| Status::invalid_argument(shoal_proto::error::chain(&error)))?;
        let (node, role) = match renewing {
            Some(node) if !request.last_certificate_pem.is_empty() => {
                if self.returning_node(request)? != node {
                    return Err(Status::invalid_argument(
                        "the certificate is of another node",
                    ));
                }
                (node, role_of_returning(&store, node)?)
            }
            Some(node) => (node, self.renewal(&store, node, term).await?),
            None => {
                let role = role_of_token(cluster, &request.token)?;
                let node = csr.node_id(cluster.id);
                // A node that joins again has a new key. The old key would bring back the old id, for
                // which the removed node still has a certificate.
                if cluster.has_removed(node) {
                    return Err(removed());
                }
                if role == NodeRole::Manager {
                    self.level_for_new_manager(request.level)?;
                }
                self.admit(node, role, availability_of(&request.availability)?, term)
                    .await?;
                (node, role)
            }
        };
        let life = cluster.spec.node_cert_expiry;
        let grant = Grant {
            node,
            role,
            cluster: cluster.id,
            life,
        };
        let internal =
            |error: crate::ca::CaError| Status::internal(shoal_proto::error::chain(&error));
        let authority = self.authorities.get(&cluster.root_ca).map_err(internal)?;
        let chain = authority
            .issue(&csr, &grant, self.now(), &self.options.entropy)
            .map_err(internal)?;
        Ok(IssueCertificateResponse {
            node_id: node.to_string(),
            role: role.as_str().to_owned(),
            certificate_chain_pem: chain,
            root_pem: cluster.root_ca.certificate_pem.clone(),
            data_path_port: cluster.pools.data_path_port.into(),
            called_addr: String::new(),
        })
    }

    /// Stores a new node.
    async fn admit(
        &self,
        id: NodeId,
        role: NodeRole,
        availability: Availability,
        term: u64,
    ) -> Result<(), Status> {
        let spec = NodeSpec {
            role,
            availability,
            ..NodeSpec::default()
        };
        let node = Node {
            id,
            spec,
            certificate_role: role,
            ..Node::default()
        };
        match self.write(vec![Change::create(node)], term).await? {
            // The node repeats its request because the response got lost. No other node can take
            // over the id, because the id is derived from the key.
            Outcome::Refused(ApplyError::Exists { .. }) => Ok(()),
            Outcome::Refused(error) => Err(Status::internal(error.to_string())),
            _ => Ok(()),
        }
    }

    /// Returns the role for a node's renewed certificate, and stores the role if it changed.
    async fn renewal(&self, store: &Store, id: NodeId, term: u64) -> Result<NodeRole, Status> {
        let node = store.node(id).ok_or_else(removed)?;
        let role = due_role(node);
        if node.certificate_role != role {
            let patch = Box::new(NodePatch {
                certificate_role: Some(role),
                ..NodePatch::default()
            });
            let expect = Expect::Version(node.meta.version);
            if let Outcome::Refused(_) = self
                .write(vec![Change::Node { id, patch, expect }], term)
                .await?
            {
                return Err(Status::unavailable(
                    "the node was changed at the same time: try again",
                ));
            }
        }

        Ok(role)
    }

    async fn write(&self, changes: Vec<Change>, term: u64) -> Result<Outcome, Status> {
        let body = BatchBody {
            time: self.now(),
            fence: term,
            request: None,
            changes,
        };
        match self.raft.propose(body, WRITE).await {
            Ok(Outcome::Fenced) | Err(ProposeError::NotLeader) => {
                Err(Status::unavailable("the leader changed"))
            }
            Ok(outcome) => Ok(outcome),
            Err(error) => Err(Status::unavailable(error.to_string())),
        }
    }
}

/// Returns the error for a caller whose node was removed from the cluster.
pub(crate) fn removed() -> Status {
    with_details(
        Code::PermissionDenied,
        "this node was removed from the cluster",
        NODE_REMOVED,
    )
}
