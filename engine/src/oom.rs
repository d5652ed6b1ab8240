//! Events for processes that the kernel kills because a container has reached its memory limit. The
//! container's first process need not be among them.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use shoal_runtime::cgroup::Cgroup;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::container::cgroup;
use crate::container::instance::Container;
use crate::container::tell;
use crate::engine::Inner;

/// Number of times that a notification is compared with the number of killed processes.
const KILL_LOOKS: u32 = 50;

/// Pause before the number is read again.
const KILL_PAUSE: Duration = Duration::from_millis(20);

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
    let known = cgroup.oom_kills();
    container.oom_told.store(known, Ordering::Relaxed);

    let (inner, container) = (Arc::clone(inner), Arc::clone(container));
    let tracker = inner.tasks.clone();
    tracker.spawn(async move {
        tokio::select! {
            () = inner.stopping.cancelled() => {}
            () = container.ended() => {}
            () = tell_kills(&inner, &container, (&notifier, interest), &cgroup, known) => {}
        }
    });
}

/// Publishes an event for each killed process. Ends if the kernel stops to notify this process.
async fn tell_kills(
    inner: &Arc<Inner>,
    container: &Container,
    (notifier, interest): (&AsyncFd<OwnedFd>, Interest),
    cgroup: &Cgroup,
    mut known: u64,
) {
    while let Ok(mut ready) = notifier.ready(interest).await {
        // Reading the notifier makes it wait for the next change.
        let _ = rustix::io::pread(notifier.get_ref(), &mut [0; 512], 0)
            .or_else(|_| rustix::io::read(notifier.get_ref(), &mut [0; 8]));
        ready.clear_ready();
        // With cgroup v1, the kernel notifies first and kills afterwards.
        let mut kills = cgroup.oom_kills();
        for _ in 0..KILL_LOOKS {
            if kills > known {
                break;
            }
            tokio::time::sleep(KILL_PAUSE).await;
            kills = cgroup.oom_kills();
        }
        for _ in known..kills {
            container.oom_told.fetch_add(1, Ordering::Relaxed);
            tell(inner, container, "oom", &[]);
        }
        known = kills.max(known);
    }
}
