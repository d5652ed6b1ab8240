//! The answers of `/shoal/v1/signatures`.

use serde::{Deserialize, Serialize};
use shoal_signature::Signature;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageSignatures {
    pub repository: String,
    pub digest: String,
    /// Signatures of any keys, which the client has to verify.
    pub signatures: Vec<Signature>,
    /// The reason why the search has failed; `None` if it has not. The digest can still be signed.
    pub error: Option<String>,
}

/// The places that have got a new signature.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SignatureStored {
    pub in_registry: bool,
    pub nodes: usize,
    /// The errors of places that may have the image, but have not got the signature.
    pub warnings: Vec<String>,
}
