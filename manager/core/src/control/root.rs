//! Begins, redirects and cancels rotations of the root. The leader's CA takes the further steps.

use shoal_proto::error::Failure;
use shoal_proto::level::Feature;
use shoal_proto::object::{Root, RootCa};

use crate::store::Store;

/// Makes `wanted` the root that the cluster has in the end. The manager that got the request has tried the root out.
pub(super) fn aim_at(store: &Store, ca: &mut RootCa, wanted: &Root) -> Result<(), Failure> {
    store.require(Feature::RootRotation, "a change of the root certificate")?;
    let mut rotation = ca.rotation.take().unwrap_or_default();
    rotation.number = store.version();
    if wanted.certificate_pem == ca.certificate_pem {
        ca.key_pem.clone_from(&wanted.key_pem);
        ca.external_cas.clone_from(&wanted.external_cas);
        rotation.next = None;
    } else {
        check_nodes(store)?;
        rotation.next = Some(wanted.clone());
    }

    ca.rotation = (rotation.next.is_some() || !rotation.former.is_empty()).then_some(rotation);
    Ok(())
}

/// Fails if a node has a release that would not ask for a new certificate.
fn check_nodes(store: &Store) -> Result<(), Failure> {
    let mut described = store.nodes().filter(|node| node.description.is_some());
    match described.find(|node| !node.supports(Feature::RootRotation)) {
        None => Ok(()),
        Some(node) => Err(Failure::conflict(format!(
            "cannot rotate the root certificate: node {} does not support level {}. Upgrade or remove all such nodes",
            store.node_name(node.id),
            Feature::RootRotation.level()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    fn root(name: &str) -> Root {
        Root {
            certificate_pem: name.to_owned(),
            ..Root::default()
        }
    }

    #[test]
    fn a_root_that_has_not_signed_can_be_replaced_or_taken_back() {
        let store = World::new(1).store;
        let mut ca = RootCa {
            certificate_pem: "a".to_owned(),
            ..RootCa::default()
        };
        aim_at(&store, &mut ca, &root("b")).unwrap();
        aim_at(&store, &mut ca, &root("c")).unwrap();
        assert_eq!(ca.roots(), ["a", "c"].map(root));

        let mut with_former = ca.clone();
        aim_at(&store, &mut ca, &root("a")).unwrap();
        assert_eq!(ca.trust_pem(), "a");

        with_former
            .rotation
            .as_mut()
            .unwrap()
            .former
            .push(root("old"));
        aim_at(&store, &mut with_former, &root("a")).unwrap();
        assert_eq!(with_former.roots(), ["a", "old"].map(root));
    }

    #[test]
    fn older_releases_prevent_a_rotation() {
        let refusal = |world: &World| {
            aim_at(&world.store, &mut RootCa::default(), &root("b"))
                .unwrap_err()
                .message
        };
        assert!(refusal(&World::with_level(1, 2)).contains("level 3"));

        let mut world = World::new(2);
        world.change_node(2, |node| node.description.as_mut().unwrap().level = 2);
        assert!(refusal(&world).contains("node n2"));
    }
}
