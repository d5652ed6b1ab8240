//! Reads the logs of a service or a task for one client.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use shoal_kit::clock::Clock;
use shoal_kit::merge::{Merge, Merged, Piece, until};
use shoal_manager::ManagerHandle;
use shoal_manager_core::store::Store;
use shoal_proto::id::TaskId;
use shoal_proto::object::Task;
use shoal_proto::wire::{LogChunk, LogSubscription};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::delay::Delay;
use super::reading::Reading;
use super::tail::Tail;
use super::{Render, Source, ended};
use crate::log_origins::Origins;
use crate::stdcopy::{self, Channel};

/// Longest pause between two checks for new tasks of a followed service.
const LOOK_AGAIN: Duration = Duration::from_secs(5);
/// Beginning of the error of a node that has no container for a task.
const NO_CONTAINER: &str = "no container for task";

/// Reads logs until they end or the client leaves.
pub(super) struct Reader {
    manager: ManagerHandle,
    clock: Arc<dyn Clock>,
    /// Signals changes of the store.
    changes: watch::Receiver<u64>,
    source: Source,
    origins: Origins,
    wanted: LogSubscription,
    render: Render,
    client: mpsc::Sender<Bytes>,
    reading: Reading,
    merge: Merge<LogChunk>,
    delay: Delay,
    /// The last lines of the service; `None` if each line is sent at once.
    tail: Option<Tail>,
    /// Reasons why the logs of tasks could not be read, by task.
    failures: BTreeMap<String, String>,
}

/// The client has closed the connection.
struct ClientLeft;

impl Reader {
    pub(super) fn new(
        manager: ManagerHandle,
        clock: Arc<dyn Clock>,
        source: Source,
        origins: Origins,
        wanted: LogSubscription,
        render: Render,
        client: mpsc::Sender<Bytes>,
    ) -> Self {
        Self {
            changes: manager.changes(),
            reading: Reading::new(clock.now().0),
            manager,
            clock,
            source,
            origins,
            tail: usize::try_from(wanted.tail).ok().map(Tail::new),
            wanted,
            render,
            client,
            merge: Merge::default(),
            delay: Delay::default(),
            failures: BTreeMap::new(),
        }
    }

    pub(super) async fn run(mut self) {
        // Nobody needs the result: the client has left, or has received everything.
        let _ = self.read().await;
    }

    async fn read(&mut self) -> Result<(), ClientLeft> {
        let mut deleted = Vec::new();
        if let Source::Service(id) = self.source {
            let found = ended::find(&self.manager, id, &self.wanted).await;
            deleted = self.origins.add_deleted(&self.manager.local(), found);
        }
        loop {
            self.add_due_tasks(&std::mem::take(&mut deleted));
            if self.merge.is_empty() {
                if !self.goes_on() {
                    break;
                }
                // No task has a log yet, so all later lines are new.
                self.send_tail().await?;
            }
            self.carry().await?;
        }
        self.send_tail().await?;
        while let Some(due) = self.delay.next() {
            self.send_due(due).await?;
        }
        self.tell_failures().await
    }

    /// Returns whether more lines may follow after all current streams have ended.
    fn goes_on(&self) -> bool {
        let store = self.manager.local();
        let has_more = || match self.source {
            Source::Service(id) => store.service(id).is_some(),
            Source::Task(id) => store
                .task(id)
                .is_some_and(|task| !task.status.state.is_terminal()),
        };
        self.wanted.follow && (self.reading.next().is_some() || has_more())
    }

    fn add_due_tasks(&mut self, deleted: &[TaskId]) {
        let store = self.manager.local();
        let mut there = self.source.tasks(&store);
        there.extend(deleted.iter().map(|task| (*task, true)));
        let is_starting = self.wanted.follow && self.source.is_starting(&store);
        self.delay.set_starting(is_starting, Instant::now());
        self.origins
            .refresh(&store, there.iter().map(|(task, _)| *task));
        self.reading.forget(|task| store.task(task).is_none());
        for ((since, tail), tasks) in self.reading.due(&there, &self.wanted, Instant::now()) {
            let wanted = LogSubscription {
                since,
                tail,
                ..self.wanted.clone()
            };
            let placed = |task| Some((task, self.origins.node(task)?));
            let tasks = Vec::from_iter(tasks.into_iter().filter_map(placed));
            for node in self.manager.service_logs(&tasks, &wanted) {
                self.merge.add(node.map(piece).boxed(), self.clock.now().0);
            }
        }
    }

    /// Sends lines to the client until it is time to look for new tasks.
    async fn carry(&mut self) -> Result<(), ClientLeft> {
        let regularly = Instant::now() + LOOK_AGAIN;
        let look_again = tokio::time::sleep_until(
            self.reading
                .next()
                .map_or(regularly, |next| next.min(regularly)),
        );
        tokio::pin!(look_again);
        loop {
            if self.merge.is_empty() && !self.goes_on() {
                return Ok(());
            }
            self.send_due(Instant::now()).await?;
            let next = tokio::select! {
                biased;
                () = self.client.closed() => return Err(ClientLeft),
                Ok(()) = self.changes.changed(), if self.wanted.follow => return Ok(()),
                () = &mut look_again, if self.wanted.follow => return Ok(()),
                next = self.merge.next(), if !self.merge.is_empty() => next,
                () = until(self.delay.next()) => continue,
            };
            match next {
                Some(Merged::Item(chunk)) => {
                    if let Some(line) = self.line(chunk) {
                        self.pass(line);
                    }
                }
                Some(Merged::CaughtUp) if self.wanted.follow => self.send_tail().await?,
                // Without `follow`, the end of all logs decides which lines are the last ones.
                Some(Merged::CaughtUp) | None => {}
            }
        }
    }

    /// Returns the line that the client gets for a chunk.
    fn line(&mut self, chunk: LogChunk) -> Option<LogChunk> {
        let task = chunk.task_id.parse().ok();
        if !chunk.end {
            let is_new = task.is_none_or(|task| self.reading.line(task, chunk.timestamp));
            return is_new.then_some(chunk);
        }
        if chunk.error.is_empty() {
            // The log of a container that has not started yet ends at once.
            let store = self.manager.local();
            let is_over = |task| {
                let task = store.task(task);
                task.is_none_or(|task| task.status.state.is_terminal())
            };
            if let Some(task) = task.filter(|task| self.wanted.follow && !is_over(*task)) {
                self.reading.ask_again(task, Instant::now());
            }
            return None;
        }
        let store = self.manager.local();
        // The log of a deleted task may expire at any time.
        if task.is_some_and(|id| store.task(id).is_none()) && chunk.error.contains(NO_CONTAINER) {
            return None;
        }
        let gone = gone(&store, &chunk.task_id, &chunk.error);
        let has_nothing_wanted = |id| {
            store
                .task(id)
                .is_some_and(|task| ended_too_early(task, &self.wanted, self.reading.began))
        };
        if gone.is_some() && task.is_some_and(has_nothing_wanted) {
            return None;
        }
        if !self.wanted.follow {
            self.failures.insert(chunk.task_id, chunk.error);
            return None;
        }
        let is_news = task.is_none_or(|task| self.reading.cut_off(task, Instant::now()));
        let text = gone.unwrap_or_else(|| {
            format!("(the log cannot be read: {}; trying again)\n", chunk.error)
        });
        is_news.then(|| self.note(chunk.task_id, text))
    }

    /// Returns a line of a task that tells about its log. The docker CLI refuses lines without a task.
    fn note(&self, task_id: String, text: String) -> LogChunk {
        LogChunk {
            task_id,
            stream: 2,
            timestamp: self.clock.now().0,
            line: text.into(),
            ..LogChunk::default()
        }
    }

    fn pass(&mut self, line: LogChunk) {
        match &mut self.tail {
            Some(tail) => tail.push(line),
            None => self.delay.push(line, Instant::now()),
        }
    }

    async fn send_due(&mut self, now: Instant) -> Result<(), ClientLeft> {
        while let Some(line) = self.delay.pop(now) {
            self.send(line).await?;
        }
        Ok(())
    }

    async fn send(&mut self, line: LogChunk) -> Result<(), ClientLeft> {
        let task = line
            .task_id
            .parse()
            .ok()
            .and_then(|id| self.origins.name(id));
        let line = self.render.line(task, line);
        self.client.send(line).await.map_err(|_| ClientLeft)
    }

    async fn send_tail(&mut self) -> Result<(), ClientLeft> {
        let lines = self.tail.take().map(Tail::into_lines);
        self.reading.has_sent_tail |= lines.is_some();
        for line in lines.into_iter().flatten() {
            self.send(line).await?;
        }
        Ok(())
    }

    async fn tell_failures(&mut self) -> Result<(), ClientLeft> {
        for (task, error) in std::mem::take(&mut self.failures) {
            // A log that is gone is no failure, because it would come back with every request.
            let text = gone(&self.manager.local(), &task, &error);
            match text {
                Some(text) => self.send(self.note(task, text)).await?,
                None => drop(self.failures.insert(task, error)),
            }
        }
        if self.failures.is_empty() {
            return Ok(());
        }
        let text = incomplete(&self.manager.local(), &self.failures);
        let text = stdcopy::frame_if(!self.render.tty, Channel::SystemError, Bytes::from(text));
        self.client.send(text).await.map_err(|_| ClientLeft)
    }
}

fn piece(chunk: LogChunk) -> Piece<LogChunk> {
    if chunk.caught_up {
        Piece::CaughtUp
    } else if chunk.end {
        Piece::Now(chunk)
    } else {
        Piece::At(chunk.timestamp, chunk)
    }
}

/// Returns whether a task ended before the first line that the client wants. `began` is the time of the request.
fn ended_too_early(task: &Task, wanted: &LogSubscription, began: i64) -> bool {
    let first = if wanted.tail == 0 {
        wanted.since.max(began)
    } else {
        wanted.since
    };
    task.status.state.is_terminal() && task.status.timestamp.0 < first
}

/// Returns the line for a task whose log is gone for good. `error` is the reason why it cannot be read.
fn gone(store: &Store, task_id: &str, error: &str) -> Option<String> {
    let task = store.task(task_id.parse().ok()?)?;
    let removed = if store.node(task.node_id?).is_none() {
        "node"
    } else if task.status.state.is_terminal() && error.contains(NO_CONTAINER) {
        "container"
    } else {
        return None;
    };
    Some(format!(
        "(the log is gone, because its {removed} was removed)\n"
    ))
}

/// Returns the warning that names each task whose log could not be read, with its node and the reason.
fn incomplete(store: &Store, failures: &BTreeMap<String, String>) -> String {
    let reasons: Vec<_> = failures
        .iter()
        .map(
            |(id, reason)| match id.parse().ok().and_then(|id| store.task(id)) {
                Some(task) => format!("task {id} ({}): {reason}", store.place(task)),
                None => format!("task {id}: {reason}"),
            },
        )
        .collect();
    format!(
        "warning: incomplete log stream. some logs could not be retrieved for the following \
         reasons: {}\n",
        reasons.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use shoal_proto::id::TaskId;

    use super::super::super::test_store;
    use super::*;

    #[test]
    fn a_task_without_a_log_is_named_once_with_its_node() {
        let store = test_store::store();
        let known = TaskId::from_bits(11).to_string();
        let unknown = TaskId::from_bits(99).to_string();
        let reason = "the node is not connected".to_owned();
        let failures = BTreeMap::from([(known.clone(), reason.clone()), (unknown.clone(), reason)]);
        assert!(
            failures
                .iter()
                .all(|(task, error)| gone(&store, task, error).is_none())
        );
        let text = incomplete(&store, &failures);
        assert_eq!(text.matches(&known).count(), 1);
        assert!(
            text.contains(&format!("task {known} (web.1 on node ")),
            "{text}"
        );
        assert!(text.ends_with(&format!("task {unknown}: the node is not connected\n")));
    }
}
