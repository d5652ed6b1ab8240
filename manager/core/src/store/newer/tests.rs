//! Tests of the fields that release 485eb5d does not know.

use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::object::{Node, NodeDescription, Recovery, UpdateStatus};
use shoal_proto::spec::RegistryAuth;
use shoal_proto::time::Timestamp;

use super::*;
use crate::store::change::ServicePatch;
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
fn entries_have_only_the_fields_of_the_level() {
    let description = NodeDescription {
        exchanges_images: true,
        level: LEVEL,
        ..NodeDescription::default()
    };
    let status = UpdateStatus {
        rollback_reason: "a task failed".into(),
        ..UpdateStatus::default()
    };
    let cluster = Cluster {
        removed_nodes: [(NodeId::from_bits(9), Timestamp::MAX)].into(),
        recovery: Some(Recovery::default()),
        ..Cluster::default()
    };
    let changes = vec![
        Change::put(cluster),
        Change::put(Node {
            description: Some(description.clone()),
            ..Node::default()
        }),
        Change::put(Service {
            update_status: Some(status.clone()),
            image_since: Timestamp::from_seconds(2),
            previous_image_since: Timestamp::from_seconds(1),
            ..service(2, "web")
        }),
        Change::Node {
            id: NodeId::from_bits(1),
            patch: Box::new(NodePatch {
                description: Some(description),
                ..NodePatch::default()
            }),
            expect: Expect::Any,
        },
        Change::Service {
            id: ServiceId::from_bits(2),
            patch: Box::new(ServicePatch {
                update_status: Some(status),
                ..ServicePatch::default()
            }),
            expect: Expect::Any,
        },
    ];
    let names = [
        "recovery",
        "exchanges_images",
        "level",
        "rollback_reason",
        "image_since",
        "previous_image_since",
    ];
    let written = |store: &Store, mut changes: Vec<Change>| {
        restrict(store, &mut changes);
        let entry = String::from_utf8_lossy(&shoal_proto::codec::encode(&changes)).into_owned();
        names
            .into_iter()
            .filter(|name| entry.contains(name))
            .count()
    };

    let mut store = Store::new();
    apply(&mut store, &objects(false)).expect("new objects");
    assert_eq!(written(&store, changes.clone()), 0);

    let mut first = store.clone();
    let mut removal = changes[..1].to_vec();
    restrict(&first, &mut removal);
    apply(&mut first, &removal).expect("a removal");
    let cluster = first.cluster().expect("the cluster");
    assert!(cluster.has_removed(NodeId::from_bits(9)));

    let raising = raise(&store, LEVEL);
    assert_eq!(written(&store, raising.clone()), 1, "the level itself");
    apply(&mut store, &raising).expect("a higher level");
    assert_eq!(written(&store, changes), names.len());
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
