//! Logs of services and tasks, collected from the nodes that run them.
//!
//! ## Design notes
//! - The lines of all tasks are merged in order of time ([`shoal_kit::merge`]). `tail` counts the lines of
//!   the whole service, while docker counts those of each task.
//! - Each line has the ids of its node, service and task as details. The docker CLI always asks for
//!   details and makes its line prefixes from them.
//! - A log that cannot be read does not hide the others. Without `follow`, the failures are
//!   reported at the end of the stream. With `follow`, each is reported at once, in a line of its
//!   own.
//! - `follow` continues through scaling, updates and lost connections. Tasks that start later are
//!   read from their first line. An interrupted log is requested again from the last line that was
//!   read.

mod delay;
pub(crate) mod ended;
mod reader;
mod reading;
mod tail;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use shoal_engine::container::{LogFrame, LogOptions, OutputKind};
use shoal_manager_core::store::Store;
use shoal_proto::id::{ServiceId, TaskId};
use shoal_proto::object::{Task, TaskState};
use shoal_proto::time::Timestamp;
use shoal_proto::wire::{LogChunk, LogSubscription};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use self::reader::Reader;
use super::access::Cluster;
use super::find;
use crate::access::hide;
use crate::context::Context;
use crate::error::ApiError;
use crate::log_origins::Origins;
use crate::request::Request;
use crate::response::Answer;
use crate::routes::streams::{log_options, log_response};
use crate::{hijack, stdcopy};

/// Maximum number of lines that are queued for a client that reads slowly.
const QUEUE: usize = 64;

pub(crate) async fn of_service(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let service = find::service(&cluster, request.id())?;
    let id = service.id;
    let tty = service.spec.task.container.tty;
    answer(&context, &request, &cluster, Source::Service(id), tty)
}

pub(crate) async fn of_task(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let task = find::task(&cluster, request.id())?;
    let id = task.id;
    let tty = task.spec.container.tty;
    answer(&context, &request, &cluster, Source::Task(id), tty)
}

/// The object whose logs are read.
#[derive(Debug, Clone, Copy)]
enum Source {
    Service(ServiceId),
    Task(TaskId),
}

impl Source {
    /// Returns whether a node is starting a task of the service.
    fn is_starting(self, store: &Store) -> bool {
        let starts = |task: &Arc<Task>| {
            task.desired_state == TaskState::Running
                && (TaskState::Assigned..TaskState::Running).contains(&task.status.state)
        };
        matches!(self, Self::Service(id) if store.tasks_of_service(id).any(starts))
    }

    /// Returns the tasks that have or had a container, and whether each task has ended.
    fn tasks(self, store: &Store) -> Vec<(TaskId, bool)> {
        // Leave out tasks that never had a container, such as rejected ones, because their node
        // would answer a request for the log with an error.
        let has_container = |task: &Task| {
            task.status
                .container
                .as_ref()
                .is_some_and(|c| !c.container_id.is_empty())
        };
        let has_log = |task: &Task| {
            task.node_id.is_some()
                && task.status.state >= TaskState::Starting
                && has_container(task)
        };
        let described = |task: &Arc<Task>| (task.id, task.status.state.is_terminal());
        match self {
            Self::Service(id) => store
                .tasks_of_service(id)
                .filter(|task| has_log(task))
                .map(described)
                .collect(),
            Self::Task(id) => store
                .task(id)
                .filter(|task| has_log(task))
                .map(described)
                .into_iter()
                .collect(),
        }
    }
}

fn answer(
    context: &Context,
    request: &Request,
    cluster: &Cluster,
    source: Source,
    tty: bool,
) -> Answer {
    let options = log_options(&request.query)?;
    // dockerd is stricter here than with containers. A negative number has always meant all lines.
    let tail = request.query.text("tail");
    if !["", "all"].contains(&tail) && tail.parse::<i128>().is_err() {
        return Err(ApiError::invalid(
            "tail value must be a positive integer or \"all\"",
        ));
    }
    let (lines, body) = mpsc::channel(QUEUE);
    let service = match source {
        Source::Service(id) => Some(id),
        Source::Task(id) => cluster.task(id).map(|task| task.service_id),
    };
    let render = Render {
        tty,
        timestamps: request.query.flag("timestamps"),
        details: request.query.flag("details"),
        shows_attributes: service
            .is_some_and(|id| hide::sees_values_of(&request.caller, cluster, id)),
    };
    let manager = cluster.manager().clone();
    let clock = Arc::clone(&context.engine.options().clock);
    let wanted = subscription(&options);
    let origins = Origins::new(context.named_tasks.clone());
    let reader = Reader::new(manager, clock, source, origins, wanted, render, lines);
    tokio::spawn(reader.run());
    Ok(log_response(request, tty, ReceiverStream::new(body)))
}

fn subscription(options: &LogOptions) -> LogSubscription {
    LogSubscription {
        follow: options.follow,
        stdout: options.stdout,
        stderr: options.stderr,
        since: options.since.map_or(0, |since| since.0),
        until: options.until.map_or(0, |until| until.0),
        tail: options
            .tail
            .and_then(|tail| i64::try_from(tail).ok())
            .unwrap_or(-1),
        tells_caught_up: true,
        ..LogSubscription::default()
    }
}

/// Format of the log lines that are sent to the client.
#[derive(Debug, Clone, Copy)]
struct Render {
    tty: bool,
    timestamps: bool,
    details: bool,
    /// Whether the details include those of the log driver, whose option `env` adds values of the environment.
    shows_attributes: bool,
}

impl Render {
    fn line(self, task: Option<&Task>, chunk: LogChunk) -> Bytes {
        let output = if chunk.stream == 2 {
            OutputKind::Stderr
        } else {
            OutputKind::Stdout
        };
        let ids = attributes(task, &chunk.task_id);
        let frame = LogFrame {
            output,
            time: Timestamp(chunk.timestamp),
            data: chunk.line,
            attributes: chunk
                .attributes
                .into_iter()
                .filter(|_| self.shows_attributes)
                .chain(ids)
                .collect(),
        };
        stdcopy::frame_if(
            !self.tty,
            hijack::channel(output),
            frame.render(self.timestamps, self.details),
        )
    }
}

fn attributes(task: Option<&Task>, task_id: &str) -> BTreeMap<String, String> {
    let node = task
        .and_then(|task| task.node_id)
        .map(|id| id.to_string())
        .unwrap_or_default();
    let service = task
        .map(|task| task.service_id.to_string())
        .unwrap_or_default();
    BTreeMap::from([
        ("com.docker.swarm.node.id".to_owned(), node),
        ("com.docker.swarm.service.id".to_owned(), service),
        ("com.docker.swarm.task.id".to_owned(), task_id.to_owned()),
    ])
}

#[cfg(test)]
mod tests {
    use super::super::test_store::{self, SERVICE};
    use super::*;

    #[test]
    fn only_tasks_that_had_a_container_have_a_log() {
        let mut store = test_store::store();
        assert!(Source::Service(SERVICE).tasks(&store).is_empty());
        let mut task = (**store.task(TaskId::from_bits(11)).expect("task")).clone();
        let container_id = "c".to_owned();
        task.status.container = Some(shoal_proto::object::ContainerStatus {
            container_id,
            ..Default::default()
        });
        let change = shoal_manager_core::store::change::Change::update(Arc::new(task));
        store
            .apply(2, Timestamp::from_seconds(2), &[change])
            .expect("fits");
        assert_eq!(
            Source::Service(SERVICE).tasks(&store),
            [(TaskId::from_bits(11), false)]
        );
    }
}
