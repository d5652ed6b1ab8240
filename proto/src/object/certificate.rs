//! The certificates of routed hosts, and the keys with which the cluster gets them.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::CertificateId;
use crate::network::route::{KeyPair, Private};
use crate::object::Meta;
use crate::time::Timestamp;

/// The keys that the cluster makes for its routes. Each is `None` until it is needed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteKeys {
    /// The self-signed certificate by which the proxies of the nodes know each other.
    pub hop: Option<KeyPair>,
    /// The CA for names below `.localhost`, `.test` and `.internal`.
    pub local_ca: Option<KeyPair>,
    pub account: Option<Account>,
}

impl RouteKeys {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The cluster's account with an ACME server.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Account {
    pub directory: String,
    /// The contact that the server knows; empty if there is none.
    pub email: String,
    pub credentials: Private,
    /// The public thumbprint of the key (RFC 7638), with which each node answers challenges.
    pub thumbprint: String,
}

/// The certificate of one host, and the state of its next order. It outlives its routes, because authorities
/// issue only a few for the same name in a week.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct Certificate {
    pub meta: Meta,
    pub host: String,
    pub issued: Option<Issued>,
    pub order: Option<Order>,
    /// `None` unless the last attempt has failed.
    pub failure: Option<Setback>,
    pub tally: Tally,
}

impl Certificate {
    pub fn id(&self) -> CertificateId {
        CertificateId::of(&self.host)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Issued {
    pub pair: KeyPair,
    /// URL of the ACME directory; empty for the cluster's own CA.
    pub directory: String,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    pub renew_at: Timestamp,
    /// Time at which the authority is asked again when to renew (RFC 9773); zero if it does not tell.
    pub ask_at: Timestamp,
}

/// The time in which the authority wants a certificate to be renewed (RFC 9773).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    pub start: Timestamp,
    pub end: Timestamp,
    /// The wait before the next question.
    pub pause: Duration,
}

/// An order that has not ended. A new leader continues it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Order {
    pub directory: String,
    pub url: String,
    /// The key of the ordered certificate, stored before the authority sees it.
    pub key: Private,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Setback {
    /// Number of failed attempts in a row, without those that had a passing error.
    pub count: u32,
    /// Number of passing errors since the last other failure.
    #[serde(skip_serializing_if = "crate::codec::is_default")]
    pub passing_count: u32,
    /// Time of the first failure of either kind.
    pub since: Timestamp,
    pub retry_at: Timestamp,
    /// The directory that was tried. Another one is tried at once.
    pub directory: String,
    /// The cause, as text for users.
    pub message: String,
    /// The result of the cluster's own request for the challenge, as text for users; empty if that has worked.
    pub hint: String,
    /// Whether the cluster could not get an account, so that all hosts wait.
    pub is_of_account: bool,
}

/// The use that a host has made of an authority's limits. A new leader must know it to stay within them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Tally {
    pub directory: String,
    /// Times of the orders of the last hours, oldest first. A failed order has the time of its failure.
    pub orders: Vec<Timestamp>,
    /// Zero until this authority has issued a certificate.
    pub first_issued_at: Timestamp,
}

/// A write of the leader's loop for certificates. Not part of the user API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CertificateRequest {
    /// Stores the keys that are not `None`. The cluster keeps its first `hop` and `local_ca`.
    StoreKeys(Box<RouteKeys>),
    /// Fails unless `meta.version` is that of the stored object, or 0 for a new one.
    Store(Box<Certificate>),
    Remove(String),
    /// Ends the wait after a failure. A user asks for this.
    Retry(String),
}
