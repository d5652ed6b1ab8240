//! The loop that applies the plan to the disk, and publishes the result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::error::Failure;
use shoal_proto::volume::{CopyState, Duty, Outcome, TransferReport, VolumeRecord};
use tokio::sync::watch;
use tokio::time::timeout;

use super::disk::{Pass, VolumeDisk};
use super::plan::{self, Action, Needed, Step};
use super::pulls::Pulls;
use super::state::{Copies, Orders, View, VolumeState};

/// Pause before failed actions are repeated.
const RETRY: Duration = Duration::from_secs(2);
/// Time without a change that ends a series of changes, and the longest wait for that. A turn writes to the disk, and
/// would delay each step of a script that creates or removes many volumes.
const QUIET: Duration = Duration::from_millis(20);
const LONGEST_SERIES: Duration = Duration::from_secs(5);
/// The longest chain of actions: close, retire, open a namesake, and drop its tombstone.
const ROUNDS: usize = 4;

struct Keeper {
    disk: Arc<dyn VolumeDisk>,
    pulls: Pulls,
    /// The volumes that the disk spares; `None` if they are unknown.
    needed: Option<Needed>,
    /// The failures of the present turn.
    troubles: BTreeSet<String>,
}

/// Runs until the caller drops the future, which cancels all passes.
pub(crate) async fn run(disk: Arc<dyn VolumeDisk>, state: watch::Sender<VolumeState>) {
    let mut changes = state.subscribe();
    let mut keeper = Keeper {
        pulls: Pulls::new(Arc::clone(&disk)),
        disk,
        needed: None,
        troubles: BTreeSet::new(),
    };
    loop {
        let orders = state.borrow().orders.clone();
        let logged = std::mem::take(&mut keeper.troubles);
        let view = keeper.turn(orders.as_ref()).await;
        for error in keeper.troubles.difference(&logged) {
            tracing::warn!(error, "cannot bring the volumes up to date; trying again");
        }
        state.send_if_modified(|state| std::mem::replace(&mut state.view, view) != state.view);

        tokio::select! {
            biased;
            _ = changes.wait_for(|state| state.orders != orders) => {}
            () = keeper.pulls.finished() => {}
            () = series(&*keeper.disk) => {}
            () = tokio::time::sleep(RETRY), if !keeper.troubles.is_empty() => {}
        }
    }
}

/// Waits for a change of the disk, and for those that follow at once.
async fn series(disk: &dyn VolumeDisk) {
    disk.changed().await;
    let quiet = async { while timeout(QUIET, disk.changed()).await.is_ok() {} };
    let _is_long = timeout(LONGEST_SERIES, quiet).await;
}

impl Keeper {
    async fn turn(&mut self, orders: Option<&Arc<Orders>>) -> Option<Result<Arc<View>, String>> {
        let is_ordered = |pass: &Pass| {
            let records = orders.iter().flat_map(|all| all.records.named(&pass.name));
            records
                .filter_map(plan::ordered_pass)
                .any(|one| one == *pass)
        };
        self.pulls.retain(is_ordered).await;

        let orders = orders?;
        self.spare(plan::needed(orders)).await;
        let view = self
            .converge(orders)
            .await
            .map_err(|failure| failure.message);
        self.troubles.extend(view.as_ref().err().cloned());
        Some(view.map(Arc::new))
    }

    async fn spare(&mut self, needed: Needed) {
        if self.needed.as_ref() != Some(&needed) {
            let failure = self.disk.set_needed(&needed.names, &needed.ids).await.err();
            self.needed = failure.is_none().then_some(needed);
            self.troubles.extend(failure.map(|failure| failure.message));
        }
    }

    async fn converge(&mut self, orders: &Arc<Orders>) -> Result<View, Failure> {
        let mut view = View {
            orders: Arc::clone(orders),
            copies: Copies::of(self.disk.copies().await?),
            failures: BTreeMap::new(),
            transfers: Vec::new(),
        };
        for _ in 0..ROUNDS {
            let mut steps = plan::plan(orders, &view.copies);
            steps.retain(|(copy, _)| !view.failures.contains_key(&copy.name));
            if steps.is_empty() {
                break;
            }

            for step @ (copy, _) in steps {
                if let Err(reason) = apply(&*self.disk, step).await {
                    self.troubles.insert(reason.clone());
                    view.failures.insert(copy.name.clone(), reason);
                }
            }
            view.copies = Copies::of(self.disk.copies().await?);
        }

        for record in orders.records.all() {
            if let Duty::Send(transfer) | Duty::Receive(transfer) = record.duty
                && let Some(outcome) = self.advance_move(record, &view)
            {
                view.transfers.push(TransferReport {
                    id: record.mark.id,
                    attempt: transfer.attempt,
                    outcome,
                });
            }
        }
        Ok(view)
    }

    fn advance_move(&mut self, record: &VolumeRecord, view: &View) -> Option<Outcome> {
        let failure = view.failures.get(&record.name).cloned();
        if let Some(reason) = failure.or_else(|| plan::obstacle(record, &view.copies)) {
            return Some(Outcome::Failed(reason));
        }

        // The leader may be making a verified copy the current one, so no pass must touch it again.
        let pass = plan::ordered_pass(record)?;
        let attempt = pass.transfer.attempt;
        if view.copies.has(record, CopyState::Verified { attempt }) {
            return None;
        }

        let is_last_pass = pass.transfer.is_last_pass;
        Some(match self.pulls.ensure(pass)? {
            Ok(()) if is_last_pass => {
                Outcome::Failed("the target has lost its verified copy".into())
            }
            Ok(()) => Outcome::CaughtUp,
            Err(failure) => Outcome::Failed(failure.message),
        })
    }
}

async fn apply(disk: &dyn VolumeDisk, (copy, action): Step<'_>) -> Result<(), String> {
    let (verb, result) = match action {
        Action::Open(mark) => ("open", disk.open(copy, mark).await),
        Action::Close => ("close", disk.close(copy).await),
        Action::Retire => ("retire", disk.retire(copy).await),
        Action::SetAside => ("set aside", disk.set_aside(copy).await),
        Action::DropTombstone => ("forget", disk.drop_tombstone(copy).await),
    };
    result.map_err(|failure| format!("cannot {verb} volume {}: {}", copy.name, failure.message))
}
