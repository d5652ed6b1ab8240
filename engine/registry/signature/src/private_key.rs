//! The key in `cosign.key`.

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair};
use base64::prelude::{BASE64_STANDARD, Engine};

use crate::public_key::{self, PublicKey};
use crate::sealed;

const LABEL: &str = "ENCRYPTED SIGSTORE PRIVATE KEY";
const OLDER_LABEL: &str = "ENCRYPTED COSIGN PRIVATE KEY";

#[derive(Debug)]
pub struct PrivateKey {
    pair: EcdsaKeyPair,
    public: PublicKey,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PrivateKeyError {
    #[error("expected a PEM block \"{LABEL}\", as in cosign.key")]
    Pem,
    #[error("this is a public key: use the private one, such as cosign.key")]
    Public,
    #[error("the key is damaged, or not encrypted as cosign does it")]
    Encryption,
    #[error("wrong password")]
    Password,
    #[error("the key is of another kind than ECDSA P-256")]
    Algorithm,
    #[error("the cryptographic library has failed")]
    Library(#[from] Unspecified),
}

impl PrivateKey {
    pub fn generate() -> Result<Self, PrivateKeyError> {
        Self::new(EcdsaKeyPair::generate(&ECDSA_P256_SHA256_ASN1_SIGNING)?)
    }

    fn new(pair: EcdsaKeyPair) -> Result<Self, PrivateKeyError> {
        let public = PublicKey::from_der(pair.public_key().as_der()?.as_ref());
        let public = public.map_err(|_| PrivateKeyError::Algorithm)?;
        Ok(Self { pair, public })
    }

    pub fn from_pem(text: &str, password: &[u8]) -> Result<Self, PrivateKeyError> {
        let block = pem::parse(text).map_err(|_| PrivateKeyError::Pem)?;
        let pkcs8 = match block.tag() {
            LABEL | OLDER_LABEL => sealed::open(block.contents(), password)?,
            public_key::LABEL => return Err(PrivateKeyError::Public),
            _ => return Err(PrivateKeyError::Pem),
        };

        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &pkcs8);
        Self::new(pair.map_err(|_| PrivateKeyError::Algorithm)?)
    }

    /// Returns the key, encrypted with a password that may be empty.
    pub fn to_pem(&self, password: &[u8]) -> Result<String, PrivateKeyError> {
        let sealed = sealed::seal(self.pair.to_pkcs8v1()?.as_ref(), password)?;
        Ok(crate::to_pem(LABEL, sealed.as_bytes()))
    }

    pub fn public(&self) -> &PublicKey {
        &self.public
    }

    /// Returns a signature as DER in base64.
    pub(crate) fn sign(&self, message: &[u8]) -> Result<String, PrivateKeyError> {
        Ok(BASE64_STANDARD.encode(self.pair.sign(&SystemRandom::new(), message)?))
    }
}
