//! Runs the passes of the moves whose target is this node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select_all;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::id::VolumeId;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::disk::{Pass, VolumeDisk};

/// Largest number of passes while the tasks run. A busy volume never becomes equal.
const EARLY_PASSES: usize = 3;
/// After a pass of fewer bytes, a further one would not shorten the stop.
const FEW_BYTES: u64 = 1 << 20;
/// Pauses between the tries of a pass. Together, they outlast a restart of the source's daemon.
const PAUSES_SECONDS: [u64; 4] = [1, 2, 4, 8];
/// Number of volumes that load at a time, because each has its list of files in memory. Last passes count apart, so
/// that no stopped task waits for a long first pass.
const AT_ONCE: usize = 4;

struct Pull {
    pass: Pass,
    cancel: DropGuard,
    task: JoinHandle<Result<(), Failure>>,
    /// `None` while the task runs.
    result: Option<Result<(), Failure>>,
}

impl Pull {
    async fn finish(&mut self) {
        let joined = (&mut self.task).await;
        self.result = Some(joined.unwrap_or_else(|error| Err(Failure::internal(&error))));
    }
}

pub(super) struct Pulls {
    disk: Arc<dyn VolumeDisk>,
    pulls: BTreeMap<VolumeId, Pull>,
    /// For early passes, and for last ones.
    turns: [Arc<Semaphore>; 2],
}

impl Pulls {
    pub(super) fn new(disk: Arc<dyn VolumeDisk>) -> Self {
        Self {
            disk,
            pulls: BTreeMap::new(),
            turns: std::array::from_fn(|_| Arc::new(Semaphore::new(AT_ONCE))),
        }
    }

    /// Cancels the passes that are not wanted, and waits until they have ended.
    pub(super) async fn retain(&mut self, is_wanted: impl Fn(&Pass) -> bool) {
        let mut ending = Vec::new();
        for (_, pull) in self.pulls.extract_if(.., |_, pull| !is_wanted(&pull.pass)) {
            drop(pull.cancel);
            ending.extend(pull.result.is_none().then_some(pull.task));
        }
        futures::future::join_all(ending).await;
    }

    /// Starts loading a volume, unless that has begun. Returns the result once there is one.
    pub(super) fn ensure(&mut self, pass: Pass) -> Option<Result<(), Failure>> {
        let pull = self.pulls.entry(pass.mark.id).or_insert_with(|| {
            let cancel = CancellationToken::new();
            let turns = Arc::clone(&self.turns[usize::from(pass.transfer.is_last_pass)]);
            let loading = load(Arc::clone(&self.disk), pass.clone(), turns, cancel.clone());
            Pull {
                pass,
                cancel: cancel.drop_guard(),
                task: tokio::spawn(loading),
                result: None,
            }
        });
        pull.result.clone()
    }

    /// Waits for the next result. The caller may drop the future.
    pub(super) async fn finished(&mut self) {
        let running = self.pulls.values_mut().filter(|pull| pull.result.is_none());
        let running: Vec<_> = running.map(|pull| Box::pin(pull.finish())).collect();
        if running.is_empty() {
            return std::future::pending().await;
        }
        select_all(running).await;
    }
}

async fn load(
    disk: Arc<dyn VolumeDisk>,
    pass: Pass,
    turns: Arc<Semaphore>,
    cancel: CancellationToken,
) -> Result<(), Failure> {
    let _turn = cancel.run_until_cancelled(turns.acquire()).await;
    for _ in 0..EARLY_PASSES {
        let bytes = pull_with_retries(&*disk, &pass, &cancel).await?;
        if pass.transfer.is_last_pass || bytes < FEW_BYTES {
            break;
        }
    }
    Ok(())
}

async fn pull_with_retries(
    disk: &dyn VolumeDisk,
    pass: &Pass,
    cancel: &CancellationToken,
) -> Result<u64, Failure> {
    let mut pauses = PAUSES_SECONDS.into_iter().map(Duration::from_secs);
    while !cancel.is_cancelled() {
        let result = disk.pull(pass, cancel).await;
        match (result, pauses.next()) {
            (Err(failure), Some(pause)) if failure.kind == ErrorKind::Unavailable => {
                tracing::debug!(volume = pass.name, %failure, "cannot load a volume; trying again");
                cancel.run_until_cancelled(tokio::time::sleep(pause)).await;
            }
            (result, _) => return result,
        }
    }
    Err(Failure::unavailable("the move was cancelled"))
}
