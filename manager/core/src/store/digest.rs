//! A digest of the store's objects, by which managers compare their states.
//!
//! ## Design notes
//! The digest is the sum of one hash for each object. So a change costs two hashes, and a store from a snapshot has
//! the same digest as one from the log. No file contains it. It finds accidents, and is no defence against a manager
//! that lies.
//!
//! The version and the time of an object identify the entry that wrote it last. That is enough for objects that
//! entries replace as a whole, or patch only at a known version. A patch can give the same version to different
//! tasks, nodes, services and volumes, so their main fields count, too.
//!
//! Managers compare only if their releases have the same level. Any change of the hash therefore needs a new level.

use std::hash::Hasher;

use shoal_proto::codec;
use shoal_proto::id::NodeId;
use siphasher::sip::SipHasher13;

use super::Store;
use crate::store::change::Object;

impl Store {
    pub const fn digest(&self) -> u64 {
        self.digest
    }

    pub(super) fn track_digest(&mut self, before: Option<&Object>, after: Option<&Object>) {
        let others = self.digest.wrapping_sub(before.map_or(0, hash));
        self.digest = others.wrapping_add(after.map_or(0, hash));
    }
}

fn hash(object: &Object) -> u64 {
    let mut hasher = SipHasher13::new();
    hasher.write(&object.meta().version.to_le_bytes());
    hasher.write(&object.meta().updated_at.0.to_le_bytes());

    match object {
        // Tasks change too often to be encoded each time.
        Object::Task(task) => {
            hasher.write(&task.id.bits().to_le_bytes());
            hasher.write(&task.node_id.map_or(0, NodeId::bits).to_le_bytes());
            hasher.write(&task.spec_version.to_le_bytes());
            hasher.write(&[task.desired_state as u8, task.status.state as u8]);
        }
        Object::Node(node) => {
            let fields = (node.id, &node.spec, node.status.state, node.ingress_address);
            hasher.write(&codec::encode(&fields));
        }
        Object::Service(service) => {
            hasher.write(&codec::encode(&(
                service.id,
                &service.spec,
                &service.endpoint,
            )));
        }
        Object::Volume(volume) => {
            let fields = (
                volume.mark(),
                volume.node,
                volume.standing,
                volume.users.len(),
            );
            hasher.write(&codec::encode(&fields));
        }
        other => hasher.write(&codec::encode(&other.key())),
    }
    hasher.finish()
}

#[cfg(test)]
pub(super) mod tests {
    use shoal_proto::object::Node;
    use shoal_proto::time::Timestamp;

    use super::*;
    use crate::store::Restore;
    use crate::store::change::{Change, ObjectKey};

    /// Checks that the digest and the index of volumes, which have followed the changes, are those of a store from a snapshot.
    pub(crate) fn check(store: &Store) {
        let mut restore = Restore::new();
        store
            .snapshot()
            .for_each(|chunk| restore.push(&chunk).unwrap());
        let restored = restore.finish().unwrap();
        assert_eq!(restored.digest(), store.digest());
        assert_eq!(restored.volume_index, store.volume_index);
    }

    fn with_node(name: &str, time: i64) -> Store {
        let mut node = Node::default();
        node.spec.name = name.to_owned();
        let mut store = Store::new();
        store
            .apply(1, Timestamp(time), &[Change::put(node)])
            .unwrap();
        store
    }

    #[test]
    fn the_digest_depends_on_the_present_objects_alone() {
        let mut store = with_node("a", 1);
        assert_eq!(store.digest(), with_node("a", 1).digest());
        assert_ne!(store.digest(), with_node("b", 1).digest());
        assert_ne!(store.digest(), with_node("a", 2).digest());

        let removal = Change::delete(ObjectKey::Node(NodeId::default()));
        store.apply(2, Timestamp(2), &[removal]).unwrap();
        assert_eq!(store.digest(), Store::new().digest());
    }
}
