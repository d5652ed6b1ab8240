//! Containers that a client or a frontend makes from results, such as those of a debugger.

use std::collections::HashMap;
use std::sync::Arc;

use shoal_buildkit::gateway::{InitMessage, NewContainerRequest};
use shoal_buildkit::pb;
use shoal_proto::error::Failure;
use tokio::sync::OnceCell;

use super::Bridge;
use crate::operation::exec::mounts::{self, Mounts, MountsRequest};
use crate::operation::exec::secrets;
use crate::worker::{ContainerRequest, ProcessRequest, WorkerContainer, WorkerProcess};
use crate::{BuildError, Tree};

const INSECURE: &str = "security.insecure";
const HOST_NETWORK: &str = "network.host";

/// A container of a client. It starts with its first process, which determines its rights.
#[derive(Debug)]
pub(super) struct Container {
    request: NewContainerRequest,
    /// The files of each mount that has some.
    trees: Vec<Option<Tree>>,
    running: OnceCell<Running>,
}

#[derive(Debug)]
struct Running {
    worker: Arc<dyn WorkerContainer>,
    mounts: Mounts,
    security: i32,
}

/// Streams of a process.
pub(super) struct Streams {
    pub(super) stdin: Option<Box<dyn tokio::io::AsyncRead + Send + Unpin>>,
    pub(super) stdout: Box<dyn tokio::io::AsyncWrite + Send + Unpin>,
    pub(super) stderr: Box<dyn tokio::io::AsyncWrite + Send + Unpin>,
}

impl Bridge {
    pub(super) async fn new_container(
        &self,
        request: NewContainerRequest,
    ) -> Result<(), BuildError> {
        let id = request.container_id.clone();
        if id.is_empty() {
            return Err(BuildError::invalid("the container has no id"));
        }
        let mut trees = Vec::with_capacity(request.mounts.len());
        for mount in &request.mounts {
            trees.push(match mount.result_id.as_str() {
                "" => None,
                id => Some(self.tree(id).await?),
            });
        }
        let container = Container {
            request,
            trees,
            running: OnceCell::new(),
        };
        let mut containers = self.containers.lock();
        if containers.contains_key(&id) {
            let text = format!("the build has a container with the id {id:?} already");
            return Err(Failure::conflict(text).into());
        }
        containers.insert(id, Arc::new(container));
        Ok(())
    }

    pub(super) fn container(&self, id: &str) -> Result<Arc<Container>, BuildError> {
        let container = self.containers.lock().get(id).cloned();
        container.ok_or_else(|| {
            Failure::not_found(format!("the build has no container with the id {id:?}")).into()
        })
    }

    pub(super) async fn release_container(&self, id: &str) -> Result<(), BuildError> {
        let container = self.container(id)?;
        self.containers.lock().remove(id);
        container.remove().await
    }

    /// Starts a process in a container.
    pub(super) async fn start_process(
        &self,
        container: &Container,
        init: InitMessage,
        streams: Streams,
    ) -> Result<Arc<dyn WorkerProcess>, BuildError> {
        let meta = init.meta.unwrap_or_default();
        if meta.args.is_empty() {
            return Err(BuildError::invalid("the process has no command"));
        }
        let create = || self.create(container, &meta, init.security);
        let running = container.running.get_or_try_init(create).await?;
        if running.security != init.security {
            let text = "all processes of a container need the same security mode";
            return Err(BuildError::invalid(text));
        }
        let services = self.services()?;
        let secret_env = secrets::variables(&services, &self.job, &init.secretenv).await?;
        let process = running.worker.start(ProcessRequest {
            meta,
            secret_env,
            has_terminal: init.tty,
            stdin: streams.stdin,
            stdout: streams.stdout,
            stderr: streams.stderr,
        });
        Ok(process.await?)
    }

    async fn create(
        &self,
        container: &Container,
        meta: &pb::Meta,
        security: i32,
    ) -> Result<Running, BuildError> {
        let request = &container.request;
        let network = request.network();
        let mode = pb::SecurityMode::try_from(security)
            .map_err(|_| BuildError::unsupported("this security mode is not supported"))?;
        if mode == pb::SecurityMode::Insecure {
            self.check_right(INSECURE)?;
        }
        if network == pb::NetMode::Host {
            self.check_right(HOST_NETWORK)?;
        }

        let services = self.services()?;
        let by_target: HashMap<_, _> = request
            .mounts
            .iter()
            .zip(&container.trees)
            .map(|(mount, tree)| (mount.dest.as_str(), tree))
            .collect();
        let mounts = MountsRequest {
            mounts: &request.mounts,
            cwd: &meta.cwd,
            command: &meta.args.join(" "),
        };
        let tree_of = |mount: &pb::Mount| by_target.get(mount.dest.as_str()).copied()?.clone();
        let mounts = mounts::prepare(&services, &self.job, mounts, tree_of).await?;
        let worker = services.worker.create(ContainerRequest {
            mounts: mounts.list.clone(),
            network,
            security: mode,
            hostname: request.hostname.clone(),
            extra_hosts: request.extra_hosts.clone(),
            ulimits: meta.ulimit.clone(),
            cgroup_parent: meta.cgroup_parent.clone(),
            ..ContainerRequest::default()
        });
        Ok(Running {
            worker: worker.await?,
            mounts,
            security,
        })
    }

    fn check_right(&self, right: &str) -> Result<(), BuildError> {
        let is_allowed = self.job.entitlements.iter().any(|allowed| allowed == right);
        if is_allowed && self.services()?.worker.allows(right) {
            return Ok(());
        }
        Err(BuildError::invalid(format!(
            "the container needs the right {right}: build with --allow {right}, and allow it in the \
             configuration of the daemon"
        )))
    }
}

impl Container {
    /// Returns the files of a mount.
    ///
    /// # Errors
    /// Fails if there is no such mount, or if processes of the container may be changing its files.
    pub(super) fn files(&self, mount: i32) -> Result<Tree, BuildError> {
        let index = usize::try_from(mount).unwrap_or(usize::MAX);
        let Some(tree) = self.trees.get(index) else {
            let text = format!("the container has no mount {mount}");
            return Err(BuildError::invalid(text));
        };
        let unchanged = match self.running.get() {
            None => Some(tree.clone().unwrap_or_else(Tree::empty)),
            Some(running) => running.mounts.unchanged(index),
        };
        unchanged.ok_or_else(|| {
            BuildError::unsupported(format!(
                "processes of the container can change the files of mount {mount}: read them with a process in \
                 the container"
            ))
        })
    }

    pub(super) async fn remove(&self) -> Result<(), BuildError> {
        match self.running.get() {
            Some(running) => Ok(running.worker.remove().await?),
            None => Ok(()),
        }
    }
}
