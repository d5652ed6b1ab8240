//! The certificate authority of the cluster: the root certificate, and certificates for nodes.
//!
//! ## Design notes
//! The CA uses only the public key of a certificate request and sets all other fields itself. The
//! id of a new node is derived from its public key. If a response gets lost and the join is
//! repeated, the cluster still gets one node, not two.

mod call_back;
mod config;
mod external;
mod issue;
mod own;
pub mod rotation;
pub(crate) mod service;
mod signer;
pub(crate) mod tokens;
pub mod users;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData,
    SerialNumber,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use sha2::{Digest, Sha256};
use shoal_kit::entropy::Entropy;
use shoal_kit::identity::{self, IdentityError, LastCertificate, NodeIdentity, role_name};
use shoal_proto::error::Failure;
use shoal_proto::flaw::Flaw;
use shoal_proto::id::{ClusterId, NodeId};
use shoal_proto::object::{Root, RootCa};
use shoal_proto::spec::NodeRole;
use shoal_proto::time::Timestamp;

pub use self::config::CaConfig;
pub use self::signer::Signer;

const ROOT_LIFE: Duration = Duration::from_secs(20 * 365 * 24 * 3600);
/// Certificates become valid this long before their creation, because the clocks of nodes differ. A
/// clock with the local time instead of UTC is wrong by up to 14 hours.
const BACKDATE: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug, thiserror::Error)]
pub enum CaError {
    #[error("the cluster's root certificate or key is unusable")]
    Root(#[source] rcgen::Error),
    /// The request is not a PKCS#10 request with an acceptable key.
    #[error("malformed certificate request: {0}")]
    Request(rcgen::Error),
    #[error("cannot create a certificate")]
    Issue(#[source] rcgen::Error),
    #[error("the cluster's root certificate is malformed")]
    RootPem(#[source] rustls::pki_types::pem::Error),
    #[error("cannot create or store the identity of a manager")]
    Identity(#[from] IdentityError),
    #[error("the time is outside the range that certificates support")]
    Time,
    #[error(
        "the root's key must be an RSA key of 2048 to 8192 bits or an ECDSA key, in PEM format and without a password"
    )]
    Key,
    #[error("the key does not belong to the root certificate")]
    OtherKey,
    /// The text has the URL of each server with its reason.
    #[error("the external CA has failed: {0}")]
    External(String),
    #[error(
        "the signed certificate is not valid now, under the root, for both server auth and client auth"
    )]
    Unusable(#[source] IdentityError),
    #[error("the signed certificate has another subject or key than the requested one")]
    OtherSubject,
    #[error("the state of this manager lacks the root of its certificate")]
    UnknownRoot,
}

fn date(at: Timestamp) -> Result<time::OffsetDateTime, CaError> {
    time::OffsetDateTime::from_unix_timestamp(at.0.div_euclid(1_000_000_000))
        .map_err(|_| CaError::Time)
}

fn before(at: Timestamp, by: Duration) -> Timestamp {
    Timestamp(at.0.saturating_sub(i64::try_from(by.as_nanos()).unwrap_or(i64::MAX)))
}

fn serial(entropy: &Entropy) -> SerialNumber {
    let mut bytes = [0; 16];
    entropy.fill(&mut bytes);

    // X.509 demands a positive number without leading zeros.
    bytes[0] = bytes[0] & 0x7f | 0x40;
    SerialNumber::from_slice(&bytes)
}

/// Returns the SHA-256 in hexadecimal digits, under which the store knows a token or a user's certificate.
pub fn digest(bytes: impl AsRef<[u8]>) -> String {
    let digest = Sha256::digest(bytes);
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Creates a root certificate with its key.
pub fn create_root(now: Timestamp, entropy: &Entropy) -> Result<Root, CaError> {
    named_root("swarm-ca", now, entropy)
}

fn named_root(name: &str, now: Timestamp, entropy: &Entropy) -> Result<Root, CaError> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(CaError::Issue)?;
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = date(before(now, BACKDATE))?;
    params.not_after = date(now.after(ROOT_LIFE))?;
    params.serial_number = Some(serial(entropy));
    let certificate = params.self_signed(&key).map_err(CaError::Issue)?;
    Ok(Root {
        certificate_pem: certificate.pem(),
        key_pem: key.serialize_pem(),
        external_cas: Vec::new(),
    })
}

/// Makes a root the signing one, with new join tokens.
fn with_tokens(root: Root, entropy: &Entropy) -> Result<RootCa, CaError> {
    Ok(RootCa {
        worker_token: tokens::new_token(&root.certificate_pem, entropy)?,
        manager_token: tokens::new_token(&root.certificate_pem, entropy)?,
        certificate_pem: root.certificate_pem,
        key_pem: root.key_pem,
        external_cas: root.external_cas,
        ..RootCa::default()
    })
}

fn root_der(pem: &str) -> Result<CertificateDer<'static>, CaError> {
    CertificateDer::from_pem_slice(pem.as_bytes()).map_err(CaError::RootPem)
}

/// Returns the root that has signed a node's certificate; `None` if the cluster does not have it.
pub(crate) fn root_of(node: &NodeIdentity, ca: &RootCa) -> Option<Root> {
    let own = node.current();
    let has_signed = |root: &Root| {
        LastCertificate::verify(&own.material.chain_pem, &root.certificate_pem).is_ok()
    };
    ca.roots().into_iter().find(has_signed)
}

/// Contents of a new certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    /// Common name of the certificate.
    pub node: NodeId,
    /// Organisational unit of the certificate.
    pub role: NodeRole,
    /// Organisation of the certificate.
    pub cluster: ClusterId,
    /// Validity period, which starts at the time of issue.
    pub life: Duration,
}

/// A certificate request with a valid signature, which proves that the sender holds the private
/// key.
pub struct Request {
    key: rcgen::PublicKey,
    pem: String,
}

impl Request {
    /// Parses a request. Fails if it is malformed or not signed with its own key.
    pub fn parse(pem: &str) -> Result<Self, CaError> {
        let parsed = CertificateSigningRequestParams::from_pem(pem).map_err(CaError::Request)?;
        Ok(Self {
            key: parsed.public_key,
            pem: pem.to_owned(),
        })
    }

    /// Returns whether the request is for the key of this certificate.
    pub fn is_for(&self, certificate: &LastCertificate) -> bool {
        self.key.subject_public_key_info() == certificate.public_key
    }

    /// Returns the id for a new node with this key in this cluster.
    pub fn node_id(&self, cluster: ClusterId) -> NodeId {
        let mut hash = Sha256::new();
        hash.update(cluster.bits().to_be_bytes());
        hash.update(self.key.subject_public_key_info());
        let digest: [u8; 32] = hash.finalize().into();
        let (half, _) = digest.split_at(16);
        NodeId::from_bits(
            half.iter()
                .fold(0, |bits, byte| bits << 8 | u128::from(*byte)),
        )
    }
}

/// Issues certificates, signed with the key of one root certificate.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    pub fn new(root: &Root) -> Result<Self, CaError> {
        let key =
            PrivateKeyDer::from_pem_slice(root.key_pem.as_bytes()).map_err(|_| CaError::Key)?;
        let key = KeyPair::try_from(&key).map_err(|_| CaError::Key)?;
        if key.subject_public_key_info() != identity::Issuer::of(&root.certificate_pem)?.public_key
        {
            return Err(CaError::OtherKey);
        }

        let issuer = Issuer::from_ca_cert_der(&root_der(&root.certificate_pem)?, key)
            .map_err(CaError::Root)?;
        Ok(Self { issuer })
    }

    /// Issues a certificate for the request's public key, in PEM format.
    pub fn issue(
        &self,
        request: &Request,
        grant: &Grant,
        now: Timestamp,
        entropy: &Entropy,
    ) -> Result<String, CaError> {
        let names = vec![role_name(grant.role).to_owned(), grant.node.to_string()];
        let mut params = CertificateParams::new(names).map_err(CaError::Issue)?;
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::CommonName, grant.node.to_string());
        params
            .distinguished_name
            .push(DnType::OrganizationalUnitName, role_name(grant.role));
        params
            .distinguished_name
            .push(DnType::OrganizationName, grant.cluster.to_string());
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(serial(entropy));

        // The certificate becomes valid before its creation, by `BACKDATE` or a tenth of its
        // lifetime, whichever is shorter. A longer time would make nodes renew it too early,
        // because they schedule the renewal by the whole validity period.
        params.not_before = date(before(now, BACKDATE.min(grant.life / 10)))?;
        if Flaw::NoBackdating.is_planted() {
            params.not_before = date(now)?;
        }
        params.not_after = date(now.after(grant.life))?;
        let certificate = params
            .signed_by(&request.key, &self.issuer)
            .map_err(CaError::Issue)?;
        Ok(certificate.pem())
    }
}

/// The initial data of the first manager in a new cluster.
#[derive(Debug)]
pub struct Founding {
    /// Identity of the manager, already stored on disk.
    pub identity: Arc<NodeIdentity>,
    /// The new root and its tokens, to be stored in the replicated store.
    pub root: RootCa,
}

impl Founding {
    /// Creates a cluster id, the root that `config` asks for, and a manager certificate for this node.
    pub async fn new(
        directory: &Path,
        signer: &Signer,
        config: &CaConfig,
        life: Duration,
    ) -> Result<Self, Failure> {
        let internal = |error: CaError| Failure::internal(&error);
        let cluster = ClusterId::generate(&mut signer.entropy.clone());
        let root = config.first_root(signer, cluster).await?;
        let material = signer
            .own_material(&root, cluster, None, life)
            .await
            .map_err(internal)?;
        let identity = NodeIdentity::create(directory, Arc::clone(&signer.clock), material);
        Ok(Self {
            identity: Arc::new(identity.map_err(|error| Failure::internal(&error))?),
            root: with_tokens(root, &signer.entropy).map_err(internal)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use shoal_kit::clock::ManualClock;
    use shoal_kit::identity::{CertificateSubject, generate_request};
    use shoal_kit::join_token::JoinToken;
    use shoal_kit::transport::Transport;

    use super::*;

    pub(super) const NOW: Timestamp = Timestamp::from_seconds(1_800_000_000);

    pub(super) fn signer() -> Signer {
        Signer::new(
            Arc::new(ManualClock::at(NOW)),
            Entropy::from_seed(2),
            Transport::Tcp,
        )
    }

    #[test]
    fn a_certificate_says_what_was_granted_and_not_what_was_asked_for() {
        let entropy = Entropy::from_seed(1);
        let root = create_root(NOW, &entropy).unwrap();
        let key = KeyPair::generate().unwrap();
        let mut asked = CertificateParams::new(vec!["swarm-manager".to_owned()]).unwrap();
        asked
            .distinguished_name
            .push(DnType::OrganizationalUnitName, "swarm-manager");
        asked.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let csr = asked.serialize_request(&key).unwrap().pem().unwrap();
        let request = Request::parse(&csr).unwrap();
        let cluster = ClusterId::from_bits(9);
        let grant = Grant {
            node: NodeId::from_bits(4),
            role: NodeRole::Worker,
            cluster,
            life: Duration::from_secs(7200),
        };
        let pem = Authority::new(&root)
            .unwrap()
            .issue(&request, &grant, NOW, &entropy)
            .unwrap();
        let der = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let subject = CertificateSubject::parse(&der).unwrap();
        assert_eq!(
            (subject.node_id, subject.role, subject.cluster_id),
            (grant.node, NodeRole::Worker, cluster)
        );
        assert_eq!(subject.not_after, NOW.after(grant.life));
        assert!(subject.not_before < NOW);
        let (_, parsed) = x509_parser::parse_x509_certificate(&der).unwrap();
        assert!(!parsed.is_ca());
    }

    #[test]
    fn the_same_key_is_the_same_node_but_not_in_another_cluster() {
        let (_, csr) = generate_request().unwrap();
        let request = Request::parse(&csr).unwrap();
        assert_eq!(
            request.node_id(ClusterId::from_bits(1)),
            request.node_id(ClusterId::from_bits(1))
        );
        assert_ne!(
            request.node_id(ClusterId::from_bits(1)),
            request.node_id(ClusterId::from_bits(2))
        );
    }

    #[tokio::test]
    async fn a_founding_manager_trusts_itself() {
        let directory = tempfile::tempdir().unwrap();
        let founding = Founding::new(
            directory.path(),
            &signer(),
            &CaConfig::default(),
            Duration::from_secs(60),
        )
        .await
        .unwrap();
        assert_eq!(founding.identity.role(), NodeRole::Manager);
        let token: JoinToken = founding.root.worker_token.parse().unwrap();
        let der = CertificateDer::from_pem_slice(founding.root.certificate_pem.as_bytes()).unwrap();
        assert_eq!(
            token.root_digest,
            shoal_kit::join_token::certificate_digest(&der)
        );
        assert_ne!(founding.root.worker_token, founding.root.manager_token);
    }

    #[test]
    fn nonsense_is_refused() {
        assert!(matches!(
            Request::parse("-----BEGIN X-----"),
            Err(CaError::Request(_))
        ));
    }
}
