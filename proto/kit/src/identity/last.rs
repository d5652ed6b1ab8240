//! Checks certificates outside of a handshake, such as the one with which a node renews a certificate that has run out.

use std::sync::Arc;

use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::server::WebPkiClientVerifier;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use shoal_proto::time::Timestamp;
use zeroize::Zeroizing;

use super::{CertificateSubject, IdentityError, certificates, role_name, root_store};
use crate::tls;

/// The last certificate of a node. It was issued by the cluster, but may have run out.
#[derive(Debug, Clone)]
pub struct LastCertificate {
    pub subject: CertificateSubject,
    /// Public key with its algorithm, in DER format.
    pub public_key: Vec<u8>,
}

impl LastCertificate {
    /// Reads a certificate chain in PEM format. Fails if it was never valid under the trusted roots.
    pub fn verify(chain_pem: &str, trust_pem: &str) -> Result<Self, IdentityError> {
        let chain = certificates(chain_pem, "certificate chain")?;
        verify_origin(&chain, roots_in(trust_pem)?)?;
        let leaf = &chain[0];
        let subject = CertificateSubject::parse(leaf)?;
        let (_, parsed) =
            x509_parser::parse_x509_certificate(leaf).map_err(|error| IdentityError::Subject {
                reason: error.to_string(),
            })?;
        Ok(Self {
            subject,
            public_key: parsed.public_key().raw.to_vec(),
        })
    }

    /// Works like [`Self::verify`], but also fails unless the certificate is valid now, and for servers of its role.
    pub fn verify_new(
        chain_pem: &str,
        trust_pem: &str,
        now: Timestamp,
    ) -> Result<Self, IdentityError> {
        let verified = Self::verify(chain_pem, trust_pem)?;
        let chain = certificates(chain_pem, "certificate chain")?;
        let name = ServerName::try_from(role_name(verified.subject.role)).map_err(general)?;
        WebPkiServerVerifier::builder_with_provider(roots_in(trust_pem)?, tls::provider())
            .build()
            .map_err(general)?
            .verify_server_cert(&chain[0], &chain[1..], &name, &[], unix_time(now))
            .map_err(IdentityError::Tls)?;
        Ok(verified)
    }
}

/// Fails unless a node's chain was valid for clients under these roots at its last moment.
pub(crate) fn verify_origin(
    chain: &[CertificateDer<'_>],
    roots: Arc<RootCertStore>,
) -> Result<(), IdentityError> {
    let (leaf, intermediates) = chain.split_first().ok_or(IdentityError::Empty {
        what: "certificate chain",
    })?;
    let last_moment = unix_time(CertificateSubject::parse(leaf)?.not_after);
    WebPkiClientVerifier::builder_with_provider(roots, tls::provider())
        .build()
        .map_err(general)?
        .verify_client_cert(leaf, intermediates, last_moment)
        .map_err(IdentityError::Tls)?;
    Ok(())
}

fn roots_in(trust_pem: &str) -> Result<Arc<RootCertStore>, IdentityError> {
    root_store(&certificates(trust_pem, "trust bundle")?).map(Arc::new)
}

fn unix_time(at: Timestamp) -> UnixTime {
    UnixTime::since_unix_epoch(at.since(Timestamp::ZERO))
}

fn general(error: impl std::error::Error) -> IdentityError {
    IdentityError::Tls(rustls::Error::General(error.to_string()))
}

/// Creates a certificate request for an existing key, both in PEM format. Its signature proves that the
/// sender has the key.
pub fn request_for_key(key_pem: &Zeroizing<String>) -> Result<String, IdentityError> {
    let key = rcgen::KeyPair::from_pem(key_pem).map_err(IdentityError::Key)?;
    rcgen::CertificateParams::default()
        .serialize_request(&key)
        .and_then(|request| request.pem())
        .map_err(IdentityError::Key)
}
