//! Measures the load of one service that scales itself, and proposes its steps.

mod window;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::id::TaskId;
use shoal_proto::object::{Service, Task};
use shoal_proto::spec::autoscale::{Step, Target};
use shoal_proto::spec::{ServiceMode, ServiceSpec};
use shoal_proto::time::Timestamp;

use super::meter::Meter;
use super::{Answers, PERIOD, ProcessorTime};
use crate::services::revision::check_growth;
use crate::slot::direction::is_unfinished;
use crate::store::Store;
use window::{Sample, Window};

/// Time that one sample covers.
const INTERVAL: Duration = Duration::from_secs(15);
/// A program loads and compiles at its start. Its processor time in this span would cause further growth.
const WARM_UP: Duration = Duration::from_secs(15);
/// The default target, as a share of a task's processors.
const DEFAULT_SHARE: f64 = 0.7;

#[derive(Debug)]
pub(super) struct Scaler {
    target: Target,
    sampled_at: Option<Timestamp>,
    meter: Meter,
    /// The last reading of each task that has warmed up.
    processors: BTreeMap<TaskId, ProcessorTime>,
    window: Window,
}

fn target_of(spec: &ServiceSpec) -> Target {
    let resources = &spec.task.resources;
    let amounts = [resources.limits.nano_cpus, resources.reservations.nano_cpus];
    let nano_cpus = amounts.into_iter().find(|amount| *amount > 0);
    let milli_cpus = nano_cpus.map_or(1000.0, |amount| amount as f64 / 1e6);
    let default = Target::MilliCpus((milli_cpus * DEFAULT_SHARE).round() as u32);
    spec.autoscale.target.unwrap_or(default)
}

fn is_warm(task: &Task, now: Timestamp) -> bool {
    now.since(task.running_since) >= WARM_UP
}

impl Scaler {
    /// Continues the `former` scaler, or begins one. Returns `None` unless the service scales itself and is not stopped.
    pub(super) fn of(service: &Service, former: Option<Self>) -> Option<Self> {
        let is_stopped = service.spec.mode.is_stopped();
        service.spec.autoscale.bounds.filter(|_| !is_stopped)?;

        let target = target_of(&service.spec);
        let former = former.filter(|scaler| scaler.target == target);
        Some(former.unwrap_or_else(|| Self {
            target,
            sampled_at: None,
            meter: Meter::default(),
            processors: BTreeMap::new(),
            window: Window::default(),
        }))
    }

    pub(super) const fn counts_requests(&self) -> bool {
        matches!(self.target, Target::OpenRequests(_))
    }

    /// A round may come a little early, and the clock may have been set back.
    pub(super) fn is_due(&self, now: Timestamp) -> bool {
        let is_recent = |at| at <= now && now.since(at) < INTERVAL - PERIOD / 2;
        !self.sampled_at.is_some_and(is_recent)
    }

    pub(super) fn observe(
        &mut self,
        store: &Store,
        service: &Arc<Service>,
        answers: &Answers,
        now: Timestamp,
    ) -> Option<Step> {
        let bounds = service.spec.autoscale.bounds?;
        let ServiceMode::Replicated { replicas } = service.spec.mode else {
            return None;
        };
        self.sampled_at = Some(now);

        let tasks = store.tasks_of_service(service.id);
        let serving = Vec::from_iter(tasks.filter(|task| task.is_serving()));
        let (load, is_complete) = if self.counts_requests() {
            let traffic = self.meter.read(service.id, &answers.requests);
            (traffic.open_requests, traffic.is_complete)
        } else {
            self.processors_in_use(&serving, answers, now)
        };

        let (to, demand) = self.window.add(Sample {
            demand: load / self.load_of_one_task(),
            allows_shrinking: is_complete && !serving.is_empty() && !is_unfinished(service),
            replicas,
            warm_tasks: serving.iter().filter(|task| is_warm(task, now)).count() as u64,
        })?;
        let to = to.clamp(bounds.min, bounds.max);
        let scaled = ServiceSpec {
            mode: ServiceMode::Replicated { replicas: to },
            ..service.spec.clone()
        };
        (to != replicas && check_growth(store, service, &scaled, now).is_ok()).then(|| Step {
            at: now,
            from: replicas,
            to,
            reason: self.reason(demand, to < replicas),
        })
    }

    /// Returns the number of processors that the warm tasks use, and whether it covers all serving tasks.
    fn processors_in_use(
        &mut self,
        serving: &[&Arc<Task>],
        answers: &Answers,
        now: Timestamp,
    ) -> (f64, bool) {
        let earlier = std::mem::take(&mut self.processors);
        let mut rates = Vec::new();
        for task in serving.iter().filter(|task| is_warm(task, now)) {
            let Some(reading) = answers.processors.get(&task.id) else {
                continue;
            };
            self.processors.insert(task.id, *reading);
            rates.extend(earlier.get(&task.id).and_then(|last| rate(last, reading)));
        }
        (rates.iter().sum(), rates.len() == serving.len())
    }

    fn load_of_one_task(&self) -> f64 {
        match self.target {
            Target::MilliCpus(amount) => f64::from(amount) / 1000.0,
            Target::OpenRequests(count) => f64::from(count),
        }
    }

    fn reason(&self, demand: f64, shrinks: bool) -> String {
        let target = self.load_of_one_task();
        let load = match self.target {
            Target::MilliCpus(_) => format!("{:.2} processors in use", demand * target),
            Target::OpenRequests(_) => format!("{:.1} open requests", demand * target),
        };
        match shrinks {
            true => {
                format!("at most {load} for five minutes, at a target of {target} for each task")
            }
            false => format!("{load}, at a target of {target} for each task"),
        }
    }
}

/// Returns `None` if the node's clock or the counter has gone back.
fn rate(earlier: &ProcessorTime, later: &ProcessorTime) -> Option<f64> {
    let elapsed = Some(later.at.since(earlier.at)).filter(|span| !span.is_zero())?;
    Some(
        later
            .used
            .checked_sub(earlier.used)?
            .div_duration_f64(elapsed),
    )
}
