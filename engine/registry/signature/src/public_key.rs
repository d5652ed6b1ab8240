//! The key in `cosign.pub`.

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, ParsedPublicKey};
use base64::prelude::{BASE64_STANDARD, Engine};

pub(crate) const LABEL: &str = "PUBLIC KEY";

/// A public ECDSA key on the curve P-256, which is the kind that cosign generates.
#[derive(Debug, Clone)]
pub struct PublicKey(ParsedPublicKey);

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PublicKeyError {
    #[error("expected one PEM block \"PUBLIC KEY\", as in cosign.pub")]
    Pem,
    #[error("this is a private key: use the public one, such as cosign.pub")]
    Private,
    #[error("the key is not valid base64")]
    Base64,
    #[error("the key is damaged, or of another kind than ECDSA P-256")]
    Algorithm,
}

impl PublicKey {
    pub fn from_pem(text: &str) -> Result<Self, PublicKeyError> {
        match pem::parse_many(text).as_deref() {
            Ok([block]) if block.tag() == LABEL => Self::from_der(block.contents()),
            Ok([block]) if block.tag().ends_with("PRIVATE KEY") => Err(PublicKeyError::Private),
            _ => Err(PublicKeyError::Pem),
        }
    }

    /// Reads the result of [`Self::to_base64`].
    pub fn from_base64(text: &str) -> Result<Self, PublicKeyError> {
        let der = BASE64_STANDARD.decode(text);
        Self::from_der(&der.map_err(|_| PublicKeyError::Base64)?)
    }

    pub(crate) fn from_der(der: &[u8]) -> Result<Self, PublicKeyError> {
        let key = ParsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, der);
        key.map(Self).map_err(|_| PublicKeyError::Algorithm)
    }

    pub fn to_pem(&self) -> String {
        crate::to_pem(LABEL, self.0.as_ref())
    }

    /// Returns the body of the PEM block in one line.
    pub fn to_base64(&self) -> String {
        BASE64_STANDARD.encode(&self.0)
    }

    /// Returns a name for messages: the first 12 hexadecimal digits of the SHA-256 of the key's DER.
    pub fn fingerprint(&self) -> String {
        let hash = digest(&SHA256, self.0.as_ref());
        let start = hash.as_ref().iter().take(6);
        start.map(|byte| format!("{byte:02x}")).collect()
    }

    /// Returns the name of the key in bundles.
    pub(crate) fn hint(&self) -> String {
        BASE64_STANDARD.encode(digest(&SHA256, self.0.as_ref()))
    }

    /// Returns whether `signature`, which is DER in base64, is this key's signature of `message`.
    pub(crate) fn verifies(&self, message: &[u8], signature: &str) -> bool {
        let der = BASE64_STANDARD.decode(signature);
        der.is_ok_and(|der| self.0.verify_sig(message, &der).is_ok())
    }
}
