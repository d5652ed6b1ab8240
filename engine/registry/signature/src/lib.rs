//! Keys and signatures of images in the formats of cosign, without I/O.
//!
//! ## Design notes
//! - A signature covers the digest of a manifest or an index, and no name. It stays valid under a new tag, in another
//!   registry and on another node.
//! - Signatures are stored and passed on unchecked. Only [`Signature::is_valid`] gives a reason to trust one.

mod private_key;
mod public_key;
mod sealed;
mod signature;
#[cfg(test)]
mod tests;

pub use private_key::{PrivateKey, PrivateKeyError};
pub use public_key::{PublicKey, PublicKeyError};
pub use signature::{BUNDLE_TYPE, Form, MAX_SIGNATURE_BYTES, PREDICATE_TYPE, Signature};

fn to_pem(label: &str, bytes: &[u8]) -> String {
    let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    pem::encode_config(&pem::Pem::new(label, bytes), config)
}
