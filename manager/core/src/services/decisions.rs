//! Decides by the load of services: judges canaries, notices failing sites, and scales.
//!
//! ## Design notes
//! Counters never enter raft. The leader asks an [`Observer`] for its [`Questions`], gets the [`Answers`] from the
//! nodes, and sends the resulting requests. The observer lives in the leader's memory only. A new leader therefore
//! counts the requests of canaries anew, and shrinks nothing until it has watched a service for five minutes.

mod evidence;
mod fisher;
mod meter;
mod scaler;
#[cfg(test)]
pub(crate) mod testing;
mod trial;
mod verdict;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_proto::control::ControlRequest;
use shoal_proto::id::{NodeId, ServiceId, TaskId};
use shoal_proto::network::requests::NodeCounts;
use shoal_proto::time::Timestamp;

pub use crate::slot::direction::is_comparing;
use crate::store::Store;
use scaler::Scaler;
use trial::Trial;
pub(crate) use verdict::{figures, shortage};
use watch::Watch;
pub(crate) use watch::is_watched;

/// Time between two rounds of questions.
pub const PERIOD: Duration = Duration::from_secs(5);

/// The figures that one round needs. All parts are empty if no service needs a decision.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Questions {
    /// The services whose requests the serving nodes have to report.
    pub requests: BTreeSet<ServiceId>,
    /// Whether the serving nodes have to report the requests of all services, without those of the tasks.
    pub watches_sites: bool,
    /// The services whose tasks have to report their processor time.
    pub processors: BTreeSet<ServiceId>,
    /// The nodes of these tasks.
    pub task_nodes: BTreeSet<NodeId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Answers {
    /// Has each node that was asked; `None` if it has not answered.
    pub requests: BTreeMap<NodeId, Option<NodeCounts>>,
    /// The answers to [`Questions::watches_sites`], in the form of `requests`.
    pub sites: BTreeMap<NodeId, Option<NodeCounts>>,
    pub processors: BTreeMap<TaskId, ProcessorTime>,
}

/// The processor time that a task has used since its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessorTime {
    /// The time of the reading, by the clock of the task's node.
    pub at: Timestamp,
    pub used: Duration,
}

/// The leader's memory of the recent load.
#[derive(Debug, Default)]
pub struct Observer {
    trials: BTreeMap<ServiceId, Trial>,
    scalers: BTreeMap<ServiceId, Scaler>,
    watches: BTreeMap<ServiceId, Watch>,
}

impl Observer {
    /// Begins a round, and forgets the services that need no more decisions.
    pub fn questions(&mut self, store: &Store, now: Timestamp) -> Questions {
        let mut former = std::mem::take(self);
        let mut questions = Questions::default();
        if store.is_unconfirmed() {
            return questions;
        }

        for service in store.services().filter(|one| !one.pending_delete) {
            let id = service.id;
            if let Some(trial) = Trial::of(store, service, former.trials.remove(&id), now) {
                questions.requests.insert(id);
                self.trials.insert(id, trial);
            }

            if is_watched(service) {
                questions.watches_sites = true;
                let watch = former
                    .watches
                    .remove(&id)
                    .unwrap_or_else(|| Watch::new(now));
                self.watches.insert(id, watch);
            }

            let Some(scaler) = Scaler::of(service, former.scalers.remove(&id)) else {
                continue;
            };
            if scaler.is_due(now) && scaler.counts_requests() {
                questions.requests.insert(id);
            } else if scaler.is_due(now) {
                let tasks = store.tasks_of_service(id).filter(|task| task.is_serving());
                let nodes = tasks.filter_map(|task| task.node_id);
                questions.task_nodes.extend(nodes);
                questions.processors.insert(id);
            }
            self.scalers.insert(id, scaler);
        }
        questions
    }

    /// Ends a round. `store` and `now` are those of its questions. A request that comes too late changes nothing.
    pub fn decide(
        &mut self,
        store: &Store,
        answers: &Answers,
        now: Timestamp,
    ) -> Vec<ControlRequest> {
        let trials = self.trials.iter_mut();
        let verdicts = trials
            .filter_map(|(id, trial)| trial.observe(store, store.service(*id)?, answers, now));

        let scalers = self.scalers.iter_mut().filter(|(_, one)| one.is_due(now));
        let steps = scalers.filter_map(|(&id, scaler)| {
            let step = scaler.observe(store, store.service(id)?, answers, now)?;
            Some(ControlRequest::Autoscale { id, step })
        });

        let sites = store.services().filter_map(|service| {
            let id = service.id;
            let watch = self.watches.get_mut(&id);
            let failure = watch.and_then(|watch| watch.observe(store, service, answers, now));
            let has_changed = failure != service.site_failure.as_deref().copied();
            let sound = self.watches.get(&id).filter(|_| failure.is_none());
            let acquitted = sound.and_then(|watch| watch.acquitted(service, now));
            (has_changed || acquitted.is_some()).then_some(ControlRequest::JudgeSite {
                id,
                failure,
                acquitted,
            })
        });
        verdicts.chain(steps).chain(sites).collect()
    }
}
