//! The moments at which a task begins and ceases to take requests.

use std::num::NonZeroU32;

use tokio::time::sleep;

use super::*;

impl Bench {
    fn listening_after(seconds: u64) -> Self {
        let bench = Self::new();
        *bench.engine.listens_at.lock() = Some(Instant::now() + Duration::from_secs(seconds));
        bench
    }

    /// Assigns the task. It has a stop delay of 20 s.
    fn want(&mut self, desired_state: TaskState, awaits_port: bool) {
        let task = Task {
            id: ONE,
            desired_state,
            awaits_port,
            stop_delay_ms: NonZeroU32::new(20_000).filter(|_| desired_state > TaskState::Running),
            ..Task::default()
        };
        self.send(true, vec![AssignmentItem::Task(task.into())], vec![]);
    }

    async fn seconds_until(&self, state: TaskState) -> u64 {
        let began = Instant::now();
        self.reported(ONE, state).await;
        began.elapsed().as_secs()
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_without_a_health_check_awaits_its_port_for_half_a_minute() {
    for (awaits_port, has_health_check, listens_after, expected) in [
        (true, false, 3, 3),
        (true, false, 99, 30),
        (true, true, 3, 0),
        (false, false, 3, 0),
    ] {
        let mut bench = Bench::listening_after(listens_after);
        *bench.engine.has_health_check.lock() = has_health_check;
        bench.want(TaskState::Running, awaits_port);
        assert_eq!(bench.seconds_until(TaskState::Running).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_crash_ends_the_wait_for_the_port() {
    let mut bench = Bench::listening_after(99);
    bench.want(TaskState::Running, true);
    bench.reported(ONE, TaskState::Starting).await;
    bench.engine.exits.lock().insert(ONE, 1);
    assert_eq!(bench.seconds_until(TaskState::Failed).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_running_task_reports_its_port_once() {
    for listens_after in [0, 900] {
        let mut bench = Bench::listening_after(listens_after);
        bench.want(TaskState::Running, false);
        bench.reported(ONE, TaskState::Running).await;
        for expected in [Some(true), None] {
            sleep(Duration::from_mins(20)).await;
            let batch = bench.reporter.next_batch(1);
            assert_eq!(batch.map(|(_, statuses)| statuses[0].1.listens), expected);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_delay_counts_from_the_first_order_and_ends_with_the_container() {
    for (exit, rest) in [(None, 15), (Some((ONE, 1)), 0)] {
        let mut bench = Bench::new();
        bench.want(TaskState::Running, false);
        bench.reported(ONE, TaskState::Running).await;
        bench.want(TaskState::Shutdown, false);
        sleep(Duration::from_secs(5)).await;
        bench.engine.exits.lock().extend(exit);
        bench.want(TaskState::Remove, false);
        assert_eq!(bench.seconds_until(TaskState::Shutdown).await, rest);
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_actor_does_not_begin_the_stop_delay_again() {
    let mut bench = Bench::new();
    bench.want(TaskState::Shutdown, false);
    bench.want(TaskState::Remove, false);
    assert_eq!(bench.worker.actors[&ONE].borrow().stop_at, None);
}
