//! The adjustments by which the kernel chooses a process to kill when memory runs out.
//!
//! ## Design notes
//! The kernel kills the process with the highest sum of its memory and its adjustment, both in thousandths of all
//! memory. If each task's adjustment is lowered by its reservation, that is the process furthest above its reservation.

use std::sync::LazyLock;

use crate::model::HostConfig;

const OWN: &str = "/proc/self/oom_score_adj";
const LOWEST: i64 = -1000;
const HIGHEST: i64 = 1000;
/// The daemon's unit has -500, and every task has to die before the daemon.
const LOWEST_OF_TASKS: i64 = -499;
/// The distance between tasks without a reservation and build steps.
const HALF: i64 = 500;
/// A quarter of the usual weight.
const YIELDING_SHARES: i64 = 256;

/// Lets a container whose work can be repeated, such as a build step or a backup, yield memory and processors to all others.
pub fn make_yielding(host: &mut HostConfig) {
    host.oom_score_adj = OomScores::read().of_build_step();
    host.cpu_shares = YIELDING_SHARES;
}

/// The scores that this daemon has and can give. In a container's settings, a score of 0 means the usual one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OomScores {
    pub own: i64,
    pub lowest: i64,
}

impl OomScores {
    /// The first call changes the process's score for a moment, so it should come before the first child process.
    pub fn read() -> Self {
        static PROBED: LazyLock<i64> = LazyLock::new(probe);
        let lowest = *PROBED;
        let own = own();
        Self {
            own,
            lowest: lowest.min(own),
        }
    }

    /// Containers inherit a raised score of the daemon, but not its protection.
    fn usual(self) -> i64 {
        self.own.max(0)
    }

    /// Returns the score of tasks without a reservation. A daemon that cannot lower scores raises this one, to make
    /// room below it.
    fn unreserved(self) -> i64 {
        match self.lowest <= LOWEST_OF_TASKS {
            true => self.usual(),
            false => self.usual().max(HALF),
        }
    }

    /// Returns the setting for a task that has reserved a part of the node's memory.
    pub fn of_task(self, reserved_bytes: u64, node_bytes: u64) -> i64 {
        let share =
            u128::from(reserved_bytes.min(node_bytes)) * 1000 / u128::from(node_bytes.max(1));
        let wanted = self.unreserved() - i64::try_from(share).unwrap_or(HIGHEST);
        match wanted.max(LOWEST_OF_TASKS).max(self.lowest) {
            score if score == self.usual() => 0,
            // The setting 0 would stand for the usual score, which is higher.
            0 => 1,
            score => score,
        }
    }

    fn of_build_step(self) -> i64 {
        (self.unreserved() + HALF).min(HIGHEST)
    }

    /// Returns the score that a container with this setting gets; `None` leaves it the daemon's. A score that the kernel
    /// would refuse becomes the lowest possible one.
    pub(crate) fn at_start(self, setting: i64) -> Option<i32> {
        let score = match setting {
            0 if self.own >= 0 => return None,
            _ => setting.max(self.lowest),
        };
        i32::try_from(score).ok()
    }
}

fn own() -> i64 {
    let text = std::fs::read_to_string(OWN).unwrap_or_default();
    text.trim().parse().unwrap_or(0)
}

/// Finds the lowest score by trial. Without `CAP_SYS_RESOURCE`, that is the last one that a privileged ancestor has
/// set, and the kernel does not show it.
fn probe() -> i64 {
    let own = own();
    let set = |score: i64| std::fs::write(OWN, score.to_string()).is_ok();
    let lowest = lowest_accepted(own, set);
    if lowest != own && !set(own) {
        tracing::warn!(own, "cannot restore the daemon's OOM score");
    }
    lowest
}

fn lowest_accepted(own: i64, is_accepted: impl Fn(i64) -> bool) -> i64 {
    let lower = Vec::from_iter(LOWEST..own);
    let refused = lower.partition_point(|score| !is_accepted(*score));
    lower.get(refused).copied().unwrap_or(own)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn scores(own: i64, lowest: i64) -> OomScores {
        OomScores { own, lowest }
    }

    #[test]
    fn a_reservation_lowers_the_score_and_builds_have_the_highest() {
        // The settings for reservations of none, a tenth, a half and all of the memory, and that of a build step.
        for (daemon, of_tasks, of_step) in [
            (scores(-500, -1000), [0, -100, -499, -499], 500),
            (scores(-500, -500), [0, -100, -499, -499], 500),
            (scores(0, -1000), [0, -100, -499, -499], 500),
            (scores(0, 0), [500, 400, 0, 0], 1000),
            (scores(500, 0), [0, 400, 1, 1], 1000),
            (scores(800, 800), [0, 0, 0, 0], 1000),
        ] {
            let found = [0, 100, 500, u64::MAX].map(|reserved| daemon.of_task(reserved, 1000));
            assert_eq!(found, of_tasks, "{daemon:?}");
            assert_eq!(daemon.of_build_step(), of_step, "{daemon:?}");
        }
    }

    #[test]
    fn a_score_that_cannot_be_set_becomes_the_lowest_possible_one() {
        assert_eq!(scores(500, 0).at_start(-300), Some(0));
        assert_eq!(scores(500, 0).at_start(100), Some(100));
        assert_eq!(scores(500, 0).at_start(0), None);
        assert_eq!(scores(-500, -1000).at_start(0), Some(0));
    }

    #[test]
    fn trials_find_the_lowest_score() {
        for (own, lowest) in [(0, 0), (500, 0), (-500, -1000), (-1000, -1000), (7, 6)] {
            assert_eq!(lowest_accepted(own, |score| score >= lowest), lowest);
        }
    }
}
