//! The dashboard that the managers serve: its setting, and the sessions of browsers.

use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::id::ServiceId;
use crate::time::Timestamp;

/// The dashboard's server listens on the loopback of each manager. Only root can open this port, so no other program
/// gets the cookies while the daemon restarts.
pub const PORT: u16 = 743;

/// The dashboard's route travels under this id, which no service has.
pub const SERVICE: ServiceId = ServiceId::from_bits(1);

/// The header in which the dashboard's server passes the secret of a link or a session to its daemon.
pub const SECRET_HEADER: &str = "shoal-session";

pub const LINK_LIFE: Duration = Duration::from_mins(10);
pub const SESSION_LIFE: Duration = Duration::from_hours(30 * 24);

/// The cluster's settings for the access of users.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AccessSpec {
    /// `None` leaves the port to each daemon's options.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users_port: Option<u16>,
    /// `None` if the managers serve no dashboard.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dashboard_host: Option<String>,
    /// The subnets whose visitors reach the dashboard. Empty for all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dashboard_allowed: Vec<IpNet>,
}

impl AccessSpec {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// A browser that has signed in, or a link with which one may do so.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Session {
    /// SHA-256 of the secret, in hexadecimal digits.
    pub digest: String,
    pub is_link: bool,
    /// The address from which the browser has signed in; empty for a link.
    pub visitor: String,
    pub created_at: Timestamp,
    pub expires_at: Timestamp,
}

impl Session {
    pub fn id(&self) -> &str {
        self.digest.get(..12).unwrap_or(&self.digest)
    }
}

/// A change of one user's sessions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionChange {
    /// Adds a link with this digest, in place of an unused one.
    Link(String),
    /// Uses up the link with the digest `link`.
    SignIn {
        link: String,
        digest: String,
        visitor: String,
    },
    /// Ends the session with this id; `None` ends all.
    End(Option<String>),
}
