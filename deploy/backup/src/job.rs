//! The surroundings of one order: its cancellation, its progress, and its means.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use shoal_copier::{Control, Error, Summary, Target};
use shoal_engine::Engine;
use shoal_engine::volume::{Role, Spare};
use shoal_proto::error::{Failure, chain};
use shoal_proto::object::backup::order::{Item, Peer, Progress};
use shoal_proto::volume::{Mark, NeededImage};
use tokio_util::sync::{CancellationToken, DropGuard};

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

type ReadBytes = Box<dyn Fn() -> (u64, u64) + Send>;

#[derive(Default)]
struct Status {
    step: String,
    bytes: Option<ReadBytes>,
    pause: Duration,
    has_found_damage: bool,
}

/// Work is never dropped, because threads and containers could outlast the copies that they write. It watches `cancel`.
#[derive(Clone)]
pub(crate) struct Job {
    pub(crate) engine: Engine,
    pub(crate) membership: Option<Arc<dyn Membership>>,
    pub(crate) cancel: CancellationToken,
    status: Arc<Mutex<Status>>,
}

impl Job {
    pub(crate) fn new(engine: Engine, membership: Option<Arc<dyn Membership>>) -> Self {
        Self {
            engine,
            membership,
            cancel: CancellationToken::new(),
            status: Arc::default(),
        }
    }

    pub(crate) fn begin(&self, step: impl Into<String>) {
        let mut status = self.status.lock();
        status.step = step.into();
        status.bytes = None;
    }

    pub(crate) fn advance(&self, done_bytes: u64, total_bytes: u64) {
        self.status.lock().bytes = Some(Box::new(move || (done_bytes, total_bytes)));
    }

    pub(crate) fn progress(&self) -> Progress {
        let status = self.status.lock();
        let (done_bytes, total_bytes) = status.bytes.as_ref().map_or((0, 0), |read| read());
        Progress {
            step: status.step.clone(),
            done_bytes,
            total_bytes,
        }
    }

    pub(crate) fn note_pause(&self, pause: Duration) {
        self.status.lock().pause = pause;
    }

    pub(crate) fn pause(&self) -> Duration {
        self.status.lock().pause
    }

    pub(crate) fn note_damage(&self) {
        self.status.lock().has_found_damage = true;
    }

    pub(crate) fn has_found_damage(&self) -> bool {
        self.status.lock().has_found_damage
    }

    /// Begins a step of the copier. Its control is cancelled with the order, and when the guard is dropped.
    pub(crate) fn begin_copy(&self, step: impl Into<String>) -> (Control, DropGuard) {
        self.begin(step);
        let token = self.cancel.child_token();
        let control = Control::cancelled_by(token.clone());
        let watched = control.clone();
        self.status.lock().bytes = Some(Box::new(move || {
            let progress = watched.progress();
            (progress.done_bytes, progress.total_bytes)
        }));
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
        self.unless_cancelled(membership.obtain(image)).await
    }

    /// Returns the copies of the items for each role in turn. Waits while another order uses one of them.
    pub(crate) async fn take(
        &self,
        roles: &[Role],
        items: &[Item],
    ) -> Result<Vec<Arc<Spare>>, Failure> {
        let of_role = |role: &Role| {
            Vec::from_iter(
                items
                    .iter()
                    .map(|item| (*role, item.name.clone(), item.mark.id)),
            )
        };
        let wanted = Vec::from_iter(roles.iter().flat_map(of_role));
        loop {
            let store = self.engine.volumes().store();
            let wanted = wanted.clone();
            if let Some(spares) = blocking(move || store.take_spares(&wanted)).await? {
                return Ok(spares.into_iter().map(Arc::new).collect());
            }
            self.begin("waiting for another backup or copy");
            let turn = async {
                tokio::time::sleep(TURN).await;
                Ok(())
            };
            self.unless_cancelled(turn).await?;
        }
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
