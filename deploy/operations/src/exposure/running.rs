//! [`Running`], the part of the store on which a scan depends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;
use shoal_proto::id::{NodeId, ServiceId, TaskId};
use shoal_proto::object::{Node, Task, TaskState};
use shoal_proto::spec::vulnerability::Exception;

use crate::tasks::lacks_node;

/// Tasks with equal keys run the same image.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ImageKey {
    /// The digest may be that of an index, which has an image for each architecture.
    Pinned { name: String, architecture: String },
    /// A tag can move between the starts of two tasks, even on one node.
    Tag { name: String, task: TaskId },
}

impl ImageKey {
    pub(super) fn name(&self) -> &str {
        let (Self::Pinned { name, .. } | Self::Tag { name, .. }) = self;
        name
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct PlacedTask {
    pub(super) id: TaskId,
    pub(super) node: NodeId,
    pub(super) service: Arc<str>,
    /// A task that is starting may get its process later.
    state: TaskState,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Running {
    pub(super) tasks: BTreeMap<ImageKey, Vec<PlacedTask>>,
    pub(super) node_names: BTreeMap<NodeId, String>,
    /// Nodes that cannot be asked, with the reason.
    pub(super) absent: BTreeMap<NodeId, String>,
    /// Names of the services without a running task.
    pub(super) idle: Vec<String>,
    pub(super) exceptions: Vec<Exception>,
}

impl Running {
    /// Looks at the named services, or at all if there are none. A large cluster would delay the runtime's threads.
    pub(super) async fn observe(store: Store, named: BTreeSet<ServiceId>) -> Result<Self, Failure> {
        let observed = tokio::task::spawn_blocking(move || Self::of(&store, &named)).await;
        observed.map_err(|error| Failure::internal(&error))
    }

    fn of(store: &Store, named: &BTreeSet<ServiceId>) -> Self {
        let mut running = Self::default();
        if let Some(cluster) = store.cluster() {
            running.exceptions = cluster.spec.image_policy.exceptions.clone();
        }

        let services = store.services();
        for service in services.filter(|service| named.is_empty() || named.contains(&service.id)) {
            let mut is_idle = !service.pending_delete;
            for task in store.tasks_of_service(service.id) {
                if matches!(task.status.state, TaskState::Starting | TaskState::Running)
                    && let Some(node) = task.node_id.and_then(|id| store.node(id))
                {
                    running.add_node(store, task, node);
                    running.add_task(task, node);
                    is_idle = false;
                }
            }
            running
                .idle
                .extend(is_idle.then(|| service.spec.name.clone()));
        }
        running.idle.sort();
        running
    }

    fn add_node(&mut self, store: &Store, task: &Task, node: &Node) {
        if self.node_names.contains_key(&node.id) {
            return;
        }

        let name = store.node_name(node.id);
        if lacks_node(store, task) {
            self.absent.insert(node.id, format!("node {name} is down"));
        } else if node.status.is_suspect() {
            self.absent
                .insert(node.id, format!("node {name} does not answer"));
        }
        self.node_names.insert(node.id, name);
    }

    fn add_task(&mut self, task: &Task, node: &Node) {
        let name = task.spec.container.image.clone();
        let key = match &node.description {
            Some(description) if name.contains('@') => ImageKey::Pinned {
                name,
                architecture: description.platform.architecture.clone(),
            },
            _ => ImageKey::Tag {
                name,
                task: task.id,
            },
        };
        self.tasks.entry(key).or_default().push(PlacedTask {
            id: task.id,
            node: node.id,
            service: Arc::clone(&task.service_name),
            state: task.status.state,
        });
    }
}
