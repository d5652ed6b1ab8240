//! HTTP client of the Engine API: connections to the daemon, version negotiation, streams and
//! hijacked connections.

mod connection;
mod failover;
mod request;
mod scope;
pub mod stream;

use std::sync::Arc;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tokio::sync::OnceCell;

use connection::{Connections, Response};
use failover::Failover;
pub(crate) use failover::Managers;
use request::Payload;
pub use request::{Filters, Request};
pub use scope::Scope;

use crate::endpoint::Endpoint;
use crate::ssh::shell::Shell;

/// Highest API version that this client speaks.
const VERSION: &str = "1.51";

/// Shows a line to the user, while the request goes on.
pub type Warn = fn(&str);

/// Error response of the API.
#[derive(Debug)]
pub struct ApiError {
    /// HTTP status code.
    pub status: u16,
    /// Error message of the daemon.
    pub message: String,
}

impl std::fmt::Display for ApiError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Error response from daemon: {}", self.message)
    }
}

impl std::error::Error for ApiError {}

/// Returns the HTTP status if `error` is an error response of the API.
pub fn status_of(error: &anyhow::Error) -> Option<u16> {
    error.downcast_ref::<ApiError>().map(|error| error.status)
}

/// Returns whether the API answered that the object does not exist.
pub fn is_not_found(error: &anyhow::Error) -> bool {
    status_of(error) == Some(404)
}

/// Returns `None` if the API answered that the object does not exist.
pub fn unless_missing<T>(answer: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
    match answer {
        Err(error) if is_not_found(&error) => Ok(None),
        answer => answer.map(Some),
    }
}

/// Client of one daemon, or of the managers of one cluster.
#[derive(Debug)]
pub struct Client {
    daemons: Daemons,
    version: OnceCell<String>,
}

#[derive(Debug)]
enum Daemons {
    One(Connections),
    Managers(Arc<Failover>),
}

impl Client {
    /// Creates a client without connecting. The environment variable `DOCKER_API_VERSION` overrides
    /// the negotiated version.
    pub fn new(endpoint: Endpoint) -> Self {
        Self::of(Daemons::One(Connections::new(endpoint)))
    }

    /// Creates a client that asks for no version, because the daemon is this program, too.
    pub fn of_own_release(endpoint: Endpoint) -> Self {
        Self {
            daemons: Daemons::One(Connections::new(endpoint)),
            version: OnceCell::new_with(Some(VERSION.to_owned())),
        }
    }

    /// Creates a client that takes another manager if one fails, as far as `scope` allows it.
    pub(crate) fn of_managers(managers: Managers, scope: Scope) -> anyhow::Result<Self> {
        let failover = Failover::new(managers, scope)?;
        if failover.is_needless() {
            return Ok(Self::new(failover.endpoint().clone()));
        }
        Ok(Self::of(Daemons::Managers(Arc::new(failover))))
    }

    fn of(daemons: Daemons) -> Self {
        let fixed = std::env::var("DOCKER_API_VERSION")
            .ok()
            .filter(|version| !version.is_empty());
        let version =
            OnceCell::new_with(fixed.map(|version| version.trim_start_matches('v').to_owned()));
        Self { daemons, version }
    }

    /// Returns the address of the daemon in use.
    pub fn endpoint(&self) -> &Endpoint {
        match &self.daemons {
            Daemons::One(connections) => connections.endpoint(),
            Daemons::Managers(failover) => failover.endpoint(),
        }
    }

    async fn send(
        &self,
        method: http::Method,
        target: &str,
        headers: &[(&str, String)],
        payload: Payload,
    ) -> anyhow::Result<Response> {
        match &self.daemons {
            Daemons::One(connections) => connections.send(method, target, headers, payload).await,
            // The box keeps this large future out of the future of every request.
            Daemons::Managers(failover) => {
                Box::pin(failover.send(method, target, headers, payload)).await
            }
        }
    }

    /// Returns the API version for requests: the lower of the daemon's highest version and
    /// `VERSION`.
    pub async fn version(&self) -> anyhow::Result<&str> {
        let negotiate = || async {
            let theirs = match &self.daemons {
                Daemons::One(connections) => {
                    let ping = connections.send(http::Method::HEAD, "/_ping", &[], Payload::None);
                    version_of(&ping.await?)
                }
                Daemons::Managers(failover) => Box::pin(failover.version()).await?,
            };
            anyhow::Ok(lower(theirs.as_deref().unwrap_or("1.24"), VERSION).to_owned())
        };
        Ok(self.version.get_or_try_init(negotiate).await?)
    }

    pub fn get(&self, path: impl Into<String>) -> Request<'_> {
        Request::new(self, http::Method::GET, path.into())
    }

    pub fn post(&self, path: impl Into<String>) -> Request<'_> {
        Request::new(self, http::Method::POST, path.into())
    }

    pub fn put(&self, path: impl Into<String>) -> Request<'_> {
        Request::new(self, http::Method::PUT, path.into())
    }

    pub fn head(&self, path: impl Into<String>) -> Request<'_> {
        Request::new(self, http::Method::HEAD, path.into())
    }

    pub fn delete(&self, path: impl Into<String>) -> Request<'_> {
        Request::new(self, http::Method::DELETE, path.into())
    }

    /// Sends a GET request and returns the JSON of the response.
    pub async fn fetch(&self, path: impl Into<String>) -> anyhow::Result<Value> {
        self.get(path).json().await
    }
}

impl Shell {
    /// Returns a client of a daemon on the machine. `None` selects Shoal's socket.
    pub fn client(&self, socket: Option<&str>) -> Client {
        Client::new(Endpoint::Shell(self.dial(socket)))
    }
}

/// Returns the highest API version of the daemon that has sent the response.
fn version_of(response: &Response) -> Option<String> {
    let value = response.headers().get("api-version")?;
    value.to_str().ok().map(str::to_owned)
}

fn lower<'a>(left: &'a str, right: &'a str) -> &'a str {
    let number = |version: &str| {
        let (major, minor) = version.split_once('.').unwrap_or((version, "0"));
        (
            major.parse::<u32>().unwrap_or_default(),
            minor.parse::<u32>().unwrap_or_default(),
        )
    };
    if number(left) < number(right) {
        left
    } else {
        right
    }
}

/// Escapes a text for use as one segment of a URL's path or one value of its query.
pub fn escape(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'_')
        .remove(b'.')
        .remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lower_version_is_spoken() {
        assert_eq!(lower("1.41", "1.51"), "1.41");
        assert_eq!(lower("1.9", "1.51"), "1.9");
        assert_eq!(lower("1.60", "1.51"), "1.51");
    }

    #[test]
    fn escapes() {
        assert_eq!(escape("a b/c:1.0~x"), "a%20b%2Fc%3A1.0~x");
    }
}
