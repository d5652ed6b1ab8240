//! Receivers: the outside servers that hear of problems, or get heartbeats.

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::backup::Hidden;
use crate::id::ReceiverId;
use crate::object::Meta;
use crate::problem::Problem;
use crate::time::Timestamp;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct Receiver {
    pub meta: Meta,
    pub name: String,
    pub url: Hidden,
    pub form: Form,
    /// The messages that have not arrived yet, oldest first.
    pub outbox: Vec<Arc<Message>>,
    /// `None` before the first success.
    pub delivered_at: Option<Timestamp>,
    /// `None` unless the last attempt has failed.
    pub outage: Option<Outage>,
}

impl Receiver {
    pub fn id(&self) -> ReceiverId {
        ReceiverId::of(&self.name)
    }
}

/// The kind of request that a receiver gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Form {
    #[default]
    Json,
    Slack,
    Discord,
    Ntfy,
    /// A call each minute, and no messages.
    Heartbeat,
}

impl Form {
    const ALL: [Self; 5] = [
        Self::Json,
        Self::Slack,
        Self::Discord,
        Self::Ntfy,
        Self::Heartbeat,
    ];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Json => "json",
            Self::Slack => "slack",
            Self::Discord => "discord",
            Self::Ntfy => "ntfy",
            Self::Heartbeat => "heartbeat",
        }
    }
}

impl FromStr for Form {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|form| form.as_str() == text);
        found.ok_or_else(|| {
            format!("invalid type {text:?}: expected json, slack, discord, ntfy or heartbeat")
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Message {
    /// The version of the store before the message. A repeated delivery has the same number.
    pub number: u64,
    pub time: Timestamp,
    pub entries: Vec<Entry>,
    /// Number of further problems that have begun or ended.
    pub omitted: u64,
    /// Number of earlier messages that a full outbox has dropped.
    pub dropped: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Entry {
    pub problem: Problem,
    pub since: Timestamp,
    /// `None` for a problem that lasts.
    pub ended_at: Option<Timestamp>,
}

/// A series of failed attempts.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Outage {
    pub attempts: u32,
    /// Never contains the path of the URL.
    pub reason: String,
    pub retry_at: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    pub reason: String,
    /// The pause that the server has asked for; zero if it named none.
    pub retry_after: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReceiverRequest {
    Add {
        name: String,
        url: Hidden,
        form: Form,
    },
    Remove(String),
    /// The result of an attempt. Not part of the user API.
    Report {
        name: String,
        /// Tells the receiver from a later one of the same name.
        added_at: Timestamp,
        /// `None` for a heartbeat.
        message: Option<u64>,
        result: Result<(), Refusal>,
    },
}
