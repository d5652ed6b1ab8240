//! Finds out whether a task listens on a TCP port.
//!
//! ## Design notes
//! A task that awaits its port stays `STARTING`, as with a health check, so load balancers and updates need no rule
//! of their own. Every other task is watched while it runs, because the managers learn from it whether later tasks
//! have to wait. The kernel does not announce a new listener, so the agent polls, less often as the task ages.

use std::time::Duration;

use shoal_proto::error::Failure;
use tokio::time::{Instant, sleep_until, timeout};

use crate::executor::{Controller, End};

/// A task that does not listen after this time counts as running.
const LONGEST_WAIT: Duration = Duration::from_secs(30);
/// An update may be waiting for a starting task.
const STARTING_PAUSES: Pauses = Pauses {
    age_divisor: 4,
    shortest: Duration::from_millis(1),
    longest: Duration::from_millis(100),
};
/// Nothing waits for a running task, and each look takes processor time from the tasks that start beside it.
const RUNNING_PAUSES: Pauses = Pauses {
    age_divisor: 1,
    shortest: Duration::from_millis(200),
    longest: Duration::from_secs(30),
};

/// The time between two looks is a part of the task's age, within limits.
#[derive(Clone, Copy)]
struct Pauses {
    age_divisor: u32,
    shortest: Duration,
    longest: Duration,
}

/// The agent's knowledge of the ports of one task. The caller may drop all futures.
pub(crate) struct Listening {
    is_awaited: bool,
    /// `None` if the engine cannot tell.
    listens: Option<bool>,
    /// `None` before the first look.
    since: Option<Instant>,
    /// Time of the next look at a running task, which outlasts a dropped wait; `None` unless a pause has begun.
    due: Option<Instant>,
}

impl Listening {
    pub(crate) fn new(is_awaited: bool) -> Self {
        Self {
            is_awaited,
            listens: Some(false),
            since: None,
            due: None,
        }
    }

    /// Begins with a restarted container. It is awaited if the former run has listened.
    pub(crate) fn reset(&mut self) {
        *self = Self::new(self.is_expected());
    }

    pub(crate) fn is_expected(&self) -> bool {
        self.is_awaited || self.is_seen()
    }

    pub(crate) fn is_seen(&self) -> bool {
        self.listens == Some(true)
    }

    fn age(&mut self) -> Duration {
        self.since.get_or_insert_with(Instant::now).elapsed()
    }

    fn pause(&mut self, pauses: Pauses) -> Duration {
        (self.age() / pauses.age_divisor).clamp(pauses.shortest, pauses.longest)
    }

    /// Waits until a started task can get requests. Returns the reason if it never will.
    pub(crate) async fn until_ready(
        &mut self,
        controller: &mut impl Controller,
    ) -> Result<Option<End>, Failure> {
        let end = controller.healthy().await?;
        if end.is_some() || !self.is_awaited {
            return Ok(end);
        }

        loop {
            self.listens = controller.listens().await;
            if self.listens != Some(false)
                || controller.has_health_check()
                || self.age() >= LONGEST_WAIT
            {
                return Ok(None);
            }
            if let Ok(end) = timeout(self.pause(STARTING_PAUSES), controller.wait()).await {
                return end.map(Some);
            }
        }
    }

    /// Waits for the end of a running task. Returns `None` before that if the task has begun to listen.
    pub(crate) async fn watch(
        &mut self,
        controller: &mut impl Controller,
    ) -> Result<Option<End>, Failure> {
        while self.listens == Some(false) {
            let next = Instant::now() + self.pause(RUNNING_PAUSES);
            let is_time = sleep_until(*self.due.get_or_insert(next));
            tokio::select! {
                biased;
                end = controller.wait() => return end.map(Some),
                () = is_time => {}
            }

            self.listens = controller.listens().await;
            self.due = None;
            if self.is_seen() {
                return Ok(None);
            }
        }
        controller.wait().await.map(Some)
    }
}
