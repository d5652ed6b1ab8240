//! The encryption of cosign's private keys: NaCl's secretbox, with a key that scrypt derives from a password.

use aws_lc_rs::error::Unspecified;
use base64::prelude::{BASE64_STANDARD, Engine};
use crypto_secretbox::XSalsa20Poly1305;
use crypto_secretbox::aead::{Aead, KeyInit};
use serde_json::{Value, json};
use zeroize::Zeroizing;

use crate::private_key::PrivateKeyError;

const KDF: &str = "scrypt";
const CIPHER: &str = "nacl/secretbox";
const NONCE_BYTES: usize = 24;

/// Logarithm of scrypt's `N` for new keys.
const COST: u8 = 16;
/// Other costs are refused, because a damaged file could ask for any amount of memory.
const KNOWN_COSTS: [u8; 3] = [15, COST, 17];
const BLOCK_SIZE: u32 = 8;

struct Sealed {
    cost: u8,
    salt: Vec<u8>,
    nonce: [u8; NONCE_BYTES],
    ciphertext: Vec<u8>,
}

impl Sealed {
    fn parse(json: &[u8]) -> Option<Self> {
        let json: Value = serde_json::from_slice(json).ok()?;
        if json["kdf"]["name"] != KDF || json["cipher"]["name"] != CIPHER {
            return None;
        }

        let bytes = |field: &Value| BASE64_STANDARD.decode(field.as_str()?).ok();
        let is_used = |cost: &u8| json["kdf"]["params"] == parameters(*cost);
        Some(Self {
            cost: KNOWN_COSTS.into_iter().find(is_used)?,
            salt: bytes(&json["kdf"]["salt"])?,
            nonce: bytes(&json["cipher"]["nonce"])?.try_into().ok()?,
            ciphertext: bytes(&json["ciphertext"])?,
        })
    }
}

fn parameters(cost: u8) -> Value {
    json!({ "N": 1_u32 << cost, "r": BLOCK_SIZE, "p": 1 })
}

fn cipher(password: &[u8], salt: &[u8], cost: u8) -> Result<XSalsa20Poly1305, Unspecified> {
    let parameters = scrypt::Params::new(cost, BLOCK_SIZE, 1).map_err(|_| Unspecified)?;
    let mut key = Zeroizing::new([0; 32]);
    scrypt::scrypt(password, salt, &parameters, &mut *key).map_err(|_| Unspecified)?;
    XSalsa20Poly1305::new_from_slice(&*key).map_err(|_| Unspecified)
}

pub(crate) fn seal(secret: &[u8], password: &[u8]) -> Result<String, Unspecified> {
    let mut salt = [0; 32];
    let mut nonce = [0; NONCE_BYTES];
    aws_lc_rs::rand::fill(&mut salt)?;
    aws_lc_rs::rand::fill(&mut nonce)?;

    let ciphertext = cipher(password, &salt, COST)?.encrypt(&nonce.into(), secret);
    let sealed = json!({
        "kdf": { "name": KDF, "params": parameters(COST), "salt": BASE64_STANDARD.encode(salt) },
        "cipher": { "name": CIPHER, "nonce": BASE64_STANDARD.encode(nonce) },
        "ciphertext": BASE64_STANDARD.encode(ciphertext.map_err(|_| Unspecified)?),
    });
    Ok(sealed.to_string())
}

pub(crate) fn open(json: &[u8], password: &[u8]) -> Result<Zeroizing<Vec<u8>>, PrivateKeyError> {
    let sealed = Sealed::parse(json).ok_or(PrivateKeyError::Encryption)?;
    cipher(password, &sealed.salt, sealed.cost)?
        .decrypt(&sealed.nonce.into(), sealed.ciphertext.as_slice())
        .map(Zeroizing::new)
        .map_err(|_| PrivateKeyError::Password)
}
