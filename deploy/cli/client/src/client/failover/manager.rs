//! One manager of a context: its connections, and its latest answer.

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use http::{Method, StatusCode};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};

use super::PATIENCE;
use crate::client::connection::{Connections, Response};
use crate::client::request::{self, Payload};
use crate::client::version_of;
use crate::endpoint::{Endpoint, tls};

#[derive(Debug)]
struct Answer {
    received_at: Instant,
    /// Whether the answer shows that the manager can serve the cluster.
    has_served: bool,
    version: Option<String>,
}

#[derive(Debug)]
pub(super) struct Manager {
    /// The address as the context has it.
    pub(super) address: String,
    /// Whether a task pings this manager.
    pub(super) is_watched: AtomicBool,
    connections: Connections,
    /// `None` before the first answer.
    latest: Mutex<Option<Answer>>,
}

impl Manager {
    pub(super) fn new(address: String, tls: Option<&tls::Settings>) -> anyhow::Result<Self> {
        Ok(Self {
            connections: Connections::new(Endpoint::parse(&address, tls)?),
            address,
            is_watched: AtomicBool::new(false),
            latest: Mutex::default(),
        })
    }

    pub(super) fn endpoint(&self) -> &Endpoint {
        self.connections.endpoint()
    }

    pub(super) async fn send(
        &self,
        method: Method,
        target: &str,
        headers: &[(&str, String)],
        payload: Payload,
    ) -> anyhow::Result<Response> {
        let sent = self.connections.send(method, target, headers, payload);
        let response = sent.await?;

        *self.latest.lock() = Some(Answer {
            received_at: Instant::now(),
            has_served: response.status() != StatusCode::SERVICE_UNAVAILABLE,
            version: version_of(&response),
        });
        Ok(response)
    }

    /// Returns the JSON of a path, in the manager's own version of the API.
    pub(super) async fn fetch<T: DeserializeOwned>(&self, target: &str) -> anyhow::Result<T> {
        let response = self.send(Method::GET, target, &[], Payload::None).await?;
        let response = request::successful(response, target).await?;
        request::decoded(&request::whole_body(response).await?)
    }

    /// Returns whether the daemon answers a ping, with any status.
    pub(super) async fn answers_within(&self, limit: Duration) -> bool {
        // The ping bypasses `send`, because a manager without a leader answers it, too.
        let ping = self
            .connections
            .send(Method::HEAD, "/_ping", &[], Payload::None);
        matches!(timeout(limit, ping).await, Ok(Ok(_)))
    }

    pub(super) fn has_answered_since(&self, start: Instant) -> bool {
        let latest = self.latest.lock();
        latest.as_ref().is_some_and(|one| one.received_at >= start)
    }

    /// Returns whether a write can go to this manager without a probe.
    pub(super) fn has_just_served(&self) -> bool {
        let is_good = |one: &Answer| one.has_served && one.received_at.elapsed() < PATIENCE;
        self.latest.lock().as_ref().is_some_and(is_good) && self.connections.has_open()
    }

    pub(super) fn version(&self) -> Option<String> {
        self.latest.lock().as_ref()?.version.clone()
    }

    pub(super) fn disconnect(&self) {
        self.connections.close_all();
    }
}
