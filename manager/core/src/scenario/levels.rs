//! Changes of the cluster that older releases prevent.

use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::object::Root;
use shoal_proto::spec::ClusterSpec;

use crate::testing::World;

fn update(world: &mut World, locks: bool, root: Option<&str>) -> Result<(), Failure> {
    let cluster = world.store.cluster().unwrap();
    let request = ControlRequest::UpdateCluster {
        version: cluster.meta.version,
        spec: Box::new(ClusterSpec {
            auto_lock_managers: locks,
            ..cluster.spec.clone()
        }),
        rotate_worker_token: false,
        rotate_manager_token: false,
        rotate_unlock_key: false,
        root: root.map(|pem| {
            Box::new(Root {
                certificate_pem: pem.to_owned(),
                ..Root::default()
            })
        }),
    };
    world.request(request).map(drop)
}

#[test]
fn a_cluster_with_older_managers_refuses_autolock() {
    let mut world = World::with_level(1, 2);
    let refused = update(&mut world, true, None).unwrap_err();
    assert!(refused.message.contains("autolock"), "{refused}");
    update(&mut world, false, None).unwrap();
    assert_eq!(world.store.cluster().unwrap().unlock_key, "");
}

#[test]
fn older_releases_prevent_a_rotation() {
    let refusal = |world: &mut World| update(world, false, Some("b")).unwrap_err().message;
    assert!(refusal(&mut World::with_level(1, 2)).contains("level 3"));

    let mut world = World::new(2);
    world.change_node(2, |node| node.description.as_mut().unwrap().level = 2);
    assert!(refusal(&mut world).contains("node n2"));
}
