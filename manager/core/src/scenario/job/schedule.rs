//! Jobs with a schedule.

use shoal_proto::spec::{Missed, Overlap};
use shoal_proto::time::Timestamp;

use super::*;

const HOUR: i64 = 3_600;
/// A midnight after the start of every world.
const MIDNIGHT: i64 = 12 * 24 * HOUR;

/// Creates an hourly job just after midnight.
pub(super) fn hourly(mut spec: ServiceSpec) -> (World, ServiceId) {
    let mut world = World::new(1);
    at(&mut world, 0, 1);
    spec.schedule.cron = Some("0 * * * *".into());
    let id = world.create(spec);
    world.run();
    (world, id)
}

/// Sets the clock. The leader checks everything if it has gone back.
pub(super) fn at(world: &mut World, hour: i64, second: i64) {
    let now = Timestamp::from_seconds(MIDNIGHT + hour * HOUR + second);
    if now < world.now {
        world.planner.reset();
    }
    world.now = now;
    world.run();
}

/// Returns the hours for which the job has run.
fn fired(world: &World, id: ServiceId) -> Vec<i64> {
    let service = world.service(id);
    let times = service.job.runs.iter().filter_map(|run| run.scheduled_for);
    times
        .map(|time| (time.0 / 1_000_000_000 - MIDNIGHT) / HOUR)
        .collect()
}

#[test]
fn a_time_fires_once_although_the_next_leader_has_a_slower_clock() {
    let (mut world, id) = hourly(job(1, 1));
    at(&mut world, 1, -1);
    assert_eq!(world.show(id), "");
    at(&mut world, 1, 0);
    complete(&mut world, id);

    world.fail_over();
    at(&mut world, 1, -5);
    at(&mut world, 1, 1);
    assert_eq!(runs(&world, id), [Completed]);
    world.fail_over();
    at(&mut world, 2, 20);
    assert_eq!(fired(&world, id), [1, 2]);
}

#[test]
fn a_clock_that_was_ahead_neither_blocks_nor_repeats_a_time() {
    let (mut world, id) = hourly(job(0, 0));
    for hour in [1, 5, 1, 2, 3, 4, 5, 6] {
        at(&mut world, hour, 0);
    }
    assert_eq!(
        fired(&world, id),
        [1, 5, 3, 4, 6],
        "the early run has made up for hour 2"
    );
}

#[test]
fn many_outages_leave_few_spans_and_repeat_nothing() {
    let (mut world, id) = hourly(job(0, 0));
    for day in 1..20 {
        at(&mut world, 24 * day, 0);
    }
    assert_eq!(world.service(id).job.schedule.passed.len(), 8);

    let before = fired(&world, id);
    at(&mut world, 24, -1);
    at(&mut world, 24, 0);
    assert_eq!(fired(&world, id), before);
}

#[test]
fn the_rule_for_overlaps_decides() {
    for (overlap, expected) in [
        (Overlap::Skip, vec![Completed]),
        (Overlap::Queue, vec![Completed, Running]),
        (Overlap::Replace, vec![Replaced, Replaced, Completed]),
    ] {
        let (mut world, id) = hourly(job(1, 1));
        world.update(id, |spec| spec.schedule.overlap = overlap);
        for hour in 1..=3 {
            at(&mut world, hour, 0);
            assert_eq!(world.running(id).len(), 1);
        }
        world.fail_over();
        complete(&mut world, id);
        assert_eq!(runs(&world, id), expected);
    }
}

#[test]
fn the_rule_for_missed_times_decides() {
    for (missed, second, expected) in [
        (Missed::Run, 600, vec![1, 6]),
        (Missed::Skip, 600, vec![6]),
        (Missed::Skip, 30, vec![5, 6]),
    ] {
        let (mut world, id) = hourly(job(0, 0));
        world.update(id, |spec| spec.schedule.missed = missed);
        at(&mut world, 5, second);
        at(&mut world, 6, 0);
        assert_eq!(fired(&world, id), expected);
    }
}

#[test]
fn an_update_neither_begins_nor_stops_a_run() {
    let (mut world, id) = hourly(job(2, 1));
    run_again(&mut world, id, false).unwrap();
    world.update(id, |spec| image(spec, "web:2"));
    world.run();
    for expected in ["web:1", "web:2"] {
        assert_eq!(world.running(id)[0].spec.container.image, expected);
        complete(&mut world, id);
    }

    world.update(id, |spec| *spec = job(3, 1));
    at(&mut world, 1, 0);
    assert_eq!(runs(&world, id), [Completed]);
    assert_eq!(world.service(id).job.schedule.next_at, None);
}

#[test]
fn a_new_node_waits_for_the_next_time_and_a_lost_one_blocks_nothing() {
    let (mut world, id) = hourly(global_job());
    at(&mut world, 1, 0);
    world.lose(1);
    world.run();
    world.add_node(2);
    world.run();
    assert_eq!(world.on_nodes(id), [(1, 1)].into());
    at(&mut world, 2, 0);
    assert_eq!(world.on_nodes(id), [(2, 1)].into());
    assert_eq!(runs(&world, id), [Failed, Running]);
}

#[test]
fn new_constraints_and_the_end_of_a_schedule_leave_a_run_as_it_is() {
    let (mut world, id) = hourly(global_job());
    at(&mut world, 1, 0);
    world.update(id, |spec| {
        *spec = with_task(global_job(), |task| {
            task.placement.constraints = vec!["node.hostname==n2".into()]
        });
    });
    world.run();
    world.label(1, "a", "b");
    world.run();
    complete(&mut world, id);
    world.add_node(2);
    world.run();
    assert_eq!(world.show(id), "0 n1 shutdown/complete v2");
}

#[test]
fn a_period_keeps_its_times_over_changes_of_the_leader() {
    let (mut world, id) = hourly(job(0, 0));
    world.update(id, |spec| spec.schedule.cron = Some("@every 2h".into()));
    for hour in 1..=6 {
        world.fail_over();
        at(&mut world, hour, 0);
    }
    assert_eq!(fired(&world, id), [2, 4, 6]);
}

#[test]
fn bad_schedules_are_refused_by_name() {
    let mut world = World::new(1);
    let mut refuse = |mut spec: ServiceSpec, cron: &str, zone: &str| {
        spec.schedule.cron = Some(cron.into());
        spec.schedule.time_zone = Some(zone.into());
        refusal(&mut world, spec)
    };
    for cron in [
        "daily",
        "* * * *",
        "61 * * * *",
        "*/0 * * * *",
        "0 0 30 2 *",
        "@reboot",
        "@every",
        "@every 0s",
        "@every -1h",
        "@every 1.5s",
        "0/0 * * * *",
        "0 3 * * Mondays",
        "ä * * * ß",
        "0 0 0 1 1 * 2020",
    ] {
        assert!(
            refuse(job(1, 1), cron, "UTC").contains("shoal.schedule"),
            "{cron}"
        );
    }
    assert!(refuse(job(1, 1), "@daily", "Europe/Atlantis").contains("shoal.schedule-time-zone"));
    assert!(refuse(replicated("web", 1), "@daily", "UTC").contains("need a job"));
}
