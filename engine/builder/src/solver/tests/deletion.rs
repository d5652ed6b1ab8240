//! What steps find after parts of the cache were deleted.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_kit::clock::Clock;

use super::world::World;
use super::{example, example_world};
use crate::cache::Usage;
use crate::cache::collect::{prune, usage};
use crate::cache::filter::Filter;
use crate::cache::prune::PruneRequest;

/// Deletes the results whose description contains a text. Returns their number.
async fn delete(world: &World, text: &str) -> usize {
    let request = PruneRequest {
        filters: vec![Filter::parse(&format!("description~={text}")).unwrap()],
        ..PruneRequest::default()
    };
    prune(&world.services, request).await.unwrap().len()
}

async fn entry(world: &World, text: &str) -> Usage {
    let mut entries = usage(&world.services).await.unwrap();
    entries.retain(|entry| entry.description.contains(text));
    assert_eq!(entries.len(), 1, "{text}");
    entries.remove(0)
}

#[tokio::test(start_paused = true)]
async fn later_results_are_found_without_earlier_ones() {
    let mut world = example_world();
    let first = world.build(&example()).await.unwrap();
    assert_eq!(delete(&world, "exec.one").await, 1);
    for _ in 0..2 {
        world.take_runs();
        assert_eq!(world.build(&example()).await.unwrap(), first);
        assert!(world.take_runs().is_empty());
        world = world.restart();
    }
    // Without its later result, the step has to run again.
    assert_eq!(delete(&world, "exec.two").await, 1);
    world.build(&example()).await.unwrap();
    assert_eq!(world.take_runs(), ["one", "two"]);
}

#[tokio::test(start_paused = true)]
async fn a_result_without_its_layer_does_not_count() {
    let world = example_world();
    let job = world.job();
    let solution = world.load(&job, &example());
    let tree = solution.tree(&world.services, &job).await.unwrap();
    let layer = tree.layers().unwrap()[0];
    world.take_runs();
    std::fs::remove_dir_all(world.layer_folder(&layer)).unwrap();
    let world = world.restart();
    world.build(&example()).await.unwrap();
    assert_eq!(world.take_runs(), ["two"]);
}

#[tokio::test(start_paused = true)]
async fn a_running_build_keeps_its_results() {
    let world = example_world();
    let job = world.job();
    let solution = world.load(&job, &example());
    solution.tree(&world.services, &job).await.unwrap();
    assert!(entry(&world, "exec two").await.is_in_use);
    assert_eq!(delete(&world, ".").await, 0);

    drop((solution, job));
    assert!(!entry(&world, "exec two").await.is_in_use);
    assert_eq!(delete(&world, ".").await, 4);
    assert!(usage(&world.services).await.unwrap().is_empty());
    assert!(world.services.images.layers().all().is_empty());
}

#[tokio::test(start_paused = true)]
async fn entries_say_what_made_them_and_how_often_they_were_used() {
    let world = example_world();
    for _ in 0..3 {
        world.clock.advance(Duration::from_secs(1));
        world.build(&example()).await.unwrap();
    }
    let source = entry(&world, "pulled from base").await;
    assert_eq!(source.kind, "regular");
    let step = entry(&world, "mount / from exec one").await;
    assert_eq!((step.uses, step.is_shared), (3, false));
    assert_eq!(step.last_used, world.clock.now());
    assert!(step.bytes > 64);
    let entries = usage(&world.services).await.unwrap();
    let bytes: u64 = entries.iter().map(|entry| entry.bytes).sum();
    assert_eq!(world.services.cache.own_bytes(&BTreeSet::new()), bytes);
}

#[tokio::test(start_paused = true)]
async fn a_step_that_runs_again_replaces_its_result() {
    let world = example_world();
    world.build(&example()).await.unwrap();
    let first = entry(&world, "exec one").await;
    let mut graph = example();
    graph.ignore_cache(2);
    world.clock.advance(Duration::from_secs(1));
    world.build(&graph).await.unwrap();
    let second = entry(&world, "exec one").await;
    assert_ne!(first.id, second.id);

    let world = world.restart();
    assert_eq!(entry(&world, "exec one").await.id, second.id);
}

#[tokio::test(start_paused = true)]
async fn unrelated_changes_do_not_let_the_cache_grow() {
    let world = example_world();
    for change in 0..70 {
        world.set("context", &[("a", "1"), ("b", &change.to_string())]);
        world.build(&example()).await.unwrap();
        let runs = world.take_runs();
        assert_eq!(runs.contains(&"two".to_owned()), change == 0, "{change}");
    }
    let records = usage(&world.services).await.unwrap();
    let steps = records
        .iter()
        .filter(|entry| entry.description.contains("exec"));
    assert_eq!(steps.count(), 2);
    // The latest states are found at once.
    world.take_runs();
    world.build(&example()).await.unwrap();
    assert!(world.take_runs().is_empty());
}

#[test]
fn an_orderly_stop_deletes_no_result() {
    // The end of a runtime also ends the tasks that share the cache.
    let runtime = || tokio::runtime::Runtime::new().unwrap();
    let world = runtime().block_on(async {
        let world = example_world();
        world.build(&example()).await.unwrap();
        world
    });
    world.take_runs();

    runtime().block_on(async {
        let world = world.reopen();
        world.build(&example()).await.unwrap();
        assert_eq!(world.take_runs(), [""; 0]);
    });
}
