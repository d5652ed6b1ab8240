//! Steps after the container's process has exited: finish the log, clean up, run the `poststop`
//! hooks, store the exit status, and report it to the clients.

use std::time::Duration;

use shoal_engine_sys::process::{self, Ended};
use shoal_proto::time::Timestamp;

use super::{Server, write_whole};
use crate::LastHook;
use crate::shim::config::{EXIT_FILE, ExitRecord};
use crate::shim::protocol::{Phase, Response, RuntimeFailure, message};
use crate::shim::say;

/// Total time limit for all `poststop` hooks of a container that was killed or whose creation
/// failed.
const HOOKS_TIMEOUT: Duration = Duration::from_secs(5);

/// Exit that was not reported to the clients yet, because `poststop` hooks still run.
#[derive(Debug)]
pub(super) struct Ending {
    record: ExitRecord,
    hook: Option<Running>,
}

/// A running `poststop` hook.
#[derive(Debug)]
struct Running {
    hook: LastHook,
    until: Option<Timestamp>,
    is_killed: bool,
}

impl Server {
    /// Finishes the log and removes the container's cgroup and runtime state. Called once the
    /// process has exited and its output was read.
    pub(super) fn clean_up(&mut self) {
        let Some((ended, finished_at)) = self.ended else {
            return;
        };
        self.read_the_rest();
        if let Some(mut log) = self.log.take() {
            let finished = log.finish(self.now());
            self.note_log(finished);
        }

        let failure = self.start_failure.take();
        let oom_kills = self.runtime.oom_kills();
        let record = ExitRecord {
            code: failure
                .as_ref()
                .map_or(ended.code(), RuntimeFailure::exit_code),
            signal: match ended {
                Ended::Signal(signal) if failure.is_none() => Some(signal),
                _ => None,
            },
            oom_killed: oom_kills.count > 0,
            oom_kills: oom_kills.count,
            is_shortage: oom_kills.is_shortage,
            finished_at,
            error: failure.map(|failure| failure.message),
        };

        if let Err(failure) = self.runtime.delete() {
            say(&format!(
                "cannot remove the container's cgroup and runtime state: {failure}"
            ));
        }
        self.ending = Some(Ending { record, hook: None });
    }

    /// Continues with the `poststop` hooks. After the last hook, reports the exit to all clients.
    pub(super) fn end_when_done(&mut self) {
        let now = self.now();
        let forced_at = self.forced_at();
        let Some(ending) = &mut self.ending else {
            return;
        };

        let is_forced = forced_at.is_some_and(|at| now >= at);
        if let Some(running) = &mut ending.hook {
            let is_late = running.until.is_some_and(|until| now >= until);
            if (is_forced || is_late) && !std::mem::replace(&mut running.is_killed, true) {
                running.hook.kill();
            }
            return;
        }

        let next = if is_forced {
            None
        } else {
            self.runtime.next_last_hook()
        };
        if let Some(hook) = next {
            let until = hook.timeout().map(|timeout| now.after(timeout));
            ending.hook = Some(Running {
                hook,
                until,
                is_killed: false,
            });
            return;
        }

        if let Some(Ending { record, .. }) = self.ending.take() {
            self.report_exit(record);
        }
    }

    /// Returns the time at which the shim stops the `poststop` hooks of a killed container.
    fn forced_at(&self) -> Option<Timestamp> {
        let (_, ended_at) = self.ended?;
        Some(self.killed_at?.max(ended_at).after(HOOKS_TIMEOUT))
    }

    /// Returns the time at which the running `poststop` hook must be killed.
    pub(super) fn hook_deadline(&self) -> Option<Timestamp> {
        let running = self
            .ending
            .as_ref()?
            .hook
            .as_ref()
            .filter(|running| !running.is_killed)?;
        running.until.into_iter().chain(self.forced_at()).min()
    }

    /// Records the exit of a `poststop` hook. Returns false if `pid` is another child process.
    pub(super) fn hook_ended(&mut self, pid: u32, ended: Ended) -> bool {
        let Some(ending) = &mut self.ending else {
            return false;
        };
        match ending.hook.take_if(|running| running.hook.pid() == pid) {
            Some(Running { hook, .. }) => {
                hook.note_end(ended);
                true
            }
            None => false,
        }
    }

    /// Runs the `poststop` hooks after a failed creation. The main loop does not run yet, so no
    /// client could kill a hook. Therefore all hooks together must finish within [`HOOKS_TIMEOUT`].
    pub(super) fn run_last_hooks(&mut self) {
        let until = self.now().after(HOOKS_TIMEOUT);
        while self.now() < until
            && let Some(hook) = self.runtime.next_last_hook()
        {
            let rest = until.since(self.now());
            match hook.ends_within(hook.timeout().map_or(rest, |timeout| timeout.min(rest))) {
                Ok(true) => {}
                Ok(false) | Err(_) => hook.kill(),
            }
            match process::wait_for(hook.pid()) {
                Ok(ended) => hook.note_end(ended),
                Err(error) => say(&format!("cannot wait for a hook: {error}")),
            }
        }
    }

    /// Stores the exit status in `exit.json` and sends it to all waiting and attached clients.
    fn report_exit(&mut self, record: ExitRecord) {
        if let Err(error) = write_whole(
            &self.dir,
            EXIT_FILE,
            &serde_json::to_vec(&record).unwrap_or_default(),
        ) {
            say(&format!("cannot write {EXIT_FILE}: {error}"));
        }

        self.phase = Phase::Exited;
        let exited = message(&Response::Exited(record.clone()));
        for connection in &mut self.connections {
            if connection.awaits_exit() {
                connection.send(exited.clone());
                connection.flush();
            }
        }
        self.exit = Some(record);
    }
}
