//! The rules of the solver, with steps that only compute texts.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use tokio::sync::Semaphore;

mod deletion;
mod random;
pub(crate) mod world;

use world::{TestGraph, World, seen};

/// Waits until `condition` holds. The clock is paused, so this costs no time.
async fn until(condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(600), wait)
        .await
        .unwrap();
}

/// `base` -> `one` -> `two`, and `two` also reads the file `a` of `context`.
fn example() -> TestGraph {
    let mut graph = TestGraph::default();
    let base = graph.source("base");
    let context = graph.source("context");
    let one = graph.step("one", &[(base, "*")]);
    graph.step("two", &[(one, "*"), (context, "a")]);
    graph
}

fn example_world() -> World {
    let world = World::new();
    world.set("base", &[("a", "base")]);
    world.set("context", &[("a", "1"), ("b", "1")]);
    world
}

#[tokio::test(start_paused = true)]
async fn an_unchanged_build_runs_nothing() {
    let world = example_world();
    let first = world.build(&example()).await.unwrap();
    assert_eq!(world.take_runs(), ["base", "context", "one", "two"]);
    assert_eq!(world.build(&example()).await.unwrap(), first);
    assert!(world.take_runs().is_empty());

    let world = world.restart();
    assert_eq!(world.build(&example()).await.unwrap(), first);
    assert!(world.take_runs().is_empty());
}

#[tokio::test(start_paused = true)]
async fn only_a_change_of_what_a_step_reads_counts() {
    let world = example_world();
    let first = world.build(&example()).await.unwrap();
    world.take_runs();

    world.set("context", &[("a", "1"), ("b", "2")]);
    assert_eq!(world.build(&example()).await.unwrap(), first);
    assert_eq!(world.take_runs(), ["context"]);
    // The next time, the step is found without a look at the files.
    assert_eq!(world.build(&example()).await.unwrap(), first);
    assert!(world.take_runs().is_empty());

    world.set("context", &[("a", "2"), ("b", "2")]);
    assert_ne!(world.build(&example()).await.unwrap(), first);
    assert_eq!(world.take_runs(), ["context", "two"]);

    world.set("context", &[("a", "1"), ("b", "1")]);
    assert_eq!(world.build(&example()).await.unwrap(), first);
    assert!(world.take_runs().is_empty());
}

#[tokio::test(start_paused = true)]
async fn steps_that_ignore_the_cache_run_again() {
    let world = example_world();
    world.build(&example()).await.unwrap();
    world.take_runs();

    let mut graph = example();
    graph.ignore_cache(2);
    world.clock.advance(Duration::from_secs(1));
    world.build(&graph).await.unwrap();
    // The step behind gets equal files, but from another run.
    assert_eq!(world.take_runs(), ["one", "two"]);

    let world = world.restart();
    world.build(&example()).await.unwrap();
    assert!(world.take_runs().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_failed_step_is_named_and_leaves_nothing() {
    let world = example_world();
    world.fakes.broken.lock().push("one".to_owned());
    let job = world.job();
    let graph = example();
    let solution = world.load(&job, &graph);
    let error = solution.tree(&world.services, &job).await.unwrap_err();
    assert_eq!(error.to_string(), "one is broken");
    assert_eq!(error.vertex, Some(graph.digest(2)));
    let seen = seen(&job).await;
    let one = &seen[&graph.digest(2).to_string()];
    assert_eq!((one.error.as_str(), one.cached), ("one is broken", false));
    assert!(seen[&graph.digest(3).to_string()].started.is_none());

    world.take_runs();
    world.fakes.broken.lock().clear();
    world.build(&graph).await.unwrap();
    assert_eq!(world.take_runs(), ["one", "two"]);
}

#[tokio::test(start_paused = true)]
async fn clients_see_which_steps_came_from_the_cache() {
    let world = example_world();
    let graph = example();
    for is_second in [false, true] {
        let job = world.job();
        let solution = world.load(&job, &graph);
        solution.tree(&world.services, &job).await.unwrap();
        let seen = seen(&job).await;
        assert_eq!(seen.len(), 4);
        for step in [2, 3] {
            let vertex = &seen[&graph.digest(step).to_string()];
            assert_eq!(vertex.cached, is_second, "{}", vertex.name);
            assert!(vertex.started.is_some() && vertex.completed.is_some());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn independent_steps_run_side_by_side() {
    let world = example_world();
    let gate = Arc::new(Semaphore::new(0));
    let mut graph = TestGraph::default();
    let base = graph.source("base");
    let inputs: Vec<_> = ["x", "y", "z"]
        .into_iter()
        .map(|name| {
            let mut gates = world.fakes.gates.lock();
            gates.insert(name.to_owned(), Arc::clone(&gate));
            (graph.step(name, &[(base, "*")]), "*")
        })
        .collect();
    graph.step("last", &inputs);
    let build = world.build(&graph);
    let open = async {
        until(|| world.fakes.runs.lock().len() == 4).await;
        gate.add_permits(3);
    };
    let (built, ()) = tokio::join!(build, open);
    built.unwrap();
    assert_eq!(world.take_runs(), ["base", "last", "x", "y", "z"]);
}

/// Starts the same build for two clients, with a step that waits.
async fn start_two(world: &World) -> (Arc<Semaphore>, [Arc<crate::Job>; 2]) {
    let gate = Arc::new(Semaphore::new(0));
    let mut gates = world.fakes.gates.lock();
    gates.insert("one".to_owned(), Arc::clone(&gate));
    (gate, [world.job(), world.job()])
}

#[tokio::test(start_paused = true)]
async fn a_step_that_two_builds_need_runs_once() {
    let world = example_world();
    let (gate, jobs) = start_two(&world).await;
    let graph = example();
    let solutions = jobs.each_ref().map(|job| world.load(job, &graph));
    let first = solutions[0].tree(&world.services, &jobs[0]);
    let second = async {
        until(|| !world.fakes.runs.lock().is_empty()).await;
        let tree = solutions[1].tree(&world.services, &jobs[1]);
        let open = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            gate.add_permits(1);
        };
        tokio::join!(tree, open).0
    };
    let (first, second) = tokio::join!(first, second);
    assert_eq!(first.unwrap().layers(), second.unwrap().layers());
    assert_eq!(world.take_runs(), ["base", "context", "one", "two"]);
    for job in jobs {
        job.progress.finish();
        let messages: Vec<_> = job.progress.subscribe().collect().await;
        let logs = messages.iter().flat_map(|message| &message.logs);
        let logs: Vec<_> = logs
            .map(|log| (log.vertex.clone(), log.msg.clone()))
            .collect();
        let expected = (graph.digest(2).to_string(), "hello from one".into());
        assert!(logs.contains(&expected), "{logs:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn first_builds_with_equal_files_in_two_contexts_share_their_later_steps() {
    let world = example_world();
    world.set("other", &[("a", "1"), ("b", "other")]);
    let (gate, _) = start_two(&world).await;
    let graphs = ["context", "other"].map(|name| {
        let mut graph = TestGraph::default();
        let context = graph.source(name);
        let one = graph.step("one", &[(context, "a")]);
        graph.step("two", &[(one, "*")]);
        graph
    });
    let one_by_one = async {
        for started in [4, 5] {
            until(|| world.fakes.runs.lock().len() == started).await;
            world.clock.advance(Duration::from_secs(1));
            gate.add_permits(1);
        }
    };
    let (first, second, ()) =
        tokio::join!(world.build(&graphs[0]), world.build(&graphs[1]), one_by_one);
    assert_eq!(first.unwrap(), second.unwrap());
    assert_eq!(world.take_runs(), ["context", "one", "one", "other", "two"]);
}

#[tokio::test(start_paused = true)]
async fn a_step_goes_on_for_the_other_build_if_its_client_leaves() {
    let world = example_world();
    let (gate, jobs) = start_two(&world).await;
    let graph = example();
    let solutions = jobs.each_ref().map(|job| world.load(job, &graph));
    let is_running = || world.fakes.runs.lock().contains(&"one".to_owned());
    let first = solutions[0].tree(&world.services, &jobs[0]);
    let second = async {
        until(is_running).await;
        let tree = solutions[1].tree(&world.services, &jobs[1]);
        let leave = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            jobs[0].cancel.cancel();
            tokio::time::sleep(Duration::from_secs(1)).await;
            gate.add_permits(1);
        };
        tokio::join!(tree, leave).0
    };
    let (first, second) = tokio::join!(first, second);
    assert!(first.unwrap_err().is_cancelled);
    second.unwrap();
    assert_eq!(world.take_runs(), ["base", "context", "one", "two"]);
    assert_eq!(*world.fakes.stopped.lock(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_step_that_nobody_needs_any_more_ends_at_once() {
    let world = example_world();
    let (_gate, jobs) = start_two(&world).await;
    let graph = example();
    let solution = world.load(&jobs[0], &graph);
    let is_running = || world.fakes.runs.lock().contains(&"one".to_owned());
    let cancel = async {
        until(is_running).await;
        jobs[0].cancel.cancel();
    };
    let (built, ()) = tokio::join!(solution.tree(&world.services, &jobs[0]), cancel);
    assert!(built.unwrap_err().is_cancelled);
    until(|| *world.fakes.stopped.lock() == 1).await;
    let seen = seen(&jobs[0]).await;
    assert_eq!(seen[&graph.digest(2).to_string()].error, "context canceled");
}

#[tokio::test(start_paused = true)]
async fn twenty_builds_on_one_base_run_at_the_same_time() {
    let world = example_world();
    let graphs: Vec<_> = (0..20)
        .map(|number| {
            let mut graph = TestGraph::default();
            let base = graph.source("base");
            let one = graph.step("one", &[(base, "*")]);
            graph.step(&format!("own {number}"), &[(one, "*")]);
            graph
        })
        .collect();
    let builds = graphs.iter().map(|graph| world.build(graph));
    let built = futures::future::join_all(builds).await;
    assert!(built.into_iter().all(|built| built.is_ok()));
    let runs = world.take_runs();
    assert_eq!(runs.len(), 22, "{runs:?}");
}

#[tokio::test(start_paused = true)]
async fn a_very_long_graph_needs_no_deep_stack() {
    let world = example_world();
    world.fakes.broken.lock().push("first".to_owned());
    let mut graph = TestGraph::default();
    let base = graph.source("base");
    let mut last = graph.step("first", &[(base, "*")]);
    for number in 0..5_000 {
        last = graph.step(&format!("step {number}"), &[(last, "*")]);
    }
    let error = world.build(&graph).await.unwrap_err();
    assert_eq!(error.to_string(), "first is broken");
}

#[tokio::test]
async fn damaged_graphs_are_refused() {
    use shoal_buildkit::pb;

    use super::graph::Graph;

    let whole = example().definition();
    let message = |change: &dyn Fn(&mut pb::Definition)| {
        let mut definition = whole.clone();
        change(&mut definition);
        Graph::read(&definition).unwrap_err().to_string()
    };
    let missing = message(&|definition| drop(definition.def.remove(0)));
    assert!(missing.contains("lacks the step sha256:"), "{missing}");
    let no_output = message(&|definition| drop(definition.def.pop()));
    assert!(
        no_output.contains("must only name its output"),
        "{no_output}"
    );
    let damaged = message(&|definition| definition.def[0] = "\u{ff}".into());
    assert!(damaged.contains("cannot read a step"), "{damaged}");
    assert!(
        Graph::read(&pb::Definition::default())
            .unwrap()
            .output
            .is_none()
    );
}
