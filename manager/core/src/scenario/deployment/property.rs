//! Whatever happened before, a good file can be deployed, and deploying it again changes nothing.

use proptest::prelude::*;

use super::*;

fn disturb(shop: &mut Shop, event: u8, name: &str) {
    match event {
        0 => shop.set_image(name, "crash"),
        1 => shop.set_image(name, "missing"),
        2 => shop.set_image(name, &format!("{name}:2")),
        3 => shop.set_password(name),
        4 => shop.world.fail_over(),
        5 if shop.has(name) => shop.world.remove(shop.service(name).id),
        // The stack may have no revision to return to.
        6 => drop(shop.roll_back(None)),
        _ => shop.send().unwrap(),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_good_file_mends_every_stack(
        events in prop::collection::vec((0..10_u8, 0..3_usize, 0..12_u8), 0..16),
    ) {
        let mut shop = Shop::new();
        for (event, service, seconds) in events {
            disturb(&mut shop, event, ["db", "migrate", "app"][service]);
            for _ in 0..seconds {
                shop.world.turn();
                shop.world.pass(1);
            }
        }

        shop.file = Shop::new().file;
        shop.deploy();
        for name in ["db", "app"] {
            let running = shop.world.running(shop.service(name).id);
            prop_assert_eq!(running.len(), 1);
            prop_assert_eq!(&running[0].spec.container.image, &format!("{name}:1"));
        }

        let before = shop.world.store.clone();
        shop.deploy();
        prop_assert!(before.services().eq(shop.world.store.services()));
    }
}
