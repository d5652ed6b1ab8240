//! The loops that run only on the leader: planning, membership, monitoring of nodes whose manager
//! failed, and the [duties](crate::duty).
//!
//! ## Design notes
//! The loops start when this manager is the leader and has applied all entries of earlier leaders,
//! and they stop with the leadership. Each write carries the leader's term, so that entries of a
//! former leader are refused. After an error, a loop starts again with increasing delays, and
//! [`crate::Health`] shows the error. All state that must survive the leader is in the store.

mod lost_nodes;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use shoal_kit::backoff::Backoff;
use shoal_kit::blocking;
use shoal_manager_core::reconcile::Planner;
use shoal_manager_core::services::timeline::corrections;
use shoal_manager_core::store::Store;
use shoal_manager_core::store::change::Change;
use shoal_manager_core::store::plan::Plan;
use shoal_proto::time::Timestamp;
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;

use crate::ca::rotation;
use crate::dispatcher::orphans;
use crate::duty;
use crate::inner::{Inner, ManagerHandle};
use crate::raft::node::ProposeError;
use crate::raft::state::may_concern_tasks;
use crate::raft::types::{BatchBody, Outcome};
use crate::work_thread::WorkThread;

/// Shortest pause after a pass. All changes during the pause are planned together.
const GAP: Duration = Duration::from_millis(2);
/// Longest pause after a pass. Between `GAP` and this limit, the pause is as long as the planning
/// took. The time for writing the plan counts as a part of it.
const GAP_LIMIT: Duration = Duration::from_millis(50);
/// Interval between passes over everything, in case a change was overlooked.
const RESYNC: Duration = Duration::from_secs(30);
/// Such a pass delays all other plans, so the interval grows by this time for each task and node.
const RESYNC_PER_OBJECT: Duration = Duration::from_millis(3);
/// Number of attempts to correct times. What remains is corrected by the next leader.
const CORRECTIONS: usize = 5;
/// Number of corrected objects in one entry. If one of them has changed, the whole entry is refused.
const CORRECTION_BATCH: usize = 50;
/// Time after which the health reports that a plan waits for a majority.
const WRITE: Duration = Duration::from_secs(10);
/// Pause before the loops start again after one of them has panicked.
const AFTER_PANIC: Duration = Duration::from_secs(5);

/// The reason why the reconcile loop stopped.
#[derive(Debug, thiserror::Error)]
enum PassError {
    #[error("this manager is not the leader any more")]
    Deposed,
    #[error("a planner failed: {0}")]
    Planner(String),
    #[error("cannot commit a plan: {0}")]
    Write(String),
}

fn resync_interval(store: &Store) -> Duration {
    let objects = u32::try_from(store.task_count() + store.nodes().len()).unwrap_or(u32::MAX);
    RESYNC.max(RESYNC_PER_OBJECT * objects)
}

/// Waits until one of the loops panics. Loops that end in another way do not count.
async fn first_panic(loops: &mut JoinSet<()>) -> JoinError {
    while let Some(end) = loops.join_next().await {
        if let Err(error) = end {
            return error;
        }
    }
    std::future::pending().await
}

impl Inner {
    /// Runs the loops of the leader whenever this manager is the leader.
    pub(crate) async fn run_leadership(self: Arc<Self>) {
        let mut views = self.raft.views();
        let mut states = self.raft.cell().subscribe();
        loop {
            let Some(term) = self.raft.leading() else {
                tokio::select! {
                    () = self.stop.cancelled() => return,
                    changed = views.changed() => if changed.is_err() { return },
                    changed = states.changed() => if changed.is_err() { return },
                }
                continue;
            };
            let acted = Arc::new(AtomicBool::new(false));
            let mut loops = JoinSet::new();
            loops.spawn(Arc::clone(&self).run_levels(term));
            let leading = async {
                self.until_usable_level().await;
                self.start_loops(&mut loops, term, &acted);
                first_panic(&mut loops).await
            };
            let mut ended = self.raft.views();
            let panic = tokio::select! {
                () = self.stop.cancelled() => return,
                _ = ended.wait_for(|view| !view.leads || view.term != term) => None,
                error = leading => Some(error),
            };
            loops.shutdown().await;
            if let Some(error) = panic {
                tracing::error!(%error, "a loop of the leader has a defect; all of them will be restarted");
                self.health
                    .send_modify(|health| health.reconcile = Some(error.to_string()));
                self.stop
                    .run_until_cancelled(tokio::time::sleep(AFTER_PANIC))
                    .await;
            } else if acted.load(Ordering::Relaxed) {
                tracing::info!(term, "this manager is not the leader any more");
            }
        }
    }

    fn start_loops(self: &Arc<Self>, loops: &mut JoinSet<()>, term: u64, acted: &Arc<AtomicBool>) {
        loops.spawn(Arc::clone(self).run_reconcile(term, Arc::clone(acted)));
        loops.spawn(Arc::clone(self).run_membership(term));
        loops.spawn(orphans::run(Arc::clone(self), term));
        loops.spawn(rotation::run(Arc::clone(self), term));
        loops.spawn(lost_nodes::run(Arc::clone(self)));
        let manager = ManagerHandle {
            inner: Arc::clone(self),
            term: Some(term),
        };
        duty::start(loops, &manager);
    }

    /// Plans until the leadership ends. Sets `acted` once a majority has accepted this leader.
    async fn run_reconcile(self: Arc<Self>, term: u64, acted: Arc<AtomicBool>) {
        let mut backoff = Backoff::new(
            Duration::from_millis(100),
            Duration::from_secs(10),
            self.entropy(),
        );
        loop {
            let error = self.reconcile(term, &mut backoff, &acted).await;
            if self.raft.leading() != Some(term) {
                return;
            }
            if matches!(error, PassError::Deposed) {
                // The term is over, but the metrics do not show the new leader yet. This is not an
                // error.
                tracing::debug!(%error, "the reconcile loop pauses");
            } else {
                tracing::error!(%error, "the reconcile loop failed and will be restarted");
                self.health
                    .send_modify(|health| health.reconcile = Some(error.to_string()));
            }

            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Plans and commits changes until an error occurs or the leadership ends.
    async fn reconcile(&self, term: u64, backoff: &mut Backoff, acted: &AtomicBool) -> PassError {
        // Earlier proposals with an unknown result may still be applied. A plan that does not take
        // them into account would create the same tasks twice. After this empty entry is committed,
        // no earlier proposal can follow.
        if let Err(error) = self.write_fenced(Vec::new(), term).await {
            return error;
        }
        // A leader that was stopped regards itself as the leader when it starts again, until it hears of
        // its successor.
        if !acted.swap(true, Ordering::Relaxed) {
            tracing::info!(term, "this manager is the leader now");
        }

        let mut states = self.raft.cell().subscribe_to(may_concern_tasks);
        let mut planner = Planner::new();
        let mut ids = shoal_proto::id::TaskSeries::new(self.entropy());
        let mut thread = WorkThread::default();
        let leading_since = Instant::now();
        // An earlier leader may have had a wrong clock.
        let mut planned_at = Timestamp::MAX;
        let mut resynced_at = Instant::now();
        let mut logged = None;
        loop {
            states.borrow_and_update();
            let began = Instant::now();
            let resync = resync_interval(&self.store());
            if began >= resynced_at + resync {
                planner.reset();
                resynced_at = began;
                logged = None;
            }

            let now = self.now();
            if now < planned_at {
                if let Err(error) = self.correct_times(now, term).await {
                    return error;
                }
                planner.reset();
            }

            planned_at = now;
            planner.set_tenure(leading_since.elapsed());
            let contact = self.dispatcher.standing().judging();
            planner.set_contact(contact.map_or(Duration::ZERO, |(since, _)| since.elapsed()));
            let store = self.store();
            let planned = thread.run(move || {
                let began = Instant::now();
                let plan = planner.plan(&store, now, &mut ids);
                (planner, ids, plan, began.elapsed())
            });
            let (plan, took): (Plan, Duration);
            (planner, ids, plan, took) = match planned.await {
                Ok(planned) => planned,
                Err(error) => return PassError::Planner(error.to_string()),
            };
            if plan.invalid.is_some() && plan.invalid != logged {
                tracing::warn!(
                    reason = plan.invalid,
                    "a plan is incomplete, because one of its changes is invalid"
                );
                logged.clone_from(&plan.invalid);
            }
            let next_pass = Instant::now() + took.clamp(GAP, GAP_LIMIT);
            match self.write_plan(plan, term).await {
                Ok(true) => {}
                Ok(false) => planner.reset(),
                Err(error) => return error,
            }

            backoff.reset();
            self.health
                .send_if_modified(|health| health.reconcile.take().is_some());
            // The next pass plans all changes that happen during this pause.
            tokio::time::sleep_until(next_pass).await;
            let due = planner
                .wake_at()
                .map(|at| at.since(self.options.clock.now()));
            let timer = due
                .unwrap_or(RESYNC)
                .min(resync.saturating_sub(resynced_at.elapsed()));
            tokio::select! {
                changed = states.changed() => if changed.is_err() { return PassError::Deposed },
                () = tokio::time::sleep(timer) => {}
            }
            if self.raft.leading() != Some(term) {
                return PassError::Deposed;
            }
        }
    }

    /// Moves times back that a wrong clock left in the future. A correction whose object has changed in
    /// the meantime is planned again.
    async fn correct_times(&self, now: Timestamp, term: u64) -> Result<(), PassError> {
        for _ in 0..CORRECTIONS {
            let store = self.store();
            let planned = blocking::run(move || corrections(&store, now)).await;
            let changes = planned.map_err(|error| PassError::Planner(error.to_string()))?;
            if changes.is_empty() {
                return Ok(());
            }

            tracing::warn!(
                objects = changes.len(),
                "the clock of a manager was ahead: correcting the times that it left in the future"
            );
            for batch in changes.chunks(CORRECTION_BATCH) {
                if let Outcome::Fenced = self.write_fenced(batch.to_vec(), term).await? {
                    return Err(PassError::Deposed);
                }
            }
        }

        Ok(())
    }

    /// Commits a plan batch by batch. Returns false if a batch was refused; then everything has to
    /// be planned again.
    async fn write_plan(&self, plan: Plan, term: u64) -> Result<bool, PassError> {
        if plan.changes.is_empty() {
            return Ok(true);
        }

        for changes in plan.into_batches() {
            match self.write_fenced(changes, term).await? {
                Outcome::Refused(error) => {
                    // The store changed in the meantime. The rest of the plan may depend on the
                    // refused batch.
                    tracing::debug!(%error, "a plan was refused because the store changed; \
                     planning again");
                    return Ok(false);
                }
                Outcome::Fenced => return Err(PassError::Deposed),
                _ => {}
            }
        }

        Ok(true)
    }

    /// Commits one entry and waits for the result without a time limit: while this manager is the
    /// leader, the next plan depends on the result.
    async fn write_fenced(&self, changes: Vec<Change>, term: u64) -> Result<Outcome, PassError> {
        let body = BatchBody {
            time: self.now(),
            fence: term,
            request: None,
            changes,
        };
        let proposing = self.raft.propose(body, Duration::MAX);
        tokio::pin!(proposing);
        let outcome = match tokio::time::timeout(WRITE, &mut proposing).await {
            Ok(outcome) => outcome,
            Err(_) => {
                let waits =
                    "a plan cannot be committed: there is no majority of managers".to_owned();
                self.health
                    .send_modify(|health| health.reconcile = Some(waits));
                proposing.await
            }
        };
        match outcome {
            Ok(outcome) => Ok(outcome),
            Err(ProposeError::NotLeader) => Err(PassError::Deposed),
            Err(error) => Err(PassError::Write(error.to_string())),
        }
    }
}
