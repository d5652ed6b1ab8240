//! Lets the leader decide on a request for a certificate, and store the consequences.
//!
//! ## Design notes
//! The certificate is signed before anything is stored, so a failing external CA uses up no token and leaves no node
//! behind. Signing takes time, so the leader then decides again, and hands the certificate out only if it still fits.

use std::sync::Arc;
use std::time::Duration;

use shoal_kit::identity::LastCertificate;
use shoal_manager_core::store::Store;
use shoal_manager_core::store::change::{Change, Expect, NodePatch};
use shoal_proto::error::chain;
use shoal_proto::id::NodeId;
use shoal_proto::object::{Cluster, Node};
use shoal_proto::spec::{Availability, NodeRole, NodeSpec};
use shoal_proto::wire::{IssueCertificateRequest, IssueCertificateResponse};
use tonic::Status;

use super::service::{due_role, removed, role_of_returning};
use super::{Grant, Request, tokens};
use crate::inner::Inner;
use crate::raft::node::ProposeError;
use crate::raft::types::{BatchBody, Outcome};

/// Time limit for a raft entry.
const WRITE: Duration = Duration::from_secs(3);

/// The consequences of a request.
struct Decision {
    grant: Grant,
    /// The cluster on which the decision is based, and the cluster to store.
    before: Arc<Cluster>,
    after: Cluster,
    /// `None` if the record of the node stays as it is.
    node: Option<Change>,
}

impl Decision {
    fn changes_cluster(&self) -> bool {
        *self.before != self.after
    }

    /// Notes the validity period that an external CA has chosen, because a removed node is refused for so long.
    fn note_expiry(&mut self, certificate: &str) -> Result<(), Status> {
        let cluster = &mut self.after;
        if !cluster.root_ca.external_cas.is_empty() {
            let issued = LastCertificate::verify(certificate, &cluster.root_ca.certificate_pem);
            let subject = issued.map_err(|_| changed())?.subject;
            let life = subject.not_after.since(subject.not_before);
            cluster.longest_cert_expiry = cluster.longest_cert_expiry.max(life);
        }
        Ok(())
    }

    fn into_changes(self) -> Vec<Change> {
        let cluster = self.changes_cluster().then(|| Change::update(self.after));
        cluster.into_iter().chain(self.node).collect()
    }
}

fn changed() -> Status {
    Status::unavailable("the node or the cluster was changed at the same time: try again")
}

fn availability_of(text: &str) -> Result<Availability, Status> {
    match text {
        "" => Ok(Availability::Active),
        other => other
            .parse()
            .map_err(|_| Status::invalid_argument(format!("invalid availability {other:?}"))),
    }
}

/// Returns the role for a renewed certificate, and the change that stores the role if it is new.
fn renewal(store: &Store, id: NodeId) -> Result<(NodeRole, Option<Change>), Status> {
    let node = store.node(id).ok_or_else(removed)?;
    let role = due_role(node);
    let change = (node.certificate_role != role).then(|| Change::Node {
        id,
        patch: Box::new(NodePatch {
            certificate_role: Some(role),
            ..NodePatch::default()
        }),
        expect: Expect::Version(node.meta.version),
    });
    Ok((role, change))
}

impl Inner {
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
        let csr = Request::parse(&request.csr_pem)
            .map_err(|error| Status::invalid_argument(chain(&error)))?;
        let first = self.decide(request, &csr, renewing)?;
        let ca = &first.before.root_ca;
        let signed = self.signer.sign(&ca.signer(), &csr, &first.grant).await;
        let certificate = signed.map_err(|error| Status::failed_precondition(chain(&error)))?;

        // Joins with a counted token would refuse each other's entries.
        let _turn = if first.changes_cluster() {
            Some(self.counting_tokens.lock().await)
        } else {
            None
        };
        let mut second = self.decide(request, &csr, renewing)?;
        if second.grant != first.grant {
            return Err(changed());
        }
        second.note_expiry(&certificate)?;
        let changes = second.into_changes();
        if !changes.is_empty()
            && matches!(self.write_as_ca(changes, term).await?, Outcome::Refused(_))
        {
            return Err(changed());
        }

        // A rotation waits for the node only from now on, and may have gone on without it.
        let root_pem = ca.trust_pem();
        if self
            .store()
            .cluster()
            .is_none_or(|now| now.root_ca.trust_pem() != root_pem)
        {
            return Err(changed());
        }
        Ok(IssueCertificateResponse {
            node_id: first.grant.node.to_string(),
            role: first.grant.role.into_str().to_owned(),
            certificate_chain_pem: certificate,
            root_pem,
            data_path_port: first.before.pools.data_path_port.into(),
            called_addr: String::new(),
        })
    }

    fn decide(
        &self,
        request: &IssueCertificateRequest,
        csr: &Request,
        renewing: Option<NodeId>,
    ) -> Result<Decision, Status> {
        let store = self.store();
        let before = store
            .cluster()
            .cloned()
            .ok_or_else(|| Status::unavailable("the cluster is not initialized yet"))?;
        let mut after = Cluster::clone(&before);
        let id = renewing.unwrap_or_else(|| csr.node_id(before.id));
        let (role, node) = if renewing.is_none() {
            self.admission(&store, &mut after, request, id)?
        } else if request.last_certificate_pem.is_empty() {
            renewal(&store, id)?
        } else if self.returning_node(request)? == id {
            (role_of_returning(&store, id)?, None)
        } else {
            return Err(Status::invalid_argument(
                "the certificate is of another node",
            ));
        };
        let grant = Grant {
            node: id,
            role,
            cluster: before.id,
            life: before.spec.node_cert_expiry,
        };
        Ok(Decision {
            grant,
            before,
            after,
            node,
        })
    }

    /// Returns the role of a new node, and the change that stores the node.
    fn admission(
        &self,
        store: &Store,
        cluster: &mut Cluster,
        request: &IssueCertificateRequest,
        id: NodeId,
    ) -> Result<(NodeRole, Option<Change>), Status> {
        let token = tokens::redeem(store, cluster, &request.token, id, self.now())?;
        // A node that joins again has a new key. The old key would bring back the old id, for
        // which the removed node still has a certificate.
        if cluster.has_removed(id) {
            return Err(removed());
        }
        if token.role == NodeRole::Manager {
            self.level_for_new_manager(request.level)?;
        }

        let node = Node {
            id,
            spec: NodeSpec {
                role: token.role,
                labels: token.labels,
                availability: availability_of(&request.availability)?,
                ..NodeSpec::default()
            },
            certificate_role: token.role,
            ..Node::default()
        };
        // A known node repeats its request because the response got lost. No other node can take
        // over the id, because the id is derived from the key.
        Ok((
            token.role,
            store.node(id).is_none().then(|| Change::create(node)),
        ))
    }

    pub(super) async fn write_as_ca(
        &self,
        changes: Vec<Change>,
        term: u64,
    ) -> Result<Outcome, Status> {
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
