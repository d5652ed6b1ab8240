//! Kills a process with all its descendants.
//!
//! ## Design notes
//! An orphan goes to the first process of its PID namespace. In most containers, that program never waits for foreign
//! children, so each one would stay as a zombie. Children therefore die first, and their parent gets a moment to wait
//! for them. A stopped parent cannot fork, and the ids of its children stay theirs.

#![expect(clippy::disallowed_methods, reason = "the shim has no async runtime")]

use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};

/// Time after which a program that keeps starting children dies together with the last ones.
const LIMIT: Duration = Duration::from_secs(1);
/// Time in which a parent has to wait for its dead children.
const WAIT: Duration = Duration::from_millis(200);

/// Kills a child of this process that leads a session. Blocks for about a second at most.
pub fn kill(leader: u32) {
    if let Some(leader) = i32::try_from(leader).ok().and_then(Pid::from_raw) {
        kill_below(leader, Instant::now() + LIMIT);
        // The group also has the processes whose parents had exited before.
        let _ = kill_process_group(leader, Signal::KILL);
    }
}

fn kill_below(parent: Pid, end: Instant) {
    while kill_process(parent, Signal::STOP).is_ok() {
        let doomed = children(parent);
        for child in &doomed {
            kill_below(*child, end);
        }
        if doomed.is_empty() || !reaps(parent, &doomed, end.min(Instant::now() + WAIT)) {
            break;
        }
    }
    let _ = kill_process(parent, Signal::KILL);
}

/// Lets a stopped parent go on, and returns whether it waits for one of its dead children in time.
fn reaps(parent: Pid, dead: &[Pid], end: Instant) -> bool {
    let _ = kill_process(parent, Signal::CONT);
    while Instant::now() < end {
        if !children(parent).starts_with(dead) {
            return true;
        }
        // A sleep would give a shell the time to start its next command.
        std::thread::yield_now();
    }
    false
}

/// Returns the children of all threads, with the zombies.
fn children(parent: Pid) -> Vec<Pid> {
    let threads = std::fs::read_dir(format!("/proc/{}/task", parent.as_raw_nonzero()));
    let lists = threads.into_iter().flatten().flatten();
    let lists =
        lists.filter_map(|thread| std::fs::read_to_string(thread.path().join("children")).ok());
    let all = String::from_iter(lists);
    let ids = all.split_whitespace().filter_map(|id| id.parse().ok());
    ids.filter_map(Pid::from_raw).collect()
}
