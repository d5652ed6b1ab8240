//! [`Runs`], the steps that run now. Builds that need the same step wait for one run.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use shoal_image::Digest;
use shoal_proto::error::{ErrorKind, Failure};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::AbortOnDropHandle;

use super::report::Report;
use crate::cache::StepResult;
use crate::operation::StepContext;
use crate::progress::Progress;
use crate::{BuildError, Job};

type RunResult = Result<StepResult, BuildError>;

/// All runs of this daemon.
#[derive(Debug, Default)]
pub(crate) struct Runs {
    running: Mutex<HashMap<Digest, Weak<Run>>>,
}

/// A running step. It ends when the last build that waits for it drops it.
#[derive(Debug)]
struct Run {
    /// Digest of the step in the build that has started it.
    vertex: String,
    /// Output of the step, for all builds that wait for it.
    progress: Arc<Progress>,
    result: watch::Receiver<Option<RunResult>>,
    /// Whether the build that has started the step was cancelled.
    owner: CancellationToken,
    _cancel: DropGuard,
    _task: AbortOnDropHandle<()>,
}

impl Runs {
    /// Performs `work`, or waits for another build that performs a step with the same key. Without a key,
    /// always performs it.
    ///
    /// # Errors
    /// Returns the error of the step.
    pub(crate) async fn run<F>(
        &self,
        key: Option<Digest>,
        context: &StepContext,
        report: &Report,
        work: F,
    ) -> RunResult
    where
        F: Fn(StepContext) -> BoxFuture<'static, RunResult>,
    {
        loop {
            let (run, is_own) = self.join(key, context, &work);
            let messages = run.progress.subscribe();
            let forward = messages.for_each(|message| {
                report.forward(&run.vertex, message);
                std::future::ready(())
            });
            forward.await;
            let mut result = run.result.clone();
            let result = match result.wait_for(Option::is_some).await {
                Ok(result) => result.clone(),
                Err(_) => None,
            };
            let result = result.unwrap_or_else(|| Err(defect()));
            // The other build's secrets, credentials and files have gone with its client.
            let is_orphan = !is_own && run.owner.is_cancelled();
            if result.is_ok() || !is_orphan {
                return result;
            }
        }
    }

    /// Returns the run with this key, or starts one. The flag is true in the second case.
    fn join<F>(&self, key: Option<Digest>, context: &StepContext, work: &F) -> (Arc<Run>, bool)
    where
        F: Fn(StepContext) -> BoxFuture<'static, RunResult>,
    {
        let Some(key) = key else {
            return (start(context, work), true);
        };
        let mut running = self.running.lock();
        running.retain(|_, run| run.strong_count() > 0);
        let known = running.get(&key).and_then(Weak::upgrade);
        let is_failed = |run: &Run| matches!(*run.result.borrow(), Some(Err(_)));
        if let Some(run) = known.filter(|run| !is_failed(run)) {
            return (run, false);
        }
        let run = start(context, work);
        running.insert(key, Arc::downgrade(&run));
        (run, true)
    }
}

fn start<F>(context: &StepContext, work: &F) -> Arc<Run>
where
    F: Fn(StepContext) -> BoxFuture<'static, RunResult>,
{
    let services = &context.services;
    let clock = Arc::clone(&services.options.clock);
    let progress = Arc::new(Progress::in_folder(clock, services.history.folder()));
    let cancel = CancellationToken::new();
    let job = Job {
        progress: Arc::clone(&progress),
        cancel: cancel.clone(),
        ..Job::clone(&context.job)
    };
    let work = work(StepContext {
        job: Arc::new(job),
        cancel: cancel.clone(),
        ..context.clone()
    });
    let (sender, result) = watch::channel(None);
    let output = Arc::clone(&progress);
    let task = tokio::spawn(async move {
        let result = AssertUnwindSafe(work).catch_unwind().await;
        sender.send_replace(Some(result.unwrap_or_else(|_| Err(defect()))));
        output.finish();
    });
    Arc::new(Run {
        vertex: context.vertex.to_string(),
        progress,
        result,
        owner: context.job.cancel.clone(),
        _cancel: cancel.drop_guard(),
        _task: AbortOnDropHandle::new(task),
    })
}

/// Returns the error for a step that has panicked.
pub(crate) fn defect() -> BuildError {
    let text = "the step has failed because of a defect of the daemon: see its log";
    Failure::new(ErrorKind::Internal, text).into()
}
