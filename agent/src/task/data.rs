//! Decides when the controller looks for the data of its task.
//!
//! ## Design notes
//! A node that has booted alone does not know the cluster's level, and so cannot look. It withholds the statuses of
//! tasks that may have data until its first session, because a terminal status must have the final findings.

use std::time::Duration;

use shoal_proto::level::Feature;
use shoal_proto::object::{Task, TaskState};
use tokio::time::{Instant, timeout_at};

use super::Actor;
use super::life::{Operation, Outcome};
use crate::executor::Controller;

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// A pause also lasts this many times as long as the last look took, so that a large tree keeps no processor busy.
const REST_FACTOR: u32 = 100;
/// Limits that rest, because a look may also have waited for a busy disk or a file server.
const LONGEST_REST: Duration = Duration::from_secs(60);
/// See `SessionInfo::level`.
const UNKNOWN_LEVEL: u32 = 0;

pub(super) struct Search {
    /// The level of the cluster on which the actor has acted.
    level: u32,
    /// Whether the task has ended, and its findings are final.
    is_over: bool,
    pause: Duration,
    due: Instant,
}

impl Search {
    pub(super) fn new(task: &Task, level: u32) -> Self {
        let state = task.status.state;
        Self {
            level,
            // The managers call a task orphaned without its node.
            is_over: state.is_terminal() && state != TaskState::Orphaned,
            pause: FIRST_PAUSE,
            due: Instant::now() + FIRST_PAUSE,
        }
    }
}

impl<C: Controller> Actor<C> {
    fn is_searching(&self) -> bool {
        !self.search.is_over && self.controller.may_find_data()
    }

    fn may_look(&self) -> bool {
        Feature::Data.is_in(self.search.level)
            && self.life.state >= TaskState::Starting
            && self.is_searching()
    }

    /// Returns the level whose change has to wake the actor; `None` if no level matters.
    pub(super) fn watched_level(&self) -> Option<u32> {
        self.is_searching().then_some(self.search.level)
    }

    pub(super) fn withholds_status(&self) -> bool {
        self.watched_level() == Some(UNKNOWN_LEVEL)
    }

    /// Looks for data if the container is new to the actor, the task has ended, or the level has changed. Returns
    /// whether the status has to be reported.
    pub(super) async fn follow_data(&mut self, is_new: bool) -> bool {
        let was_withheld = self.withholds_status();
        let level = self.shared.session.borrow().level;
        let has_new_level = std::mem::replace(&mut self.search.level, level) != level;
        if level == UNKNOWN_LEVEL {
            return false;
        }

        let has_ended = self.life.state.is_terminal();
        let is_due = (is_new || has_ended || has_new_level) && self.may_look();
        let has_grown = is_due && self.look().await;
        self.search.is_over = has_ended;
        has_grown || was_withheld
    }

    /// Carries out an operation. Interrupts the waits for a running container to look for data.
    pub(super) async fn carry_out_and_look(&mut self, operation: Operation) -> Outcome {
        let is_running = matches!(
            operation,
            Operation::Healthy | Operation::Wait | Operation::Delay
        );
        while is_running && self.may_look() {
            let due = self.search.due;
            if let Ok(outcome) = timeout_at(due, self.carry_out(operation)).await {
                return outcome;
            }
            if self.look().await {
                self.report();
            }
        }
        self.carry_out(operation).await
    }

    /// Returns whether the findings have grown.
    async fn look(&mut self) -> bool {
        let begin = Instant::now();
        let has_grown = Box::pin(self.controller.find_data()).await;

        let search = &mut self.search;
        let rest = LONGEST_REST.min(begin.elapsed() * REST_FACTOR);
        search.due = Instant::now() + search.pause.max(rest);
        search.pause = LONGEST_PAUSE.min(search.pause + FIRST_PAUSE);
        has_grown
    }
}
