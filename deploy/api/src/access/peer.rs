//! The other end of a connection, and the time for which a user's connection stays open.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use shoal_manager::ca;
use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;
use shoal_proto::object::User;
use shoal_proto::spec::dashboard::SECRET_HEADER;
use shoal_proto::time::Timestamp;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Caller;
use crate::error::ApiError;

/// A manager that is cut off hears of no removal. So it asks the leader at this interval for each open connection.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(2);
/// Longest wait for the leader. It includes the time of an election.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);

const NO_SESSION: &str =
    "this link or session has ended: ask for a new link with `shoal user link`";

/// The source of the cluster's users.
pub(crate) trait Directory: Send + Sync + 'static {
    /// Returns a store with every change that was answered before this call.
    fn confirmed(&self) -> impl Future<Output = Result<Store, ApiError>> + Send;

    /// Returns this node's store as soon as it is newer than `version`; `None` if the node has no manager any more.
    fn after(&self, version: u64) -> impl Future<Output = Option<Store>> + Send;

    fn now(&self) -> Timestamp;
}

/// The caller of one request.
pub(crate) struct Identity {
    pub caller: Caller,
    /// The store in which the user was found; `None` for other callers, who need no manager.
    pub store: Option<Store>,
}

#[derive(Clone)]
pub(crate) enum Peer {
    /// A caller whose rights do not depend on the store.
    Known(Caller),
    /// The holder of a certificate from the users' CA.
    User {
        /// The name in the certificate, by which the audit knows a removed user.
        name: Arc<str>,
        digest: Arc<str>,
        /// Whether a request of this connection has found the user.
        accepted: watch::Sender<bool>,
    },
    /// The dashboard's server, which has no rights of its own. Each request brings the secret of a browser. The value is
    /// the digest of the first session that was accepted.
    Dashboard(watch::Sender<Option<Arc<str>>>),
}

/// The digest by which the store knows a user.
#[derive(Clone, Copy)]
enum Credential<'a> {
    Certificate(&'a str),
    Session(&'a str),
}

impl Credential<'_> {
    /// Returns the caller, and the end of its access.
    fn find(self, store: &Store, now: Timestamp) -> Result<(Caller, Timestamp), ApiError> {
        match self {
            Self::Certificate(digest) => {
                let user = find_user(store, digest, now)?;
                Ok((Caller::User(Arc::new(user.clone())), user.expires_at))
            }
            Self::Session(digest) => {
                find_session(store, digest, now).ok_or_else(|| ApiError::unauthorized(NO_SESSION))
            }
        }
    }
}

impl Peer {
    pub(crate) fn user(name: &str, digest: &str) -> Self {
        Self::User {
            name: name.into(),
            digest: digest.into(),
            accepted: watch::Sender::new(false),
        }
    }

    pub(crate) fn name(&self) -> String {
        match self {
            Self::Known(caller) => caller.name(),
            Self::User { name, .. } => name.to_string(),
            Self::Dashboard(_) => String::new(),
        }
    }

    pub(crate) async fn identify(
        &self,
        directory: &impl Directory,
        headers: &HeaderMap,
    ) -> Result<Identity, ApiError> {
        match self {
            Self::Known(caller) => Ok(Identity {
                caller: caller.clone(),
                store: None,
            }),
            Self::User {
                digest, accepted, ..
            } => {
                let store = confirm(directory).await?;
                let (caller, _) = Credential::Certificate(digest).find(&store, directory.now())?;
                accepted.send_replace(true);
                Ok(Identity {
                    caller,
                    store: Some(store),
                })
            }
            Self::Dashboard(accepted) => {
                let secret = headers.get(SECRET_HEADER);
                let secret = secret.ok_or_else(|| ApiError::unauthorized(NO_SESSION))?;
                let digest = Arc::from(ca::digest(secret));
                // The connection closes with one session, so it must not carry the stream of another.
                if accepted
                    .borrow()
                    .as_ref()
                    .is_some_and(|first| *first != digest)
                {
                    return Err(ApiError::unauthorized("a connection serves one session"));
                }

                let store = confirm(directory).await?;
                let (caller, _) = Credential::Session(&digest).find(&store, directory.now())?;
                // Signing in ends the link, and its answer must still arrive.
                if matches!(&caller, Caller::Browser(browser) if !browser.session.is_link) {
                    accepted.send_replace(Some(digest));
                }
                Ok(Identity {
                    caller,
                    store: Some(store),
                })
            }
        }
    }

    /// Runs the work of a connection, and drops it when the user loses access. A connection without an accepted
    /// request stays open, so that its client can read the reason of the refusal.
    pub(crate) async fn while_valid(
        &self,
        directory: &impl Directory,
        work: impl Future<Output = ()>,
    ) {
        tokio::select! {
            biased;
            () = self.revoked(directory) => tracing::info!(
                "closed the connection of a user who is removed or expired, or whom no leader confirms"
            ),
            () = work => {}
        }
    }

    async fn revoked(&self, directory: &impl Directory) {
        let session;
        let credential = match self {
            Self::Known(_) => return pending().await,
            Self::User {
                digest, accepted, ..
            } => {
                drop(
                    accepted
                        .subscribe()
                        .wait_for(|is_accepted| *is_accepted)
                        .await,
                );
                Credential::Certificate(digest)
            }
            Self::Dashboard(accepted) => {
                drop(accepted.subscribe().wait_for(Option::is_some).await);
                session = accepted.borrow().clone().unwrap_or_default();
                Credential::Session(&session)
            }
        };
        tokio::select! {
            _ = follow_store(directory, credential) => {}
            _ = follow_leader(directory, credential) => {}
        }
    }
}

/// Ends when the user expires, or disappears from this node's store.
async fn follow_store(directory: &impl Directory, credential: Credential<'_>) -> Option<()> {
    let mut store = directory.after(0).await?;
    loop {
        let now = directory.now();
        let remaining = credential.find(&store, now).ok()?.1.since(now);
        store = timeout(remaining, directory.after(store.version()))
            .await
            .ok()??;
    }
}

/// Ends when no leader confirms the user.
async fn follow_leader(
    directory: &impl Directory,
    credential: Credential<'_>,
) -> Result<(), ApiError> {
    loop {
        sleep(CONFIRM_INTERVAL).await;
        credential.find(&confirm(directory).await?, directory.now())?;
    }
}

async fn confirm(directory: &impl Directory) -> Result<Store, ApiError> {
    timeout(CONFIRM_TIMEOUT, directory.confirmed())
        .await
        .unwrap_or_else(|_| Err(Failure::unavailable("no leader answers").into()))
        .map_err(|error| error.about("cannot confirm the user of this certificate"))
}

fn find_session(store: &Store, digest: &str, now: Timestamp) -> Option<(Caller, Timestamp)> {
    store.cluster()?.users.iter().find_map(|user| {
        let mut lasting = user.sessions.iter().filter(|one| now < one.expires_at);
        let session = lasting.find(|one| one.digest == digest)?;
        Some((Caller::browser(&user.spec, session), session.expires_at))
    })
}

fn find_user<'a>(store: &'a Store, digest: &str, now: Timestamp) -> Result<&'a User, ApiError> {
    let mut users = store
        .cluster()
        .into_iter()
        .flat_map(|cluster| &cluster.users);
    match users.find(|user| user.certificate_digest == digest) {
        Some(user) if now < user.expires_at => Ok(user),
        Some(user) => Err(ApiError::unauthorized(format!(
            "user {} expired at {}: ask an admin for a new context",
            user.spec.name, user.expires_at
        ))),
        None => Err(ApiError::unauthorized(
            "the user of this certificate was removed: ask an admin for a new context",
        )),
    }
}
