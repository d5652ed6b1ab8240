//! The digests by which clients name content: SHA-256 or SHA-512.
//!
//! ## Design notes
//! All content is stored under its SHA-256. A SHA-512 is an alias, which a repository learns when a client pushes
//! content under it. So quotas, rights and garbage collection know one kind of digest, and content is stored once.

use std::fmt;
use std::io::{self, Read};

use aws_lc_rs::digest::{Context, SHA512};
use serde::{Deserialize, Serialize};
use shoal_image::Digest;
use shoal_image::content::ContentError;

use crate::reply::Refusal;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) enum AnyDigest {
    Sha256(Digest),
    /// The two halves.
    Sha512([Digest; 2]),
}

impl AnyDigest {
    pub(crate) fn parse(text: &str) -> Result<Self, Refusal> {
        let halves = |hex: &str| {
            let (first, second) = hex.split_at_checked(64)?;
            Some([Digest::from_hex(first)?, Digest::from_hex(second)?])
        };
        let digest = match text.strip_prefix("sha512:") {
            Some(hex) => halves(hex).map(Self::Sha512),
            None => text.parse().ok().map(Self::Sha256),
        };
        digest.ok_or_else(|| invalid(format!("{text:?} is not a SHA-256 or SHA-512 digest")))
    }

    /// Returns 256 bits that stand for content which the registry need not have, such as the subject of a manifest.
    pub(crate) fn key(&self) -> Digest {
        match self {
            Self::Sha256(key) | Self::Sha512([key, _]) => *key,
        }
    }

    pub(crate) fn is_alias(&self) -> bool {
        matches!(self, Self::Sha512(_))
    }

    /// Fails unless this is a digest of `content`, whose SHA-256 is `stored`.
    pub(crate) fn check(&self, stored: &Digest, content: impl Read) -> Result<(), Refusal> {
        let actual = match self {
            Self::Sha256(_) => stored.to_string(),
            Self::Sha512(_) => sha512(content).map_err(ContentError::Io)?,
        };
        if actual == self.to_string() {
            return Ok(());
        }
        let text = format!("provided digest did not match uploaded content: got {actual}");
        Err(invalid(text))
    }
}

/// Fails if a client announces an upload with an unknown algorithm.
pub(crate) fn check_algorithm(name: Option<&str>) -> Result<(), Refusal> {
    match name {
        None | Some("sha256" | "sha512") => Ok(()),
        Some(name) => Err(invalid(format!("{name:?} is neither sha256 nor sha512"))),
    }
}

fn invalid(message: String) -> Refusal {
    Refusal::invalid("DIGEST_INVALID", message)
}

fn sha512(mut content: impl Read) -> io::Result<String> {
    let mut context = Context::new(&SHA512);
    let mut buffer = vec![0; 64 << 10];
    while let length @ 1.. = content.read(&mut buffer)? {
        context.update(&buffer[..length]);
    }

    let hash = context.finish();
    let digits = hash.as_ref().iter().map(|byte| format!("{byte:02x}"));
    Ok(format!("sha512:{}", String::from_iter(digits)))
}

impl fmt::Display for AnyDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sha256(digest) => digest.fmt(f),
            Self::Sha512([first, second]) => write!(f, "sha512:{}{}", first.hex(), second.hex()),
        }
    }
}

impl From<Digest> for AnyDigest {
    fn from(digest: Digest) -> Self {
        Self::Sha256(digest)
    }
}

impl From<AnyDigest> for String {
    fn from(digest: AnyDigest) -> Self {
        digest.to_string()
    }
}

impl TryFrom<String> for AnyDigest {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text).map_err(|refusal| refusal.message)
    }
}
