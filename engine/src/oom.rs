//! Events for processes that the kernel kills for lack of memory. The container's first process need not be among
//! them.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use shoal_runtime::cgroup::Cgroup;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;

use crate::Engine;
use crate::container::cgroup;
use crate::container::instance::Container;
use crate::container::tell;
use crate::engine::Inner;

/// Number of times that a notification is compared with the number of killed processes.
const KILL_LOOKS: u32 = 50;

/// Pause before the number is read again.
const KILL_PAUSE: Duration = Duration::from_millis(20);

impl Engine {
    /// Returns the growing number of a container's processes that have died at its own memory limit since the daemon's
    /// start; `None` if the container does not exist.
    pub fn kills_at_limit(&self, id: &str) -> Option<watch::Receiver<u64>> {
        let container = self.inner().containers.get(id)?;
        Some(container.kills_at_limit.subscribe())
    }
}

/// Begins to watch a container that an earlier daemon has started. The times of its kills so far are unknown.
pub(crate) fn resume(inner: &Arc<Inner>, container: &Arc<Container>) {
    if let Ok(cgroup) = Cgroup::open(&cgroup::path(inner, container)) {
        let known = cgroup.oom_kills().count;
        container.oom_told.store(known, Ordering::Relaxed);
    }
    watch(inner, container);
}

/// Begins to watch a running container.
#[expect(
    deprecated,
    reason = "the descriptor is owned by what is registered and never replaced, so it stays valid"
)]
pub(crate) fn watch(inner: &Arc<Inner>, container: &Arc<Container>) {
    let path = cgroup::path_of(inner, &container.record());
    let opened = Cgroup::open(&path).and_then(|cgroup| {
        let (notifier, is_priority) = cgroup.oom_notifier()?;
        let interest = if is_priority {
            Interest::PRIORITY
        } else {
            Interest::READABLE
        };
        Ok((
            AsyncFd::with_interest(notifier, interest)?,
            cgroup,
            interest,
        ))
    });
    let (notifier, cgroup, interest) = match opened {
        Ok(opened) => opened,
        Err(error) => {
            tracing::debug!(container = %container.id, %error, "cannot watch the memory limit");
            return;
        }
    };

    let (inner, container) = (Arc::clone(inner), Arc::clone(container));
    let tracker = inner.tasks.clone();
    tracker.spawn(async move {
        tokio::select! {
            () = inner.stopping.cancelled() => {}
            () = container.ended() => {}
            () = tell_kills(&inner, &container, (&notifier, interest), &cgroup) => {}
        }
    });
}

/// Publishes an event for each killed process. Ends if the kernel stops to notify this process.
async fn tell_kills(
    inner: &Arc<Inner>,
    container: &Container,
    (notifier, interest): (&AsyncFd<OwnedFd>, Interest),
    cgroup: &Cgroup,
) {
    tell_new_kills(inner, container, cgroup);
    while let Ok(mut ready) = notifier.ready(interest).await {
        // Reading the notifier makes it wait for the next change.
        let _ = rustix::io::pread(notifier.get_ref(), &mut [0; 512], 0)
            .or_else(|_| rustix::io::read(notifier.get_ref(), &mut [0; 8]));
        ready.clear_ready();
        // With cgroup v1, the kernel notifies first and kills afterwards.
        for _ in 0..KILL_LOOKS {
            if tell_new_kills(inner, container, cgroup) {
                break;
            }
            tokio::time::sleep(KILL_PAUSE).await;
        }
    }
}

/// Looks for kills in all running containers. With cgroup v1, the kernel does not announce those for which the whole
/// machine has run out of memory.
pub(crate) fn survey(inner: &Arc<Inner>) {
    for container in inner.containers.all() {
        if container.phase().has_process()
            && let Ok(cgroup) = Cgroup::open(&cgroup::path(inner, &container))
        {
            tell_new_kills(inner, &container, &cgroup);
        }
    }
}

/// Returns whether there were new kills.
fn tell_new_kills(inner: &Arc<Inner>, container: &Container, cgroup: &Cgroup) -> bool {
    let kills = cgroup.oom_kills();
    let told = container.oom_told.fetch_max(kills.count, Ordering::Relaxed);
    let new = kills.count.saturating_sub(told);
    if new == 0 {
        return false;
    }

    if kills.is_shortage {
        inner.shortages.note_kill(inner.now());
    } else {
        container.kills_at_limit.send_modify(|count| *count += new);
    }
    for _ in 0..new {
        tell(inner, container, "oom", &[]);
    }
    true
}
