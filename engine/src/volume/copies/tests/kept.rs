//! Anonymous volumes that slots keep.

use std::time::Duration;

use shoal_image::Digest;

use super::*;
use crate::volume::Filling;

impl Node {
    fn keep(&self, slot: &str) -> String {
        self.clock.advance(Duration::from_secs(1));
        let name = self.create("").unwrap();
        self.store.keep(&name, slot, "/data", None).unwrap();
        name
    }

    fn has(&self, name: &str) -> bool {
        self.store.is_kept(name)
    }
}

#[test]
fn a_kept_volume_is_reported_and_remembers_its_filling() {
    let mut node = Node::empty();
    let name = node.create("").unwrap();
    let changes = node.store.changes();
    let filling = Some(Filling {
        image: Digest::of(b"image"),
        files: Digest::of(b"files"),
    });
    node.store.keep(&name, "db.1", "/data", filling).unwrap();
    assert!(changes.has_changed().unwrap());

    node.restart();
    assert_eq!(node.store.copies()[0].name, name);
    assert_eq!(node.store.filling(&name), filling);
}

#[test]
fn a_kept_volume_goes_a_week_after_the_cluster_has_ceased_to_need_it() {
    let mut node = Node::empty();
    let name = node.keep("db.1");
    node.wait_a_week();
    assert!(node.has(&name), "no cluster has told its needs");

    node.open(OLD).unwrap();
    node.need("other");
    node.store.expire_copies();
    node.need(&name);
    node.wait_a_week();
    node.need("other");
    node.store.expire_copies();
    assert!(node.has(&name), "the week has begun anew");

    node.store.hold(&name, "container");
    node.clock.advance(LIFETIME);
    node.store.expire_copies();
    assert!(node.has(&name), "a container has it");

    node.store.release("container");
    node.store.expire_copies();
    assert_eq!(node.states(), [(Removed, OLD)]);
}

#[test]
fn a_slot_keeps_the_two_needless_volumes_that_it_has_used_last() {
    let node = Node::empty();
    let names = ["db.1", "db.1", "db.1", "db.2"].map(|slot| node.keep(slot));
    // A rollback has returned to the oldest one.
    node.need(&names[0]);
    node.store.expire_copies();
    node.store.expire_copies();
    assert!(names.iter().all(|name| node.has(name)));

    node.clock.advance(Duration::from_secs(600));
    node.need("other");
    node.store.expire_copies();
    node.store.expire_copies();
    assert_eq!(names.map(|name| node.has(&name)), [true, false, true, true]);
}
