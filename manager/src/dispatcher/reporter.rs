//! Merges the reports of all sessions of this manager into few requests to the leader.

use std::sync::Arc;
use std::time::Duration;

use shoal_kit::backoff::Backoff;
use shoal_proto::control::{ControlRequest, Report};
use shoal_proto::error::ErrorKind;
use tokio::sync::{mpsc, oneshot};

use crate::dispatcher::stall;
use crate::inner::Inner;

/// Size of each queue, in submissions. When one is full, agents wait longer for their confirmations.
const QUEUE: usize = 2048;
/// Number of reports after which no more are added to a request.
const BATCH: usize = 4000;

/// Reports that a session submits together.
#[derive(Debug)]
pub(crate) struct Item {
    reports: Vec<Report>,
    /// Notified when the reports are in the replicated store; dropped if the reports were refused.
    done: oneshot::Sender<()>,
}

/// The states of nodes have a queue and a reporter of their own, so that they never wait behind a flood of task
/// statuses.
#[derive(Debug)]
pub(crate) struct Queues {
    pub(super) nodes: mpsc::Sender<Item>,
    pub(super) tasks: mpsc::Sender<Item>,
}

pub(crate) fn queues() -> (Queues, [mpsc::Receiver<Item>; 2]) {
    let (nodes, of_nodes) = mpsc::channel(QUEUE);
    let (tasks, of_tasks) = mpsc::channel(QUEUE);
    (Queues { nodes, tasks }, [of_nodes, of_tasks])
}

/// Queues reports that are all about tasks, or all about nodes. The returned receiver is notified when they are in
/// the replicated store. Returns `None` if the manager is stopping.
pub(super) async fn submit(inner: &Inner, reports: Vec<Report>) -> Option<oneshot::Receiver<()>> {
    let queues = inner.dispatcher.reports.get()?;
    let queue = match reports.first() {
        Some(Report::Task { .. }) | None => &queues.tasks,
        Some(_) => &queues.nodes,
    };
    let (done, confirmed) = oneshot::channel();
    queue.send(Item { reports, done }).await.ok()?;
    Some(confirmed)
}

/// Runs until the manager stops. Sends one request at a time to keep the order of the reports.
pub(crate) async fn run(inner: Arc<Inner>, mut items: mpsc::Receiver<Item>) {
    let mut backoff = Backoff::new(
        Duration::from_millis(20),
        Duration::from_secs(1),
        inner.entropy(),
    );
    loop {
        let first = tokio::select! {
            () = inner.stop.cancelled() => return,
            item = items.recv() => match item {
                None => return,
                Some(item) => item,
            },
        };

        // Lets other sessions submit their reports, too, so that one request contains them all.
        tokio::task::yield_now().await;
        let mut reports = first.reports;
        let mut done = vec![first.done];
        while reports.len() < BATCH
            && let Ok(item) = items.try_recv()
        {
            reports.extend(item.reports);
            done.push(item.done);
        }

        let applied = inner.raft.cell().subscribe();
        let is_stored = tokio::select! {
            biased;
            is_stored = write(&inner, reports, &mut backoff) => is_stored,
            never = inner.dispatcher.overdue.watch(applied, stall::limit(&inner)) => match never {},
        };
        if !is_stored {
            continue;
        }

        backoff.reset();
        for done in done {
            let _ = done.send(());
        }
    }
}

/// Repeats the request until a leader has stored the reports. Returns false if they were refused or
/// the manager is stopping.
async fn write(inner: &Inner, reports: Vec<Report>, backoff: &mut Backoff) -> bool {
    let mut request = Arc::new(ControlRequest::Report(reports));
    loop {
        let failure = tokio::select! {
            () = inner.stop.cancelled() => return false,
            result = inner.control(Arc::clone(&request)) => match result {
                Ok(_) => return true,
                Err(failure) => failure,
            },
        };
        if failure.kind != ErrorKind::Unavailable {
            tracing::error!(%failure, "the leader refused reports of agents");
            return false;
        }

        tracing::warn!(%failure, "reports of agents cannot be stored yet; trying again");

        // Drop the reports about lost nodes, because these nodes may connect again before there is
        // a leader. The sweep later checks again which nodes are down.
        if let ControlRequest::Report(reports) = Arc::make_mut(&mut request) {
            reports.retain(|report| {
                !matches!(report, Report::NodeGone { .. } | Report::NodeSilent { .. })
            });
        }

        tokio::time::sleep(backoff.next_delay()).await;
    }
}
