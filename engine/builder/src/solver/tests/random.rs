//! Random graphs with random changes have the same results as without a cache.

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed, TestRunner};

use super::world::{Files, TestGraph, World, output};

/// A step with the numbers of its inputs. A number stands for one of the steps before it.
type Steps = Vec<Vec<(usize, bool)>>;

#[derive(Debug, Clone)]
enum Change {
    /// Changes a file of a source.
    Source {
        source: usize,
        file: bool,
        text: u8,
    },
    /// Lets a step ignore the cache in the next build.
    Fresh(usize),
    Restart,
}

const SOURCES: usize = 3;

/// Returns the inputs of each step, and at last of the output, which needs all steps.
fn inputs_of(steps: &Steps) -> Vec<Vec<(usize, &'static str)>> {
    let inputs = steps.iter().enumerate().map(|(number, inputs)| {
        let earlier = SOURCES + number;
        let inputs = inputs.iter();
        inputs
            .map(|(input, is_whole)| (input % earlier, if *is_whole { "*" } else { "b" }))
            .collect()
    });
    let all = (0..SOURCES + steps.len()).map(|step| (step, "*")).collect();
    inputs.chain([all]).collect()
}

/// Computes the files of the output without the solver.
fn expected(steps: &Steps, sources: &[[u8; 2]; SOURCES]) -> Files {
    let sources = sources.iter().map(|[a, b]| {
        let files = [("a", a), ("b", b)].map(|(name, text)| (name.to_owned(), text.to_string()));
        Files::from(files)
    });
    let mut results: Vec<_> = sources.collect();
    for (number, inputs) in inputs_of(steps).into_iter().enumerate() {
        let files = inputs.iter().map(|(input, _)| results[*input].clone());
        let files: Vec<_> = files.collect();
        let reads = inputs.iter().map(|(_, file)| (*file).to_owned());
        let words: Vec<_> = [format!("step {number}")]
            .into_iter()
            .chain(reads)
            .collect();
        results.push(output(&words, &files));
    }
    results.pop().unwrap()
}

fn graph(steps: &Steps, fresh: Option<usize>) -> TestGraph {
    let mut graph = TestGraph::default();
    for source in 0..SOURCES {
        graph.source(&format!("source {source}"));
    }
    for (number, inputs) in inputs_of(steps).iter().enumerate() {
        graph.step(&format!("step {number}"), inputs);
    }
    if let Some(fresh) = fresh {
        graph.ignore_cache(SOURCES + fresh % steps.len());
    }
    graph
}

fn set(world: &World, sources: &[[u8; 2]; SOURCES]) {
    for (number, [a, b]) in sources.iter().enumerate() {
        let (a, b) = (a.to_string(), b.to_string());
        world.set(&format!("source {number}"), &[("a", &a), ("b", &b)]);
    }
}

#[test]
fn a_cache_changes_no_result() {
    let inputs = prop::collection::vec((any::<prop::sample::Index>(), any::<bool>()), 1..4);
    let inputs = inputs.prop_map(|inputs| {
        let inputs = inputs.into_iter();
        inputs
            .map(|(input, whole)| (input.index(1000), whole))
            .collect::<Vec<_>>()
    });
    let change = prop_oneof![
        6 => (0..SOURCES, any::<bool>(), 0..3_u8)
            .prop_map(|(source, file, text)| Change::Source { source, file, text }),
        2 => (0..1000_usize).prop_map(Change::Fresh),
        1 => Just(Change::Restart),
    ];
    let all = (
        prop::collection::vec(inputs, 1..7),
        prop::collection::vec(change, 1..7),
    );
    let mut runner = TestRunner::new(Config {
        cases: 12,
        rng_seed: RngSeed::Fixed(13),
        failure_persistence: None,
        ..Config::default()
    });
    let result = runner.run(&all, |(steps, changes)| {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .unwrap();
        runtime.block_on(check(&steps, changes));
        Ok(())
    });
    if let Err(error) = result {
        panic!("{error}");
    }
}

async fn check(steps: &Steps, changes: Vec<Change>) {
    let mut world = World::new();
    let mut sources = [[0; 2]; SOURCES];
    set(&world, &sources);
    world.build(&graph(steps, None)).await.unwrap();
    for change in changes {
        let mut fresh = None;
        match change {
            Change::Source { source, file, text } => sources[source][usize::from(file)] = text,
            Change::Fresh(step) => fresh = Some(step),
            Change::Restart => world = world.restart(),
        }
        set(&world, &sources);
        let built = world.build(&graph(steps, fresh)).await.unwrap();
        assert_eq!(built, expected(steps, &sources));
    }
}
