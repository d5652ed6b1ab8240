//! Tests of the rise from earlier levels.

use std::sync::Arc;

use shoal_proto::extension::{HOLD_LEVEL, UPDATE_CANARY, backups, host};
use shoal_proto::id::NodeId;
use shoal_proto::level::{FIRST_LEVEL, LEVEL, OLDEST_LEVEL, TooOld};
use shoal_proto::object::{Cluster, Node, NodeDescription};
use shoal_proto::spec::RegistryAuth;

use super::*;
use crate::store::change::{Change, Expect, NodePatch};
use crate::store::tests::{apply, service};

/// A node with a container runtime of its own and a service with credentials, as release 485eb5d and this one
/// store them.
fn objects(is_newer: bool) -> [Change; 3] {
    let description = NodeDescription {
        hostname: "n1".into(),
        exchanges_images: is_newer,
        level: if is_newer { LEVEL } else { 0 },
        ..NodeDescription::default()
    };
    let node = Node {
        id: NodeId::from_bits(1),
        description: Some(description),
        ..Node::default()
    };
    let mut web = service(2, "web");
    if is_newer {
        Arc::make_mut(&mut web.spec.task).container.registry_auth = RegistryAuth::new("e30=");
    }
    [
        Change::create(Cluster::default()),
        Change::create(node),
        Change::create(web),
    ]
}

#[test]
fn fields_that_older_managers_drop_do_not_decide_about_versions() {
    let mut old = Store::new();
    let mut new = Store::new();
    apply(&mut old, &objects(false)).expect("new objects");
    apply(&mut new, &objects(false)).expect("new objects");

    // The older manager does not see the field, so for it this patch changes nothing.
    let node = NodeId::from_bits(1);
    let describe = |exchanges_images| {
        let mut description = new.node(node).and_then(|node| node.description.clone());
        if let Some(description) = &mut description {
            description.exchanges_images = exchanges_images;
            description.level = if exchanges_images { LEVEL } else { 0 };
        }
        let patch = NodePatch {
            description,
            ..NodePatch::default()
        };
        [Change::Node {
            id: node,
            patch: Box::new(patch),
            expect: Expect::Any,
        }]
    };
    let seen_by_old = describe(false);
    let seen_by_new = describe(true);
    apply(&mut old, &seen_by_old).expect("a report");
    apply(&mut new, &seen_by_new).expect("a report");
    let stored = new.node(node).expect("the node");
    assert!(
        stored
            .description
            .as_ref()
            .is_some_and(|known| known.exchanges_images)
    );

    let next = Change::update(Node::clone(stored));
    let accepted = [&mut old, &mut new].map(|store| apply(store, std::slice::from_ref(&next)));
    assert_eq!(accepted, [Ok(()), Ok(())]);
}

#[test]
fn a_higher_level_makes_all_stores_equal() {
    let mut leader = Store::new();
    let mut other = Store::new();
    apply(&mut leader, &objects(true)).expect("new objects");
    apply(&mut other, &objects(false)).expect("new objects");
    assert_eq!(leader.level(), FIRST_LEVEL);

    let raising = raise(&leader, LEVEL);
    apply(&mut leader, &raising).expect("a higher level");
    apply(&mut other, &raising).expect("a higher level");
    assert_eq!((leader.level(), other.level()), (LEVEL, LEVEL));
    for key in raising.iter().map(Change::key) {
        assert_eq!(leader.get(key), other.get(key));
    }
    assert!(raise(&leader, LEVEL).is_empty());

    // Nothing lowers the level again.
    let lower = Change::put(Cluster::default());
    apply(&mut leader, &[lower]).expect("a new spec");
    assert_eq!(leader.level(), LEVEL);
}

fn store_at(level: u32, labels: &[(&str, &str)]) -> Store {
    let mut cluster = Cluster {
        level,
        ..Cluster::default()
    };
    let mut web = service(2, "web");
    for (label, value) in labels {
        cluster.spec.labels.insert((*label).into(), (*value).into());
        web.spec.labels.insert((*label).into(), (*value).into());
    }
    let mut store = Store::new();
    apply(&mut store, &[Change::create(cluster), Change::create(web)]).expect("new objects");
    store
}

#[test]
fn a_label_takes_effect_only_if_it_is_harmless_or_its_writer_knew_it() {
    for (label, value, level, is_renamed) in [
        (UPDATE_CANARY, "1", 2, false),
        (host::PRIVILEGED, "true", 2, true),
        (host::PRIVILEGED, "true", 3, false),
        (backups::BACKUP_COMMAND, "dump", 3, true),
        (backups::BACKUP_COMMAND, "dump", 4, false),
    ] {
        let mut store = store_at(level, &[(label, value)]);
        let rise = raise(&store, LEVEL);
        apply(&mut store, &rise).expect("a higher level");

        let mut spec = store
            .service_by_name("web")
            .expect("the service")
            .spec
            .clone();
        let renamed = spec.labels.contains_key(&format!("ignored.{label}"));
        spec.labels.clear();
        let has_effect = spec != service(2, "web").spec;
        assert_eq!(
            (renamed, has_effect),
            (is_renamed, !is_renamed),
            "{label} of level {level}"
        );
    }
}

#[test]
fn only_the_level_of_the_previous_release_is_usable_without_a_rise() {
    let held = [(HOLD_LEVEL, "true")];
    assert_eq!(Store::new().check_level(), Ok(()));
    assert_eq!(store_at(OLDEST_LEVEL, &held).check_level(), Ok(()));
    assert_eq!(store_at(4, &[]).check_level(), Err(TooOld::Cluster(4)));
    assert_eq!(store_at(4, &held).check_level(), Err(TooOld::Held(4)));
}
