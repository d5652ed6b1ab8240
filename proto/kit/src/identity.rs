//! The identity of a node: its private key, its certificate and the root certificates that it
//! trusts, on disk and in memory.
//!
//! ## Design notes
//! The directory contains `node.pem` (the private key, then the certificate chain with the node's
//! certificate first) and `root-ca.pem` (the trusted root certificates). Key and certificate are in
//! one file, so that a single rename replaces both. Every new connection calls
//! [`NodeIdentity::current`], so a renewal needs no restart.

use std::fmt;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustls::RootCertStore;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use shoal_proto::id::{ClusterId, NodeId};
use shoal_proto::spec::NodeRole;
use shoal_proto::time::Timestamp;
use tokio::sync::watch;
use zeroize::Zeroizing;

use crate::clock::Clock;
use crate::entropy::Entropy;
use crate::tls;
use crate::transport::Transport;
use crate::unlock_key::{UnlockError, UnlockKey};

mod issuer;
mod last;
mod storage;

pub use issuer::Issuer;
pub(crate) use last::verify_origin;
pub use last::{LastCertificate, request_for_key};
pub use storage::Storage;

/// Name of the file with the private key.
pub const NODE_FILE: &str = "node.pem";
const ROOT_FILE: &str = "root-ca.pem";

#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("cannot {operation} {}", path.display())]
    Io {
        /// Verb that completes the message, such as "read".
        operation: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("malformed PEM of the {what}")]
    Pem {
        /// Kind of the contents: private key, certificate chain or trust bundle.
        what: &'static str,
        #[source]
        source: rustls_pki_types::pem::Error,
    },
    /// The PEM text contains no certificate or key.
    #[error("the {what} is empty")]
    Empty {
        /// Kind of the contents: private key, certificate chain or trust bundle.
        what: &'static str,
    },
    /// The subject of the certificate lacks a field that all certificates of a cluster have.
    #[error("the certificate does not belong to a cluster: {reason}")]
    Subject { reason: String },
    /// TLS does not accept the key or a certificate.
    #[error("unusable key or certificate")]
    Tls(#[source] rustls::Error),
    #[error("cannot create a key and certificate request")]
    Key(#[source] rcgen::Error),
    #[error(transparent)]
    Locked(#[from] UnlockError),
}

/// A certificate from the CA, together with its private key.
#[derive(Clone)]
pub struct Material {
    /// Private key in PEM format (PKCS#8).
    pub key_pem: Zeroizing<String>,
    /// Certificate chain in PEM format, the node's certificate first.
    pub chain_pem: String,
    /// Trusted root certificates in PEM format.
    pub trust_pem: String,
}

impl fmt::Debug for Material {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Material")
            .field("chain_pem", &self.chain_pem)
            .finish_non_exhaustive()
    }
}

/// The contents of a node certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateSubject {
    /// Common name of the certificate.
    pub node_id: NodeId,
    /// Organisational unit of the certificate.
    pub role: NodeRole,
    /// Organisation of the certificate.
    pub cluster_id: ClusterId,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

/// Returns the organisational unit in certificates of this role, which is also one of their DNS
/// names.
pub const fn role_name(role: NodeRole) -> &'static str {
    match role {
        NodeRole::Worker => "swarm-worker",
        NodeRole::Manager => "swarm-manager",
    }
}

impl CertificateSubject {
    /// Reads the subject of a certificate. Does not verify the certificate; TLS does this.
    pub fn parse(der: &[u8]) -> Result<Self, IdentityError> {
        let subject_error = |reason: String| IdentityError::Subject { reason };
        let (_, certificate) = x509_parser::parse_x509_certificate(der)
            .map_err(|error| subject_error(error.to_string()))?;
        let subject = certificate.subject();
        let common_name = subject
            .iter_common_name()
            .next()
            .and_then(|name| name.as_str().ok());
        let unit = subject
            .iter_organizational_unit()
            .next()
            .and_then(|name| name.as_str().ok());
        let organization = subject
            .iter_organization()
            .next()
            .and_then(|name| name.as_str().ok());
        let node_id = common_name
            .and_then(|name| name.parse().ok())
            .ok_or_else(|| subject_error("its common name is not a node id".to_owned()))?;
        let role = match unit {
            Some("swarm-manager") => NodeRole::Manager,
            Some("swarm-worker") => NodeRole::Worker,
            _ => {
                return Err(subject_error(
                    "its organisational unit is not a role".to_owned(),
                ));
            }
        };
        let cluster_id = organization
            .and_then(|name| name.parse().ok())
            .ok_or_else(|| subject_error("its organisation is not a cluster id".to_owned()))?;
        let validity = certificate.validity();
        Ok(Self {
            node_id,
            role,
            cluster_id,
            not_before: Timestamp::from_seconds(validity.not_before.timestamp()),
            not_after: Timestamp::from_seconds(validity.not_after.timestamp()),
        })
    }
}

/// The private key and the certificates of a node. They are immutable; a renewal creates new
/// `Credentials`.
pub struct Credentials {
    pub subject: CertificateSubject,
    pub material: Material,
    /// The trusted root that has signed the certificate; empty if none has.
    pub issuer: Issuer,
    /// Trusted root certificates.
    pub(crate) roots: Arc<RootCertStore>,
    pub(crate) client_key: Arc<CertifiedKey>,
    pub(crate) server_config: Arc<rustls::ServerConfig>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("subject", &self.subject)
            .finish_non_exhaustive()
    }
}

impl Credentials {
    fn build(material: Material, clock: &Arc<dyn Clock>) -> Result<Self, IdentityError> {
        let chain = certificates(&material.chain_pem, "certificate chain")?;
        let trust = certificates(&material.trust_pem, "trust bundle")?;
        let subject = CertificateSubject::parse(
            chain
                .first()
                .ok_or(IdentityError::Empty { what: "chain" })?,
        )?;
        let roots = Arc::new(root_store(&trust)?);
        let client_key = Arc::new(certified_key(chain.clone(), &material.key_pem)?);
        let issuer = Issuer::among(&trust, &chain)?;

        // The server also sends the root certificates, so that a joining node can compare them with
        // the digest in its token.
        let mut server_chain = chain;
        server_chain.extend(trust);
        let server_key = Arc::new(CertifiedKey::new(server_chain, Arc::clone(&client_key.key)));
        let server_config = tls::server_config(server_key, Arc::clone(&roots), Arc::clone(clock))
            .map_err(IdentityError::Tls)?;
        Ok(Self {
            subject,
            material,
            issuer,
            roots,
            client_key,
            server_config: Arc::new(server_config),
        })
    }

    /// Returns the TLS configuration for the cluster port.
    pub fn server_config(&self) -> Arc<rustls::ServerConfig> {
        Arc::clone(&self.server_config)
    }
}

fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key_pem: &str,
) -> Result<CertifiedKey, IdentityError> {
    let key =
        PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).map_err(|source| IdentityError::Pem {
            what: "private key",
            source,
        })?;
    let key = tls::provider()
        .key_provider
        .load_private_key(key)
        .map_err(IdentityError::Tls)?;
    let certified = CertifiedKey::new(chain, key);
    certified.keys_match().map_err(IdentityError::Tls)?;
    Ok(certified)
}

/// Parses the certificates in a PEM text. Fails if there is none.
pub fn certificates(
    pem: &str,
    what: &'static str,
) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
    let found: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|source| IdentityError::Pem { what, source })?;
    if found.is_empty() {
        Err(IdentityError::Empty { what })
    } else {
        Ok(found)
    }
}

pub(crate) fn root_store(
    roots: &[CertificateDer<'static>],
) -> Result<RootCertStore, IdentityError> {
    let mut store = RootCertStore::empty();
    for root in roots {
        store.add(root.clone()).map_err(IdentityError::Tls)?;
    }

    Ok(store)
}

/// Creates an ECDSA P-256 key and a certificate request for it, both in PEM format. The CA uses
/// only the public key of the request.
pub fn generate_request() -> Result<(Zeroizing<String>, String), IdentityError> {
    let key =
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(IdentityError::Key)?;
    let params = rcgen::CertificateParams::default();
    let request = params
        .serialize_request(&key)
        .and_then(|request| request.pem())
        .map_err(IdentityError::Key)?;
    Ok((Zeroizing::new(key.serialize_pem()), request))
}

/// The identity of this node, shared by all connections. A renewal replaces its contents.
pub struct NodeIdentity {
    directory: Option<PathBuf>,
    /// `None` without autolock. The lock is held while the files change.
    sealing: Mutex<Option<storage::Sealing>>,
    clock: Arc<dyn Clock>,
    transport: OnceLock<Transport>,
    current: ArcSwap<Credentials>,
    generation: watch::Sender<u64>,
    /// Held from the request for a certificate until the answer is stored.
    pub(crate) renewing: tokio::sync::Mutex<()>,
}

impl fmt::Debug for NodeIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeIdentity")
            .field("current", &self.current.load())
            .finish_non_exhaustive()
    }
}

impl NodeIdentity {
    /// Returns the directory of the identity below a daemon's data root.
    pub fn directory(data_root: &Path) -> PathBuf {
        data_root.join("cluster/certificates")
    }

    /// Reads the identity from `directory`; returns `None` if there is none. Fails with
    /// [`UnlockError::WrongKey`] if it needs an unlock key.
    pub fn load(directory: &Path, clock: Arc<dyn Clock>) -> Result<Option<Self>, IdentityError> {
        storage::read(directory, None)?
            .map(|(material, _)| Self::assemble(Some(directory.to_owned()), material, clock))
            .transpose()
    }

    /// Works like [`Self::load`] for an identity that may need `key`. If it does, later writes use the key, too.
    pub fn unlock(
        directory: &Path,
        clock: Arc<dyn Clock>,
        key: Option<&UnlockKey>,
        entropy: &Entropy,
    ) -> Result<Option<Self>, IdentityError> {
        let Some((material, needs_key)) = storage::read(directory, key)? else {
            return Ok(None);
        };
        let identity = Self::assemble(Some(directory.to_owned()), material, clock)?;
        if needs_key {
            *identity.sealing.lock() = key.map(|key| (key.clone(), entropy.clone()));
        }
        Ok(Some(identity))
    }

    /// Stores a new identity in `directory`. The directory has mode 0700, the files have mode 0600.
    pub fn create(
        directory: &Path,
        clock: Arc<dyn Clock>,
        material: Material,
    ) -> Result<Self, IdentityError> {
        let identity = Self::assemble(Some(directory.to_owned()), material, clock)?;
        identity.storage().write(&identity.current())?;
        Ok(identity)
    }

    /// Creates an identity in memory only, for simulated agents and tests.
    pub fn in_memory(clock: Arc<dyn Clock>, material: Material) -> Result<Self, IdentityError> {
        Self::assemble(None, material, clock)
    }

    fn assemble(
        directory: Option<PathBuf>,
        material: Material,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, IdentityError> {
        let credentials = Credentials::build(material, &clock)?;
        Ok(Self {
            directory,
            sealing: Mutex::default(),
            clock,
            transport: OnceLock::new(),
            current: ArcSwap::from_pointee(credentials),
            generation: watch::Sender::new(0),
            renewing: tokio::sync::Mutex::default(),
        })
    }

    /// Selects the transport for all connections of this node; the default is TCP. Only the first call counts.
    pub fn use_transport(&self, transport: Transport) {
        self.transport.get_or_init(|| transport);
    }

    pub fn transport(&self) -> &Transport {
        self.transport.get().unwrap_or(&Transport::Tcp)
    }

    pub fn current(&self) -> Arc<Credentials> {
        self.current.load_full()
    }

    pub fn node_id(&self) -> NodeId {
        self.current.load().subject.node_id
    }

    pub fn cluster_id(&self) -> ClusterId {
        self.current.load().subject.cluster_id
    }

    /// Returns the role in the node's certificate.
    pub fn role(&self) -> NodeRole {
        self.current.load().subject.role
    }

    /// Returns the clock that decides whether a certificate has expired.
    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.clock
    }

    pub fn expired(&self) -> bool {
        self.clock.now() > self.current.load().subject.not_after
    }

    /// Returns whether the certificate is within its validity period.
    pub fn is_valid(&self) -> bool {
        let current = self.current.load();
        let subject = &current.subject;
        (subject.not_before..=subject.not_after).contains(&self.clock.now())
    }

    /// Stores a new key and certificate, and uses them for every new connection. Fails if they belong to another node
    /// or cluster. The trusted roots stay, because a late answer of the CA must not undo a step of a rotation.
    pub fn replace(&self, material: Material) -> Result<(), IdentityError> {
        self.change(|present| Material {
            trust_pem: present.trust_pem.clone(),
            ..material
        })
    }

    fn change(&self, changed: impl FnOnce(&Material) -> Material) -> Result<(), IdentityError> {
        let storage = self.storage();
        let credentials = Credentials::build(changed(&self.current().material), &self.clock)?;
        let old = self.current.load().subject.clone();
        let new = &credentials.subject;
        if new.node_id != old.node_id || new.cluster_id != old.cluster_id {
            return Err(IdentityError::Subject {
                reason: format!(
                    "it was issued for node {} of cluster {}",
                    new.node_id, new.cluster_id
                ),
            });
        }

        storage.write(&credentials)?;
        self.current.store(Arc::new(credentials));
        self.generation.send_modify(|generation| *generation += 1);
        Ok(())
    }

    /// Replaces the trusted root certificates if they changed. Waits for a running renewal, so that no certificate from
    /// an earlier step of a rotation arrives after the node has confirmed this step.
    pub async fn set_trust(&self, trust_pem: &str) -> Result<(), IdentityError> {
        if self.current().material.trust_pem == trust_pem {
            return Ok(());
        }

        let _renewing = self.renewing.lock().await;
        self.change(|present| Material {
            trust_pem: trust_pem.to_owned(),
            ..present.clone()
        })
    }

    /// Returns a receiver that is notified whenever the credentials are replaced. Long-lived
    /// connections need it, because they keep the credentials with which they were opened.
    pub fn generations(&self) -> watch::Receiver<u64> {
        self.generation.subscribe()
    }

    /// Chooses the time of the next renewal, a random point between 50 and 80 % of the certificate's
    /// validity period.
    pub fn renewal_time(&self, entropy: &Entropy) -> Timestamp {
        let subject = self.current.load().subject.clone();
        let life = subject.not_after.since(subject.not_before);
        subject
            .not_before
            .after(life.mul_f64(0.5 + 0.3 * entropy.fraction()))
    }
}

/// Writes a file with mode 0600. After a crash, the file has either the old or the new contents.
pub fn write_private(path: &Path, content: &[u8]) -> Result<(), IdentityError> {
    let fail = |operation: &'static str| {
        let path = path.to_owned();
        move |source| IdentityError::Io {
            operation,
            path,
            source,
        }
    };
    let temporary = path.with_extension("tmp");
    let written = (|| {
        let mut options = std::fs::OpenOptions::new();
        let mut file = options
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&temporary)?;
        file.write_all(content)?;
        file.sync_all()?;
        std::fs::rename(&temporary, path)
    })();
    if let Err(source) = written {
        let _ = std::fs::remove_file(&temporary);
        return Err(fail("write")(source));
    }

    let parent = path.parent().unwrap_or(Path::new("."));
    std::fs::File::open(parent)
        .and_then(|directory| directory.sync_all())
        .map_err(fail("sync the directory of"))
}

#[cfg(test)]
mod tests;
