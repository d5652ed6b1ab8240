//! Private images, whose login can expire. The real managers assign their copies and name the senders, and the real
//! agent limits the use of a refused login.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use shoal_agent::AgentHandle;
use shoal_agent::logins::RefusedLogins;
use shoal_manager_core::cluster::tags::is_denied;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::object::image::{CopyState, ImageAssignments, ImageReport, OwnImage};
use shoal_proto::spec::{ContainerSpec, RegistryAuth};
use tokio::sync::watch;

use super::Containers;
use crate::world::World;

/// The images of this repository need a login.
pub(crate) const REPOSITORY: &str = "private";
/// Interval at which a node loads its copies, and reports.
const INTERVAL: Duration = Duration::from_secs(2);

/// The registry, and the private images that have left it.
#[derive(Debug, Default)]
pub(crate) struct Registry {
    pub(crate) is_login_expired: bool,
    /// Number of the expired logins that each node has sent.
    pub(crate) refusals: BTreeMap<NodeId, u32>,
    /// The nodes that have each image.
    pub(crate) holders: BTreeMap<String, BTreeSet<NodeId>>,
}

impl Registry {
    fn pull(&mut self, node: NodeId, image: &str, has_login: bool) -> Result<(), Failure> {
        if has_login && !self.is_login_expired {
            self.holders
                .entry(image.to_owned())
                .or_default()
                .insert(node);
            return Ok(());
        }

        *self.refusals.entry(node).or_default() += u32::from(has_login);
        Err(Failure::not_found(format!(
            "pull access denied for {image}"
        )))
    }
}

/// One daemon's work for private images.
#[derive(Debug)]
pub(crate) struct PrivateImages {
    node: NodeId,
    world: World,
    agent: OnceLock<AgentHandle>,
    refused: RefusedLogins<RegistryAuth>,
}

impl PrivateImages {
    pub(crate) fn new(node: NodeId, world: World) -> Self {
        Self {
            node,
            world,
            agent: OnceLock::new(),
            refused: RefusedLogins::new(is_denied),
        }
    }

    pub(super) fn has(&self, image: &str) -> bool {
        let outside = self.world.outside();
        let holders = outside.registry.holders.get(image);
        holders.is_some_and(|holders| holders.contains(&self.node))
    }

    /// Obtains the image of a task, if it is private.
    pub(super) async fn fetch(&self, container: &ContainerSpec) -> Result<(), Failure> {
        let image = container.image.as_str();
        if !image.starts_with(REPOSITORY) || self.load_from_nodes(image).await {
            return Ok(());
        }

        let login = &container.registry_auth;
        let pull = |has_login: bool| {
            let mut outside = self.world.outside();
            let has_login = has_login && !login.is_empty();
            ready(outside.registry.pull(self.node, image, has_login))
        };
        self.refused.ask(login, pull).await
    }

    /// Returns whether this node has the image afterwards. Managers name senders only to a node that may load it.
    async fn load_from_nodes(&self, image: &str) -> bool {
        if self.has(image) {
            return true;
        }
        let Some(agent) = self.agent.get() else {
            return false;
        };
        if agent.image_senders(image).await.is_empty() {
            return false;
        }

        let mut outside = self.world.outside();
        let holders = outside.registry.holders.get_mut(image);
        let Some(holders) = holders.filter(|holders| !holders.is_empty()) else {
            return false;
        };
        holders.insert(self.node);
        true
    }

    /// Sets the agent. The returned future keeps the node's copies until it is dropped.
    pub(crate) fn start(
        self: Arc<Self>,
        agent: AgentHandle,
        containers: Containers,
    ) -> impl Future<Output = ()> + Send + 'static {
        self.agent.get_or_init(|| agent.clone());
        async move {
            let latest = watch::Sender::<Option<ImageAssignments>>::new(None);
            let keeping = async {
                loop {
                    tokio::time::sleep(INTERVAL).await;
                    let assigned = latest.borrow().clone().unwrap_or_default();
                    let reports = self.keep(&assigned, &containers).await;
                    if !reports.is_empty() {
                        // The next round repeats a lost report.
                        let _lost = agent.report_images(&reports).await;
                    }
                }
            };
            tokio::select! {
                biased;
                () = agent.watch_images(&latest) => {}
                () = keeping => {}
            }
        }
    }

    /// Loads the assigned copies. Returns the news for the managers.
    async fn keep(&self, assigned: &ImageAssignments, containers: &Containers) -> Vec<ImageReport> {
        let mut reports = Vec::new();
        for task in containers.running() {
            let name = &task.spec.container.image;
            let is_kept = assigned.keep.iter().any(|kept| kept.image.name == *name);
            if name.starts_with(REPOSITORY) && !is_kept {
                reports.push(ImageReport::Own(OwnImage {
                    name: name.clone(),
                    id: "sha256:1".to_owned(),
                    needs_login: true,
                    ..OwnImage::default()
                }));
            }
        }

        for kept in &assigned.keep {
            let state = match self.load_from_nodes(&kept.image.name).await {
                true => CopyState::Present,
                false => CopyState::Failed,
            };
            if kept.copies.get(&self.node) != Some(&state) {
                reports.push(ImageReport::Copy(kept.image.clone(), state));
            }
        }
        reports
    }
}
