//! Receivers: the outside servers that hear of problems, or get heartbeats.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use strum::{EnumString, IntoStaticStr};

use super::Problem;
use crate::id::ReceiverId;
use crate::object::Meta;
use crate::object::backup::Hidden;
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
#[derive(EnumString, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
#[strum(parse_err_ty = String, parse_err_fn = unknown_form)]
pub enum Form {
    #[default]
    Json,
    Slack,
    Discord,
    Ntfy,
    /// A call each minute, and no messages.
    Heartbeat,
}

fn unknown_form(text: &str) -> String {
    format!("invalid type {text:?}: expected json, slack, discord, ntfy or heartbeat")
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
