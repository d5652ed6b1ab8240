//! Keys of Curve25519.

use std::{fmt, io};

use gotatun::x25519;
use serde::{Deserialize, Serialize};
use zeroize::Zeroize;

pub type PublicKey = [u8; 32];

/// A private key. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrivateKey([u8; 32]);

impl PrivateKey {
    pub fn generate() -> io::Result<Self> {
        let mut key = Self([0; 32]);
        aws_lc_rs::rand::fill(&mut key.0).map_err(|_| io::Error::other("no random numbers"))?;
        Ok(key)
    }

    pub fn public(&self) -> PublicKey {
        x25519::PublicKey::from(&self.secret()).to_bytes()
    }

    pub fn expose(&self) -> &[u8; 32] {
        &self.0
    }

    pub(crate) fn secret(&self) -> x25519::StaticSecret {
        self.0.into()
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("PrivateKey")
    }
}

impl Drop for PrivateKey {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}
