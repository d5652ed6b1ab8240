//! The search for the data of tasks.

use shoal_proto::level::{LEVEL, OLDEST_LEVEL};
use shoal_proto::volume::FoundKind;
use tokio::time::sleep;

use super::*;

/// The unnamed volume of a task.
#[derive(Debug, Default)]
pub(super) struct Volume {
    exists: bool,
    is_changed: bool,
    is_kept: bool,
    looks: u32,
}

impl Volume {
    pub(super) fn may_be_found(&self) -> bool {
        self.exists && !self.is_kept
    }

    pub(super) fn look(&mut self) -> bool {
        self.looks += 1;
        self.is_kept = self.is_changed;
        self.is_kept
    }

    pub(super) fn found(&self) -> Box<[Found]> {
        let found = Found {
            kind: FoundKind::Unnamed,
            source: "volume".to_owned(),
            target: "/data".to_owned(),
        };
        self.is_kept.then_some(found).into_iter().collect()
    }
}

impl Bench {
    /// Returns a node whose task has run with an unchanged volume for a minute.
    async fn with_volume(level: u32) -> Self {
        let mut bench = Self::new();
        bench.engine.volume.lock().exists = true;
        bench.session.send_modify(|info| info.level = level);
        let assigned = task(TaskState::Assigned, TaskState::Running);
        bench.send(true, vec![assigned], vec![]);
        bench.findings_after(60).await;
        bench
    }

    /// Lets time pass. Returns the state and the number of findings in the status that waits for a manager then.
    async fn findings_after(&self, seconds: u64) -> Option<(TaskState, usize)> {
        sleep(Duration::from_secs(seconds)).await;
        let (_, status) = self.reporter.next_batch(1)?.1.pop()?;
        Some((status.state, status.found.len()))
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_is_reported_once_and_ends_the_search() {
    let bench = Bench::with_volume(LEVEL).await;
    assert_eq!(bench.findings_after(60).await, None);

    bench.engine.volume.lock().is_changed = true;
    assert_eq!(bench.findings_after(6).await, Some((TaskState::Running, 1)));
    let looks = bench.engine.volume.lock().looks;
    assert_eq!(bench.findings_after(60).await, None);
    assert_eq!(bench.engine.volume.lock().looks, looks);
}

#[tokio::test(start_paused = true)]
async fn data_that_is_written_at_the_stop_is_in_the_terminal_status() {
    let mut bench = Bench::with_volume(LEVEL).await;
    bench.engine.volume.lock().is_changed = true;
    let stopped = task(TaskState::Running, TaskState::Shutdown);
    bench.send(false, vec![stopped], vec![]);
    let reported = bench.findings_after(1).await;
    assert_eq!(reported, Some((TaskState::Shutdown, 1)));
}

#[tokio::test(start_paused = true)]
async fn the_data_of_a_forgotten_task_is_kept() {
    let mut bench = Bench::with_volume(LEVEL).await;
    bench.engine.volume.lock().is_changed = true;
    bench.send(false, vec![], vec![AssignmentKey::Task(ONE)]);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(bench.engine.holds(ONE), None);
    assert!(bench.engine.volume.lock().is_kept);
}

#[tokio::test(start_paused = true)]
async fn the_search_begins_when_the_level_rises() {
    let bench = Bench::with_volume(OLDEST_LEVEL).await;
    assert_eq!(bench.engine.volume.lock().looks, 0);

    bench.engine.volume.lock().is_changed = true;
    bench.session.send_modify(|info| info.level = LEVEL);
    assert_eq!(bench.findings_after(1).await, Some((TaskState::Running, 1)));
}

#[tokio::test(start_paused = true)]
async fn an_end_is_reported_only_when_the_level_is_known() {
    for (level, findings) in [(OLDEST_LEVEL, 0), (LEVEL, 1)] {
        let bench = Bench::with_volume(0).await;
        bench.engine.volume.lock().is_changed = true;
        let end = End::Exited(Exit::default());
        bench.engine.crashes.send_replace(Some(end));
        assert_eq!(bench.findings_after(10).await, None);

        bench.session.send_modify(|info| info.level = level);
        let reported = bench.findings_after(1).await;
        assert_eq!(reported, Some((TaskState::Failed, findings)));
    }
}

#[tokio::test(start_paused = true)]
async fn the_search_does_not_hide_a_late_listener() {
    let mut bench = Bench::new();
    bench.engine.volume.lock().exists = true;
    *bench.engine.listens_at.lock() = Some(Instant::now() + Duration::from_secs(40));
    bench.session.send_modify(|info| info.level = LEVEL);
    let assigned = task(TaskState::Assigned, TaskState::Running);
    bench.send(true, vec![assigned], vec![]);

    sleep(Duration::from_secs(80)).await;
    let (_, statuses) = bench.reporter.next_batch(1).expect("a status");
    assert!(statuses[0].1.listens);
}
