//! Tasks that end while the node has no session.

use shoal_proto::level::LEVEL;
use shoal_proto::object::Halt;
use shoal_proto::object::alone::Restraint;
use shoal_proto::spec::{Mount, RestartCondition, RestartPolicy};
use tokio::time::sleep;

use super::*;
use crate::session_info::Autonomy;

fn exit(code: i32) -> End {
    let mut exit = Exit::default();
    exit.container.exit_code = Some(code);
    End::Exited(exit)
}

impl Bench {
    /// Returns a node that runs one task, and has just lost its session.
    async fn cut_off(change: impl FnOnce(&mut Task)) -> Self {
        let mut bench = Self::new();
        let mut item = task(TaskState::Assigned, TaskState::Running);
        if let AssignmentItem::Task(task) = &mut item {
            change(Arc::make_mut(task));
            *bench.engine.shares_data.lock() = !task.spec.container.mounts.is_empty();
        }
        bench.send(true, vec![item], vec![]);
        bench.reported(ONE, TaskState::Running).await;
        bench.session.send_modify(|info| {
            info.autonomy = Some(Autonomy {
                restarts: true,
                ..Autonomy::default()
            });
        });
        bench
    }

    /// Returns a node that runs one task, and has a session at the present level.
    async fn connected() -> Self {
        let bench = Self::cut_off(|_| ()).await;
        bench.session.send_modify(|info| {
            info.connected = true;
            info.level = LEVEL;
        });
        bench.status_after(1).await;
        bench
    }

    /// Ends the container, and lets time pass. Returns the status that waits for a manager then.
    async fn end(&self, end: End, seconds: u64) -> Option<TaskStatus> {
        self.engine.crashes.send_replace(Some(end));
        self.status_after(seconds).await
    }

    async fn status_after(&self, seconds: u64) -> Option<TaskStatus> {
        sleep(Duration::from_secs(seconds)).await;
        Some(self.reporter.next_batch(1)?.1.pop()?.1)
    }
}

fn policy(condition: RestartCondition, max_attempts: u64) -> impl FnOnce(&mut Task) {
    move |task| {
        Arc::make_mut(&mut task.spec).restart = Some(RestartPolicy {
            condition,
            max_attempts,
            ..RestartPolicy::default()
        });
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_that_ends_is_restarted_in_place_and_stays_running() {
    let bench = Bench::cut_off(|_| ()).await;
    assert_eq!(bench.end(exit(1), 4).await, None);
    assert_eq!(*bench.engine.restarts.lock(), 0);
    let status = bench.status_after(2).await.expect("a status");
    assert_eq!((status.restarts, status.can_serve()), (1, true));

    for (end, restarts) in [(exit(0), 2), (End::Unhealthy, 3)] {
        let status = bench.end(end, 30).await.expect("a status");
        assert_eq!((status.restarts, status.can_serve()), (restarts, true));
        assert_eq!(status.error, "");
    }
    assert_eq!(*bench.engine.restarts.lock(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_session_lets_a_held_end_take_effect_for_good() {
    let bench = Bench::cut_off(|_| ()).await;
    assert_eq!(bench.end(exit(7), 2).await, None);
    bench.session.send_modify(|info| info.connected = true);
    let status = bench.status_after(1).await.expect("a status");
    assert_eq!(status.state, TaskState::Failed);
    assert_eq!(status.exit_code(), Some(7));

    bench.session.send_modify(|info| info.connected = false);
    assert_eq!(bench.status_after(600).await, None);
    assert_eq!(*bench.engine.restarts.lock(), 0);
}

#[tokio::test(start_paused = true)]
async fn an_end_is_final_unless_the_restart_policy_would_replace_the_task() {
    let job = |task: &mut Task| task.restraint = Some(Restraint::Job);
    let shared = |task: &mut Task| {
        Arc::make_mut(&mut task.spec)
            .container
            .mounts
            .push(Mount::default())
    };
    let final_ends = [
        (Bench::cut_off(shared).await, 1),
        (Bench::cut_off(job).await, 1),
        (Bench::cut_off(policy(RestartCondition::None, 0)).await, 1),
        (Bench::cut_off(policy(RestartCondition::Any, 3)).await, 1),
        (
            Bench::cut_off(policy(RestartCondition::OnFailure, 0)).await,
            0,
        ),
    ];
    for (bench, code) in final_ends {
        let status = bench.end(exit(code), 60).await.expect("a status");
        assert!(status.state.is_terminal(), "{status:?}");
        assert_eq!(*bench.engine.restarts.lock(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_that_a_person_has_stopped_stays_stopped_and_cannot_boot() {
    let bench = Bench::cut_off(|_| ()).await;
    *bench.engine.is_halted.lock() = true;
    let status = bench.end(exit(137), 1).await.expect("a status");
    assert_eq!(status.state, TaskState::Failed);
    assert!(!bench.worker.local.roster.lock().may_restart(ONE));

    bench.status_after(600).await;
    assert_eq!(*bench.engine.restarts.lock(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_stop_during_the_pause_cancels_the_restart() {
    let bench = Bench::cut_off(|_| ()).await;
    assert_eq!(bench.end(exit(1), 2).await, None);
    *bench.engine.is_halted.lock() = true;
    let status = bench.status_after(600).await.expect("a status");
    assert_eq!(status.state, TaskState::Failed);
    assert_eq!(*bench.engine.restarts.lock(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_completed_task_cannot_boot_until_it_runs_again() {
    let bench = Bench::cut_off(|_| ()).await;
    let may_boot = || bench.worker.local.roster.lock().may_restart(ONE);
    assert!(may_boot());
    bench.end(exit(0), 2).await;
    assert!(!may_boot());
    bench.status_after(5).await;
    assert!(may_boot());
}

#[tokio::test(start_paused = true)]
async fn a_restarted_task_is_out_of_service_until_it_listens() {
    let bench = Bench::cut_off(|task| task.awaits_port = true).await;
    *bench.engine.listens_at.lock() = Some(Instant::now() + Duration::from_secs(15));
    let is_out = || {
        let mut assignments = bench.worker.local.assignments.lock().clone();
        assignments.set_answers(ONE, Some(true))
    };

    let status = bench.end(exit(1), 10).await.expect("a status");
    assert!(is_out() && !status.can_serve());
    let status = bench.status_after(10).await.expect("a status");
    assert!(!is_out() && status.can_serve());
}

#[tokio::test(start_paused = true)]
async fn an_end_takes_effect_when_a_manager_has_stored_its_announcement() {
    let bench = Bench::connected().await;
    bench.engine.crashes.send_replace(Some(exit(1)));
    bench.reported(ONE, TaskState::Running).await;
    let status = bench.status_after(1).await.expect("a status");
    assert_eq!((status.state, status.halt), (TaskState::Failed, None));
}

#[tokio::test(start_paused = true)]
async fn an_end_that_no_manager_has_stored_is_restarted_when_the_session_ends() {
    let bench = Bench::connected().await;
    let status = bench.end(exit(1), 60).await.expect("a status");
    assert!(status.state == TaskState::Running && !status.can_serve());
    assert_eq!(*bench.engine.restarts.lock(), 0);

    bench.session.send_modify(|info| info.connected = false);
    let status = bench.status_after(1).await.expect("a status");
    assert_eq!((status.restarts, status.can_serve()), (1, true));
}

#[tokio::test(start_paused = true)]
async fn a_stop_by_a_person_is_reported_at_once() {
    let bench = Bench::connected().await;
    *bench.engine.is_halted.lock() = true;
    let status = bench.end(exit(0), 1).await.expect("a status");
    assert!(status.state.is_terminal());
    assert_eq!(status.halt, Some(Halt::Stopped));
}

#[tokio::test(start_paused = true)]
async fn only_a_failed_restart_makes_the_container_anew() {
    let bench = Bench::cut_off(|_| ()).await;
    // The time until the next exit includes the pause.
    for (seconds, resets) in [(100, 0), (10, 0), (100, 1), (10, 1)] {
        bench.end(exit(1), seconds).await;
        assert_eq!(*bench.engine.resets.lock(), resets);
    }
    assert_eq!(*bench.engine.restarts.lock(), 4);
}
