//! Deployments of services whose load decides.

use shoal_proto::network::route::parse_routes;
use shoal_proto::spec::ServiceMode;
use shoal_proto::spec::autoscale::Bounds;

use super::Shop;
use crate::control::stack::preview;
use crate::services::stack::Action;
use crate::testing::load::Load;

#[test]
fn a_deployment_waits_for_the_verdict_and_fails_with_a_bad_canary() {
    let mut shop = Shop::new();
    shop.spec("app").mode = ServiceMode::Replicated { replicas: 2 };
    shop.spec("app").routes = parse_routes("http://app.test:80").unwrap();
    shop.spec("app").promotes_itself = true;
    shop.deploy();

    shop.set_image("app", "app:2");
    shop.begin();
    let is_held = |shop: &Shop| shop.progress().iter().any(|one| one.is_held);
    assert!(!is_held(&shop));
    let mut load = Load::default();
    load.run(&mut shop.world, 40);
    assert!(is_held(&shop));

    load.requests = 100;
    load.broken = Some("app:2");
    load.run(&mut shop.world, 5);
    shop.fail_with("100 errors in 100 requests");
    assert_eq!(shop.image("app"), "app:1");
}

#[test]
fn deployments_and_rollbacks_keep_the_number_that_the_load_has_chosen() {
    let mut shop = Shop::new();
    let has = |shop: &Shop, replicas| {
        shop.service("app").spec.mode == ServiceMode::Replicated { replicas }
    };
    shop.omit("migrate");
    shop.wanted("app").depends_on.clear();
    shop.wanted("app").keeps_replicas = false;
    shop.spec("app").autoscale.bounds = Some(Bounds { min: 2, max: 5 });
    shop.deploy();
    assert!(has(&shop, 2));
    Load::with_demand(50.0).run(&mut shop.world, 90);
    assert!(has(&shop, 5));

    let world = &mut shop.world;
    let plan = preview(&world.store, &shop.file, &mut world.ids, world.now, &|| {
        false
    })
    .unwrap();
    assert!(
        plan.services
            .iter()
            .all(|(_, action)| *action == Action::Unchanged)
    );

    shop.set_image("app", "app:2");
    shop.deploy();
    assert!(has(&shop, 5));
    shop.spec("app").autoscale.bounds = Some(Bounds { min: 2, max: 4 });
    shop.deploy();
    assert!(has(&shop, 4));
    shop.roll_back(Some(1)).unwrap();
    shop.succeed();
    assert!(has(&shop, 4));
}
