//! The root certificates of a cluster, and the tokens with which nodes join it.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::spec::{Labels, NodeRole};
use crate::time::Timestamp;

/// The root that signs the certificates of a cluster, and the two tokens that name this root.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RootCa {
    /// Root certificate in PEM format.
    pub certificate_pem: String,
    /// Private key of the root in PEM format; empty if only external CAs have it. Encrypted on disk like the rest
    /// of the store; never printed.
    pub key_pem: String,
    pub worker_token: String,
    pub manager_token: String,
    /// SHA-256 digests, in hexadecimal, of the last tokens that were rotated or removed. A node that joins with such
    /// a token gets a message that says so.
    pub retired_tokens: Vec<String>,
    /// Servers that sign in the place of the managers, in the order in which they are asked.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub external_cas: Vec<ExternalCa>,
    /// `None` while the nodes have to trust no other root.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rotation: Option<RootRotation>,
}

/// A root certificate with the means to sign for it. The fields are those of [`RootCa`].
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Root {
    pub certificate_pem: String,
    pub key_pem: String,
    pub external_cas: Vec<ExternalCa>,
}

/// A server with the signing API of CFSSL.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ExternalCa {
    pub url: String,
    /// Further members of each request: `profile` and `label`.
    pub options: Labels,
}

/// The roots that nodes trust besides the signing one; see `shoal_manager::ca::rotation`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RootRotation {
    /// Differs for each request of a rotation.
    pub number: u64,
    /// The root that signs as soon as all nodes trust it; `None` from then on.
    pub next: Option<Root>,
    /// Roots from which nodes may still have certificates.
    pub former: Vec<Root>,
}

impl RootCa {
    /// Returns the root that signs new certificates.
    pub fn signer(&self) -> Root {
        Root {
            certificate_pem: self.certificate_pem.clone(),
            key_pem: self.key_pem.clone(),
            external_cas: self.external_cas.clone(),
        }
    }

    /// Returns the root that waits for the trust of all nodes.
    pub fn next_root(&self) -> Option<&Root> {
        self.rotation.as_ref()?.next.as_ref()
    }

    /// Returns the root that remains after the rotation, or the only root.
    pub fn target(&self) -> Root {
        self.next_root().cloned().unwrap_or_else(|| self.signer())
    }

    /// Returns all trusted roots, the signing one first.
    pub fn roots(&self) -> Vec<Root> {
        let mut roots = vec![self.signer()];
        if let Some(rotation) = &self.rotation {
            roots.extend(rotation.next.iter().chain(&rotation.former).cloned());
        }
        roots
    }

    /// Returns the certificates of [`Self::roots`] in PEM format. Nodes confirm a step of a rotation by reporting this
    /// text. It names the rotation, so that a report from an earlier one with the same roots confirms nothing.
    pub fn trust_pem(&self) -> String {
        let rotation = self.rotation.as_ref();
        let title = rotation.map(|rotation| format!("Rotation {}\n", rotation.number));
        let roots = self.roots().into_iter().map(|root| root.certificate_pem);
        title.into_iter().chain(roots).collect()
    }
}

impl fmt::Debug for RootCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RootCa")
            .field("certificate_pem", &self.certificate_pem)
            .field("rotation", &self.rotation)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for Root {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Root")
            .field("certificate_pem", &self.certificate_pem)
            .finish_non_exhaustive()
    }
}

/// The rights and limits of a [`LimitedToken`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TokenSpec {
    pub role: NodeRole,
    /// Validity period; `None` if the token does not expire.
    pub ttl: Option<Duration>,
    /// Number of nodes that may join; `None` for any number.
    pub uses: Option<u32>,
    /// Labels that these nodes get.
    pub labels: Labels,
}

/// A join token that a user has created besides the two of the [`RootCa`]. The token itself is not stored.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LimitedToken {
    /// SHA-256 digest of the token, in hexadecimal.
    pub digest: String,
    pub spec: TokenSpec,
    pub created_at: Timestamp,
    /// Number of nodes that have joined. They are counted only if the spec limits them.
    pub used: u32,
    /// Counted nodes that had no session yet at the last use. They may repeat a request whose answer got lost.
    pub joining: Vec<NodeId>,
}

impl LimitedToken {
    /// Returns the name under which users list and remove the token.
    pub fn id(&self) -> &str {
        self.digest.get(..12).unwrap_or(&self.digest)
    }

    /// Returns `None` if the token does not expire.
    pub fn expires_at(&self) -> Option<Timestamp> {
        self.spec.ttl.map(|ttl| self.created_at.after(ttl))
    }

    pub fn has_expired(&self, now: Timestamp) -> bool {
        self.expires_at().is_some_and(|end| now >= end)
    }

    pub fn is_used_up(&self) -> bool {
        self.spec.uses.is_some_and(|uses| self.used >= uses)
    }
}
