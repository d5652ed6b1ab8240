//! Verifies the certificate of the node that a client connects to.

use std::sync::Arc;

use parking_lot::Mutex;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, OtherError, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use shoal_proto::id::{ClusterId, NodeId};
use shoal_proto::spec::NodeRole;

use crate::identity::{CertificateSubject, role_name, root_store};
use crate::join_token::certificate_digest;
use crate::tls::provider;

/// The reason why a node's certificate was not accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TrustError {
    /// The root certificate is not the one in the join token.
    #[error(
        "the join token belongs to another cluster: its fingerprint is not that of this manager's \
         root certificate"
    )]
    TokenOfOtherCluster,
    /// The certificate is expired, damaged, or not signed by a trusted root.
    #[error("the certificate of the other node is not trusted: {reason}")]
    Untrusted { reason: String },
    /// The certificate belongs to a worker.
    #[error("the node at this address is not a manager")]
    NotAManager,
    #[error("the other node belongs to cluster {found}")]
    OtherCluster { found: ClusterId },
    /// Another node has this address now.
    #[error("the node at this address is {found}, not {expected}")]
    OtherNode { expected: NodeId, found: NodeId },
}

/// Passes the reason to the caller separately, because the TLS layers would convert it to text.
#[derive(Debug, Clone, Default)]
pub(crate) struct Reason(Arc<Mutex<Option<TrustError>>>);

impl Reason {
    pub(crate) fn take(&self) -> Option<TrustError> {
        self.0.lock().take()
    }

    fn refuse(&self, error: TrustError) -> rustls::Error {
        *self.0.lock() = Some(error.clone());
        rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(error))))
    }
}

/// The nodes that a client accepts.
#[derive(Debug)]
pub(crate) enum Expectation {
    /// This node of this cluster, whatever its role.
    Node {
        roots: Arc<RootCertStore>,
        cluster: ClusterId,
        node: NodeId,
    },
    /// A manager of this cluster. If `node` is set, only this node.
    Manager {
        roots: Arc<RootCertStore>,
        cluster: ClusterId,
        node: Option<NodeId>,
    },
    /// A manager whose root certificate has this SHA-256 digest.
    RootDigest([u8; 32]),
}

#[derive(Debug)]
pub(crate) struct NodeVerifier {
    pub(crate) expectation: Expectation,
    pub(crate) reason: Reason,
}

impl NodeVerifier {
    fn check(
        &self,
        roots: Arc<RootCertStore>,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        role: NodeRole,
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let untrusted = |reason: String| self.reason.refuse(TrustError::Untrusted { reason });
        let webpki = WebPkiServerVerifier::builder_with_provider(roots, provider())
            .build()
            .map_err(|error| untrusted(error.to_string()))?;
        let name =
            ServerName::try_from(role_name(role)).map_err(|error| untrusted(error.to_string()))?;
        match webpki.verify_server_cert(end_entity, intermediates, &name, &[], now) {
            Ok(_) => Ok(()),
            Err(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Err(self.reason.refuse(TrustError::NotAManager)),
            Err(error) => Err(untrusted(error.to_string())),
        }
    }

    fn subject(
        &self,
        end_entity: &CertificateDer<'_>,
    ) -> Result<CertificateSubject, rustls::Error> {
        CertificateSubject::parse(end_entity).map_err(|error| {
            let reason = error.to_string();
            self.reason.refuse(TrustError::Untrusted { reason })
        })
    }

    fn check_subject(
        &self,
        subject: &CertificateSubject,
        cluster: ClusterId,
        node: Option<NodeId>,
    ) -> Result<(), rustls::Error> {
        if subject.cluster_id != cluster {
            return Err(self.reason.refuse(TrustError::OtherCluster {
                found: subject.cluster_id,
            }));
        }
        match node {
            Some(expected) if expected != subject.node_id => {
                let found = subject.node_id;
                Err(self
                    .reason
                    .refuse(TrustError::OtherNode { expected, found }))
            }
            _ => Ok(()),
        }
    }
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match &self.expectation {
            Expectation::RootDigest(digest) => {
                let root = intermediates
                    .iter()
                    .find(|certificate| certificate_digest(certificate) == *digest)
                    .ok_or_else(|| self.reason.refuse(TrustError::TokenOfOtherCluster))?;
                let roots = root_store(&[root.clone().into_owned()]).map_err(|error| {
                    self.reason.refuse(TrustError::Untrusted {
                        reason: error.to_string(),
                    })
                })?;
                let role = NodeRole::Manager;
                self.check(Arc::new(roots), end_entity, intermediates, role, now)?;
            }
            Expectation::Manager {
                roots,
                cluster,
                node,
            } => {
                let role = NodeRole::Manager;
                self.check(Arc::clone(roots), end_entity, intermediates, role, now)?;
                let subject = self.subject(end_entity)?;
                if subject.role != NodeRole::Manager {
                    return Err(self.reason.refuse(TrustError::NotAManager));
                }
                self.check_subject(&subject, *cluster, *node)?;
            }
            Expectation::Node {
                roots,
                cluster,
                node,
            } => {
                let subject = self.subject(end_entity)?;
                let role = subject.role;
                self.check(Arc::clone(roots), end_entity, intermediates, role, now)?;
                self.check_subject(&subject, *cluster, Some(*node))?;
            }
        }

        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General(
            "TLS 1.2 is not supported".to_owned(),
        ))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(
            message,
            cert,
            dss,
            &provider().signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}
