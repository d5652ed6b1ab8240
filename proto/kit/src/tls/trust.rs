//! Checks certificates that users have made: those of registries, of daemons behind TLS, and of their clients.

use std::error::Error as StdError;
use std::io;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{VerifierBuilderError, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::homemade::{self, Check, Purpose};
use super::provider;

const UNFIT_ISSUER: &str = "is from an authority that has expired, is not valid yet, or may not sign certificates of this kind";

/// Returns a verifier that accepts the servers of `authorities`. A server may also use the certificate of
/// one of them as its own, as Docker's documentation recommends for private registries.
///
/// # Errors
/// Fails if no authority is valid.
pub fn verifier(
    authorities: Vec<CertificateDer<'static>>,
) -> Result<Arc<dyn ServerCertVerifier>, VerifierBuilderError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities.iter().cloned());
    let builder = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider());
    Ok(Arc::new(Verifier {
        inner: Some(builder.build()?),
        authorities,
        provider: provider(),
    }))
}

/// Returns a verifier that accepts every certificate, for servers that the user has marked as insecure.
pub fn accept_all() -> Arc<dyn ServerCertVerifier> {
    Arc::new(Verifier {
        inner: None,
        authorities: Vec::new(),
        provider: provider(),
    })
}

/// Repeats a check that `webpki` has passed without the issuers that may not sign now, if there are any.
fn check_issuers(
    check: Check<'_>,
    certificate: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    passes: impl FnOnce(Arc<RootCertStore>, &[CertificateDer<'_>]) -> bool,
) -> Result<(), Error> {
    let authorities = check.authorities;
    let shown = intermediates
        .iter()
        .filter(|one| check.is_fit_issuer(one, 0));
    let shown: Vec<_> = shown.cloned().collect();
    let longest = u32::try_from(shown.len()).unwrap_or(u32::MAX);
    let trusted = authorities
        .iter()
        .filter(|one| check.is_fit_issuer(one, longest));
    let trusted: Vec<_> = trusted.cloned().collect();
    let are_all_fit = trusted.len() == authorities.len() && shown.len() == intermediates.len();
    if are_all_fit || authorities.contains(certificate) {
        return Ok(());
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted);
    // The chain may need fewer certificates than the peer has shown, and so keep to an authority's path length.
    if passes(Arc::new(roots), &shown) || check.accepts(certificate, intermediates) {
        return Ok(());
    }
    Err(invalid(UNFIT_ISSUER))
}

fn invalid(reason: &'static str) -> Error {
    CertificateError::Other(OtherError(Arc::new(io::Error::other(reason)))).into()
}

#[derive(Debug)]
struct Verifier {
    /// `None` accepts every certificate.
    inner: Option<Arc<WebPkiServerVerifier>>,
    authorities: Vec<CertificateDer<'static>>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(inner) = &self.inner else {
            return Ok(ServerCertVerified::assertion());
        };
        let check = Check {
            authorities: &self.authorities,
            purpose: Purpose::Server,
            now,
        };
        let Err(error) = inner.verify_server_cert(certificate, intermediates, name, ocsp, now)
        else {
            check_issuers(check, certificate, intermediates, |roots, shown| {
                let strict = WebPkiServerVerifier::builder_with_provider(roots, provider()).build();
                strict.is_ok_and(|strict| {
                    strict
                        .verify_server_cert(certificate, shown, name, ocsp, now)
                        .is_ok()
                })
            })?;
            return Ok(ServerCertVerified::assertion());
        };
        // As in Go, a trusted certificate needs no issuer and no signature. `Other` stands for the refusal of an
        // authority's certificate. The verifier checks the dates first, and has an error of its own for them.
        let is_trusted = matches!(
            error,
            Error::InvalidCertificate(
                CertificateError::Other(_)
                    | CertificateError::UnknownIssuer
                    | CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            )
        ) && self.authorities.contains(certificate);
        if !is_trusted && !check.accepts(certificate, intermediates) {
            return Err(error);
        }
        verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // The check would refuse certificates of version 1, and proves nothing about an unknown certificate.
        if self.inner.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.inner.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let algorithms = &self.provider.signature_verification_algorithms;
        algorithms.supported_schemes()
    }
}

/// Returns a verifier that accepts the clients of `authorities`.
///
/// # Errors
/// Fails if an authority is invalid, or if there is none.
pub fn client_verifier(
    authorities: Vec<CertificateDer<'static>>,
) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    let mut roots = RootCertStore::empty();
    for certificate in &authorities {
        roots.add(certificate.clone())?;
    }
    let inner = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider()).build();
    let inner = inner.map_err(|error| Error::General(error.to_string()))?;
    Ok(Arc::new(ClientVerifier { inner, authorities }))
}

#[derive(Debug)]
struct ClientVerifier {
    inner: Arc<dyn ClientCertVerifier>,
    authorities: Vec<CertificateDer<'static>>,
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let check = Check {
            authorities: &self.authorities,
            purpose: Purpose::Client,
            now,
        };
        match self
            .inner
            .verify_client_cert(certificate, intermediates, now)
        {
            Err(_) if check.accepts(certificate, intermediates) => {
                Ok(ClientCertVerified::assertion())
            }
            // This is about the form of the certificate, which is not the reason.
            Err(Error::InvalidCertificate(CertificateError::Other(_))) => Err(invalid(
                "it is not from the authority, outside its constraints, not valid now, or not for clients",
            )),
            Err(error) => Err(error),
            Ok(verified) => {
                check_issuers(check, certificate, intermediates, |roots, shown| {
                    let strict =
                        WebPkiClientVerifier::builder_with_provider(roots, provider()).build();
                    strict.is_ok_and(|strict| {
                        strict.verify_client_cert(certificate, shown, now).is_ok()
                    })
                })?;
                Ok(verified)
            }
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        homemade::verify_tls12(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        homemade::verify_tls13(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

/// Returns the error of TLS that has caused `error`.
pub fn tls_error<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a Error> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(found) = error.downcast_ref() {
            return Some(found);
        }
        // An I/O error does not return the error inside as its source.
        let inner = error
            .downcast_ref::<io::Error>()
            .and_then(io::Error::get_ref);
        next = match inner {
            Some(inner) => Some(inner),
            None => error.source(),
        };
    }
    None
}

/// Reason why a client does not accept a server's certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    /// No authority that the client trusts has signed the certificate.
    UnknownAuthority,
    /// Another reason in words. The subject is the certificate: "has expired".
    Other(String),
}

/// Explains why a client does not accept the certificate of the server `host`.
pub fn refusal(why: &CertificateError, host: &str) -> Refusal {
    let text = match why {
        // The signature is wrong if two authorities have the same name, for example an old and a new one of
        // the same company.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            return Refusal::UnknownAuthority;
        }
        // `openssl req -x509` makes such certificates. rustls passes the reason on without a type of its own.
        CertificateError::Other(reason) if reason.to_string().contains("CaUsedAsEndEntity") => {
            return Refusal::UnknownAuthority;
        }
        CertificateError::Other(reason)
            if reason.to_string().contains("UnsupportedCertVersion") =>
        {
            "has version 1, which names no host: issue one with a subjectAltName".to_owned()
        }
        CertificateError::Other(reason)
            if reason.to_string().contains("UnsupportedCriticalExtension") =>
        {
            "has a critical extension that is not supported, such as certificatePolicies".to_owned()
        }
        CertificateError::Other(reason)
            if reason.to_string().contains("NameConstraintViolation") =>
        {
            "has a name that the nameConstraints of its authority do not allow".to_owned()
        }
        CertificateError::Other(reason) if reason.to_string().contains(UNFIT_ISSUER) => {
            UNFIT_ISSUER.to_owned()
        }
        CertificateError::NotValidForName => format!("is not valid for the name {host}"),
        CertificateError::NotValidForNameContext { presented, .. }
            if presented.contains(&format!("DnsName({host:?})")) =>
        {
            format!("has {host} as a DNS name: issue one with the subjectAltName IP:{host}")
        }
        CertificateError::NotValidForNameContext { presented, .. } => {
            let names = names(presented);
            format!("is not valid for the name {host}, only for {names}")
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "has expired".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet. Compare the clocks of both machines".to_owned()
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. } => {
            "is signed with an algorithm that is not supported, such as SHA-1".to_owned()
        }
        other => format!("is invalid: {other}"),
    };
    Refusal::Other(text)
}

/// Formats the names of a certificate, such as `DnsName("a")`, as people write them.
fn names(presented: &[String]) -> String {
    let bare = |name: &String| {
        let inner = name.split_once('(').map_or(name.as_str(), |(_, rest)| rest);
        inner.trim_matches([')', '"']).to_owned()
    };
    match presented {
        [] => "no name at all (subjectAltName is missing)".to_owned(),
        names => names.iter().map(bare).collect::<Vec<_>>().join(", "),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

    use super::*;

    fn certificate(name: &str, is_authority: bool) -> CertificateDer<'static> {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        if is_authority {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }
        params.self_signed(&key).unwrap().der().clone()
    }

    fn check(
        verifier: &Arc<dyn ServerCertVerifier>,
        shown: &CertificateDer<'_>,
        name: &str,
        seconds: u64,
    ) -> Result<(), Refusal> {
        let name = ServerName::try_from(name.to_owned()).unwrap();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        match verifier.verify_server_cert(shown, &[], &name, &[], now) {
            Ok(_) => Ok(()),
            Err(Error::InvalidCertificate(why)) => Err(refusal(&why, &name.to_str())),
            Err(other) => panic!("{other}"),
        }
    }

    #[test]
    fn a_trusted_certificate_needs_no_issuer() {
        let key = || rcgen::KeyPair::generate().unwrap();
        let mut authority = rcgen::CertificateParams::default();
        authority
            .distinguished_name
            .push(rcgen::DnType::CommonName, "authority");
        let leaf = rcgen::CertificateParams::new(["reg.test".to_owned()]).unwrap();
        let leaf = leaf.signed_by(&key(), &rcgen::Issuer::new(authority, key()));
        let leaf = leaf.unwrap().der().clone();
        let verifier = verifier(vec![leaf.clone()]).unwrap();
        assert_eq!(check(&verifier, &leaf, "reg.test", 1_800_000_000), Ok(()));
        assert!(check(&verifier, &leaf, "other.test", 1_800_000_000).is_err());
        assert!(check(&verifier, &leaf, "reg.test", 200_000_000_000).is_err());
    }

    #[test]
    fn a_trusted_certificate_may_have_an_unsupported_signature() {
        // The last number of the identifier of ECDSA with SHA-256 becomes that of SHA-224.
        let algorithm = [0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2];
        let mut bytes = certificate("reg.test", false).to_vec();
        for end in algorithm.len()..bytes.len() {
            if bytes[..end].ends_with(&algorithm) {
                bytes[end - 1] = 1;
            }
        }
        let own = CertificateDer::from(bytes);
        for (trusted, expected) in [(own.clone(), true), (certificate("reg.test", false), false)] {
            let verifier = verifier(vec![trusted]).unwrap();
            let result = check(&verifier, &own, "reg.test", 1_800_000_000);
            assert_eq!(result.is_ok(), expected, "{result:?}");
        }
    }

    #[test]
    fn the_certificate_of_a_trusted_authority_is_valid_for_its_name() {
        let now = 1_800_000_000;
        let own = certificate("reg.test", true);
        let verifier = verifier(vec![own.clone()]).unwrap();
        assert_eq!(check(&verifier, &own, "reg.test", now), Ok(()));
        let other = |text: &str| Err(Refusal::Other(text.to_owned()));
        assert_eq!(
            check(&verifier, &own, "other.test", now),
            other("is not valid for the name other.test, only for reg.test")
        );
        let late = 200_000_000_000;
        assert_eq!(
            check(&verifier, &own, "reg.test", late),
            other("has expired")
        );
        assert_eq!(
            check(&verifier, &certificate("reg.test", true), "reg.test", now),
            Err(Refusal::UnknownAuthority)
        );
        let unknown = certificate("reg.test", false);
        assert_eq!(
            check(&verifier, &unknown, "reg.test", now),
            Err(Refusal::UnknownAuthority)
        );
        assert_eq!(check(&accept_all(), &unknown, "other.test", late), Ok(()));
    }

    #[test]
    fn errors_of_tls_are_found_inside_others() {
        let inner = Error::InvalidCertificate(CertificateError::Expired);
        let wrapped = io::Error::other(io::Error::other(inner.clone()));
        assert_eq!(tls_error(&wrapped), Some(&inner));
        assert_eq!(tls_error(&io::Error::other("x")), None);
    }
}
