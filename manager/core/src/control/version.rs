//! Decides whether an update is based on the present spec of its object.
//!
//! ## Design notes
//! Clients read an object, change its spec, and send the spec with the version that they have read. The
//! cluster itself changes the object in between, for example the status of a node or of a rolling update.
//! Swarm then answers "update out of sequence". Here such changes do not count.

use std::sync::Arc;

use shoal_proto::error::{ErrorKind, Failure};

use crate::store::Store;
use crate::store::change::Object;

/// Fails unless `object` had this version, and nothing but its status has changed since. Also fails if the
/// store does not remember all changes since then.
pub(super) fn check_version<T>(store: &Store, object: &Arc<T>, version: u64) -> Result<(), Failure>
where
    Object: From<Arc<T>>,
{
    let object = Object::from(Arc::clone(object));
    if object.meta().version == version || is_spec_unchanged(store, &object, version) {
        return Ok(());
    }

    Err(Failure::new(
        ErrorKind::StaleVersion,
        "update out of sequence",
    ))
}

fn is_spec_unchanged(store: &Store, object: &Object, version: u64) -> bool {
    let history = store.history(object.key());
    let unchanged = history.take_while(|earlier| has_same_spec(earlier, object));
    unchanged
        .map(|earlier| earlier.meta().version)
        .find(|earlier| *earlier <= version)
        == Some(version)
}

/// Returns whether two versions of an object are equal in all parts that updates set.
fn has_same_spec(one: &Object, other: &Object) -> bool {
    match (one, other) {
        (Object::Node(one), Object::Node(other)) => one.spec == other.spec,
        (Object::Service(one), Object::Service(other)) => one.spec == other.spec,
        (Object::Cluster(one), Object::Cluster(other)) => {
            one.spec == other.spec && one.root_ca == other.root_ca
        }
        // Only updates change the other objects.
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::id::NodeId;
    use shoal_proto::object::{Node, NodeState};
    use shoal_proto::spec::NodeRole;
    use shoal_proto::time::Timestamp;

    use super::*;
    use crate::store::change::{Change, Expect};

    const ID: NodeId = NodeId::from_bits(1);

    /// Changes the node in the entry `version`.
    fn change(store: &mut Store, version: u64, change: impl FnOnce(&mut Node)) {
        let mut node = store
            .node(ID)
            .map_or_else(Node::default, |node| Node::clone(node));
        node.id = ID;
        change(&mut node);
        let put = Change::Put {
            object: node.into(),
            expect: Expect::Any,
        };
        store.apply(version, Timestamp::ZERO, &[put]).unwrap();
    }

    fn accepted(store: &Store) -> Vec<u64> {
        let node = store.node(ID).unwrap();
        let versions = 0..100;
        versions
            .filter(|version| check_version(store, node, *version).is_ok())
            .collect()
    }

    #[test]
    fn only_a_change_of_the_spec_makes_a_version_stale() {
        let mut store = Store::new();
        change(&mut store, 10, |_| {});
        change(&mut store, 20, |node| node.status.state = NodeState::Ready);
        change(&mut store, 30, |node| node.status.state = NodeState::Down);
        assert_eq!(accepted(&store), [10, 20, 30]);

        change(&mut store, 40, |node| node.spec.role = NodeRole::Manager);
        change(&mut store, 50, |node| node.status.state = NodeState::Ready);
        assert_eq!(accepted(&store), [40, 50]);

        change(&mut store, 60, |node| node.spec.role = NodeRole::Worker);
        assert_eq!(accepted(&store), [60], "the spec was changed twice");
    }
}
