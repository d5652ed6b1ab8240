use std::time::Duration;

use shoal_proto::control::ControlRequest;
use shoal_proto::id::ServiceId;
use shoal_proto::level::OLDEST_LEVEL;
use shoal_proto::object::image::{ImageReport, OwnImage, Tag};
use shoal_proto::spec::Availability;
use shoal_proto::time::Timestamp;

use super::*;
use crate::store::Restore;
use crate::testing::{World, image, replicated, with_task};

const APP: &str = "app:1@sha256:aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";

fn own(name: &str, version: i64) -> OwnImage {
    OwnImage {
        name: name.to_owned(),
        id: format!("sha256:{version}"),
        created: Timestamp(version),
        needs_login: false,
    }
}

fn report(world: &mut World, node: u128, report: ImageReport) {
    let request = ControlRequest::ReportImages {
        node: NodeId::from_bits(node),
        reports: vec![report],
    };
    world.request(request).unwrap();
}

/// Returns a cluster with a service whose image node 1 has built.
fn deployed(nodes: u128, name: &str) -> (World, ServiceId) {
    let mut world = World::new(nodes);
    let mut spec = replicated("app", 0);
    image(&mut spec, name);
    let id = world.create(spec);
    report(&mut world, 1, ImageReport::Own(own(name, 1)));
    (world, id)
}

/// Applies a plan, and returns the nodes that keep the image.
fn keepers(world: &mut World, name: &str) -> Vec<u128> {
    world.apply(&plan::plan(&world.store, world.now));
    assert_eq!(plan::plan(&world.store, world.now), []);
    let kept = world.store.kept_image(name).into_iter();
    kept.flat_map(|kept| kept.copies.keys().map(|node| node.bits()))
        .collect()
}

fn all_report(world: &mut World, state: CopyState) {
    for node in keepers(world, APP) {
        report(world, node, ImageReport::Copy(own(APP, 1), state));
    }
}

#[test]
fn three_suitable_nodes_or_all_keep_an_image() {
    assert_eq!(keepers(&mut deployed(2, APP).0, APP), [1, 2]);

    let (mut world, _) = deployed(6, APP);
    world.availability(2, Availability::Drain);
    world.lose(3);
    world.make_manager(6);
    assert_eq!(keepers(&mut world, APP), [1, 4, 6]);

    let allowed = (1..=6).filter(|node| may_load(&world.store, NodeId::from_bits(*node), APP));
    assert_eq!(Vec::from_iter(allowed), [4, 6]);
}

#[test]
fn a_lost_copy_is_released_only_after_its_replacement_has_arrived() {
    let (mut world, _) = deployed(5, APP);
    all_report(&mut world, CopyState::Present);
    world.lose(1);
    assert_eq!(keepers(&mut world, APP), [1, 2, 3, 4]);
    assert_eq!(needed(&world.store)[0].nodes, ["n2", "n3"]);
    all_report(&mut world, CopyState::Present);
    assert_eq!(keepers(&mut world, APP), [2, 3, 4]);
}

#[test]
fn failed_copies_are_replaced_up_to_a_limit() {
    let (mut world, _) = deployed(20, APP);
    for _ in 0..3 {
        all_report(&mut world, CopyState::Failed);
        assert_eq!(keepers(&mut world, APP).len(), 6);
    }
}

#[test]
fn an_image_is_kept_while_a_rollback_needs_it() {
    let (mut world, id) = deployed(3, APP);
    world.update(id, |spec| image(spec, "nginx:1"));
    assert_eq!(keepers(&mut world, APP), [1, 2, 3]);
    assert_eq!(needed(&world.store).len(), 1);

    world.update(id, |spec| image(spec, "nginx:2"));
    assert!(keepers(&mut world, APP).is_empty());
    report(&mut world, 1, ImageReport::Own(own(APP, 1)));
    assert_eq!(world.store.kept_image(APP), None);
}

#[test]
fn a_name_without_a_digest_follows_the_newest_build() {
    let (mut world, _) = deployed(3, "app");
    let packed =
        |version, digest: &str| ImageReport::Packed(own("app", version), digest.to_owned());
    report(&mut world, 2, packed(1, "sha256:a"));
    report(&mut world, 1, packed(1, "no digest"));
    assert_eq!(keepers(&mut world, "app"), [1]);
    report(&mut world, 1, packed(1, "sha256:a"));
    world.make_manager(2);
    report(&mut world, 2, ImageReport::Own(own("app", 0)));
    report(&mut world, 3, ImageReport::Own(own("app", 9)));
    assert_eq!(keepers(&mut world, "app"), [1, 2, 3]);

    report(&mut world, 2, ImageReport::Own(own("app", 2)));
    report(&mut world, 2, packed(1, "sha256:a"));
    assert_eq!(keepers(&mut world, "app"), [2]);
    report(&mut world, 2, ImageReport::InRegistry(own("app", 2)));
    assert!(keepers(&mut world, "app").is_empty());
}

#[test]
fn tags_outlast_snapshots_and_expire_if_unused() {
    let store_tag = |name: &str| {
        let mut tag = Tag {
            name: name.to_owned(),
            ..Tag::default()
        };
        tag.image.digest = format!("sha256:{}", name.repeat(64));
        ControlRequest::StoreTag(Box::new(tag))
    };

    let (mut world, _) = deployed(1, APP);
    world.request(store_tag("a")).unwrap();
    world.request(store_tag("b")).unwrap();
    assert_eq!(plan::plan(&world.store, world.now), []);
    let later = world.now.after(Duration::from_secs(100_000));
    world.apply(&plan::plan(&world.store, later));

    let mut restore = Restore::new();
    for chunk in world.store.snapshot() {
        restore.push(&chunk).unwrap();
    }
    let restored = restore.finish().unwrap();
    assert!(restored.tag("a").is_some() && restored.tag("b").is_none());
    assert_eq!(restored.kept_image(APP), world.store.kept_image(APP));
}

#[test]
fn the_copies_of_a_lost_managers_tag_outlast_their_service() {
    let (mut world, id) = deployed(3, APP);
    all_report(&mut world, CopyState::Present);
    let mut tag = Tag {
        name: "app:1".into(),
        node: NodeId::from_bits(1),
        ..Tag::default()
    };
    tag.image.digest = format!("sha256:{}", "a".repeat(64));
    world
        .request(ControlRequest::StoreTag(Box::new(tag)))
        .unwrap();
    world.lose(1);
    world.remove(id);
    assert_eq!(keepers(&mut world, APP), [1, 2, 3]);
    world.back(1);
    assert!(keepers(&mut world, APP).is_empty());
}

fn private() -> OwnImage {
    OwnImage {
        needs_login: true,
        ..own(APP, 1)
    }
}

/// Creates a service that avoids node 2, and whose image node 1 has pulled with a login.
fn pulled(mut world: World) -> World {
    let mut spec = with_task(replicated("app", 0), |task| {
        task.placement.constraints = vec!["node.hostname!=n2".to_owned()];
    });
    image(&mut spec, APP);
    world.create(spec);
    report(&mut world, 1, ImageReport::Own(private()));
    world
}

#[test]
fn a_private_image_is_kept_on_nodes_that_fit_the_service_and_have_room() {
    let mut world = pulled(World::new(6));
    world.make_manager(2);
    world.disk_pressure(3, true);
    world.availability(4, Availability::Drain);
    world.change_node(5, |node| {
        node.description.as_mut().unwrap().level = OLDEST_LEVEL;
    });
    assert_eq!(keepers(&mut world, APP), [1, 6]);
    assert!(may_load(&world.store, NodeId::from_bits(6), APP));
    assert!(!may_load(&world.store, NodeId::from_bits(2), APP));
    assert_eq!(needed(&world.store), []);

    world.disk_pressure(3, false);
    world.disk_pressure(6, true);
    assert_eq!(keepers(&mut world, APP), [1, 3, 6]);
}

#[test]
fn a_drained_node_keeps_a_private_image_until_another_has_it() {
    let mut world = pulled(World::new(3));
    world.availability(1, Availability::Drain);
    assert_eq!(keepers(&mut world, APP), [1, 3]);

    report(
        &mut world,
        3,
        ImageReport::Copy(private(), CopyState::Present),
    );
    assert_eq!(keepers(&mut world, APP), [3]);
}

#[test]
fn the_builder_of_an_image_corrects_a_report_that_it_is_private() {
    let mut world = pulled(World::new(3));
    assert!(!world.store.is_own_image(APP));

    report(&mut world, 2, ImageReport::Own(own(APP, 1)));
    report(&mut world, 1, ImageReport::Own(private()));
    assert!(world.store.is_own_image(APP));
}

#[test]
fn the_previous_level_keeps_no_private_image() {
    let world = pulled(World::with_level(3, OLDEST_LEVEL));
    assert_eq!(world.store.kept_image(APP), None);
}
