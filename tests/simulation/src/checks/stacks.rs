//! No deployment changes a service before its dependencies, or before its migration has completed.

use shoal_manager_core::store::Store;
use shoal_proto::object::job::RunState;
use shoal_proto::object::stack::{Condition, Stack, Step, StepPhase};

use crate::checks::Violation;

pub(super) fn check(store: &Store) -> Result<(), Violation> {
    for stack in store.stacks() {
        let services = stack.revision.spec.services.iter();
        for (name, service) in services.filter(|(name, _)| has_begun(&stack.steps[*name])) {
            for (awaited, dependency) in &service.depends_on {
                if !is_met(store, stack, &stack.steps[awaited], dependency.condition) {
                    return Err(Violation::new(
                        "stacks",
                        format!("{name} has not waited for {awaited}"),
                    ));
                }
            }
        }
    }
    Ok(())
}

/// A step fails without having begun if a client removes its service while it waits.
fn has_begun(step: &Step) -> bool {
    step.since_version != 0
}

fn is_met(store: &Store, stack: &Stack, step: &Step, condition: Condition) -> bool {
    if !has_begun(step) {
        return false;
    }
    let is_tolerated = step.phase == StepPhase::Failed && stack.revision.rollback_to.is_some();
    if condition != Condition::Completed || is_tolerated {
        return true;
    }

    // A client may have removed the job since, or updated it until it has forgotten the run.
    step.service
        .and_then(|id| store.service(id))
        .is_none_or(|service| {
            let runs = &service.job.runs;
            // A rollback gives a completed job a new version, but no new run.
            let first = service.job.iteration_of(step.spec_version);
            runs.iter().all(|run| run.iteration > first)
                || runs
                    .iter()
                    .any(|run| run.iteration >= first && run.state == RunState::Completed)
        })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shoal_proto::object::Service;
    use shoal_proto::object::job::Run;

    use super::*;
    use crate::checks::unique::tests::Built;

    #[test]
    fn an_application_beside_its_running_migration_is_found() {
        for (state, is_valid) in [(RunState::Completed, true), (RunState::Running, false)] {
            let mut job = Service::default();
            job.job.runs.push(Run {
                state,
                ..Run::default()
            });
            let step = Step {
                phase: StepPhase::Done,
                service: Some(job.id),
                since_version: 1,
                ..Step::default()
            };
            let mut stack = Stack {
                steps: [("app".into(), step.clone()), ("migrate".into(), step)].into(),
                ..Stack::default()
            };
            let app = Arc::make_mut(&mut stack.revision.spec)
                .services
                .entry("app".into())
                .or_default();
            app.depends_on
                .entry("migrate".into())
                .or_default()
                .condition = Condition::Completed;

            let mut built = Built::default();
            built.add(job);
            built.add(stack);
            assert_eq!(check(&built.store).is_ok(), is_valid);
        }
    }
}
