//! The level of the cluster, and the fields that release 485eb5d does not know.
//!
//! ## Design notes
//! Managers of that release drop such a field: from entries of the log, and from snapshots that they
//! send. While a cluster has one of them, the stores of its managers can therefore differ in these
//! fields, but in nothing else: no such field may decide whether a change is accepted or which version
//! an object gets. The functions here are the only place that lists the fields.
//!
//! A cluster has a level: the lowest of the levels that its managers support. When the last manager of
//! an older release has been replaced, the leader raises the level. The same entry writes these fields
//! again, so that all stores are equal from then on.

pub use shoal_proto::level::{FIRST_LEVEL, LEVEL};
use shoal_proto::object::{Cluster, Node, Service};

use super::Store;
use crate::change::{Change, Expect, NodePatch};

/// Returns whether both versions of a node are equal for release 485eb5d.
pub(super) fn is_same_node(old: &Node, new: &Node) -> bool {
    let mut known = new.clone();
    if let (Some(new), Some(old)) = (&mut known.description, &old.description) {
        new.exchanges_images = old.exchanges_images;
        new.level = old.level;
    }
    known == *old
}

/// Returns whether both versions of a service are equal for release 485eb5d, if their specs are the
/// same.
pub(super) fn is_same_service(old: &Service, new: &Service) -> bool {
    let mut known = new.clone();
    if let (Some(new), Some(old)) = (&mut known.update_status, &old.update_status) {
        new.rollback_reason.clone_from(&old.rollback_reason);
    }
    known == *old
}

fn has_newer_fields(service: &Service) -> bool {
    let specs = [Some(&service.spec), service.previous_spec.as_deref()];
    let mut specs = specs.into_iter().flatten();
    let status = service.update_status.as_ref();
    specs.any(|spec| !spec.task.container.registry_auth.is_empty())
        || status.is_some_and(|status| !status.rollback_reason.is_empty())
}

impl Store {
    /// The level of the cluster. Nobody writes anything that an older level does not know.
    pub fn level(&self) -> u32 {
        let level = self.cluster().map_or(0, |cluster| cluster.level);
        level.max(FIRST_LEVEL)
    }
}

/// Returns the changes that raise the level of the cluster. They have to be applied in one entry.
/// Returns none if the cluster has the level.
pub fn raise(store: &Store, level: u32) -> Vec<Change> {
    let Some(cluster) = store.cluster().filter(|_| store.level() < level) else {
        return Vec::new();
    };
    let raised = Cluster {
        level,
        ..Cluster::clone(cluster)
    };

    // The expected version protects a description that an upgraded node sends at this moment.
    let nodes = store.nodes().filter(|node| node.description.is_some());
    let nodes = nodes.map(|node| Change::Node {
        id: node.id,
        patch: Box::new(NodePatch {
            description: node.description.clone(),
            ..NodePatch::default()
        }),
        expect: Expect::Version(node.meta.version),
    });
    let services = store
        .services()
        .filter(|service| has_newer_fields(service))
        .map(|service| Change::update(Service::clone(service)));
    std::iter::once(Change::update(raised))
        .chain(nodes)
        .chain(services)
        .collect()
}
