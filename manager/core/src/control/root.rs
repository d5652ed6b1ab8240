//! Begins, redirects and cancels rotations of the root. The leader's CA takes the further steps.

use shoal_proto::object::{Root, RootCa};

use crate::store::Store;

/// Makes `wanted` the root that the cluster has in the end. The manager that got the request has tried the root out.
pub(super) fn aim_at(store: &Store, ca: &mut RootCa, wanted: &Root) {
    let mut rotation = ca.rotation.take().unwrap_or_default();
    rotation.number = store.version();
    if wanted.certificate_pem == ca.certificate_pem {
        ca.key_pem.clone_from(&wanted.key_pem);
        ca.external_cas.clone_from(&wanted.external_cas);
        rotation.next = None;
    } else {
        rotation.next = Some(wanted.clone());
    }

    ca.rotation = (rotation.next.is_some() || !rotation.former.is_empty()).then_some(rotation);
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
        aim_at(&store, &mut ca, &root("b"));
        aim_at(&store, &mut ca, &root("c"));
        assert_eq!(ca.roots(), ["a", "c"].map(root));

        let mut with_former = ca.clone();
        aim_at(&store, &mut ca, &root("a"));
        assert_eq!(ca.trust_pem(), "a");

        with_former
            .rotation
            .as_mut()
            .unwrap()
            .former
            .push(root("old"));
        aim_at(&store, &mut with_former, &root("a"));
        assert_eq!(with_former.roots(), ["a", "old"].map(root));
    }
}
