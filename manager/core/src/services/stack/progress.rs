//! The progress of a deployment, for users.

use std::collections::BTreeMap;

use shoal_proto::object::stack::{Condition, Stack, StackService, StepPhase};
use shoal_proto::time::Timestamp;

use super::advance::{awaited_stage, is_at_work};
use super::dependencies;
use super::readiness::{Stage, readiness};
use crate::slot::direction::{hold, is_comparing};
use crate::store::Store;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Progress {
    /// Name of the service.
    pub name: String,
    pub phase: StepPhase,
    /// Number of tasks with the service's current spec that run, or that have done their work.
    pub ready_tasks: u64,
    pub desired_tasks: u64,
    /// Reason why the service waits or has failed.
    pub message: String,
    /// Whether the service's update waits for the operator, who has to promote or resume it, or for rare requests.
    pub is_held: bool,
}

/// Returns the progress of each service in the last deployment, each after its dependencies.
pub fn progress(store: &Store, stack: &Stack, now: Timestamp) -> Vec<Progress> {
    let mut stages = BTreeMap::new();
    let mut all = Vec::new();
    for wanted in dependencies::ordered(&stack.revision) {
        let name = wanted.spec.name.as_str();
        let Some(step) = stack.steps.get(name) else {
            continue;
        };
        let mut progress = Progress {
            name: name.to_owned(),
            phase: step.phase,
            message: step.message.clone(),
            ..Progress::default()
        };
        if matches!(step.phase, StepPhase::Done | StepPhase::Failed) {
            stages.insert(name, Stage::Done);
        }

        if let Some(service) = step.service.and_then(|id| store.service(id)) {
            let readiness = readiness(store, stack, step, service, now);
            progress.ready_tasks = readiness.ready_tasks;
            progress.desired_tasks = readiness.desired_tasks;
            if step.phase == StepPhase::Deploying {
                stages.insert(name, readiness.stage);
                progress.message = readiness.message;
                progress.is_held = hold(service).is_some() && !is_comparing(service);
            }
        }
        if step.phase == StepPhase::Waiting && stack.is_deploying() {
            progress.message = obstacle(store, stack, wanted, &stages).unwrap_or_default();
        }
        all.push(progress);
    }
    all
}

/// Returns the reason why a step has not begun.
fn obstacle(
    store: &Store,
    stack: &Stack,
    wanted: &StackService,
    stages: &BTreeMap<&str, Stage>,
) -> Option<String> {
    for (awaited, dependency) in &wanted.depends_on {
        if stages.get(awaited.as_str()) < Some(&awaited_stage(dependency.condition)) {
            let event = match dependency.condition {
                Condition::Started => "has started",
                Condition::Healthy => "is healthy",
                Condition::Completed => "has completed",
            };
            return Some(format!("waits until {awaited} {event}"));
        }
    }

    let name = &wanted.spec.name;
    is_at_work(store, stack, store.service_by_name(name)?).then(|| {
        format!("waits for the end of its last run; to stop that run, use `shoal service rm {name}` and deploy again")
    })
}
