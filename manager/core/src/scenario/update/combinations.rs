//! Updates to broken tasks, under all combinations of the settings that decide what happens next.

use std::collections::BTreeSet;

use shoal_proto::spec::{
    FailureAction, RestartCondition, RestartPolicy, ServiceMode, UpdateConfig, UpdateOrder,
};

use super::with;
use crate::testing::{Fate, World, image, with_task};

const SLOTS: u64 = 2;
const ROUNDS: u64 = 8;

#[derive(Debug, Clone, Copy)]
struct Case {
    fate: Fate,
    condition: RestartCondition,
    max_attempts: u64,
    order: UpdateOrder,
    action: FailureAction,
    history: u64,
    is_global: bool,
}

/// Takes the next digit of a number whose digits each select one of some values.
fn pick<T: Copy>(number: &mut usize, values: &[T]) -> T {
    let value = values[*number % values.len()];
    *number /= values.len();
    value
}

/// Returns the case with this number, or `None` after the last one.
fn case(mut number: usize) -> Option<Case> {
    use FailureAction::{Continue, Pause, Rollback};
    let policies = [
        (RestartCondition::Any, 0),
        (RestartCondition::Any, 2),
        (RestartCondition::OnFailure, 2),
        (RestartCondition::None, 0),
    ];
    let (condition, max_attempts) = pick(&mut number, &policies);
    let case = Case {
        fate: pick(&mut number, &Fate::BROKEN),
        condition,
        max_attempts,
        order: pick(
            &mut number,
            &[UpdateOrder::StopFirst, UpdateOrder::StartFirst],
        ),
        action: pick(&mut number, &[Pause, Continue, Rollback]),
        history: pick(&mut number, &[0, 1, 5]),
        is_global: pick(&mut number, &[false, true]),
    };
    (number == 0).then_some(case)
}

/// Runs the update of a case. Returns its last state, and the numbers of new tasks and of running old tasks.
/// Then checks that an update to a good image mends the service.
fn outcome(case: Case) -> (&'static str, u64, u64) {
    let mut world = World::new(SLOTS.into());
    world.limit_history(case.history);
    world.fates.insert("broken".to_owned(), case.fate);
    let update = UpdateConfig {
        order: case.order,
        failure_action: case.action,
        delay: std::time::Duration::from_secs(1),
        ..UpdateConfig::default()
    };
    let mut spec = with_task(with(update, SLOTS), |task| {
        task.restart = Some(RestartPolicy {
            condition: case.condition,
            max_attempts: case.max_attempts,
            ..RestartPolicy::default()
        });
    });
    if case.is_global {
        spec.mode = ServiceMode::Global;
    }
    let web = world.create(spec);
    world.run();
    world.pass(100);

    world.update(web, |spec| image(spec, "broken"));
    let mut new = BTreeSet::new();
    for _ in 0..ROUNDS {
        for _ in 0..8 {
            world.turn();
            let tasks = world.store.tasks_of_service(web);
            new.extend(
                tasks
                    .filter(|task| task.spec_version == 2)
                    .map(|task| task.id),
            );
        }
        world.pass(70);
    }
    let running = world.running(web);
    let old = running
        .iter()
        .filter(|task| task.spec.container.image == "web:1");
    let outcome = (
        world.update_state(web),
        new.len() as u64,
        old.count() as u64,
    );

    world.update(web, |spec| image(spec, "web:3"));
    for _ in 0..4 {
        world.run();
        world.pass(70);
    }
    let running = world.running(web);
    let mended = running
        .iter()
        .filter(|task| task.spec.container.image == "web:3");
    let end = (
        world.update_state(web),
        mended.count() as u64,
        running.len() as u64,
    );
    assert_eq!(
        end,
        ("completed", SLOTS, SLOTS),
        "{case:?}\n{}",
        world.show(web)
    );
    outcome
}

#[test]
fn updates_end_as_their_settings_say() {
    // The step is prime, so the sample has every value of each setting.
    check_cases(7);
}

#[test]
fn in_long_runs_every_update_ends_as_its_settings_say() {
    check_cases(1);
}

fn check_cases(step: usize) {
    let mut wrong = Vec::new();
    for case in (0..).step_by(step).map_while(case) {
        let (state, new, old) = outcome(case);
        let (expected, least_old) = match case.action {
            FailureAction::Pause => ("paused", SLOTS - 1),
            FailureAction::Continue => ("completed", 0),
            FailureAction::Rollback => ("rollback_completed", SLOTS),
        };
        let most_restarts = match (case.condition, case.max_attempts) {
            (RestartCondition::None, _) => 0,
            (_, 0) => ROUNDS,
            (_, attempts) => attempts,
        };
        if state != expected || old < least_old || new > SLOTS * (1 + most_restarts) {
            wrong.push(format!(
                "{case:?}: {state}, {new} new tasks, {old} old ones"
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
