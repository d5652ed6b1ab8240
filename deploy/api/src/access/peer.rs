//! The other end of a connection, and the time for which a user's connection stays open.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;
use shoal_proto::object::User;
use shoal_proto::time::Timestamp;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Caller;
use crate::error::ApiError;

/// A manager that is cut off hears of no removal. So it asks the leader at this interval for each open connection.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(2);
/// Longest wait for the leader. It includes the time of an election.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);

/// The source of the cluster's users.
pub(crate) trait Directory: Send + Sync + 'static {
    /// Returns the store as this node has it; `None` if the node has no manager.
    fn local(&self) -> Option<Store>;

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
        }
    }

    pub(crate) async fn identify(&self, directory: &impl Directory) -> Result<Identity, ApiError> {
        match self {
            Self::Known(caller) => Ok(Identity {
                caller: caller.clone(),
                store: None,
            }),
            Self::User {
                digest, accepted, ..
            } => {
                let store = confirm(directory).await?;
                let user = find(&store, digest, directory.now())?;
                accepted.send_replace(true);
                Ok(Identity {
                    caller: Caller::User(Arc::new(user.clone())),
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
        let Self::User {
            digest, accepted, ..
        } = self
        else {
            return pending().await;
        };
        drop(
            accepted
                .subscribe()
                .wait_for(|is_accepted| *is_accepted)
                .await,
        );
        tokio::select! {
            _ = follow_store(directory, digest) => {}
            _ = follow_leader(directory, digest) => {}
        }
    }
}

/// Ends when the user expires, or disappears from this node's store.
async fn follow_store(directory: &impl Directory, digest: &str) -> Option<()> {
    let mut store = directory.after(0).await?;
    loop {
        let now = directory.now();
        let remaining = find(&store, digest, now).ok()?.expires_at.since(now);
        store = timeout(remaining, directory.after(store.version()))
            .await
            .ok()??;
    }
}

/// Ends when no leader confirms the user.
async fn follow_leader(directory: &impl Directory, digest: &str) -> Result<(), ApiError> {
    loop {
        sleep(CONFIRM_INTERVAL).await;
        find(&confirm(directory).await?, digest, directory.now())?;
    }
}

async fn confirm(directory: &impl Directory) -> Result<Store, ApiError> {
    timeout(CONFIRM_TIMEOUT, directory.confirmed())
        .await
        .unwrap_or_else(|_| Err(Failure::unavailable("no leader answers").into()))
        .map_err(|error| error.about("cannot confirm the user of this certificate"))
}

fn find<'a>(store: &'a Store, digest: &str, now: Timestamp) -> Result<&'a User, ApiError> {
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
