//! The surroundings of one order: its cancellation, its progress, and its means.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use shoal_copier::{Control, Error, Summary, Target};
use shoal_engine::Engine;
use shoal_engine::volume::{Role, Spare};
use shoal_proto::error::{Failure, chain};
use shoal_proto::object::backup::order::{Item, Peer, Repository};
use shoal_proto::volume::{Mark, NeededImage};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::bucket::Bucket;
use crate::reader::Memory;
use crate::socket::Socket;
use crate::status::{LONG_PATIENCE, Status};

/// Pause between two looks at copies that another order uses.
const TURN: Duration = Duration::from_millis(100);

/// Begins each failure for a lack of space or inodes.
pub(crate) const NO_ROOM: &str = "the node's disk has no room";

/// The means that a node has only while it is in a cluster.
pub trait Membership: Send + Sync + 'static {
    /// Gets an image from other nodes or from its registry.
    fn obtain<'a>(&'a self, image: &'a NeededImage) -> BoxFuture<'a, Result<(), Failure>>;

    /// Makes the target equal to one item of a peer's offer. Returns only when nothing writes to the target any more.
    fn fetch<'a>(
        &'a self,
        peer: Peer,
        ticket: u64,
        mark: Mark,
        target: Target,
        control: &'a Control,
    ) -> BoxFuture<'a, Result<Summary, Failure>>;
}

/// Work is never dropped, because threads and containers could outlast the copies that they write. It watches `cancel`.
#[derive(Clone)]
pub(crate) struct Job {
    pub(crate) engine: Engine,
    pub(crate) membership: Option<Arc<dyn Membership>>,
    pub(crate) cancel: CancellationToken,
    pub(crate) memory: Arc<Memory>,
    /// `None` unless a manager serves the order's bucket.
    pub(crate) socket: Option<Arc<Socket>>,
    pub(crate) status: Arc<Status>,
}

impl Job {
    pub(crate) fn begin(&self, step: impl Into<String>) {
        self.status.begin(step.into());
    }

    pub(crate) async fn bucket(&self, repository: &Repository) -> Result<Bucket, Failure> {
        let engine = self.engine.clone();
        let client = blocking(move || engine.registry().web_client_without_redirects()).await?;
        Bucket::open(client, repository).await
    }

    /// Begins a step of the copier. Its control is cancelled with the order, and when the guard is dropped.
    pub(crate) fn begin_copy(&self, step: impl Into<String>) -> (Control, DropGuard) {
        self.begin(step);
        let token = self.cancel.child_token();
        let control = Control::cancelled_by(token.clone());
        self.status.follow(control.clone());
        (control, token.drop_guard())
    }

    pub(crate) async fn unless_cancelled<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let ended = self.cancel.run_until_cancelled(work).await;
        ended.ok_or_else(|| Failure::unavailable("the order was cancelled"))?
    }

    /// Outside of a cluster, the node must have the image.
    pub(crate) async fn obtain(&self, image: &NeededImage) -> Result<(), Failure> {
        let Some(membership) = &self.membership else {
            return Ok(());
        };
        self.begin("getting the image");
        self.status.allow(LONG_PATIENCE);
        let obtained = self.unless_cancelled(membership.obtain(image)).await;
        self.begin("starting restic");
        obtained
    }

    /// Returns the copies of the items for each role in turn. Waits while another order uses one of them.
    pub(crate) async fn take(
        &self,
        roles: &[Role],
        items: &[Item],
    ) -> Result<Vec<Arc<Spare>>, Failure> {
        loop {
            if let Some(spares) = self.try_take(roles, items).await? {
                return Ok(spares);
            }
            self.wait_for_turn().await?;
        }
    }

    /// Returns `None` while another order uses one of the copies.
    pub(crate) async fn try_take(
        &self,
        roles: &[Role],
        items: &[Item],
    ) -> Result<Option<Vec<Arc<Spare>>>, Failure> {
        let of_role = |role: &Role| {
            Vec::from_iter(
                items
                    .iter()
                    .map(|item| (*role, item.name.clone(), item.mark.id)),
            )
        };
        let wanted = Vec::from_iter(roles.iter().flat_map(of_role));
        let store = self.engine.volumes().store();
        let spares = blocking(move || store.take_spares(&wanted)).await?;
        Ok(spares.map(|spares| spares.into_iter().map(Arc::new).collect()))
    }

    pub(crate) async fn wait_for_turn(&self) -> Result<(), Failure> {
        self.wait("waiting for another backup or copy", TURN).await
    }

    /// Such a wait is no lack of progress.
    pub(crate) async fn wait(&self, step: &str, pause: Duration) -> Result<(), Failure> {
        self.begin(step);
        self.unless_cancelled(tokio::time::sleep(pause).map(Ok))
            .await
    }
}

pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let ended = tokio::task::spawn_blocking(work).await;
    ended.map_err(|error| Failure::internal(&error))?
}

/// Runs a blocking function for each item and its copy.
pub(crate) async fn for_each(
    items: &[Item],
    spares: &[Arc<Spare>],
    work: impl Fn(&Item, &Spare) -> Result<(), Failure> + Send + 'static,
) -> Result<(), Failure> {
    let pairs = Vec::from_iter(items.iter().cloned().zip(spares.iter().cloned()));
    blocking(move || pairs.iter().try_for_each(|(item, spare)| work(item, spare))).await
}

pub(crate) fn begin_change(item: &Item, spare: &Spare) -> Result<(), Failure> {
    spare.begin_change(item.mark, &item.description)
}

pub(crate) fn target(spare: &Spare, pass: shoal_copier::Pass) -> Target {
    Target {
        folder: spare.data.clone(),
        state_folder: spare.notes.clone(),
        pass,
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the copier compares the time with the kernel's stamps on files"
)]
pub(crate) fn system_time() -> std::time::SystemTime {
    std::time::SystemTime::now()
}

pub fn copy_failure(error: Error) -> Failure {
    match error {
        Error::Space {
            unit,
            needed,
            free,
            reserve,
        } => Failure::conflict(format!(
            "{NO_ROOM} for a copy of the data: it needs {needed} more {unit}, and of {free} free {unit}, {reserve} \
             stay in reserve; free some space there"
        )),
        _ => Failure::unavailable(chain(&error)),
    }
}
