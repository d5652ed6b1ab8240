//! Finds the services that would not work after a reboot without managers.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::id::NodeId;
use shoal_proto::object::alone::{Obstacle, Restraint};
use shoal_proto::object::{Cluster, Service, Task};
use shoal_proto::spec::{Mount, MountKind, NodeRole, RestartCondition, is_shared_file_system};

use crate::network::routes::serves;
use crate::slot::restraint::{of_volumes, restraint};
use crate::store::{Place, Store};

/// Returns the obstacles by the names of their services. Leaves out the tasks that stay down by a user's choice, and so
/// returns none if the cluster does not boot alone.
pub fn obstacles(store: &Store) -> BTreeMap<String, BTreeSet<Obstacle>> {
    let Some(cluster) = store.cluster().filter(|cluster| cluster.boots_alone()) else {
        return BTreeMap::new();
    };

    let site = Site::of(store, cluster);
    let services = store.services().filter(|service| !service.pending_delete);
    services
        .map(|service| (service.spec.name.clone(), site.obstacles(service)))
        .filter(|(_, found)| !found.is_empty())
        .collect()
}

/// The facts that are equal for all services.
struct Site<'a> {
    store: &'a Store,
    /// The managers with autolock, which start nothing until a user unlocks them.
    locked: BTreeSet<NodeId>,
    /// The other nodes that store neither secrets nor keys.
    keyless: BTreeSet<NodeId>,
    /// The nodes that serve routes.
    proxies: BTreeSet<NodeId>,
    has_keyless_proxy: bool,
}

impl<'a> Site<'a> {
    fn of(store: &'a Store, cluster: &Cluster) -> Self {
        let mut locked = BTreeSet::new();
        let mut keyless = BTreeSet::new();
        let mut proxies = BTreeSet::new();
        for node in store.nodes() {
            if node.spec.role == NodeRole::Manager && cluster.spec.auto_lock_managers {
                locked.insert(node.id);
            } else if !cluster.stores_secrets_on(node.spec.role) {
                keyless.insert(node.id);
            }
            proxies.extend(serves(store, node).then_some(node.id));
        }

        Self {
            store,
            has_keyless_proxy: !proxies.is_disjoint(&keyless),
            locked,
            keyless,
            proxies,
        }
    }

    fn obstacles(&self, service: &Service) -> BTreeSet<Obstacle> {
        let mut found = BTreeSet::new();
        for task in self.store.tasks_of_service(service.id) {
            let Some(node) = task.node_id.filter(|node| self.is_expected(task, *node)) else {
                continue;
            };

            let lacks_secrets =
                !task.spec.container.secrets.is_empty() && self.keyless.contains(&node);
            found.extend(lacks_secrets.then_some(Obstacle::Secrets));
            found.extend(
                self.lacks_keys(service, node)
                    .then_some(Obstacle::RouteKeys),
            );
            found.extend(match has_shared_volume(self.store, task) {
                true => Some(Obstacle::SharedVolume),
                false => of_volumes(self.store, task),
            });
        }
        found
    }

    /// Returns whether a user would expect a task to come back.
    fn is_expected(&self, task: &Task, node: NodeId) -> bool {
        task.is_alive()
            && task.is_placed()
            && task.restart_in_place() != RestartCondition::None
            && matches!(restraint(self.store, task), None | Some(Restraint::Volume))
            && !self.locked.contains(&node)
    }

    /// Returns whether some proxy lacks a certificate, or either end of a hop to the task on `node` lacks its key.
    fn lacks_keys(&self, service: &Service, node: NodeId) -> bool {
        let routes = &service.spec.routes;
        let has_hop = !routes.is_empty()
            && !self.store.routing().allows_clear
            && self.proxies.iter().any(|proxy| *proxy != node);
        let has_https = routes.iter().any(|route| !route.is_plain);
        (has_https || has_hop) && self.has_keyless_proxy || has_hop && self.keyless.contains(&node)
    }
}

fn has_shared_volume(store: &Store, task: &Task) -> bool {
    let is_shared = |mount: &Mount| {
        let kind = mount.volume_options.get("type");
        mount.kind == MountKind::Volume && kind.is_some_and(|kind| is_shared_file_system(kind))
    };
    let container = &task.spec.container;
    let mut data = store.data_of_task(task);
    // A node does not boot a reader of such a volume either.
    data.any(|data| data.place == Place::Shared)
        || container.volume_plugins().next().is_some()
        || container.mounts.iter().any(is_shared)
        || !task.status.shared_mounts.is_empty()
}
