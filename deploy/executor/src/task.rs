//! Runs one task as a container.
//!
//! The `Task` reaches the node as an `AssignmentItem` (`proto/src/assignment.rs`), and the agent adds its secrets and
//! configs as `Dependencies` (`agent/src/executor.rs`). `task/container_spec.rs` builds the engine's `CreateRequest`.
//!
//! ## Design notes
//! An image that a deployer has sent runs only under a name of its stack. Admission checks the name, and the node
//! checks the image's label.

mod container_spec;
mod data;
mod host_ports;
pub(crate) mod open_requests;
mod predecessors;
mod protection;
pub(crate) mod whole_lines;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use shoal_agent::assignments::Dependencies;
use shoal_agent::executor::{Controller, End, Exit, Observed};
use shoal_engine::Engine;
use shoal_engine::container::lifecycle::Phase;
use shoal_engine::container::{RemoveOptions, StateWatch, TaskContainer, WaitCondition};
use shoal_engine::health::HealthStatus;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::id::{NodeId, TaskId};
use shoal_proto::object::cause::Cause;
use shoal_proto::object::template::Values;
use shoal_proto::object::{ContainerStatus, Task};
use shoal_proto::spec::{PortConfig, PublishMode, RestartCondition};
use shoal_proto::volume::{Found, MountSet};
use tokio::sync::watch;

use self::container_spec::{create_request, files};
use self::data::FoundData;
use crate::images::claims::Claim;
use crate::images::pulls::Pulls;
use crate::network::Networks;

/// Maximum time between a health check that failed because the container exited, and the engine's
/// report of that exit.
const EXIT_REPORT_DELAY: Duration = Duration::from_millis(100);
/// Pause before the container of a finished task is checked again.
const STOP_AGAIN: Duration = Duration::from_secs(1);

/// The parts of the node that the controllers of all tasks use.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) engine: Engine,
    pub(crate) node_id: NodeId,
    pub(crate) networks: Arc<Networks>,
    pub(crate) pulls: Arc<Pulls>,
    /// The tasks that had a container when the agent started. A person may remove one before its task is assigned.
    pub(crate) inherited_tasks: BTreeSet<TaskId>,
}

/// Runs an operation of the engine to its end, even if the caller is dropped. A stopping agent drops its busy
/// actors, and the engine cannot continue an operation that has ended halfway.
async fn to_the_end<T: Send + 'static>(
    operation: impl Future<Output = Result<T, Failure>> + Send + 'static,
) -> Result<T, Failure> {
    let ended = tokio::spawn(Box::pin(operation)).await;
    ended.map_err(|error| Failure::internal(&error))?
}

async fn remove(engine: &Engine, id: &str) -> Result<(), Failure> {
    let containers = engine.containers();
    let id = id.to_owned();
    let options = RemoveOptions {
        force: true,
        volumes: true,
        link: false,
    };
    match to_the_end(async move { containers.remove(&id, options).await }).await {
        Err(failure) if failure.kind == ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

pub(crate) fn container_of(engine: &Engine, task: TaskId) -> Option<TaskContainer> {
    let mut containers = engine.list_task_containers().into_iter();
    containers.find(|container| container.task == task)
}

/// Removes the container of a task after its stop signal and its grace period.
pub(crate) async fn stop_and_remove(engine: &Engine, id: &str) -> Result<(), Failure> {
    // If the stop fails, the removal kills the container.
    drop(engine.containers().stop_task(id).await);
    remove(engine, id).await
}

/// Runs one task as a container.
pub(crate) struct TaskController {
    shared: Arc<Shared>,
    task: Arc<Task>,
    dependencies: Dependencies,
    /// Id of the task's container; empty until the container exists.
    id: String,
    /// Whether this process has created the container.
    is_fresh: bool,
    /// Whether the container exists unless somebody else has removed it.
    expects_container: bool,
    /// First process of the run that belongs to the task; 0 if none is known.
    pid: u32,
    ports: Vec<PortConfig>,
    shared_mounts: MountSet,
    data: FoundData,
    has_told_delivery: bool,
    _claim: Claim,
}

impl TaskController {
    pub(crate) fn new(shared: Arc<Shared>, task: Arc<Task>, dependencies: Dependencies) -> Self {
        shared.pulls.used.note(&task.spec.container.image);
        let data = FoundData::of(&task);
        let claim = shared.pulls.claims.add(&task.spec.container);
        Self {
            expects_container: shared.inherited_tasks.contains(&task.id),
            shared,
            task,
            dependencies,
            id: String::new(),
            is_fresh: false,
            pid: 0,
            ports: Vec::new(),
            shared_mounts: MountSet::default(),
            data,
            has_told_delivery: false,
            _claim: claim,
        }
    }

    /// Looks up the task's container, and remembers its id.
    fn found(&mut self) -> Option<TaskContainer> {
        let found = self
            .shared
            .engine
            .find_task_container(self.task.id, &self.task.name())?;
        self.id.clone_from(&found.id);
        self.expects_container = true;
        Some(found)
    }

    fn values<'a>(&'a self, node_hostname: &'a str) -> Values<'a> {
        Values {
            task: &self.task,
            node_id: self.shared.node_id,
            node_hostname,
            architecture: std::env::consts::ARCH,
            os: std::env::consts::OS,
        }
    }

    async fn read_volumes(&mut self) {
        let hostname = shoal_engine::options::host_name();
        let found =
            crate::storage::volumes::shared_mounts(&self.shared.engine, &self.values(&hostname))
                .await;
        self.shared_mounts = found;
    }

    async fn create(&self) -> Result<String, Failure> {
        let networks = self.shared.networks.names();
        let hostname = shoal_engine::options::host_name();
        let values = self.values(&hostname);
        let mut request = create_request(&self.task, &self.dependencies, &networks, &values)?;
        request.internal.slot_volumes = self.offers();
        let machine = protection::Machine::of(&self.shared.engine);
        protection::add(&mut request.host_config, &self.task, machine);
        let host = self.shared.engine.networks();
        host_ports::publish_scoped(&mut request, &self.task, host.controller()).await?;
        let engine = self.shared.engine.clone();
        let name = Some(self.task.name());
        let created = to_the_end(async move {
            // Managers see only the name, and an ID or an index could lead to the image of another stack.
            let containers = engine.containers();
            let mut checked = Vec::new();
            for (called, id) in containers.images_for(&request)? {
                let image = engine.images().resolve(&id.to_string())?;
                image.check_service_name(&called)?;
                checked.push(id);
            }
            containers.create_from(name, request, &checked).await
        });
        Ok(created.await?.id)
    }

    /// Creates the container again if an earlier daemon has prepared it. A reboot deletes its secrets, and a power cut
    /// may lose its record. The record of a start may be lost as well, so a task that must run only once is left alone.
    async fn renew(&mut self) -> Result<(), Failure> {
        let policy = self.task.spec.restart.as_ref();
        if self.is_fresh || policy.is_some_and(|policy| policy.condition == RestartCondition::None)
        {
            return Ok(());
        }

        if self
            .found()
            .is_some_and(|found| found.phase == Phase::Created)
        {
            self.remove().await?;
            self.expects_container = false;
        }
        self.prepare().await.map(drop)
    }

    /// Reads the port numbers that the engine chose for ports published in host mode.
    async fn read_ports(&mut self) -> Result<(), Failure> {
        if !self
            .task
            .ports
            .iter()
            .any(|port| port.mode == PublishMode::Host)
        {
            return Ok(());
        }
        let inspected = self
            .shared
            .engine
            .containers()
            .inspect(&self.id, false)
            .await?;
        self.ports = host_ports::published(&self.task.ports, &inspected.network_settings);
        Ok(())
    }

    fn exit(&self, found: &TaskContainer) -> Exit {
        // A job may succeed although the kernel has killed one of its processes.
        let is_out_of_memory = found.oom_killed && found.exit_code != Some(0);
        let is_shortage = is_out_of_memory && found.is_shortage;
        let reason = if is_shortage {
            "out of memory: the node had none left".to_owned()
        } else if is_out_of_memory {
            "out of memory".to_owned()
        } else if found.interrupted {
            // Without a reason, the task would count as complete, and might never be replaced.
            "stopped together with its node".to_owned()
        } else {
            found.error.clone()
        };
        Exit {
            container: status(found),
            reason,
            cause: is_out_of_memory.then_some(Cause::OutOfMemory),
            is_interrupted: found.interrupted,
            is_shortage,
        }
    }

    /// Waits until the running container is unhealthy. Never returns if the container exits first.
    async fn unhealthy(&mut self, mut state: StateWatch) {
        let unhealthy = |phase, health| {
            (phase == Phase::Running && health == HealthStatus::Unhealthy).then_some(())
        };
        if state.until(unhealthy).await.is_none() || self.has_exited(&mut state).await {
            std::future::pending::<()>().await;
        }
    }

    /// Returns whether a container that has just become unhealthy has exited.
    ///
    /// When a container exits, the kernel also kills the command of a health check. The check then
    /// fails, and can make the container unhealthy shortly before the engine reports the exit.
    async fn has_exited(&mut self, state: &mut StateWatch) -> bool {
        let exited = state.until(|phase, _| (!phase.is_running()).then_some(()));
        let reported = tokio::time::timeout(EXIT_REPORT_DELAY, exited)
            .await
            .is_ok();
        reported || !self.found().is_some_and(|found| found.phase.is_running())
    }

    /// Stops the container without waiting for its clients.
    async fn stop(&mut self) -> Result<ContainerStatus, Failure> {
        if self.found().is_none() {
            return Ok(ContainerStatus::default());
        }
        let containers = self.shared.engine.containers();
        match containers.stop_task(&self.id).await {
            Err(failure)
                if !matches!(failure.kind, ErrorKind::NotModified | ErrorKind::NotFound) =>
            {
                Err(failure)
            }
            _ => Ok(self.found().map(|found| status(&found)).unwrap_or_default()),
        }
    }
}

fn status(found: &TaskContainer) -> ContainerStatus {
    ContainerStatus {
        container_id: found.id.clone(),
        pid: found.pid,
        check_time: found.check_time,
        exit_code: if found.phase.is_running() {
            None
        } else {
            found.exit_code
        },
    }
}

fn container_is_gone() -> Failure {
    Failure::not_found("container is gone")
}

/// Result of waiting until a task's container is healthy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Readiness {
    /// The container is healthy, has no health check, or has already exited.
    Ready,
    Unhealthy,
}

/// Returns whether a task's container is ready or unhealthy, or `None` while this is not known yet.
fn readiness(phase: Phase, health: HealthStatus) -> Option<Readiness> {
    match (phase, health) {
        (Phase::Exited | Phase::Dead, _)
        | (Phase::Running, HealthStatus::None | HealthStatus::Healthy) => Some(Readiness::Ready),
        (
            Phase::Created | Phase::Running | Phase::Paused | Phase::Restarting | Phase::Removing,
            HealthStatus::Unhealthy,
        ) => Some(Readiness::Unhealthy),
        (Phase::Running, HealthStatus::Starting)
        | (
            Phase::Created | Phase::Paused | Phase::Restarting | Phase::Removing,
            HealthStatus::None | HealthStatus::Starting | HealthStatus::Healthy,
        ) => None,
    }
}

impl Controller for TaskController {
    async fn observe(&mut self) -> Result<Observed, Failure> {
        let Some(found) = self.found() else {
            return Ok(Observed::Absent);
        };
        Ok(match found.phase {
            Phase::Created => Observed::Created(status(&found)),
            Phase::Running | Phase::Paused | Phase::Restarting => {
                self.pid = found.pid;
                self.read_ports().await?;
                self.read_volumes().await;
                Observed::Running(status(&found))
            }
            Phase::Removing | Phase::Exited | Phase::Dead => {
                self.shared.engine.containers().delivered(&found.id).await;
                let exit = self.exit(&found);
                match found.was_stopped && exit.reason.is_empty() {
                    true => Observed::Stopped(exit),
                    false => Observed::Exited(exit),
                }
            }
        })
    }

    async fn fetch(&mut self) -> Result<(), Failure> {
        let container = &self.task.spec.container;
        let pulls = &self.shared.pulls;
        pulls
            .ensure(&container.image, &container.registry_auth)
            .await
    }

    async fn await_predecessors(&mut self, is_wanted: &(dyn Fn(TaskId) -> bool + Sync)) {
        predecessors::wait(&self.shared.engine, &self.task, is_wanted).await;
    }

    async fn prepare(&mut self) -> Result<ContainerStatus, Failure> {
        if self.found().is_none() {
            // A start would fail only after the old task has stopped.
            if self.task.by_update && !self.expects_container {
                let image = &self.task.spec.container.image;
                let containers = self.shared.engine.containers();
                containers.check_processor(image, self.task.has_new_image)?;
            }
            self.id = self.create().await?;
            self.is_fresh = true;
        }
        Ok(ContainerStatus {
            container_id: self.id.clone(),
            ..ContainerStatus::default()
        })
    }

    async fn start(&mut self) -> Result<ContainerStatus, Failure> {
        if self.shared.engine.is_ending() {
            // The node is about to be down, and another one gets the task.
            std::future::pending::<()>().await;
        }
        self.renew().await?;
        let containers = self.shared.engine.containers();
        let id = self.id.clone();
        match to_the_end(async move { containers.start(&id).await }).await {
            Err(failure) if failure.kind != ErrorKind::NotModified => return Err(failure),
            _ => {}
        }
        self.pid = self.found().map_or(0, |found| found.pid);
        self.read_ports().await?;
        self.read_volumes().await;
        Ok(self.found().map(|found| status(&found)).unwrap_or_default())
    }

    async fn restart(&mut self) -> Result<ContainerStatus, Failure> {
        let containers = self.shared.engine.containers();
        if let Some(found) = self.found()
            && containers.lacks_secrets(&found.id)
        {
            let hostname = shoal_engine::options::host_name();
            let container = &self.task.spec.container;
            let files = files(container, &self.dependencies, &self.values(&hostname))?;
            containers.restore_secrets(&found.id, files).await?;
        }

        self.is_fresh = false;
        self.has_told_delivery = false;
        self.start().await
    }

    async fn reset(&mut self) {
        let Some(found) = self.found() else {
            return;
        };
        let containers = self.shared.engine.containers();
        let reset = to_the_end(async move { containers.reset(&found.id).await }).await;
        let task = self.task.name();
        match reset {
            Ok(()) => tracing::warn!(task, "a restart has failed; made the container anew"),
            Err(failure) => tracing::warn!(task, %failure, "cannot make the container anew"),
        }
    }

    fn is_halted(&mut self) -> bool {
        match self.found() {
            Some(found) => found.is_halted,
            None => self.expects_container,
        }
    }

    async fn shares_data(&mut self) -> bool {
        if self.task.spec.container.mounts.is_empty() {
            return false;
        }
        let hostname = shoal_engine::options::host_name();
        crate::storage::volumes::shares_data(&self.shared.engine, &self.values(&hostname)).await
    }

    async fn healthy(&mut self) -> Result<Option<End>, Failure> {
        let found = self.found().ok_or_else(container_is_gone)?;
        let containers = self.shared.engine.containers();
        let mut state = containers
            .watch_state(&found.id)
            .map_err(|_| container_is_gone())?;
        let readiness = state.until(readiness).await.ok_or_else(container_is_gone)?;
        if readiness == Readiness::Unhealthy && !self.has_exited(&mut state).await {
            return Ok(Some(End::Unhealthy));
        }
        // A crashed task must not count as running for a moment: an update would stop its predecessor.
        let found = self.found().ok_or_else(container_is_gone)?;
        let exit = (!found.phase.is_running()).then(|| self.exit(&found));
        let crash = exit.filter(|exit| !exit.is_success());
        if crash.is_some() {
            containers.delivered(&found.id).await;
        }
        Ok(crash.map(End::Exited))
    }

    fn has_health_check(&mut self) -> bool {
        self.found()
            .is_some_and(|found| found.health != HealthStatus::None)
    }

    async fn listens(&mut self) -> Option<bool> {
        match self.shared.engine.containers().listens(&self.id).await {
            Ok(listens) => Some(listens),
            Err(_) if !self.found().is_some_and(|found| found.phase.is_running()) => Some(false),
            Err(failure) => {
                tracing::warn!(task = self.task.name(), %failure, "cannot see whether a task listens");
                None
            }
        }
    }

    async fn wait(&mut self) -> Result<End, Failure> {
        let containers = self.shared.engine.containers();
        let state = containers.watch_state(&self.id)?;
        let exited = containers.begin_wait(&self.id, WaitCondition::NotRunning)?;
        // A user may have restarted the container between two waits.
        let pids = [self.pid, self.found().map_or(0, |found| found.pid)];
        tokio::select! {
            biased;
            () = std::future::ready(()), if pids[0] != pids[1] && !pids.contains(&0) => {}
            _ = exited => {}
            () = self.unhealthy(state) => return Ok(End::Unhealthy),
        }
        let found = self.found().ok_or_else(container_is_gone)?;
        if !self.has_told_delivery && containers.is_delivering(&found.id).await {
            self.has_told_delivery = true;
            return Ok(End::Delivering(status(&found)));
        }
        containers.delivered(&found.id).await;
        Ok(End::Exited(self.exit(&found)))
    }

    fn kills_at_limit(&self) -> Option<watch::Receiver<u64>> {
        self.shared.engine.kills_at_limit(&self.id)
    }

    fn pause_changes(&self, is_paused: bool) -> BoxFuture<'static, ()> {
        let state = self.shared.engine.containers().watch_state(&self.id);
        let other = if is_paused {
            Phase::Running
        } else {
            Phase::Paused
        };
        Box::pin(async move {
            let changed = move |phase, _| (phase == other).then_some(());
            if let Ok(mut state) = state
                && state.until(changed).await.is_some()
            {
                return;
            }
            std::future::pending().await
        })
    }

    async fn shutdown(&mut self) -> Result<ContainerStatus, Failure> {
        if let Some(found) = self.found() {
            open_requests::wait(&self.task, found.pid, &self.shared.networks.routes).await;
        }
        let stopped = self.stop().await?;
        self.shared.engine.containers().delivered(&self.id).await;
        Ok(stopped)
    }

    async fn keep_stopped(&mut self) {
        let Some(found) = self.found() else {
            return;
        };
        let Ok(mut state) = self.shared.engine.containers().watch_state(&found.id) else {
            return;
        };
        let running = |phase: Phase, _| phase.is_running().then_some(());
        let container = &found.id;
        self.shared.engine.containers().note_task_ended(container);
        loop {
            // The container stays for its log. Its secrets may since have been withdrawn.
            let containers = self.shared.engine.containers();
            drop(containers.discard_secrets(container).await);
            if state.until(running).await.is_none() {
                return;
            }
            tracing::warn!(container, "stopping the container of a finished task");
            if let Err(failure) = self.stop().await {
                tracing::warn!(container, %failure, "cannot stop the container, will try again");
            }
            tokio::time::sleep(STOP_AGAIN).await;
        }
    }

    async fn remove(&mut self) -> Result<(), Failure> {
        if self.found().is_none() {
            Ok(())
        } else {
            remove(&self.shared.engine, &self.id).await
        }
    }

    fn ports(&self) -> Vec<PortConfig> {
        self.ports.clone()
    }

    fn volume_names(&self) -> Vec<String> {
        let hostname = shoal_engine::options::host_name();
        let mut names = crate::storage::volumes::local_names(&self.values(&hostname));
        names.extend(self.awaited_offers());
        names
    }

    fn found(&self) -> Box<[Found]> {
        self.data.found.as_slice().into()
    }

    fn may_find_data(&self) -> bool {
        self.data.may_grow()
    }

    async fn find_data(&mut self) -> bool {
        self.look_for_data().await
    }

    fn has_shared_volumes(&self) -> bool {
        let container = &self.task.spec.container;
        let mut mounts = container.named_volumes().enumerate();
        container.has_local_volumes()
            && mounts
                .all(|(position, mount)| mount.read_only || self.shared_mounts.contains(position))
    }

    fn shared_mounts(&self) -> MountSet {
        self.shared_mounts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_counts_as_started_when_its_container_is_healthy_or_has_exited() {
        use HealthStatus::{Healthy, None as Unchecked, Starting, Unhealthy};
        for (phase, health, expected) in [
            (Phase::Running, Unchecked, Some(Readiness::Ready)),
            (Phase::Running, Starting, None),
            (Phase::Running, Healthy, Some(Readiness::Ready)),
            (Phase::Running, Unhealthy, Some(Readiness::Unhealthy)),
            (Phase::Exited, Unhealthy, Some(Readiness::Ready)),
            (Phase::Dead, Unchecked, Some(Readiness::Ready)),
            (Phase::Paused, Healthy, None),
            (Phase::Created, Unchecked, None),
        ] {
            assert_eq!(readiness(phase, health), expected, "{phase:?} {health:?}");
        }
    }
}
