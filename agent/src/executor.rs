//! The interface between the agent and an engine.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use shoal_kit::byte_stream::ByteStream;
use shoal_proto::error::Failure;
use shoal_proto::id::TaskId;
use shoal_proto::network::encryption::PrivateKeys;
use shoal_proto::object::cause::Cause;
use shoal_proto::object::{ContainerStatus, NodeDescription, Task};
use shoal_proto::spec::PortConfig;
use shoal_proto::time::Timestamp;
use shoal_proto::volume::{Found, MountSet};
use tokio::sync::watch;

use crate::assignments::{Dependencies, NetworkView};
use crate::volumes::VolumeDisk;

/// An engine that runs tasks.
///
/// The agent calls [`Executor::controller`] once for each task. [`Controller::observe`] then tells
/// whether an earlier agent process already created the container. [`Controller::prepare`],
/// [`Controller::start`], [`Controller::healthy`] and [`Controller::wait`] follow in this order.
/// [`Controller::shutdown`] can be called whenever no other operation is running, and
/// [`Controller::remove`] after the cluster deleted the task.
pub trait Executor: Send + Sync + 'static {
    type Controller: Controller;

    /// Returns the description of this node: platform, resources and drivers.
    fn describe(&self) -> impl Future<Output = Result<NodeDescription, Failure>> + Send;

    /// Waits for a change of the description that the managers should learn at once. The caller may drop
    /// the future.
    fn description_changed(&self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Applies the state of the cluster networks. The agent always passes the complete state, makes
    /// only one call at a time, and repeats a failed call. When the call returns, tasks that need
    /// the networks can start.
    fn apply_networks(
        &self,
        view: Arc<NetworkView>,
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Returns whether the state of the networks has to contain their endpoints and services. A process
    /// that simulates many nodes cannot keep a copy for each.
    fn needs_network_contents(&self) -> bool {
        true
    }

    /// Returns the keys that the node needs to reach its peers after a reboot without managers. May block.
    fn tunnel_keys(&self) -> PrivateKeys {
        PrivateKeys::default()
    }

    /// Takes back the keys that a reboot has removed. A node that has keys keeps them.
    fn restore_tunnel_keys(
        &self,
        _keys: PrivateKeys,
    ) -> impl Future<Output = Result<(), Failure>> + Send {
        std::future::ready(Ok(()))
    }

    /// Returns the volumes of the node; `None` if the engine has none.
    fn volumes(&self) -> Option<Arc<dyn VolumeDisk>> {
        None
    }

    /// Creates the controller of a task. Must not block. This function cannot fail. If the task
    /// cannot be run, the operations of the controller return the error.
    fn controller(&self, task: Arc<Task>, dependencies: Dependencies) -> Self::Controller;

    /// Returns the tasks that have a container on this node, whatever the container's state.
    fn known_tasks(&self) -> impl Future<Output = Result<Vec<TaskId>, Failure>> + Send;

    /// Stops and removes the container of a task that the cluster has deleted.
    fn remove_leftover(&self, task: TaskId) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Returns whether this node has an image. If so, prepares to send it to other nodes, because a
    /// task on one of them needs it. Must not block.
    fn offer_image(&self, _image: &str) -> bool {
        false
    }

    /// Takes a stream on which a manager sends requests about this node and its tasks. Returns without waiting
    /// for the requests.
    fn serve_stream(&self, _stream: ByteStream) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Returns a time before the first line of a task whose container is gone. The agent opens such a log only when
    /// its lines are due, because a service may have thousands. Must not block.
    fn log_start(&self, _task: TaskId) -> Option<Timestamp> {
        None
    }

    /// Returns the log of a task's container.
    fn logs(
        &self,
        task: TaskId,
        options: LogOptions,
    ) -> impl Future<Output = Result<LogItems, Failure>> + Send;
}

/// The log of a container, oldest line first.
pub type LogItems = BoxStream<'static, Result<LogItem, Failure>>;

/// The present state of a task's container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Observed {
    /// The container does not exist.
    Absent,
    /// The container was created but never started.
    Created(ContainerStatus),
    Running(ContainerStatus),
    Exited(Exit),
    /// The container has exited because somebody asked it to stop.
    Stopped(Exit),
}

/// The result of a container that exited.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Exit {
    /// The container, with its exit code.
    pub container: ContainerStatus,
    /// Additional reason for a failure, such as a lack of memory or a failed health check; empty if
    /// there is none.
    pub reason: String,
    /// `None` unless the reason is one that managers know.
    pub cause: Option<Cause>,
    /// Whether the container ended together with its machine.
    pub is_interrupted: bool,
    /// See `TaskStatus::is_shortage`.
    pub is_shortage: bool,
}

impl Exit {
    pub fn is_success(&self) -> bool {
        self.container.exit_code == Some(0) && self.reason.is_empty()
    }

    /// Returns the error text for the task's status, with Swarm's wording.
    pub fn error(&self) -> String {
        match (&*self.reason, self.container.exit_code) {
            ("", Some(0)) => String::new(),
            ("", Some(code)) => format!("task: non-zero exit ({code})"),
            ("", None) => "task: exit status unknown".to_owned(),
            (reason, None | Some(0)) => format!("task: {reason}"),
            (reason, Some(code)) => format!("task: non-zero exit ({code}): {reason}"),
        }
    }
}

/// The reason why a task cannot go on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum End {
    Exited(Exit),
    /// The container has exited, but its last bytes are still under way. The next wait returns the exit.
    Delivering(ContainerStatus),
    /// The container has failed its health check, and still runs.
    Unhealthy,
}

/// Runs one task. An operation that is repeated after its success does nothing.
///
/// A stopping agent may drop the future of any operation.
pub trait Controller: Send + 'static {
    /// Returns the present state of the container.
    fn observe(&mut self) -> impl Future<Output = Result<Observed, Failure>> + Send;

    /// Obtains the image of the container. The caller may drop the future.
    fn fetch(&mut self) -> impl Future<Output = Result<(), Failure>> + Send {
        std::future::ready(Ok(()))
    }

    /// Prepares the mounts and the container, so that the container can start at once.
    fn prepare(&mut self) -> impl Future<Output = Result<ContainerStatus, Failure>> + Send;

    /// Waits until the tasks that this one replaces on the node no longer use its data. `is_wanted` tells whether
    /// the cluster wants a task to go on. The caller may drop the future.
    fn await_predecessors(
        &mut self,
        _is_wanted: &(dyn Fn(TaskId) -> bool + Sync),
    ) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Starts the container.
    fn start(&mut self) -> impl Future<Output = Result<ContainerStatus, Failure>> + Send;

    /// Starts the container again after its exit or a reboot, with its addresses, secrets and configs. Creates it if it
    /// is lost, but fetches no image.
    fn restart(&mut self) -> impl Future<Output = Result<ContainerStatus, Failure>> + Send;

    /// Makes the exited container anew: it gets the files of its image again, and keeps its volumes, addresses and log.
    /// Logs a failure, because the container may start with its old files.
    fn reset(&mut self) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Returns whether a person has stopped, killed or removed the container since its last start. A node without a
    /// manager does not restart it then. Must not block.
    fn is_halted(&mut self) -> bool {
        false
    }

    /// Returns whether other machines can reach data of the task: it mounts the volume of a plugin or a shared file
    /// system, or binds a writable folder of a network file system.
    fn shares_data(&mut self) -> impl Future<Output = bool> + Send {
        std::future::ready(false)
    }

    /// Waits until the container is healthy. Returns at once if the container has no health check.
    /// Returns the reason if it will never be healthy. The caller may drop the future.
    fn healthy(&mut self) -> impl Future<Output = Result<Option<End>, Failure>> + Send {
        std::future::ready(Ok(None))
    }

    /// Returns whether the started container has a health check, which may come from its image.
    fn has_health_check(&mut self) -> bool {
        false
    }

    /// Returns whether the container listens on a TCP port that others can reach; `None` if the engine cannot tell.
    /// The caller may drop the future.
    fn listens(&mut self) -> impl Future<Output = Option<bool>> + Send {
        std::future::ready(None)
    }

    /// Waits until the container exits or is unhealthy. The caller may drop the future.
    fn wait(&mut self) -> impl Future<Output = Result<End, Failure>> + Send;

    /// Returns the growing number of processes that the kernel has killed at the container's own memory limit; `None`
    /// if the engine cannot tell.
    fn kills_at_limit(&self) -> Option<watch::Receiver<u64>> {
        None
    }

    /// Returns a future that ends when the container is paused, or with `is_paused` when it runs again.
    fn pause_changes(&self, _is_paused: bool) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }

    /// Stops the container: sends the stop signal, waits for the grace period, and then sends
    /// SIGKILL. Succeeds if there is no container.
    fn shutdown(&mut self) -> impl Future<Output = Result<ContainerStatus, Failure>> + Send;

    /// Stops the container of a finished task whenever somebody starts it again, because another task has
    /// taken its place. The caller drops the future when the task is removed.
    fn keep_stopped(&mut self) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Removes the container and all files created for it. Succeeds if there is no container.
    fn remove(&mut self) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Returns the ports published in host mode, with the port numbers that the node selected.
    fn ports(&self) -> Vec<PortConfig>;

    /// Returns the names of the local volumes that the container mounts, with their templates expanded, and of
    /// those that its slot offers.
    fn volume_names(&self) -> Vec<String>;

    /// Returns the data that was found so far, beginning with the entries of the task's stored status.
    fn found(&self) -> Box<[Found]> {
        Box::default()
    }

    /// Returns whether [`Controller::find_data`] can add to [`Controller::found`], now or after the start.
    fn may_find_data(&self) -> bool {
        false
    }

    /// Looks once for the task's data, and keeps the unnamed volumes that are changed. Finds nothing if the container
    /// has never started. Returns whether [`Controller::found`] has grown. The caller may drop the future.
    fn find_data(&mut self) -> impl Future<Output = bool> + Send {
        std::future::ready(false)
    }

    /// Returns the volumes that look local in the task's spec, but are on shared storage.
    fn shared_mounts(&self) -> MountSet {
        MountSet::default()
    }

    /// Returns whether all writable volumes are among these.
    fn has_shared_volumes(&self) -> bool {
        false
    }
}

/// Selects lines of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogOptions {
    /// Whether to wait for new lines.
    pub follow: bool,
    /// Whether to include standard output.
    pub stdout: bool,
    /// Whether to include standard error.
    pub stderr: bool,
    /// Time of the first line; zero selects the start of the log.
    pub since: Timestamp,
    /// Time of the last line; zero selects the end of the log.
    pub until: Timestamp,
    /// Number of lines from the end; `None` selects all lines.
    pub tail: Option<u64>,
}

/// An element of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogItem {
    Line(LogLine),
    /// All lines that existed at the beginning were delivered. Comes only if new lines are awaited.
    CaughtUp,
}

/// One line of a log, with its line feed if it has one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    /// Whether the line was written to standard error.
    pub stderr: bool,
    pub timestamp: Timestamp,
    pub line: Vec<u8>,
    /// What the options of the log driver add to the line.
    pub attributes: BTreeMap<String, String>,
}
