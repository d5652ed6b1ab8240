//! One pass over the steps of a deployment.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::id::IdSource;
use shoal_proto::object::stack::{Condition, Stack, StackService, StackState, Step, StepPhase};
use shoal_proto::object::{Service, TaskState};
use shoal_proto::time::Timestamp;

use super::difference::{Action, adapted, difference, has_same_tasks};
use super::readiness::{Stage, Trouble, readiness};
use super::{dependencies, leftovers};
use crate::store::Store;
use crate::store::change::{Change, StackPatch};
use crate::store::draft::Draft;
use crate::store::plan::Due;

pub(super) fn advance(draft: &mut Draft<'_>, stack: &Stack) {
    let mut pass = Pass::new(&draft.store, stack, draft.now);
    pass.run(draft.ids);
    if let Some(time) = pass.wake_at {
        draft.wake(Due::Stack(stack.id()), time);
    }

    let patch = pass.finish();
    // An object that this plan has changed gets a version that is not known yet. Its change causes another pass.
    let mut keys = patch.changes.iter().map(Change::key);
    let is_early = keys.any(|key| draft.store.get(key) != draft.base().get(key));
    let is_idle = patch.steps.is_empty() && patch.state == StackState::Deploying;
    if !is_early && !is_idle {
        draft.push(Change::Stack {
            id: stack.id(),
            patch: Box::new(patch),
            version: stack.meta.version,
        });
    }
}

/// Returns the stage that a dependency has to reach.
pub(super) const fn awaited_stage(condition: Condition) -> Stage {
    match condition {
        Condition::Started => Stage::Started,
        Condition::Healthy => Stage::Healthy,
        Condition::Completed => Stage::Done,
    }
}

/// Returns whether a service that runs once is at work. A migration that is stopped halfway may leave broken data.
pub(super) fn is_at_work(store: &Store, stack: &Stack, service: &Service) -> bool {
    let mut tasks = store.tasks_of_service(service.id);
    service.job.is_running()
        && dependencies::runs_once(&stack.revision.spec, &service.spec.name)
        && tasks.any(|task| {
            task.desired_state == TaskState::Running
                && matches!(task.status.state, TaskState::Starting | TaskState::Running)
        })
}

/// Returns the reason why a service no longer has the spec that its step gave it.
fn deviation(wanted: &StackService, step: &Step, service: &Service) -> Option<String> {
    if service.spec_version == step.spec_version {
        return None;
    }
    match &service.update_status {
        Some(status) if !status.rollback_reason.is_empty() => Some(status.message.clone()),
        _ if has_same_tasks(&service.spec, &adapted(wanted, &service.spec)) => None,
        _ => Some("another command changed the service during the deployment".to_owned()),
    }
}

struct Pass<'a> {
    /// The store with the changes of this pass.
    store: Store,
    stack: &'a Stack,
    now: Timestamp,
    patch: StackPatch,
    /// The stages of the services that have their new specs. A tolerated failure counts as done.
    stages: BTreeMap<&'a str, Stage>,
    /// The first service that cannot go on by itself, with the reason.
    stuck: Option<(&'a str, String)>,
    /// Whether any step can still end by itself.
    is_moving: bool,
    wake_at: Option<Timestamp>,
}

impl<'a> Pass<'a> {
    fn new(store: &Store, stack: &'a Stack, now: Timestamp) -> Self {
        Self {
            store: store.clone(),
            stack,
            now,
            patch: StackPatch {
                message: stack.revision.message.clone(),
                ..StackPatch::default()
            },
            stages: BTreeMap::new(),
            stuck: None,
            is_moving: false,
            wake_at: None,
        }
    }

    /// Checks the steps under way before it begins others, so that nothing is changed after a failure.
    fn run(&mut self, ids: &mut dyn IdSource) {
        let stack = self.stack;
        let order = dependencies::ordered(&stack.revision);
        for &wanted in &order {
            self.check(wanted);
        }
        for wanted in order {
            if self.patch.state == StackState::Deploying && self.is_due(wanted) {
                self.take(wanted, ids);
            }
        }

        if !self.is_moving
            && self.patch.steps.is_empty()
            && let Some((name, reason)) = self.stuck.take()
        {
            self.fail(name, reason);
        }
    }

    fn finish(mut self) -> StackPatch {
        let mut names = self.stack.steps.keys();
        let is_done = names.all(|name| self.stages.get(name.as_str()) == Some(&Stage::Done));
        if is_done && self.patch.state == StackState::Deploying {
            self.patch.state = StackState::Deployed;
            self.patch
                .changes
                .extend(leftovers::removals(&self.store, self.stack));
        }
        self.patch
    }

    fn step(&self, name: &str) -> Step {
        let step = self
            .patch
            .steps
            .get(name)
            .or_else(|| self.stack.steps.get(name));
        step.cloned().unwrap_or_default()
    }

    fn end_step(&mut self, name: &'a str, phase: StepPhase, message: String) {
        let step = Step {
            phase,
            message,
            ..self.step(name)
        };
        self.patch.steps.insert(name.to_owned(), step);
        self.stages.insert(name, Stage::Done);
    }

    fn fail(&mut self, name: &'a str, reason: String) {
        if self.patch.state == StackState::Deploying {
            self.patch.message = format!("service {name}: {reason}");
        }
        if !dependencies::may_fail(&self.stack.revision, name) {
            self.patch.state = StackState::Failed;
        }
        self.end_step(name, StepPhase::Failed, reason);
    }

    fn check(&mut self, wanted: &'a StackService) {
        let name = wanted.spec.name.as_str();
        let step = self.step(name);
        let found = step.service.and_then(|id| self.store.service(id));
        match (
            found.filter(|service| !service.pending_delete).cloned(),
            step.phase,
        ) {
            (None, _) if step.service.is_some() => {
                // The whole stack may be under removal, so even an optional service ends the deployment.
                self.fail(
                    name,
                    "the service was removed during the deployment".to_owned(),
                );
                self.patch.state = StackState::Failed;
            }
            (_, StepPhase::Done | StepPhase::Failed) => {
                self.stages.insert(name, Stage::Done);
            }
            (Some(service), StepPhase::Deploying) => match deviation(wanted, &step, &service) {
                Some(reason) => self.fail(name, reason),
                None => self.watch(name, &step, &service),
            },
            _ => {}
        }
    }

    fn watch(&mut self, name: &'a str, step: &Step, service: &Arc<Service>) {
        let readiness = readiness(&self.store, self.stack, step, service, self.now);
        self.stages.insert(name, readiness.stage);
        self.wake_at = self.wake_at.into_iter().chain(readiness.changes_at).min();
        match readiness.trouble {
            Trouble::Failed => self.fail(name, readiness.message),
            _ if readiness.stage == Stage::Done => {
                self.end_step(name, StepPhase::Done, String::new())
            }
            Trouble::Stuck => {
                self.stuck.get_or_insert((name, readiness.message));
            }
            Trouble::None | Trouble::Delayed => self.is_moving = true,
        }
    }

    fn is_due(&self, wanted: &StackService) -> bool {
        self.step(&wanted.spec.name).phase == StepPhase::Waiting
            && wanted.depends_on.iter().all(|(awaited, dependency)| {
                self.stages.get(awaited.as_str()) >= Some(&awaited_stage(dependency.condition))
            })
    }

    /// Gives a service its spec. A refusal is not final, because another step may still release a port.
    fn take(&mut self, wanted: &'a StackService, ids: &mut dyn IdSource) {
        let name = wanted.spec.name.as_str();
        let mut after = self.store.clone();
        let found = difference(
            &after,
            self.stack,
            wanted,
            self.step(name).is_forced,
            self.now,
            ids,
        );
        let difference =
            match found.and_then(|found| found.apply(&mut after, self.now).map(|()| found)) {
                Ok(difference) => difference,
                Err(failure) => {
                    self.stuck.get_or_insert((name, failure.message));
                    return;
                }
            };

        let stops_tasks = matches!(difference.action, Action::Restart | Action::Replace);
        let present = self.store.service_by_name(name);
        if stops_tasks
            && present.is_some_and(|service| is_at_work(&self.store, self.stack, service))
        {
            self.is_moving = true;
            return;
        }

        let step = Step {
            phase: StepPhase::Deploying,
            service: Some(difference.service.id),
            spec_version: difference.service.spec_version,
            since_version: self.store.version(),
            ..Step::default()
        };
        self.store = after;
        self.patch.steps.insert(name.to_owned(), step.clone());
        self.patch.changes.extend(difference.changes);
        // A changed service cannot be judged before the other planners have seen it.
        if difference.action == Action::Unchanged {
            self.watch(name, &step, &difference.service);
        }
    }
}
