//! Turns autolock on and off, and rotates the unlock key, during the faults.

use std::time::Duration;

use futures::future::join_all;
use rand::RngExt;
use tokio::time::{sleep, timeout};

use super::run::Run;
use super::{millis, pick};

/// Time after which the operator gives up. A suspended manager does not answer.
const GIVE_UP: Duration = Duration::from_secs(5);

impl Run {
    /// Changes the key in half of the runs. Many changes begin just before a fault, which interrupts them.
    pub(super) async fn change_unlock_keys(&self) {
        let mut random = self.world.random("autolock");
        if random.random() {
            return;
        }

        let mut changes = vec![self.change_unlock_key(Duration::ZERO, true)];
        for step in &self.plan.steps {
            let longest_ms = pick(&mut random, &[40, 1_000]);
            let before = step.at.saturating_sub(millis(&mut random, longest_ms));
            let at = pick(&mut random, &[before, before, step.at + step.lasts / 2]);
            changes.push(self.change_unlock_key(at, random.random_bool(0.85)));
        }
        join_all(changes).await;
    }

    /// Asks once. The cluster may be unable to answer.
    async fn change_unlock_key(&self, at: Duration, is_on: bool) {
        sleep(at).await;
        let Some(leader) = self.world.leader() else {
            return;
        };
        let change =
            leader.ask_manager(|manager| async move { manager.set_autolock(is_on, true).await });
        let answer = timeout(GIVE_UP, change).await;
        let name = if is_on {
            "new unlock key"
        } else {
            "autolock off"
        };
        self.world.event(format!("{name}: {answer:?}"));
    }
}
