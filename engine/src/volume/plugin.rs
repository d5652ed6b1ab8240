//! The client of Docker's protocol for volume plugins: JSON over HTTP on a unix socket.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::{ACCEPT, CONTENT_TYPE, HOST};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use shoal_model::go_json;
use shoal_proto::error::{ErrorKind, Failure};
use tokio::net::UnixStream;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio_util::sync::CancellationToken;

use super::discovery;

/// Time limit of a call for which only the users of the plugin wait. dockerd gives `Create` and `Mount` as long.
pub(super) const CHANGE_LIMIT: Duration = Duration::from_secs(120);
/// Time limit of a call for which the users of other drivers may wait, too.
pub(super) const QUERY_LIMIT: Duration = Duration::from_secs(2);
/// Time limit of the search for an unknown name, as in dockerd.
pub(super) const SEARCH_LIMIT: Duration = Duration::from_secs(60);
/// Largest number of threads that wait for changes by one plugin. The engine has 512 for all blocking work.
const MAX_CALLERS: usize = 128;
const MAX_ANSWER_BYTES: usize = 16 << 20;
const MEDIA_TYPE: &str = "application/vnd.docker.plugins.v1.2+json";

#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    #[error("is not installed")]
    Missing,
    #[error("is no volume driver")]
    OtherKind,
    /// The plugin has not received the call.
    #[error("cannot be reached: {0}")]
    Unreachable(String),
    /// The plugin runs, but has not received the call.
    #[error("is not ready: {0}")]
    Unready(String),
    /// The plugin may have carried the call out.
    #[error("gave no valid answer: {0}")]
    Unanswered(String),
    #[error("answered: {0}")]
    Refused(String),
}

/// The answers to all calls. Each call sets at most one of the fields.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Answer {
    err: Option<String>,
    implements: Option<Vec<String>>,
    capabilities: Option<Capabilities>,
    pub(super) mountpoint: Option<String>,
    pub(super) volume: Option<Described>,
    pub(super) volumes: Option<Vec<Described>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Capabilities {
    scope: String,
}

/// A volume as its plugin describes it.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Described {
    pub(super) name: String,
    pub(super) mountpoint: Option<String>,
    pub(super) created_at: Option<String>,
    pub(super) status: Option<Value>,
}

/// The result of the handshake.
#[derive(Debug, Clone, Copy)]
struct Activation {
    /// Inode and time of the socket. A plugin that has restarted has another socket, and needs a new handshake.
    socket: (u64, i64, i64),
    serves_volumes: bool,
    is_global: bool,
}

#[derive(Debug)]
pub(super) struct Plugin {
    pub(super) name: String,
    folders: Vec<PathBuf>,
    /// Ends all calls, so that a silent plugin does not keep the daemon from exiting.
    closed: CancellationToken,
    activation: Mutex<Option<Activation>>,
    callers: Semaphore,
}

impl Plugin {
    pub(super) fn new(name: &str, folders: Vec<PathBuf>, closed: CancellationToken) -> Self {
        Self {
            name: name.to_owned(),
            folders,
            closed,
            activation: Mutex::default(),
            callers: Semaphore::new(MAX_CALLERS),
        }
    }

    /// Returns whether the plugin is a volume driver; `None` before the first handshake.
    pub(super) fn serves_volumes(&self) -> Option<bool> {
        self.activation.lock().map(|known| known.serves_volumes)
    }

    /// Returns whether the plugin has said that all nodes see the same volumes.
    pub(super) fn is_global(&self) -> bool {
        self.activation.lock().is_some_and(|known| known.is_global)
    }

    /// Counts the calling thread as waiting for this plugin, until the permit is dropped.
    pub(super) fn admit(&self) -> Result<SemaphorePermit<'_>, CallError> {
        let permit = self.callers.try_acquire();
        permit.map_err(|_| CallError::Unready(format!("{MAX_CALLERS} calls are waiting for it")))
    }

    /// Waits before another attempt. Returns false if the engine has closed.
    pub(super) fn pause(&self, time: Duration) -> bool {
        drop(self.within(time, std::future::pending()));
        !self.closed.is_cancelled()
    }

    /// Calls `VolumeDriver.METHOD`. The time limit holds for each step of the handshake, too. Blocks.
    pub(super) fn call(
        &self,
        method: &str,
        body: &Value,
        limit: Duration,
    ) -> Result<Answer, CallError> {
        let socket =
            discovery::socket(&self.folders, &self.name).map_err(CallError::Unreachable)?;
        let socket = socket.ok_or(CallError::Missing)?;
        let activation = self.activate(&socket, limit).map_err(|error| match error {
            CallError::Unanswered(reason) | CallError::Refused(reason) => {
                CallError::Unready(reason)
            }
            other => other,
        })?;
        if !activation.serves_volumes {
            return Err(CallError::OtherKind);
        }
        self.within(
            limit,
            post(&socket, &format!("/VolumeDriver.{method}"), body),
        )
    }

    pub(super) fn get(&self, volume: &str, limit: Duration) -> Result<Described, CallError> {
        let answer = self.call("Get", &json!({"Name": volume}), limit)?;
        answer
            .volume
            .ok_or_else(|| CallError::Refused("no such volume".to_owned()))
    }

    pub(super) fn list(&self, limit: Duration) -> Result<Vec<Described>, CallError> {
        Ok(self
            .call("List", &json!({}), limit)?
            .volumes
            .unwrap_or_default())
    }

    /// Returns the error for the user.
    pub(super) fn failure(&self, doing: &str, volume: &str, error: &CallError) -> Failure {
        let name = &self.name;
        match error {
            CallError::Missing => Failure::not_found(format!(
                "error looking up volume plugin {name}: plugin \"{name}\" not found: start it, or use \
                 the driver local, which also mounts NFS and CIFS"
            )),
            _ => Failure::new(
                ErrorKind::Internal,
                format!("cannot {doing} volume {volume}: plugin {name} {error}"),
            ),
        }
    }

    fn activate(&self, path: &Path, limit: Duration) -> Result<Activation, CallError> {
        let found = path
            .metadata()
            .map_err(|error| not_connected(path, &error))?;
        let socket = (found.ino(), found.ctime(), found.ctime_nsec());
        let known = *self.activation.lock();
        if let Some(known) = known.filter(|known| known.socket == socket) {
            return Ok(known);
        }

        let ask = |route: &str| self.within(limit, post(path, route, &json!({})));
        let kinds = ask("/Plugin.Activate")?.implements.unwrap_or_default();
        let serves_volumes = kinds.iter().any(|kind| kind == "VolumeDriver");
        let capabilities = match serves_volumes.then(|| ask("/VolumeDriver.Capabilities")) {
            // Plugins need not have this call.
            None | Some(Err(CallError::Refused(_))) => None,
            Some(answer) => answer?.capabilities,
        };
        let activation = Activation {
            socket,
            serves_volumes,
            is_global: capabilities.is_some_and(|all| all.scope.eq_ignore_ascii_case("global")),
        };
        *self.activation.lock() = Some(activation);
        Ok(activation)
    }

    /// Runs a call on this thread. The store of volumes is synchronous, and also works on threads of its own.
    fn within(
        &self,
        limit: Duration,
        call: impl Future<Output = Result<Answer, CallError>>,
    ) -> Result<Answer, CallError> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let runtime = runtime.map_err(|error| CallError::Unreachable(error.to_string()))?;
        runtime.block_on(async {
            match tokio::time::timeout(limit, self.closed.run_until_cancelled(call)).await {
                Ok(Some(answer)) => answer,
                Ok(None) => Err(CallError::Unanswered("the daemon is stopping".to_owned())),
                Err(_) => Err(CallError::Unanswered(format!(
                    "it was silent for {} s",
                    limit.as_secs()
                ))),
            }
        })
    }
}

fn not_connected(socket: &Path, error: &std::io::Error) -> CallError {
    CallError::Unreachable(format!("{}: {error}", socket.display()))
}

async fn post(socket: &Path, route: &str, body: &Value) -> Result<Answer, CallError> {
    let stream = UnixStream::connect(socket)
        .await
        .map_err(|error| not_connected(socket, &error))?;
    let exchanged = exchange(stream, route, body).await;
    let (status, body) = exchanged.map_err(|error| CallError::Unanswered(error.to_string()))?;
    decode(status, &body)
}

async fn exchange(
    stream: UnixStream,
    route: &str,
    body: &Value,
) -> Result<(StatusCode, Bytes), Box<dyn std::error::Error + Send + Sync>> {
    let request = Request::post(route)
        .header(HOST, "plugin")
        .header(ACCEPT, MEDIA_TYPE)
        .header(CONTENT_TYPE, MEDIA_TYPE)
        .body(Full::new(Bytes::from(format!("{body}\n"))))?;
    // Plugins that are scripts may know the headers only as dockerd spells them.
    let mut builder = hyper::client::conn::http1::Builder::new();
    let (mut sender, connection) = builder
        .title_case_headers(true)
        .handshake::<_, Full<Bytes>>(TokioIo::new(stream))
        .await?;
    tokio::spawn(connection);

    let (head, body) = sender.send_request(request).await?.into_parts();
    let body = Limited::new(body, MAX_ANSWER_BYTES).collect().await?;
    Ok((head.status, body.to_bytes()))
}

/// Reads an answer. Plugins report errors by the field `Err`, by the status, or by both.
fn decode(status: StatusCode, body: &[u8]) -> Result<Answer, CallError> {
    let answer: Result<Answer, _> = go_json::from_slice(body);
    match answer {
        Ok(Answer {
            err: Some(reason), ..
        }) if !reason.is_empty() => Err(refused(&reason)),
        _ if !status.is_success() => Err(refused(&format!(
            "{status} {}",
            String::from_utf8_lossy(body)
        ))),
        Ok(answer) => Ok(answer),
        Err(error) => Err(CallError::Unanswered(error.to_string())),
    }
}

/// Shortens the reason, because the managers store it in the status of a task.
fn refused(reason: &str) -> CallError {
    CallError::Refused(reason.trim().chars().take(500).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_come_in_the_body_or_in_the_status() {
        let error = |status, body: &str| decode(status, body.as_bytes()).unwrap_err().to_string();
        assert_eq!(error(StatusCode::OK, r#"{"Err":"full"}"#), "answered: full");
        assert_eq!(
            error(StatusCode::BAD_GATEWAY, r#"{"err":"full"}"#),
            "answered: full"
        );
        assert_eq!(
            error(StatusCode::NOT_FOUND, "page\n"),
            "answered: 404 Not Found page"
        );
        assert!(error(StatusCode::OK, "<html>").starts_with("gave no valid answer"));
        decode(StatusCode::OK, br#"{"Err":"","Volumes":null}"#).unwrap();
    }
}
