//! The reason for a new task.

use shoal_proto::object::rollout::Move;

use super::Source;
use crate::store::change::NewTask;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Origin {
    EmptySlot(Source),
    Update,
    Move {
        purpose: Move,
        source: Source,
        /// Number of attempts at this move that have crashed.
        crash_streak: u32,
    },
}

impl Origin {
    pub(super) fn mark(self, task: &mut NewTask) {
        match self {
            Self::EmptySlot(source) => source.mark(task),
            Self::Update => task.by_update = true,
            Self::Move {
                purpose,
                source,
                crash_streak,
            } => {
                task.by_move = Some(Box::new(purpose));
                task.restart.crash_streak = crash_streak;
                source.mark(task);
            }
        }
    }
}
