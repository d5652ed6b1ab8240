//! Makes and verifies signatures in both forms of cosign.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::private_key::{PrivateKey, PrivateKeyError};
use crate::public_key::PublicKey;

pub const BUNDLE_TYPE: &str = "application/vnd.dev.sigstore.bundle.v0.3+json";
/// Tells a signature from an attestation, which has the same wrapper.
pub const PREDICATE_TYPE: &str = "https://sigstore.dev/cosign/sign/v1";
/// Leaves room for the proof of a transparency log, which cosign adds to bundles.
pub const MAX_SIGNATURE_BYTES: usize = 32 << 10;

const STATEMENT_TYPE: &str = "application/vnd.in-toto+json";
const CLAIM_TYPE: &str = "cosign container image signature";

/// The way in which a registry stores a signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// A manifest that refers to the image: the default of cosign 3.
    Bundle,
    /// A layer under the tag `sha256-HEX.sig`: the default of cosign 2.
    Tag,
}

/// A signature with the exact text of its blob. Nodes store and exchange the JSON of this type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "Form", rename_all_fields = "PascalCase")]
pub enum Signature {
    Bundle { blob: String },
    Tag { blob: String, signature: String },
}

/// The signed bytes, and their signatures in base64.
struct Signed {
    message: Vec<u8>,
    signatures: Vec<String>,
}

impl Signature {
    /// Signs a digest such as `sha256:…`. `repository` only informs readers.
    pub fn new(
        key: &PrivateKey,
        form: Form,
        repository: &str,
        digest: &str,
    ) -> Result<Self, PrivateKeyError> {
        match form {
            Form::Bundle => Self::bundle(key, &statement(digest)),
            Form::Tag => Self::tag(key, &claim(repository, digest)),
        }
    }

    pub(crate) fn bundle(key: &PrivateKey, statement: &Value) -> Result<Self, PrivateKeyError> {
        let payload = statement.to_string();
        let bundle = json!({
            "mediaType": BUNDLE_TYPE,
            "verificationMaterial": { "publicKey": { "hint": key.public().hint() } },
            "dsseEnvelope": {
                "payload": BASE64_STANDARD.encode(&payload),
                "payloadType": STATEMENT_TYPE,
                "signatures": [{ "sig": key.sign(&dsse_message(payload.as_bytes()))? }],
            },
        });
        let blob = bundle.to_string();
        Ok(Self::Bundle { blob })
    }

    pub(crate) fn tag(key: &PrivateKey, claim: &Value) -> Result<Self, PrivateKeyError> {
        let blob = claim.to_string();
        let signature = key.sign(blob.as_bytes())?;
        Ok(Self::Tag { blob, signature })
    }

    pub fn form(&self) -> Form {
        match self {
            Self::Bundle { .. } => Form::Bundle,
            Self::Tag { .. } => Form::Tag,
        }
    }

    /// Returns whether `key` has signed the image with this digest.
    pub fn is_valid(&self, key: &PublicKey, digest: &str) -> bool {
        let Some(signed) = self.open(digest) else {
            return false;
        };
        let mut signatures = signed.signatures.iter();
        signatures.any(|signature| key.verifies(&signed.message, signature))
    }

    /// Returns whether this claims to be a signature of the digest, and is within [`MAX_SIGNATURE_BYTES`].
    pub fn is_about(&self, digest: &str) -> bool {
        self.open(digest).is_some()
    }

    fn open(&self, digest: &str) -> Option<Signed> {
        match self {
            Self::Bundle { blob } if blob.len() <= MAX_SIGNATURE_BYTES => open_bundle(blob, digest),
            Self::Tag { blob, signature }
                if blob.len() + signature.len() <= MAX_SIGNATURE_BYTES =>
            {
                open_claim(blob, signature, digest)
            }
            _ => None,
        }
    }
}

pub(crate) fn statement(digest: &str) -> Value {
    json!({
        "_type": "https://in-toto.io/Statement/v1",
        "subject": [{ "digest": { "sha256": digest.trim_start_matches("sha256:") } }],
        "predicateType": PREDICATE_TYPE,
        "predicate": {},
    })
}

pub(crate) fn claim(repository: &str, digest: &str) -> Value {
    json!({
        "critical": {
            "identity": { "docker-reference": repository },
            "image": { "docker-manifest-digest": digest },
            "type": CLAIM_TYPE,
        },
        "optional": null,
    })
}

/// Returns the bytes that the signatures of a DSSE envelope cover.
fn dsse_message(payload: &[u8]) -> Vec<u8> {
    let type_bytes = STATEMENT_TYPE.len();
    let head = format!("DSSEv1 {type_bytes} {STATEMENT_TYPE} {} ", payload.len());
    [head.as_bytes(), payload].concat()
}

fn open_bundle(blob: &str, digest: &str) -> Option<Signed> {
    let bundle: Value = serde_json::from_str(blob).ok()?;
    let envelope = &bundle["dsseEnvelope"];
    let payload = BASE64_STANDARD.decode(envelope["payload"].as_str()?).ok()?;
    let statement: Value = serde_json::from_slice(&payload).ok()?;

    let hex = digest.strip_prefix("sha256:")?;
    let mut subjects = statement["subject"].as_array()?.iter();
    let is_about = envelope["payloadType"] == STATEMENT_TYPE
        && statement["predicateType"] == PREDICATE_TYPE
        && subjects.any(|subject| subject["digest"]["sha256"] == hex);

    let entries = envelope["signatures"].as_array()?.iter();
    let signatures = entries.filter_map(|entry| entry["sig"].as_str());
    is_about.then(|| Signed {
        message: dsse_message(&payload),
        signatures: signatures.map(str::to_owned).collect(),
    })
}

fn open_claim(blob: &str, signature: &str, digest: &str) -> Option<Signed> {
    let claim: Value = serde_json::from_str(blob).ok()?;
    let critical = &claim["critical"];
    let is_about =
        critical["type"] == CLAIM_TYPE && critical["image"]["docker-manifest-digest"] == digest;

    is_about.then(|| Signed {
        message: blob.into(),
        signatures: vec![signature.to_owned()],
    })
}
