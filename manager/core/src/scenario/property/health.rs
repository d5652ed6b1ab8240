//! The cheap health of a service agrees with its thorough diagnosis.

use std::sync::Arc;

use proptest::prelude::*;
use shoal_proto::object::{Service, Task};

use super::{settings, steered_event, story};
use crate::report::diagnosis::{Kind, Severity};
use crate::report::health::{Condition, TaskHealth};
use crate::services::update::is_running;
use crate::testing::World;

fn check(world: &World, service: &Arc<Service>) {
    let rated = world.health(service.id);
    let diagnosis = world.diagnosis(service.id);
    let troubles = Vec::from_iter(
        diagnosis
            .findings
            .iter()
            .filter(|one| one.severity != Severity::Note),
    );
    let finds = |kind| troubles.iter().any(|one| one.kind == kind);

    let tasks = TaskHealth::of(&world.store, service, world.now);
    let wanted = tasks.needed + tasks.done.len() as u64;
    let is_complete = diagnosis.summary == format!("{} of {wanted} tasks running", tasks.needed);
    let has_given_up_nodes = service.spec.mode.is_global() && finds(Kind::NoRestart);
    let is_serving = is_complete || has_given_up_nodes;

    let agrees = match rated.health.condition {
        Condition::Healthy => is_serving && troubles.iter().all(|one| !one.tasks.is_empty()),
        Condition::Completed => diagnosis.is_as_wanted(),
        Condition::Stopped => is_complete,
        Condition::Restarting => is_serving,
        Condition::Down => diagnosis.summary.starts_with("0 of") && !diagnosis.is_as_wanted(),
        Condition::Degraded | Condition::Starting => !is_complete && !diagnosis.is_as_wanted(),
        Condition::Canary => finds(Kind::Canary),
        Condition::UpdateHeld | Condition::UpdateFailed => finds(Kind::UpdatePaused),
        Condition::Updating => finds(Kind::Updating),
        // With the failure action "continue", the update ends, and only its waiting task is left to explain.
        Condition::UpdateStuck if !is_running(service) => troubles.iter().any(|one| {
            let has_reason = |task: &Arc<Task>| task.status.error == rated.health.reason;
            one.severity == Severity::Problem && one.tasks.iter().any(has_reason)
        }),
        Condition::RollingBack | Condition::UpdateStuck => {
            finds(Kind::Updating) || finds(Kind::RolledBack)
        }
        Condition::RolledBack => is_serving && finds(Kind::RolledBack),
        _ => false,
    };
    let messages = Vec::from_iter(troubles.iter().map(|one| &one.message));
    assert!(
        agrees,
        "{rated:?}, but {}: {messages:?}\n{}",
        diagnosis.summary,
        world.show(service.id)
    );
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 16,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]
    #[test]
    fn health_agrees_with_the_diagnosis(
        events in prop::collection::vec(steered_event(), 0..60),
        settings in settings(),
    ) {
        let mut story = story(settings);
        for event in &events {
            story.happen(event);

            // As in `service ls`, a task counts as running until it has stopped.
            let world = &mut story.world;
            world.stubborn = false;
            world.run();
            for service in world.store.services().filter(|one| !one.pending_delete) {
                check(world, service);
            }
        }
    }
}
