//! Verifies the certificates of users and of operators on one listener.
//!
//! ## Design notes
//! The issuer's name alone selects both the verifier and the kind of the client. So the lenient check of operators'
//! certificates never sees a user's certificate, and a user gets no full rights where the users' authority was copied
//! into `--tlscacert`.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, UnixTime};
use shoal_api::TlsClient;
use shoal_kit::tls::provider;
use shoal_manager::ca::{self, users::AUTHORITY_NAME};
use shoal_proto::object::UserCa;
use x509_parser::x509::X509Name;

pub(super) type Verifier = Arc<dyn ClientCertVerifier>;

/// Returns the client that a certificate claims to be; `None` if the certificate is malformed.
pub(super) fn classify(certificate: &CertificateDer<'_>) -> Option<TlsClient> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let name = common_name(parsed.subject());

    Some(if common_name(parsed.issuer()) == AUTHORITY_NAME {
        let digest = ca::digest(certificate);
        TlsClient::User { name, digest }
    } else {
        TlsClient::Operator { common_name: name }
    })
}

/// Returns the whole name if it has no common name.
fn common_name(name: &X509Name<'_>) -> String {
    let common = name.iter_common_name().find_map(|part| part.as_str().ok());
    common.map_or_else(|| name.to_string(), str::to_owned)
}

/// A kind of client without a verifier is refused.
#[derive(Debug)]
pub(super) struct Clients {
    users: Option<Verifier>,
    operators: Option<Verifier>,
    /// Go's clients show a certificate only if its issuer is in this list.
    issuers: Vec<DistinguishedName>,
}

impl Clients {
    pub(super) fn new(users: Option<&UserCa>, operators: Option<Verifier>) -> anyhow::Result<Self> {
        let users = users.map(strict_verifier).transpose()?;
        let verifiers = users.iter().chain(&operators);
        let issuers = verifiers.flat_map(|one| one.root_hint_subjects());

        Ok(Self {
            issuers: issuers.cloned().collect(),
            users,
            operators,
        })
    }

    fn verifier_of(&self, certificate: &CertificateDer<'_>) -> Result<&Verifier, CertificateError> {
        let verifier = match classify(certificate) {
            Some(TlsClient::User { .. }) => &self.users,
            Some(TlsClient::Operator { .. }) => &self.operators,
            Some(TlsClient::Anonymous) | None => return Err(CertificateError::BadEncoding),
        };
        verifier.as_ref().ok_or(CertificateError::UnknownIssuer)
    }
}

fn strict_verifier(ca: &UserCa) -> anyhow::Result<Verifier> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(
        ca.certificate_pem.as_bytes(),
    )?)?;
    Ok(WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider()).build()?)
}

impl ClientCertVerifier for Clients {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.issuers
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider()
            .signature_verification_algorithms
            .supported_schemes()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verifier = self.verifier_of(certificate)?;
        verifier.verify_client_cert(certificate, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let verifier = self.verifier_of(certificate)?;
        verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let verifier = self.verifier_of(certificate)?;
        verifier.verify_tls13_signature(message, certificate, signature)
    }
}
