use shoal_proto::id::NodeId;
use shoal_proto::time::Timestamp;
use shoal_proto::wire::TagOrigin;

use super::*;

fn descriptor(digest: &str) -> ImageDescriptor {
    ImageDescriptor {
        digest: digest.to_owned(),
        ..ImageDescriptor::default()
    }
}

/// Decides for a service that runs the image `old`, after a manager has built the image `new`. Each word of
/// `situation` changes one of these facts.
fn resolve(name: &str, situation: &str) -> Option<Resolution> {
    let has = |word| situation.split(' ').any(|one| one == word);
    let mut question = Question::without_registry(TagName {
        full: name.to_owned(),
        familiar: name.to_owned(),
        expand: |_| None,
    });
    let refusals = [
        ("denied", Failure::not_found("pull access denied")),
        ("away", Failure::unavailable("connection refused")),
        ("unknown", Failure::not_found("manifest not found")),
    ];
    question.refusal = refusals
        .into_iter()
        .find_map(|(word, why)| has(word).then_some(why));
    let latest = LatestTag {
        given_at: (!has("retired")).then_some(Timestamp(if has("early") { 1 } else { 9 })),
        is_own: !has("pulled"),
        ..LatestTag::default()
    };
    let deployed = Deployed {
        digest: "old".to_owned(),
        since: Timestamp(5),
        is_lost: has("lost"),
        ..Deployed::default()
    };
    let facts = Facts {
        is_alone: has("alone"),
        is_complete: !has("silent"),
        latest: (!has("pruned")).then_some(latest),
        tagged: (!has("pruned")).then(|| Ok(descriptor("new"))),
        is_for_service: true,
        deployed: (!has("first")).then_some(deployed),
        is_deployed_own: has("runs-own"),
        is_successor_gone: has("moved"),
    };
    decide(&question, &facts).unwrap()
}

#[test]
fn a_service_keeps_its_digest_only_if_the_tag_may_be_older() {
    for (situation, digest, warning) in [
        ("first", "new", ""),
        ("first pruned", "", ""),
        ("alone", "", ""),
        ("pruned", "old", "keeping the image"),
        ("pruned silent", "old", "keeping the image"),
        ("pruned denied", "", ""),
        ("early", "new", ""),
        ("early silent", "old", "tag it again"),
        ("silent", "new", "has not answered"),
        ("pulled", "new", ""),
        ("pulled early", "old", "tag it again"),
        ("pulled retired", "old", "tag it again"),
        ("retired", "old", "tag it again"),
        ("early away", "old", "connection refused"),
        ("early away runs-own", "new", ""),
        ("early away lost", "new", "may have a newer"),
    ] {
        let found = resolve("reg.test/web", situation).unwrap_or_default();
        let told = found.warning.unwrap_or_default();
        assert_eq!(found.image.digest, digest, "{situation}");
        assert_eq!(told.is_empty(), warning.is_empty(), "{situation}: {told}");
        assert!(told.contains(warning), "{situation}: {told}");
    }
}

#[test]
fn a_registry_that_may_have_a_newer_image_is_named() {
    for (name, situation, warns) in [
        ("reg.test/web", "denied", true),
        ("reg.test/web", "pulled away", true),
        ("reg.test/web", "away", false),
        ("reg.test/web", "pulled unknown", false),
        ("docker.io/team/web", "pulled denied", true),
        ("docker.io/team/web", "denied", false),
        ("docker.io/library/web", "pulled denied", false),
    ] {
        let found = resolve(name, situation).unwrap();
        assert_eq!(found.warning.is_some(), warns, "{name} {situation}");
        assert_eq!(
            found.source == DigestSource::ClusterTag,
            !situation.contains("pulled")
        );
    }
}

#[test]
fn a_deployment_fails_only_if_the_newest_image_is_known_to_be_gone() {
    for (name, situation, fails) in [
        ("docker.io/library/web", "pruned moved", true),
        ("docker.io/library/web", "pruned moved away", true),
        ("docker.io/library/web", "retired moved", true),
        ("docker.io/library/web", "pruned moved silent", false),
        ("docker.io/library/web", "pruned", false),
        ("docker.io/library/web", "moved", false),
        ("reg.test/web", "pruned moved unknown", true),
        ("reg.test/web", "pruned moved away", false),
    ] {
        let found = resolve(name, situation).unwrap();
        assert_eq!(found.obstacle.is_some(), fails, "{name} {situation}");
    }
}

#[test]
fn an_own_image_that_outlasts_its_tag_shows_a_lost_successor() {
    let mut search = TagSearch::default();
    answer(&mut search, 1, Some(5), 10);
    search.stored = search.to_store("web", &descriptor("old"));
    let mut exact = TagSearch::default();
    answer(&mut exact, 1, Some(5), 10);
    assert!(!search.has_lost_successor_of(&exact), "still tagged");

    search.answers.insert(NodeId::from_bits(1), None);
    assert!(search.has_lost_successor_of(&exact));

    answer(&mut exact, 1, None, 10);
    assert!(!search.has_lost_successor_of(&exact), "only a copy");
}

fn answer(search: &mut TagSearch, node: u128, age_millis: Option<u64>, stamp: i64) {
    let origin = TagOrigin {
        age_millis,
        is_own: age_millis.is_some(),
        created: stamp,
        stamp,
    };
    search.answers.insert(NodeId::from_bits(node), Some(origin));
}

/// Returns the node of the latest tag, and whether that tag may replace the image of a service.
fn winner(search: &TagSearch) -> (u128, bool) {
    let latest = search.latest().unwrap();
    (latest.node.bits(), latest.given_at.is_some())
}

#[test]
fn the_tag_that_was_given_last_wins_over_newer_images_and_copies() {
    let mut search = TagSearch::default();
    answer(&mut search, 4, None, 5);
    answer(&mut search, 3, None, 30);
    assert_eq!(winner(&search), (3, false));
    answer(&mut search, 2, Some(900), 20);
    assert_eq!(winner(&search), (2, true));
    answer(&mut search, 1, Some(5), 10);
    assert_eq!(winner(&search), (1, true));
}

#[test]
fn a_stored_tag_counts_until_a_manager_gives_the_tag_again() {
    let mut search = TagSearch::default();
    answer(&mut search, 1, Some(5), 10);
    answer(&mut search, 2, Some(900), 20);
    search.stored = search.to_store("web", &descriptor("new"));
    assert_eq!(search.to_store("web", &descriptor("new")), None);

    answer(&mut search, 2, Some(0), 20);
    assert_eq!(winner(&search), (1, true), "a clock has jumped");
    answer(&mut search, 3, Some(700), 7);
    assert_eq!(winner(&search), (1, true), "an old tag has returned");

    search.answers.remove(&NodeId::from_bits(1));
    assert_eq!(winner(&search), (2, false), "away with the image");
    search.has_copies = true;
    assert_eq!(winner(&search), (1, true), "away");
    search.answers.insert(NodeId::from_bits(1), None);
    assert_eq!(winner(&search), (2, false), "pruned");

    answer(&mut search, 2, Some(900), 21);
    assert_eq!(winner(&search), (2, true), "given again");
}
