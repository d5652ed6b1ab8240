//! The unlock key of a cluster with autolock, and the files that it encrypts.
//!
//! ## Design notes
//! The key has 256 random bits, so a plain hash derives the keys for ciphers from it. A sealed file has the
//! base64 form of `checksum (32) | nonce (24) | ciphertext and tag` between two marker lines. The checksum
//! tells a damaged file from a wrong key, which need different remedies.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chacha20poly1305::aead::Aead;
use chacha20poly1305::{KeyInit, XChaCha20Poly1305};
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

use crate::entropy::Entropy;

const BEGIN: &str = "-----BEGIN SHOAL LOCKED KEY-----";
const END: &str = "-----END SHOAL LOCKED KEY-----";

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum UnlockError {
    #[error("the file needs another unlock key")]
    WrongKey,
    #[error("the encrypted contents are malformed")]
    Malformed,
}

/// A key of the form `SWMKEY-1-…`. It is never printed, and is removed from memory after use.
#[derive(Clone, PartialEq, Eq)]
pub struct UnlockKey(Zeroizing<String>);

impl fmt::Debug for UnlockKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("UnlockKey")
    }
}

/// Returns whether an unlock key encrypts these contents of a file.
pub fn is_sealed(content: &[u8]) -> bool {
    content.starts_with(BEGIN.as_bytes())
}

impl UnlockKey {
    /// Returns `None` for the empty text, which stands for a cluster without autolock.
    pub fn new(text: &str) -> Option<Self> {
        (!text.is_empty()).then(|| Self(Zeroizing::new(text.to_owned())))
    }

    /// Returns the key in a text that a user has pasted, perhaps with spaces around it.
    pub fn pasted(text: &str) -> Option<Self> {
        Self::new(text.trim()).filter(|key| key.0.starts_with("SWMKEY-1-"))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns a cipher whose key differs for each purpose.
    pub fn cipher(&self, purpose: &str) -> XChaCha20Poly1305 {
        let hash = Sha256::new()
            .chain_update(purpose)
            .chain_update(b"\0")
            .chain_update(self.as_str());
        let key = Zeroizing::new(<[u8; 32]>::from(hash.finalize()));
        XChaCha20Poly1305::new(&(*key).into())
    }

    /// Encrypts the contents of a file. Fails only beyond the cipher's limit of 256 GiB.
    pub fn seal(&self, content: &[u8], entropy: &Entropy) -> Result<String, UnlockError> {
        let mut nonce = [0_u8; 24];
        entropy.fill(&mut nonce);
        let ciphertext = self.cipher("file").encrypt((&nonce).into(), content);
        let ciphertext = ciphertext.map_err(|_| UnlockError::Malformed)?;

        let record = [&nonce[..], &ciphertext[..]].concat();
        let body = STANDARD.encode([&checksum(&record)[..], &record[..]].concat());
        Ok(format!("{BEGIN}\n{body}\n{END}\n"))
    }

    /// Decrypts the result of [`Self::seal`].
    pub fn open(&self, sealed: &[u8]) -> Result<Zeroizing<Vec<u8>>, UnlockError> {
        let (nonce, ciphertext) = parse(sealed).ok_or(UnlockError::Malformed)?;
        let content = self
            .cipher("file")
            .decrypt((&nonce).into(), &ciphertext[..]);
        content
            .map(Zeroizing::new)
            .map_err(|_| UnlockError::WrongKey)
    }
}

fn checksum(record: &[u8]) -> [u8; 32] {
    Sha256::digest(record).into()
}

/// Returns the nonce and the ciphertext of an undamaged file.
fn parse(sealed: &[u8]) -> Option<([u8; 24], Vec<u8>)> {
    let text = std::str::from_utf8(sealed).ok()?.trim_end();
    let body = text.strip_prefix(BEGIN)?.strip_suffix(END)?;
    let bytes = STANDARD.decode(body.trim()).ok()?;
    let (stored, record) = bytes.split_first_chunk::<32>()?;
    let (nonce, ciphertext) = record.split_first_chunk::<24>()?;
    (*stored == checksum(record)).then(|| (*nonce, ciphertext.to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_is_not_taken_for_a_wrong_key() {
        let key = UnlockKey::new("SWMKEY-1-a").unwrap();
        let other = UnlockKey::new("SWMKEY-1-b").unwrap();
        let sealed = key
            .seal(b"private", &Entropy::from_seed(1))
            .unwrap()
            .into_bytes();
        assert!(is_sealed(&sealed));
        assert_eq!(*key.open(&sealed).unwrap(), b"private");
        assert_eq!(other.open(&sealed), Err(UnlockError::WrongKey));

        for byte in 0..sealed.len() {
            let mut damaged = sealed.clone();
            damaged[byte] ^= 2;
            assert_eq!(
                key.open(&damaged),
                Err(UnlockError::Malformed),
                "byte {byte}"
            );
        }
    }
}
