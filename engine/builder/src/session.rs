//! Connections on which clients give files, secrets and credentials to their builds.
//!
//! The client is the gRPC server of its session, and [`Session`] calls it.

use std::collections::HashMap;
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::{Mutex, MutexGuard};
use shoal_image::ByteStream;
use shoal_proto::error::{ErrorKind, Failure, chain};
use shoal_registry::Credentials;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{BuildError, BuilderOptions};

mod agent;
mod assembly;
mod caller;
mod content;
mod credentials;
mod entry;
mod folder;
mod folder_cache;
pub mod given;
mod listing;
mod outputs;
mod parents;
mod receive;
mod send;
#[cfg(test)]
mod tests;
mod upload;
mod writing;

pub(crate) use self::content::ClientStore;
pub use self::credentials::{Token, TokenRequest};
pub(crate) use self::entry::go_mode;
pub use self::folder::FolderRequest;
pub use self::folder_cache::{CachedFolder, FolderCache};
pub use self::upload::UPLOAD_HOST;

use self::caller::Caller;

/// How long a build waits for a client that has announced its session but is not connected yet.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes that the client may send ahead on one stream, so that a transfer is as fast as the socket.
const STREAM_WINDOW_BYTES: u32 = 8 << 20;
/// Bytes that the client may send ahead on all streams.
const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;

/// The sessions of all clients.
#[derive(Debug)]
pub struct Sessions {
    connected: Mutex<HashMap<String, Arc<Session>>>,
    /// Notified when a session begins.
    begun: watch::Sender<()>,
    folders: Arc<FolderCache>,
    given: given::AllGiven,
}

/// What a client says of its session: headers of `POST /session`, or the metadata of `Control/Session`.
#[derive(Debug, Clone, Default)]
pub struct SessionOffer {
    pub id: String,
    pub name: String,
    /// Folders of sessions with equal keys are transferred once.
    pub shared_key: String,
    /// Methods that the client serves, such as `/moby.filesync.v1.FileSync/DiffCopy`.
    pub methods: Vec<String>,
}

/// The session of one client.
pub struct Session {
    offer: SessionOffer,
    caller: Caller,
    /// Cancelled when the client is gone.
    ended: CancellationToken,
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("offer", &self.offer)
            .finish_non_exhaustive()
    }
}

/// Ends a session when its connection is no longer served.
struct Connected<'a> {
    sessions: &'a Sessions,
    session: Arc<Session>,
}

impl Drop for Connected<'_> {
    fn drop(&mut self) {
        self.sessions.connected().remove(&self.session.offer.id);
        self.session.ended.cancel();
    }
}

impl Sessions {
    /// Opens the sessions, with the folders that earlier ones have left.
    ///
    /// # Errors
    /// Fails if the disk cannot be read or written.
    pub fn open(options: &BuilderOptions) -> Result<Self, Failure> {
        Ok(Self {
            connected: Mutex::default(),
            begun: watch::Sender::new(()),
            folders: Arc::new(FolderCache::open(options)?),
            given: given::AllGiven::default(),
        })
    }

    fn connected(&self) -> MutexGuard<'_, HashMap<String, Arc<Session>>> {
        self.connected.lock()
    }

    /// Returns the cached copies of folders, which can be listed and deleted.
    pub fn folders(&self) -> &Arc<FolderCache> {
        &self.folders
    }

    /// Returns the build context that came with the request of a build, once.
    pub(crate) fn given_context(&self, build: &str) -> Option<ByteStream> {
        self.given.take_context(build)
    }

    pub(crate) fn has_given_context(&self, build: &str) -> bool {
        self.given.has_context(build)
    }

    /// Returns the credentials that came with the request of a build.
    pub(crate) fn given_login(&self, build: &str, registry: &str) -> Option<Credentials> {
        self.given.login(build, registry)
    }

    /// Checks a session before its connection exists.
    ///
    /// # Errors
    /// Fails if the session has no id, or a client with the same id is connected.
    pub fn check(&self, offer: &SessionOffer) -> Result<(), BuildError> {
        if offer.id.is_empty() {
            return Err(BuildError::invalid("the session has no id"));
        }
        if self.connected().contains_key(&offer.id) {
            return Err(exists(&offer.id));
        }
        Ok(())
    }

    /// Serves a session on a connection until it ends. The client is the gRPC server.
    ///
    /// # Errors
    /// Fails if the connection breaks, or if a client with the same id is connected.
    pub async fn serve(
        &self,
        offer: SessionOffer,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> Result<(), BuildError> {
        self.check(&offer)?;
        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .handshake(TokioIo::new(stream))
            .await
            .map_err(|error| broken(&error))?;

        let session = Arc::new(Session {
            caller: Caller::new(sender),
            ended: CancellationToken::new(),
            offer,
        });
        let _connected = self.connect(session)?;
        connection.await.map_err(|error| broken(&error))
    }

    fn connect(&self, session: Arc<Session>) -> Result<Connected<'_>, BuildError> {
        let mut connected = self.connected();
        let id = &session.offer.id;
        if connected.contains_key(id) {
            return Err(exists(id));
        }
        connected.insert(id.clone(), Arc::clone(&session));
        drop(connected);
        self.begun.send_replace(());
        Ok(Connected {
            sessions: self,
            session,
        })
    }

    /// Returns a session. Waits a few seconds for a client that has not connected yet.
    ///
    /// # Errors
    /// Fails if the client does not connect.
    pub async fn get(&self, id: &str) -> Result<Arc<Session>, BuildError> {
        let mut begun = self.begun.subscribe();
        let found = async {
            loop {
                let session = self.connected().get(id).cloned();
                if let Some(session) = session {
                    return session;
                }
                // The sender lives as long as `self`, so this never fails.
                let _ = begun.changed().await;
            }
        };
        tokio::time::timeout(CONNECT_TIMEOUT, found)
            .await
            .map_err(|_| {
                Failure::unavailable(format!("no build client has the session {id}")).into()
            })
    }
}

fn exists(id: &str) -> BuildError {
    let message = format!("a client with the session {id} is already connected");
    Failure::new(ErrorKind::Conflict, message).into()
}

fn broken(error: &hyper::Error) -> BuildError {
    let message = format!("connection to the build client broke: {}", chain(error));
    Failure::unavailable(message).into()
}

impl Session {
    pub fn id(&self) -> &str {
        &self.offer.id
    }

    /// Returns whether the client serves a method.
    pub fn serves(&self, method: &str) -> bool {
        let mut methods = self.offer.methods.iter();
        methods.any(|served| served.eq_ignore_ascii_case(method))
    }

    /// Waits for an answer of the client. Fails as soon as the client is gone.
    async fn wait<T>(
        &self,
        answer: impl Future<Output = Result<T, BuildError>>,
    ) -> Result<T, BuildError> {
        let gone = || Failure::unavailable("the build client has disconnected").into();
        tokio::select! {
            answer = answer => {
                // The error of a request does not tell that the client is gone.
                let is_gone = self.ended.is_cancelled() || self.caller.is_closed();
                answer.map_err(|error| if is_gone { gone() } else { error })
            }
            () = self.ended.cancelled() => Err(gone()),
        }
    }
}
