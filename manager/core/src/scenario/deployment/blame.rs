//! A release whose database is down. The application depends on it only through the migration.

use shoal_proto::network::route::parse_routes;
use shoal_proto::object::problem::Kind;

use super::Shop;
use crate::testing::Fate;
use crate::testing::load::Load;

/// Returns a shop whose second release has just lost its database, and the load on it.
fn without_database() -> (Shop, Load) {
    let mut shop = Shop::new();
    shop.spec("app").routes = parse_routes("http://app.test:80").unwrap();
    shop.deploy();
    shop.set_image("app", "app:2");
    shop.deploy();
    let mut load = Load::with_requests(10);
    load.run(&mut shop.world, 60);

    shop.scale_database(0);
    (shop, load)
}

impl Shop {
    fn scale_database(&mut self, replicas: u64) {
        let id = self.service("db").id;
        self.world.scale(id, replicas);
        self.world.run();
    }

    /// Fails the test unless the application's requests fail.
    fn culprit(&self) -> Option<u64> {
        self.service("app").site_failure.as_ref().unwrap().revision
    }

    /// Deploys a third release, and returns the image to which a rollback leads from there.
    fn way_back(&mut self) -> &str {
        self.set_image("app", "app:3");
        self.deploy();
        self.roll_back(None).unwrap();
        self.succeed();
        self.image("app")
    }
}

#[test]
fn failed_requests_are_not_blamed_on_a_release_whose_database_is_down() {
    let (mut shop, mut load) = without_database();
    load.broken = Some("app:2");
    load.run(&mut shop.world, 80);
    let problems = shop.world.find_problems();
    let problem = problems.iter().find(|one| one.kind == Kind::Requests);
    assert_eq!(problem.unwrap().next, "shoal service why db");

    shop.scale_database(1);
    load.broken = None;
    load.run(&mut shop.world, 20);
    assert_eq!(shop.culprit(), None);
    assert_eq!(shop.way_back(), "app:2");
}

#[test]
fn a_release_is_blamed_only_if_its_failures_outlast_the_outage() {
    let (mut shop, mut load) = without_database();
    load.broken = Some("app:2");
    load.run(&mut shop.world, 50);
    shop.scale_database(1);
    load.run(&mut shop.world, 15);
    assert_eq!(shop.culprit(), None);

    load.run(&mut shop.world, 90);
    assert_eq!(shop.culprit(), Some(2));
    assert_eq!(shop.way_back(), "app:1");
}

#[test]
fn crashes_are_not_blamed_on_a_release_whose_database_is_down() {
    let (mut shop, _) = without_database();
    shop.world.fates.insert("app:2".into(), Fate::Fails);
    for _ in 0..3 {
        shop.world.pass(60);
        shop.world.run();
    }

    shop.set_image("app", "app:3");
    shop.send().unwrap();
    assert_eq!(shop.stack().last_good().unwrap().number, 2);
}
