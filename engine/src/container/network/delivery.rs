//! Keeps the network of a task's exited container until the kernel has sent the bytes that the program wrote.
//!
//! ## Design notes
//! A write returns when the bytes are in the kernel's buffer, which holds megabytes. They would vanish with the network
//! namespace. The task ends only after the delivery, because the cluster then withdraws its address. That delays its
//! successor, so a client that reads nothing must not hold the task for long, least of all after a crash.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::error::chain;
use tokio::time::{Instant, sleep};

use super::sockets;
use crate::container::instance::Container;
use crate::container::lifecycle;
use crate::container::record::Record;
use crate::engine::Inner;

const SHORTEST_LIMIT: Duration = Duration::from_secs(1);
const LONGEST_LIMIT: Duration = Duration::from_secs(60);
const INTERVAL: Duration = Duration::from_millis(100);

/// State of the bytes that a container wrote before its exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) enum Delivery {
    Unknown,
    UnderWay,
    #[default]
    Over,
}

/// Returns how long the network may stay after the exit; `None` for containers that belong to no task.
fn limit(record: &Record) -> Option<Duration> {
    record.internal.task?;
    if record.state.exit_code != 0 && !record.state.stopped_by_user {
        return Some(SHORTEST_LIMIT);
    }

    let grace = lifecycle::grace(record.config.stop_timeout.unwrap_or(lifecycle::GRACE_S));
    Some(
        grace
            .unwrap_or(LONGEST_LIMIT)
            .clamp(SHORTEST_LIMIT, LONGEST_LIMIT),
    )
}

/// Marks the delivery of an exited container as begun. The caller must run the future, which ends with the delivery.
pub(crate) fn begin(inner: Arc<Inner>, container: Arc<Container>) -> impl Future<Output = ()> {
    let limit = limit(&container.record());
    if limit.is_some() {
        container.delivery.send_replace(Delivery::Unknown);
    }

    async move {
        if let Some(limit) = limit {
            deliver(&inner, &container, Instant::now() + limit).await;
            container.delivery.send_replace(Delivery::Over);
        }
    }
}

async fn deliver(inner: &Inner, container: &Container, deadline: Instant) {
    while has_bytes(inner, container).await {
        let is_removed = inner.containers.get(&container.id).is_none();
        let is_ending = inner.ending.is_cancelled() || inner.stopping.is_cancelled();
        if is_removed || is_ending || Instant::now() >= deadline {
            tracing::info!(
                container = container.name(),
                "dropping the last bytes of an exited task"
            );
            return;
        }

        container.delivery.send_replace(Delivery::UnderWay);
        sleep(INTERVAL).await;
    }
}

async fn has_bytes(inner: &Inner, container: &Container) -> bool {
    match sockets::closing(inner, container).await {
        // An idle connection to a vanished peer has only the end of its stream left.
        Ok(closing) => closing.iter().any(|socket| socket.unconfirmed_bytes > 1),
        Err(error) => {
            let error = chain(&error);
            tracing::warn!(
                container = container.name(),
                error,
                "cannot look for unsent bytes"
            );
            false
        }
    }
}

/// Waits until the container has exited and its delivery has at least reached `stage`. Returns the present stage.
pub(crate) async fn reached(inner: &Inner, id: &str, stage: Delivery) -> Delivery {
    let Some(container) = inner.containers.get(id) else {
        return Delivery::Over;
    };
    // A user may have started the container again.
    if !container.phase().has_process() {
        container.ended().await;
    }
    let mut delivery = container.delivery.subscribe();
    let reached = delivery.wait_for(|now| *now >= stage).await;
    reached.map_or(Delivery::Over, |now| *now)
}

#[cfg(test)]
mod tests {
    use shoal_proto::id::TaskId;

    use super::*;
    use crate::container::record::tests::record;

    #[test]
    fn a_task_gets_its_grace_period_unless_it_has_crashed() {
        let mut record = record(&"5".repeat(64), "c");
        assert_eq!(limit(&record), None);
        record.internal.task = Some(TaskId::from_bits(1));
        for (exit_code, is_stopped, grace_s, expected_s) in [
            (0, false, None, 10),
            (143, true, Some(30), 30),
            (0, true, Some(900), 60),
            (1, false, Some(30), 1),
        ] {
            record.state.exit_code = exit_code;
            record.state.stopped_by_user = is_stopped;
            record.config.stop_timeout = grace_s;
            assert_eq!(limit(&record), Some(Duration::from_secs(expected_s)));
        }
    }
}
