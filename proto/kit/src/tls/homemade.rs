//! Checks certificates as people make them with `openssl`. Docker accepts them, but the rules of the web do not: they
//! have version 1, the mark of an authority, or the usage "any", or their authority has [`constraints`].
//!
//! ## Design notes
//! This is a second look at what `webpki` has refused, and never applies to the cluster's own certificates. It
//! refuses what it cannot check, such as a required policy.
//!
//! The check is our own because `webpki` has no option for such certificates, and the project links
//! no OpenSSL. Libraries still parse the certificates and verify their signatures.

mod constraints;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::{CertificateError, DigitallySignedStruct, Error};
use rustls_pki_types::{
    CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use webpki::RawPublicKeyEntity;
use x509_parser::prelude::{
    ExtendedKeyUsage, FromDer, ParsedExtension, X509Certificate, X509Version,
};

use super::provider;

/// Limits the work that a stranger can cause.
const MAX_INTERMEDIATES: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Server,
    Client,
}

impl Purpose {
    fn is_in(self, usage: &ExtendedKeyUsage<'_>) -> bool {
        match self {
            Self::Server => usage.any || usage.server_auth,
            Self::Client => usage.any || usage.client_auth,
        }
    }
}

/// What a certificate is checked against.
#[derive(Debug, Clone, Copy)]
pub(super) struct Check<'a> {
    pub(super) authorities: &'a [CertificateDer<'a>],
    pub(super) purpose: Purpose,
    pub(super) now: UnixTime,
}

impl Check<'_> {
    /// Returns whether a chain of valid certificates leads from `certificate` to an authority. Names are not checked.
    pub(super) fn accepts(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> bool {
        let Some(own) = parse(certificate).filter(|own| self.is_usable(own)) else {
            return false;
        };
        let authorities: Vec<_> = self.authorities.iter().filter_map(parse).collect();
        let shown = intermediates.iter().take(MAX_INTERMEDIATES);
        // Only a trusted certificate can be an authority without saying so.
        let mut shown: Vec<_> = shown.filter_map(parse).filter(|one| one.is_ca()).collect();
        let mut chain = vec![own];
        let mut below = 0;
        while let Some(last) = chain.last() {
            let has_issued = |issuer: &X509Certificate<'_>| {
                issuer.subject().as_raw() == last.issuer().as_raw()
                    && self.is_usable(issuer)
                    && may_issue(issuer, below)
                    && has_signed(issuer, last)
            };
            // Constraints come last, because many names and limits cost much time. Strangers do not get so far.
            let mut trusted = authorities.iter().filter(|one| has_issued(one));
            if trusted.any(|root| constraints::are_kept(root, &chain)) {
                return (1..chain.len()).all(|at| constraints::are_kept(&chain[at], &chain[..at]));
            }
            let Some(next) = shown.iter().position(has_issued) else {
                break;
            };
            chain.push(shown.swap_remove(next));
            below += 1;
        }
        false
    }

    /// Returns whether a certificate is valid now, serves the purpose, and demands nothing that is not checked here.
    fn is_usable(&self, certificate: &X509Certificate<'_>) -> bool {
        is_current(certificate, self.now)
            && certificate.extensions_map().is_ok()
            && certificate
                .extensions()
                .iter()
                .all(|extension| match extension.parsed_extension() {
                    ParsedExtension::ExtendedKeyUsage(usage) => self.purpose.is_in(usage),
                    // The other limits of policies have an effect only where a policy is required.
                    ParsedExtension::PolicyConstraints(limits) => {
                        !extension.critical || limits.require_explicit_policy.is_none()
                    }
                    ParsedExtension::ParseError { .. } => false,
                    ParsedExtension::BasicConstraints(_)
                    | ParsedExtension::NameConstraints(_)
                    | ParsedExtension::PolicyMappings(_)
                    | ParsedExtension::InhibitAnyPolicy(_)
                    | ParsedExtension::KeyUsage(_)
                    | ParsedExtension::SubjectAlternativeName(_)
                    | ParsedExtension::CertificatePolicies(_) => true,
                    _ => !extension.critical,
                })
    }

    /// Returns whether a certificate may sign others for the purpose now, with `below` authorities below it. `webpki`
    /// asks nothing of this of a trusted certificate, and ignores the key usage of an intermediate one.
    pub(super) fn is_fit_issuer(&self, certificate: &CertificateDer<'_>, below: u32) -> bool {
        let Some(issuer) = parse(certificate) else {
            return true;
        };
        let usage = issuer.extended_key_usage();
        is_current(&issuer, self.now)
            && may_issue(&issuer, below)
            && usage.is_ok_and(|usage| usage.is_none_or(|usage| self.purpose.is_in(usage.value)))
    }
}

pub(super) fn is_current(certificate: &X509Certificate<'_>, now: UnixTime) -> bool {
    let validity = certificate.validity();
    let period = validity.not_before.timestamp()..=validity.not_after.timestamp();
    i64::try_from(now.as_secs()).is_ok_and(|now| period.contains(&now))
}

pub(super) fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    let (rest, parsed) = X509Certificate::from_der(certificate).ok()?;
    rest.is_empty().then_some(parsed)
}

/// Returns whether a certificate may sign others, with `below` authorities between it and the end of the chain.
fn may_issue(issuer: &X509Certificate<'_>, below: u32) -> bool {
    let is_authority = match issuer.basic_constraints() {
        Ok(Some(found)) => {
            found.value.ca
                && found
                    .value
                    .path_len_constraint
                    .is_none_or(|most| below <= most)
        }
        Ok(None) => issuer.version() == X509Version::V1,
        Err(_) => false,
    };
    let usage = issuer.key_usage();
    is_authority && usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
}

/// Tries all algorithms of the provider that fit the key. None of them is weak.
fn has_signed(issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    let algorithms = provider().signature_verification_algorithms.all;
    let (message, signature) = (
        certificate.tbs_certificate.as_ref(),
        &certificate.signature_value.data,
    );
    is_signed(
        &issuer.public_key().raw.into(),
        algorithms,
        message,
        signature,
    )
}

fn is_signed(
    key: &SubjectPublicKeyInfoDer<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    RawPublicKeyEntity::try_from(key).is_ok_and(|key| {
        let mut algorithms = algorithms.iter();
        algorithms.any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok())
    })
}

fn key_of<'a>(certificate: &'a CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'a>, Error> {
    let parsed = parse(certificate).ok_or(CertificateError::BadEncoding)?;
    Ok(parsed.tbs_certificate.subject_pki.raw.into())
}

/// Checks that the other side of a handshake of TLS 1.2 has the key of its certificate.
pub(super) fn verify_tls12(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let key = key_of(certificate)?;
    let mut schemes = provider().signature_verification_algorithms.mapping.iter();
    let found = schemes.find(|(scheme, _)| *scheme == signature.scheme);
    match found {
        Some((_, algorithms)) if is_signed(&key, algorithms, message, signature.signature()) => {
            Ok(HandshakeSignatureValid::assertion())
        }
        _ => Err(CertificateError::BadSignature.into()),
    }
}

/// Checks that the other side of a handshake of TLS 1.3 has the key of its certificate.
pub(super) fn verify_tls13(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let algorithms = &provider().signature_verification_algorithms;
    verify_tls13_signature_with_raw_key(message, &key_of(certificate)?, signature, algorithms)
}

#[cfg(test)]
mod tests;
